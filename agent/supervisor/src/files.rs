//! Small files, written durably for the server's user, and secrets that go again.
//!
//! The directories belong to the server's user, we may be root: no symbolic link is followed for the last part of a path, and
//! what we write appears under its name only when it is complete.

use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use regent_sys::fs::{self, OpenOptions};

use crate::account::Account;
use crate::error::Error;
use crate::options::{Options, is_plain_relative};
use crate::protocol::{Done, FileContent, Mend, Start};

/// What a Start needs before the server may run: stale files gone, small files in place.
pub(crate) fn prepare_start(options: &Options, account: Option<&Account>, start: &Start) -> Result<Done, Error> {
    crate::data_dir::check_owner(options, start)?;
    for path in &start.remove {
        let path = if options.in_run_dir(path) { path.clone() } else { in_data_dir(options, path)? };
        remove(&path)?;
    }
    write_all(options, account, &start.files)?;
    let decided = give_up_surplus(options, start);
    if start.cut_relay_log {
        let parts = usize::try_from(crate::torn_relay::cut(&options.data_dir)?).unwrap_or(usize::MAX);
        return Ok(Done::Mended { parts });
    }
    match start.mend {
        Some(Mend::Wal) => {
            crate::data_dir::shut_out_group(options)?;
            crate::timelines::forget_unused(&wal_dir(options))?;
            mend_wal(options)
        }
        Some(Mend::RelayLogs) => {
            crate::data_dir::empty_tmp(options, account)?;
            if !decided {
                return Ok(Done::Undecided);
            }
            if let Err(error) = crate::binlog::note_start(&options.data_dir) {
                // A full disk must not keep the server from telling what it holds.
                eprintln!("regent-supervisor: cannot record this start: {error}");
            }
            crate::relay::mend(&options.data_dir).map(|parts| Done::Mended { parts })
        }
        None => Ok(Done::Ok),
    }
}

/// See [`crate::binlog`]. Returns whether the server may start.
fn give_up_surplus(options: &Options, start: &Start) -> bool {
    let cut = match (&start.successor, &start.replaced) {
        (Some(held), _) => crate::binlog::cut(&options.data_dir, held).map(Some),
        (_, Some(replaced)) => crate::binlog::cut_prepared(&options.data_dir, replaced),
        _ => return true,
    };
    match cut {
        Ok(None) => return false,
        Ok(Some(0)) => {}
        Ok(Some(cut)) => {
            eprintln!("regent-supervisor: removed {cut} unacknowledged transactions from the binlog: see unacknowledged.binlog");
        }
        // It starts all the same, and is copied anew if it holds too much.
        Err(error) => eprintln!("regent-supervisor: the binlog was not truncated: {error}"),
    }
    true
}

/// Small files of the data directory.
pub(crate) fn write_all(options: &Options, account: Option<&Account>, all: &[FileContent]) -> Result<(), Error> {
    for file in all {
        write_durably(&in_data_dir(options, &file.path)?, &file.text, account)?;
    }
    Ok(())
}

/// The system's time zones.
const ZONES: &str = "/usr/share/zoneinfo";
/// By these variables the images know who wants no tables of time zones.
const NO_ZONES: [&str; 2] = ["MYSQL_INITDB_SKIP_TZINFO", "MARIADB_INITDB_SKIP_TZINFO"];

/// What `init_scripts.sh` would run: the scripts in this folder, by their names, and the tables of time zones.
pub(crate) fn find_scripts(options: &Options, folder: Option<&Path>) -> Result<Done, Error> {
    let unwanted = NO_ZONES.iter().any(|name| std::env::var_os(name).is_some_and(|value| !value.is_empty()));
    let wanted = !unwanted && crate::tools::can_load_zones(options);
    let zones = Some(PathBuf::from(ZONES)).filter(|zones| wanted && options.outside(zones).is_dir());
    let scripts = folder.map_or(Ok(0), |folder| count_scripts(&options.outside(folder)))?;
    Ok(Done::Found { scripts, zones })
}

/// None when there is no such folder.
fn count_scripts(folder: &Path) -> Result<usize, Error> {
    let entries = match fs::read_dir(folder) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(0),
        Err(error) => return Err(Error::path("read", folder)(error)),
    };
    let is_script =
        |name: &str| [".sh", ".sql", ".sql.bz2", ".sql.gz", ".sql.xz", ".sql.zst"].iter().any(|end| name.ends_with(end));
    Ok(entries.flatten().filter(|entry| entry.file_name().to_str().is_some_and(is_script)).count())
}

/// See [`crate::wal`].
pub(crate) fn mend_wal(options: &Options) -> Result<Done, Error> {
    let parts = crate::wal::mend(&wal_dir(options))?;
    Ok(Done::Mended { parts })
}

/// See [`crate::timelines`].
pub(crate) fn pass_timelines(options: &Options, next: u32, archive: bool, withdraw: &[String]) -> Result<Done, Error> {
    crate::timelines::withdraw(&wal_dir(options), withdraw)?;
    let parts = crate::timelines::pass(&wal_dir(options), next, archive)?;
    Ok(Done::Mended { parts })
}

fn wal_dir(options: &Options) -> PathBuf {
    options.data_dir.join("pg_wal")
}

/// Writes the secrets of a job; before that, their names, so that they go even when this process is killed meanwhile.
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

/// Removes the secrets of the last job, also those that a dead predecessor left.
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

/// Removes a file; it is no error that there is none.
pub(crate) fn remove(path: &Path) -> Result<(), Error> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(Error::path("remove", path)(error)),
        _ => Ok(()),
    }
}

/// Makes a change of names in a directory durable.
pub(crate) fn sync_dir(path: &Path) -> Result<(), Error> {
    fs::open(path).and_then(|dir| dir.sync_all()).map_err(Error::path("sync", path))
}

/// Everything that was written on the volume of `path` is on its disk: tools that copy databases leave their files to the kernel.
pub(crate) fn sync_volume(path: &Path) -> Result<(), Error> {
    let dir = fs::open(path).map_err(Error::path("open", path))?;
    rustix::fs::syncfs(&dir).map_err(Error::path("sync the volume of", path))
}

/// Replaces a file as a whole, mode 0600.
pub(crate) fn write_durably(path: &Path, text: &str, account: Option<&Account>) -> Result<(), Error> {
    let mut part = path.as_os_str().to_owned();
    part.push(".regent-part");
    let part = PathBuf::from(part);
    remove(&part)?;
    write_new(&part, text, account)?;
    fs::rename(&part, path).map_err(Error::path("rename to", path))?;
    sync_dir(path.parent().unwrap_or_else(|| Path::new("/")))
}

fn write_new(path: &Path, text: &str, account: Option<&Account>) -> Result<(), Error> {
    // `create_new` also refuses a symbolic link that points nowhere.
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
