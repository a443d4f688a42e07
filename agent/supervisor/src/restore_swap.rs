//! Swaps a restored data directory in, retains the previous one, and can swap it back.
//!
//! ```text
//!   <data>.restored ──► <data>.life-2 ──► <data> ──► <data>.life-1
//! ```
//!
//! Each directory records its data incarnation, a number that changes with each in-place restore. So a retry after a crash
//! between any two steps can tell the directories apart. Each step is durable before the next.

use std::io::ErrorKind;
use std::path::Path;

use regent_sys::fs;

use crate::account::Account;
use crate::data_dir::{UNFINISHED, exists, rename};
use crate::error::Error;
use crate::files::{remove, sync_dir, write_durably};
use crate::options::Options;
use crate::protocol::RpcReply;

/// The suffix of a restore's output directory.
const RESTORED: &str = ".restored";
/// The file that records a directory's data incarnation. A directory cloned from another member may lack this file.
const INCARNATION_FILE: &str = ".regent-life";

/// Replaces data incarnation `from` with `to`. See [`crate::protocol::Job::TakeIn`].
pub(crate) fn swap_in(
    options: &Options,
    account: Option<&Account>,
    (from, to): (u64, u64),
    use_restored: bool,
) -> Result<RpcReply, Error> {
    let data = &options.data_dir;
    let [old, next] = [from, to].map(|to| options.sibling(&format!(".life-{to}")));
    // Data restored from another cluster's backup may already record `to`, so the swap is complete only if no directory is
    // waiting to be swapped in.
    let pending = exists(&next)? || (use_restored && exists(&options.sibling(RESTORED))?);
    if !pending && incarnation_of(data)? == Some(to) {
        return Ok(RpcReply::Ok);
    }
    if !exists(&next)? {
        let restored = options.sibling(RESTORED);
        if !use_restored || !exists(&restored)? || exists(&options.sibling(&format!("{RESTORED}{UNFINISHED}")))? {
            return Ok(RpcReply::Absent);
        }
        rename(&restored, &next)?;
        sync_dir(options.data_parent())?;
    }
    write_durably(&next.join(INCARNATION_FILE), &format!("{to}\n"), account)?;
    if exists(data)? {
        if exists(&old)? {
            return Err(Error::Refused(format!("{} already exists: `regentctl restore --done` removes it", old.display())));
        }
        if use_restored {
            crate::external_dirs::copy_member_files(data, &next)?;
        }
        rename(data, &old)?;
        sync_dir(options.data_parent())?;
    }
    rename(&next, data)?;
    remove(&options.sibling(UNFINISHED))?;
    sync_dir(options.data_parent())?;
    Ok(RpcReply::Ok)
}

fn incarnation_of(data: &Path) -> Result<Option<u64>, Error> {
    let path = data.join(INCARNATION_FILE);
    match fs::read_to_string(&path) {
        Ok(text) => Ok(text.trim().parse().ok()),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(Error::path("read", &path)(error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data_dir::fixtures::{content, data_dirs};

    struct Fixture {
        options: Options,
        _dir: tempfile::TempDir,
    }

    impl Fixture {
        /// `dirs` has the suffix and content of each directory.
        fn new(dirs: &[(&str, &str)]) -> Self {
            let (dir, options) = data_dirs(dirs, false);
            Self { options, _dir: dir }
        }

        /// Runs the swap twice, as a caller that lost the reply would.
        fn swap(&self, from_to: (u64, u64), use_restored: bool) -> Option<RpcReply> {
            let first = swap_in(&self.options, None, from_to, use_restored).ok();
            assert_eq!(swap_in(&self.options, None, from_to, use_restored).ok(), first);
            first
        }

        fn content(&self, suffix: &str) -> String {
            content(&self.options.sibling(suffix))
        }
    }

    #[test]
    fn restored_and_pre_restore_data_survive_repeated_undo_and_cancel() {
        let env = Fixture::new(&[("", "old"), (".restored", "backup")]);
        let check = |from_to, use_restored, expected: &str| {
            assert_eq!(env.swap(from_to, use_restored), Some(RpcReply::Ok));
            assert_eq!(env.content(""), expected);
        };
        check((0, 1), true, "backup");
        // Undo, cancel the undo, and undo again.
        check((1, 0), false, "old");
        check((0, 1), false, "backup");
        check((1, 0), false, "old");
        assert_eq!(env.content(".life-1"), "backup");
    }

    #[test]
    fn swap_resumes_after_a_crash_between_any_two_steps() {
        let states: [&[(&str, &str)]; 3] = [
            &[("", "old"), (".restored", "backup")],
            &[("", "old"), (".life-1", "backup")],
            &[(".life-0", "old"), (".life-1", "backup")],
        ];
        for dirs in states {
            let env = Fixture::new(dirs);
            assert_eq!(env.swap((0, 1), true), Some(RpcReply::Ok), "{dirs:?}");
            assert_eq!((env.content(""), env.content(".life-0")), ("backup".to_owned(), "old".to_owned()), "{dirs:?}");
        }
    }

    #[test]
    fn swap_refuses_missing_or_partial_data_and_never_overwrites_retained_data() {
        let old = || ("", "old");
        assert_eq!(Fixture::new(&[old()]).swap((0, 1), true), Some(RpcReply::Absent));
        assert_eq!(Fixture::new(&[old(), (".restored", "backup")]).swap((1, 0), false), Some(RpcReply::Absent));
        let half = Fixture::new(&[old(), (".restored", "half"), (".restored.unfinished", "")]);
        assert_eq!((half.swap((0, 1), true), half.content("")), (Some(RpcReply::Absent), "old".to_owned()));
        let kept = Fixture::new(&[old(), (".restored", "backup"), (".life-0", "older")]);
        assert_eq!(
            (kept.swap((0, 1), true), kept.content(""), kept.content(".life-0")),
            (None, "old".to_owned(), "older".to_owned())
        );
    }
}
