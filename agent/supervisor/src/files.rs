//! Durable writes of small files for the server's user, and temporary secrets.
//!
//! The server's user owns the directories, and the supervisor may be root. So a symbolic link is never followed in the last path
//! component, and a file appears under its name only when it is complete.

use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use regent_sys::fs::{self, OpenOptions};

use crate::account::Account;
use crate::error::Error;
use crate::options::{Options, is_plain_relative};
use crate::protocol::{FileContent, RpcReply, Start, StartRepair};

/// Prepares a server start: removes stale files, writes the requested ones and runs the repairs.
pub(crate) fn prepare_start(options: &Options, account: Option<&Account>, start: &Start) -> Result<RpcReply, Error> {
    crate::data_dir::check_owner(options, start)?;
    for path in &start.remove {
        let path = if options.in_run_dir(path) { path.clone() } else { in_data_dir(options, path)? };
        remove(&path)?;
    }
    write_all(options, account, &start.files)?;
    crate::old_logs::repair_binlog_index(&options.data_dir)?;
    let may_start = truncate_binlog(options, start);
    if start.cut_relay_log {
        let parts = usize::try_from(crate::torn_relay::truncate(&options.data_dir)?).unwrap_or(usize::MAX);
        return Ok(RpcReply::Mended { parts });
    }
    match start.mend {
        Some(StartRepair::Wal) => {
            crate::data_dir::restrict_mode(options)?;
            crate::timelines::remove_unused(&wal_dir(options))?;
            repair_wal(options)
        }
        Some(StartRepair::RelayLogs) => {
            crate::data_dir::reset_tmp(options, account)?;
            if !may_start {
                return Ok(RpcReply::Undecided);
            }
            if let Err(error) = crate::binlog::record_start(&options.data_dir) {
                // A full disk must not prevent the server from starting and reporting its position.
                eprintln!("regent-supervisor: cannot record this start: {error}");
            }
            crate::relay::repair(&options.data_dir).map(|parts| RpcReply::Mended { parts })
        }
        None => Ok(RpcReply::Ok),
    }
}

/// Removes a former primary's unacknowledged transactions ([`crate::binlog`]). Returns whether the server may start.
fn truncate_binlog(options: &Options, start: &Start) -> bool {
    let truncated = match (&start.successor, &start.replaced) {
        (Some(gtids), _) => crate::binlog::truncate(&options.data_dir, gtids).map(Some),
        (_, Some(replaced)) => crate::binlog::truncate_prepared(&options.data_dir, replaced),
        _ => return true,
    };
    match truncated {
        Ok(None) => return false,
        Ok(Some(0)) => {}
        Ok(Some(cut)) => {
            eprintln!("regent-supervisor: removed {cut} unacknowledged transactions from the binlog: see unacknowledged.binlog");
        }
        // The server starts anyway, and is recloned if it is ahead of its successor.
        Err(error) => eprintln!("regent-supervisor: the binlog was not truncated: {error}"),
    }
    true
}

/// Writes small files into the data directory.
pub(crate) fn write_all(options: &Options, account: Option<&Account>, files: &[FileContent]) -> Result<(), Error> {
    for file in files {
        write_durably(&in_data_dir(options, &file.path)?, &file.text, account)?;
    }
    Ok(())
}

const ZONEINFO_DIR: &str = "/usr/share/zoneinfo";
/// The variables that tell the database images not to load the time zone tables.
const SKIP_TZINFO_VARS: [&str; 2] = ["MYSQL_INITDB_SKIP_TZINFO", "MARIADB_INITDB_SKIP_TZINFO"];

/// Finds the inputs of `init_scripts.sh`: the scripts in `dir`, recognized by name, and the time zone data.
pub(crate) fn find_scripts(options: &Options, dir: Option<&Path>) -> Result<RpcReply, Error> {
    let unwanted = SKIP_TZINFO_VARS.iter().any(|name| std::env::var_os(name).is_some_and(|value| !value.is_empty()));
    let wanted = !unwanted && crate::tools::can_load_timezones(options);
    let zones = Some(PathBuf::from(ZONEINFO_DIR)).filter(|zones| wanted && options.host_path(zones).is_dir());
    let scripts = dir.map_or(Ok(0), |dir| count_scripts(&options.host_path(dir)))?;
    Ok(RpcReply::Found { scripts, zones })
}

/// Returns 0 if the directory does not exist.
fn count_scripts(dir: &Path) -> Result<usize, Error> {
    let entries = match fs::read_dir(dir) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(0),
        Err(error) => return Err(Error::path("read", dir)(error)),
    };
    let is_script =
        |name: &str| [".sh", ".sql", ".sql.bz2", ".sql.gz", ".sql.xz", ".sql.zst"].iter().any(|end| name.ends_with(end));
    Ok(entries.flatten().filter(|entry| entry.file_name().to_str().is_some_and(is_script)).count())
}

