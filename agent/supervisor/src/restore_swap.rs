//! Swaps a restored data directory in, retains the previous one, and can swap it back.
//!
//! ```text
//!   <data>.restored ──► <data>.life-2 ──► <data> ──► <data>.life-1
//! ```
//!
//! Each directory records its data incarnation, so a retry after a crash between any two steps resumes without confusing them.
//! Each step is durable before the next.

use std::io::ErrorKind;
use std::path::Path;

use regent_sys::fs;

use crate::account::Account;
use crate::data_dir::{UNFINISHED, exists, rename};
use crate::error::Error;
use crate::files::{remove, sync_dir, write_durably};
use crate::options::Options;
use crate::protocol::Done;

/// Where a restore leaves what it has made.
const READY: &str = ".restored";
/// In each directory: the number of the life whose data it holds. Copies that were made of others may lack it.
const LIFE: &str = ".regent-life";

/// See [`crate::protocol::Job::TakeIn`].
pub(crate) fn take_in(options: &Options, account: Option<&Account>, (now, life): (u64, u64), new: bool) -> Result<Done, Error> {
    let data = &options.data_dir;
    let [old, next] = [now, life].map(|life| options.beside(&format!(".life-{life}")));
    // A backup of another cluster may say so, too: it is done only when nothing waits to come in.
    let waits = exists(&next)? || (new && exists(&options.beside(READY))?);
    if !waits && life_of(data)? == Some(life) {
        return Ok(Done::Ok);
    }
    if !exists(&next)? {
        let ready = options.beside(READY);
        if !new || !exists(&ready)? || exists(&options.beside(&format!("{READY}{UNFINISHED}")))? {
            return Ok(Done::Absent);
        }
        rename(&ready, &next)?;
        sync_dir(options.parent())?;
    }
    write_durably(&next.join(LIFE), &format!("{life}\n"), account)?;
    if exists(data)? {
        if exists(&old)? {
            return Err(Error::Refused(format!("{} already exists: `regentctl restore --done` removes it", old.display())));
        }
        rename(data, &old)?;
        sync_dir(options.parent())?;
    }
    rename(&next, data)?;
    remove(&options.beside(UNFINISHED))?;
    sync_dir(options.parent())?;
    Ok(Done::Ok)
}

fn life_of(data: &Path) -> Result<Option<u64>, Error> {
    let path = data.join(LIFE);
    match fs::read_to_string(&path) {
        Ok(text) => Ok(text.trim().parse().ok()),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(Error::path("read", &path)(error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data_dir::world::{holds, world};

    struct World {
        options: Options,
        _dir: tempfile::TempDir,
    }

    impl World {
        /// Each directory with what it holds.
        fn new(dirs: &[(&str, &str)]) -> Self {
            let (dir, options) = world(dirs, false);
            Self { options, _dir: dir }
        }

        /// Twice: whoever does not know the answer asks again.
        fn take(&self, lives: (u64, u64), new: bool) -> Option<Done> {
            let first = take_in(&self.options, None, lives, new).ok();
            assert_eq!(take_in(&self.options, None, lives, new).ok(), first);
            first
        }

        fn holds(&self, end: &str) -> String {
            holds(&self.options.beside(end))
        }
    }

    #[test]
    fn whatever_is_called_off_the_data_of_each_life_are_found_again() {
        let world = World::new(&[("", "old"), (".restored", "backup")]);
        let data = |lives, new, wanted: &str| {
            assert_eq!(world.take(lives, new), Some(Done::Ok));
            assert_eq!(world.holds(""), wanted);
        };
        data((0, 1), true, "backup");
        // Taken back, that is called off, and taken back again.
        data((1, 0), false, "old");
        data((0, 1), false, "backup");
        data((1, 0), false, "old");
        assert_eq!(world.holds(".life-1"), "backup");
    }

    #[test]
    fn an_exchange_goes_on_after_a_crash_between_any_two_steps() {
        let states: [&[(&str, &str)]; 3] = [
            &[("", "old"), (".restored", "backup")],
            &[("", "old"), (".life-1", "backup")],
            &[(".life-0", "old"), (".life-1", "backup")],
        ];
        for dirs in states {
            let world = World::new(dirs);
            assert_eq!(world.take((0, 1), true), Some(Done::Ok), "{dirs:?}");
            assert_eq!((world.holds(""), world.holds(".life-0")), ("backup".to_owned(), "old".to_owned()), "{dirs:?}");
        }
    }

    #[test]
    fn nothing_is_taken_in_that_is_not_there_or_not_whole_and_nothing_that_is_kept_is_replaced() {
        let old = || ("", "old");
        assert_eq!(World::new(&[old()]).take((0, 1), true), Some(Done::Absent));
        assert_eq!(World::new(&[old(), (".restored", "backup")]).take((1, 0), false), Some(Done::Absent));
        let half = World::new(&[old(), (".restored", "half"), (".restored.unfinished", "")]);
        assert_eq!((half.take((0, 1), true), half.holds("")), (Some(Done::Absent), "old".to_owned()));
        let kept = World::new(&[old(), (".restored", "backup"), (".life-0", "older")]);
        assert_eq!(
            (kept.take((0, 1), true), kept.holds(""), kept.holds(".life-0")),
            (None, "old".to_owned(), "older".to_owned())
        );
    }
}
