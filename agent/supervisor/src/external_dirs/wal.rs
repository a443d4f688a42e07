//! PostgreSQL's `pg_wal`, if it links to another volume. A clone has its own WAL directory, whose files move to that volume.
//!
//! ```text
//!   before the swap   data/pg_wal ─► <dir>   data.new/pg_wal ─► <dir>   <dir>/.regent-new/000…   the clone's WAL
//!   after it          data/pg_wal ─► <dir>   data.old has no pg_wal     <dir>/.regent-old/000…   the old server's
//! ```

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use regent_sys::fs;

use super::{NEW, Server, account, check, create_link, host_path, read_list, remove_any, stage, staged_list_file, write_list};
use crate::error::Error;
use crate::files::{remove, sync_dir};
use crate::protocol::ExternalDir;

pub(super) const WAL_DIR: &str = "pg_wal";
/// Segments and history files begin with a timeline in hexadecimal. Other files there, such as `lost+found`, are not the server's.
pub(super) const FILES: [&str; 3] = ["0*", "archive_status", "summaries"];

/// Gives the clone in `new` the link that `data` has, and stages its WAL for the next [`super::install`]. If that volume cannot
/// take the WAL, the clone keeps it, and the reason is returned: a member with its WAL in the wrong place is better than none.
pub(crate) fn keep_wal_link(data: &Path, root: Option<&Path>, new: &Path) -> Result<Option<Error>, Error> {
    let own = new.join(WAL_DIR);
    let (Ok(target), Ok(meta)) = (fs::read_link(data.join(WAL_DIR)), fs::symlink_metadata(&own)) else { return Ok(None) };
    let server = Server { data, root, owner: (meta.uid(), meta.gid()), known: true };
    let linked = ExternalDir { dir: target.clone(), files: FILES.map(str::to_owned).into() };
    let external = ExternalDir { dir: fs::normalize(&data.join(host_path(server, &linked))), ..linked };
    if !meta.is_dir() || external.dir.starts_with(data) {
        return Ok(None);
    }
    let is_allowed = fs::resolve_untrusted(data, &external.dir).map_err(Error::path("follow the link to", &external.dir));
    if let Err(refusal) = is_allowed.and_then(|_| check(server, &external)) {
        return Ok(Some(refusal));
    }
    let tablespaces = read_list(&staged_list_file(data))?;
    write_list(data, &[&tablespaces[..], std::slice::from_ref(&external)].concat())?;
    if let Err(failure) = stage(&own, &external, &account(server.owner)) {
        // An incomplete directory does no harm once it is off the list, and a failed volume may refuse its removal too.
        let _best_effort = remove_any(&external.dir.join(NEW));
        return write_list(data, &tablespaces).map(|()| Some(failure));
    }
    remove_any(&own)?;
    create_link(&target, &own, &account(server.owner))?;
    Ok(None)
}

/// Removes the link from the replaced data in `old` if `new` has taken it over. A server that someone starts on `old` would
/// otherwise write into the clone's WAL.
pub(crate) fn unlink_old_wal(old: &Path, new: &Path) -> Result<(), Error> {
    match [old, new].map(|data| fs::read_link(data.join(WAL_DIR))) {
        [Ok(before), Ok(after)] if before == after => remove(&old.join(WAL_DIR)).and_then(|()| sync_dir(old)),
        _ => Ok(()),
    }
}

pub(super) fn is_wal(external: &ExternalDir) -> bool {
    external.files == FILES
}