/// Completes partly received WAL segments. See [`crate::wal`].
pub(crate) fn repair_wal(options: &Options) -> Result<RpcReply, Error> {
    let parts = crate::wal::repair(&wal_dir(options))?;
    Ok(RpcReply::Mended { parts })
}

/// Writes placeholder history files, so that PostgreSQL's next promotion creates timeline `next`. Also excludes the WAL files in
/// `unarchived` from archiving. See [`crate::timelines`].
pub(crate) fn skip_timelines(options: &Options, next: u32, archive: bool, unarchived: &[String]) -> Result<RpcReply, Error> {
    crate::timelines::skip_archiving(&wal_dir(options), unarchived)?;
    let parts = crate::timelines::skip_to(&wal_dir(options), next, archive)?;
    Ok(RpcReply::Mended { parts })
}

fn wal_dir(options: &Options) -> PathBuf {
    options.data_dir.join("pg_wal")
}

/// Writes a job's secrets. Their paths are recorded first, so that they get removed even if this process is killed.
pub(crate) fn write_secrets(options: &Options, account: Option<&Account>, secrets: &[FileContent]) -> Result<(), Error> {
    if secrets.is_empty() {
        return Ok(());
    }
    if let Some(file) = secrets.iter().find(|file| !options.in_run_dir(&file.path)) {
        return Err(Error::Refused(format!("{} is not in the run directory", file.path.display())));
    }
    let names: Vec<&PathBuf> = secrets.iter().map(|file| &file.path).collect();
    let list = serde_json::to_string(&names).expect("paths of a request are valid UTF-8");
    write_durably(&secrets_list(options), &list, None)?;
    for file in secrets {
        remove(&file.path)?;
        write_new(&file.path, &file.text, account)?;
    }
    Ok(())
}

/// Removes the secrets of the last job, including those left by a previous supervisor.
pub(crate) fn remove_secrets(options: &Options) -> Result<(), Error> {
    let list = secrets_list(options);
    let text = match fs::read_to_string(&list) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(Error::path("read", &list)(error)),
    };
    let names: Vec<PathBuf> = serde_json::from_str(&text).unwrap_or_default();
    for name in names.iter().filter(|name| options.in_run_dir(name)) {
        remove(name)?;
    }
    remove(&list)
}

/// Removes a file if it exists.
pub(crate) fn remove(path: &Path) -> Result<(), Error> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(Error::path("remove", path)(error)),
        _ => Ok(()),
    }
}

/// Makes changes to a directory's entries durable.
pub(crate) fn sync_dir(path: &Path) -> Result<(), Error> {
    fs::open(path).and_then(|dir| dir.sync_all()).map_err(Error::path("sync", path))
}

/// Syncs the whole volume of `path`, because the tools that copy databases do not sync their files.
pub(crate) fn sync_volume(path: &Path) -> Result<(), Error> {
    let dir = fs::open(path).map_err(Error::path("open", path))?;
    rustix::fs::syncfs(&dir).map_err(Error::path("sync the volume of", path))
}

/// Atomically replaces a file, with mode 0600.
pub(crate) fn write_durably(path: &Path, text: &str, account: Option<&Account>) -> Result<(), Error> {
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(".regent-part");
    let temporary = PathBuf::from(temporary);
    remove(&temporary)?;
    write_new(&temporary, text, account)?;
    fs::rename(&temporary, path).map_err(Error::path("rename to", path))?;
    sync_dir(path.parent().unwrap_or_else(|| Path::new("/")))
}

fn write_new(path: &Path, text: &str, account: Option<&Account>) -> Result<(), Error> {
    // `create_new` also refuses a dangling symbolic link.
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path).map_err(Error::path("create", path))?;
    if let Some(account) = account {
        rustix::fs::fchown(&file, Some(account.uid()), Some(account.gid())).map_err(Error::path("change the owner of", path))?;
    }
    file.write_all(text.as_bytes()).and_then(|()| file.sync_all()).map_err(Error::path("write", path))
}

/// For `custom_flags`: a symbolic link is not followed.
pub(crate) fn no_follow() -> i32 {
    i32::try_from(rustix::fs::OFlags::NOFOLLOW.bits()).expect("open flags fit")
}

fn in_data_dir(options: &Options, path: &Path) -> Result<PathBuf, Error> {
    if is_plain_relative(path) {
        Ok(options.data_dir.join(path))
    } else {
        Err(Error::Refused(format!("{} is neither in the data directory nor in the run directory", path.display())))
    }
}

fn secrets_list(options: &Options) -> PathBuf {
    let mut name = options.socket.as_os_str().to_owned();
    name.push(".secrets");
    PathBuf::from(name)
}
