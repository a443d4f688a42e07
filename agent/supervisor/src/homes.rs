//! Server files in external directories ("homes"): redo logs, undo logs or the system tablespace on separate volumes.
//!
//! A new data directory contains all of them. They move to their homes when it is swapped in, never earlier:
//!
//! ```text
//!   place    1. write data.homes                       <home>/ib_…  (the old server's, untouched)
//!            2. copy data.new/ib_… ─► <home>/.regent-new/
//!            3. remove data.new/ib_…                   an interruption until here: the copy is made again
//!   swap in  4. data ─► data.old                       from here on it only goes forward, and may be repeated
//!            5. remove <home>/ib_…
//!            6. <home>/.regent-new ─► .regent-go ─► <home>/ib_…
//!            7. remove data.homes
//!            8. data.new ─► data
//! ```
//!
//! A marker file identifies a home, so another server's files are never replaced.
//!
//! PostgreSQL's tablespaces are such homes, too (`spaces`): they may be larger than the data directory, so the tool that copies them
//! writes `.regent-new` itself. What was there is kept as long as `data.old`, which is of no use without it: step 5 puts it into
//! `.regent-old`, and `data.homes` becomes `data.homes.old`.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use crate::account::Account;
use crate::error::Error;
use crate::files::{remove, sync_dir, sync_volume, write_durably};
use crate::protocol::Home;

mod spaces;
mod trees;

use regent_sys::fs;
pub use spaces::{ORIGINAL_LOCATIONS, expect, original_locations, relink};
use trees::{copy, make_dir, names, remove_any};

/// In a home: what the next swap brings.
pub const NEW: &str = ".regent-new";
/// What a swap is bringing.
const GO: &str = ".regent-go";
/// What a swap has put aside.
const OLD: &str = ".regent-old";
/// In a home: whose it is, by the path of its data directory.
const OWNER: &str = ".regent-home";

/// Whose files these are, and where they lie.
#[derive(Clone, Copy, Debug)]
pub struct Server<'a> {
    /// Its data directory.
    pub data: &'a Path,
    /// Its root directory, where it has one of its own.
    pub root: Option<&'a Path>,
    /// User and group.
    pub owner: (u32, u32),
    /// What lies in the homes is of this data directory, whatever they say.
    pub known: bool,
}

/// Whether the homes can take files: they exist, are the server's and hold no other server's.
///
/// # Errors
/// They cannot.
pub fn look(server: Server<'_>, homes: &[Home]) -> Result<(), Error> {
    elsewhere(server, homes).iter().try_for_each(|home| check(server, home))
}

/// Takes the files of `from` that belong into `homes` there: at the next [`settle`].
///
/// # Errors
/// As [`look`], or there is no room. Nothing of the old server was changed.
pub fn place(server: Server<'_>, from: &Path, homes: &[Home]) -> Result<(), Error> {
    look(server, homes)?;
    let (data, owner) = (server.data, &account(server.owner));
    for home in homes {
        if let Some(inside) = inside(server, home) {
            move_inside(from, inside, &home.files, owner)?;
        }
    }
    let list = elsewhere(server, homes);
    write_list(data, &list)?;
    for home in &list {
        stage(from, home, owner)?;
    }
    for home in &list {
        for name in names(from, &home.files)? {
            remove_any(&from.join(name))?;
        }
    }
    sync_dir(from)
}

/// Puts what [`place`] brought in place of what was there. To be repeated until it has succeeded.
///
/// # Errors
/// A file cannot be read, renamed or removed.
pub fn settle(data: &Path) -> Result<(), Error> {
    let list = listed(&list_file(data))?;
    for home in &list {
        let owner = fs::metadata(&home.dir).map_err(Error::path("look at", &home.dir))?;
        let owner = account((owner.uid(), owner.gid()));
        let (new, go) = (home.dir.join(NEW), home.dir.join(GO));
        if new.exists() {
            for name in names(&home.dir, &home.files)? {
                match spaces::is_one(home) {
                    // Another major version's is another server's, which may share the place.
                    true if !new.join(&name).exists() => {}
                    true => spaces::put_aside(&home.dir, &name, &owner)?,
                    false => remove_any(&home.dir.join(name))?,
                }
            }
            sync_dir(&home.dir)?;
            fs::rename(&new, &go).map_err(Error::path("rename", &new))?;
        }
        if go.exists() {
            for name in names(&go, &home.files)? {
                let to = home.dir.join(&name);
                fs::rename(go.join(&name), &to).map_err(Error::path("rename to", &to))?;
            }
            sync_dir(&home.dir)?;
            remove_any(&go)?;
        }
        write_durably(&home.dir.join(OWNER), &format!("{}\n", data.display()), Some(&owner))?;
    }
    let file = list_file(data);
    match list.iter().any(spaces::is_one) {
        true => fs::rename(&file, old_list_file(data)).map_err(Error::path("rename", &file)),
        false => remove(&file),
    }
}

/// Each home outside the data directory as this process sees it, with the names of the server's files in it.
///
/// # Errors
/// A home cannot be read.
pub fn contents(data: &Path, root: Option<&Path>, homes: &[Home]) -> Result<Vec<(PathBuf, Vec<String>)>, Error> {
    let homes = elsewhere(Server { data, root, owner: (0, 0), known: true }, homes);
    homes.into_iter().map(|home| names(&home.dir, &home.files).map(|names| (home.dir, names))).collect()
}

/// Removes what [`settle`] has put aside: it goes with the old data directory.
///
/// # Errors
/// A file cannot be read or removed.
pub fn remove_old(data: &Path) -> Result<(), Error> {
    let file = old_list_file(data);
    for home in &listed(&file)? {
        remove_any(&home.dir.join(OLD))?;
    }
    remove(&file)
}

/// A person's files in a data directory of MySQL: by them the server finds its key ring, and no copy has them.
const KEY_RING: [&str; 2] = ["mysqld.my", "component_*.cnf"];

/// Takes them along from `data` to the copy that will replace it.
pub(crate) fn carry(data: &Path, new: &Path) -> Result<(), Error> {
    let meta = fs::metadata(new).map_err(Error::path("look at", new))?;
    let owner = account((meta.uid(), meta.gid()));
    for name in names(data, &KEY_RING.map(str::to_owned))? {
        if !new.join(&name).exists() {
            copy(&data.join(&name), &new.join(&name), &owner)?;
        }
    }
    sync_dir(new)
}

/// Forgets what [`place`] brought: the copy is given up.
pub(crate) fn forget(data: &Path) -> Result<(), Error> {
    for home in &listed(&list_file(data))? {
        remove_any(&home.dir.join(NEW))?;
    }
    remove(&list_file(data))
}

fn list_file(data: &Path) -> PathBuf {
    let mut name = data.as_os_str().to_owned();
    name.push(".homes");
    PathBuf::from(name)
}

/// The same of what is put aside.
fn old_list_file(data: &Path) -> PathBuf {
    let mut name = list_file(data).into_os_string();
    name.push(".old");
    PathBuf::from(name)
}

fn write_list(data: &Path, list: &[Home]) -> Result<(), Error> {
    let text = serde_json::to_string(list).map_err(|error| Error::Refused(format!("describe directories: {error}")))?;
    write_durably(&list_file(data), &text, None)
}

/// The server's user can replace the list, so its directories are checked like links.
fn listed(file: &Path) -> Result<Vec<Home>, Error> {
    let text = match fs::read(file) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        text => text.map_err(Error::path("read", file))?,
    };
    let mut list: Vec<Home> =
        serde_json::from_slice(&text).map_err(|_| Error::Refused(format!("{} is damaged", file.display())))?;
    for home in &mut list {
        home.dir = fs::normalize(&home.dir);
        // A directory that was removed since must not block the next clone.
        if home.dir.exists() || home.dir.is_relative() || home.dir.starts_with("/proc") {
            home.dir = fs::named_in(&file.with_file_name(""), &home.dir).map_err(Error::path("read", file))?;
        }
    }
    Ok(list)
}

fn account((uid, gid): (u32, u32)) -> Account {
    Account { uid, gid, groups: Vec::new() }
}

fn outside(server: Server<'_>, home: &Home) -> PathBuf {
    match server.root {
        Some(root) if home.dir.is_absolute() => root.join(home.dir.strip_prefix("/").unwrap_or(&home.dir)),
        _ => home.dir.clone(),
    }
}

/// The home's path within the data directory, where it lies there.
fn inside<'a>(server: Server<'_>, home: &'a Home) -> Option<&'a Path> {
    let data = server.root.and_then(|root| server.data.strip_prefix(root).ok()).map(|data| Path::new("/").join(data));
    let by_path = [Some(server.data), data.as_deref()].into_iter().flatten().find_map(|data| home.dir.strip_prefix(data).ok());
    by_path.or_else(|| home.dir.is_relative().then_some(home.dir.as_path()))
}

/// The others, each once, as we see them.
fn elsewhere(server: Server<'_>, homes: &[Home]) -> Vec<Home> {
    let mut all: BTreeMap<PathBuf, Vec<String>> = BTreeMap::new();
    for home in homes.iter().filter(|home| inside(server, home).is_none()) {
        all.entry(fs::normalize(&outside(server, home))).or_default().extend(home.files.iter().cloned());
    }
    all.into_iter().map(|(dir, files)| Home { dir, files }).collect()
}

/// A directory within the data directory comes with it.
fn move_inside(from: &Path, inside: &Path, files: &[String], owner: &Account) -> Result<(), Error> {
    let target = fs::named_in(from, inside).map_err(Error::path("move files to", inside))?;
    let parts: Vec<_> = inside.components().filter(|part| !matches!(part, std::path::Component::CurDir)).collect();
    if parts.is_empty() {
        return Ok(());
    }
    make_dir(&target, owner)?;
    for name in names(from, files)? {
        fs::rename(from.join(&name), target.join(&name)).map_err(Error::path("move to", &target))?;
    }
    sync_dir(&target)
}

fn check(server: Server<'_>, Home { dir, files }: &Home) -> Result<(), Error> {
    let meta = match fs::metadata(dir) {
        Ok(meta) if meta.is_dir() && !dir.starts_with("/proc") => meta,
        _ => return Err(Error::Refused(format!("{} is not a directory: create it, owned by the server's user", dir.display()))),
    };
    let is_theirs = meta.uid() == server.owner.0 || (meta.gid() == server.owner.1 && meta.mode() & 0o020 != 0);
    if !is_theirs {
        return Err(Error::Refused(format!("{} does not belong to the server's user: change its owner (chown)", dir.display())));
    }
    let claimed = fs::read_to_string(dir.join(OWNER)).is_ok_and(|text| Path::new(text.trim_end()) == server.data);
    if let Some(name) = names(dir, files)?.first()
        && !claimed
        && !server.known
    {
        return Err(Error::Refused(format!(
            "{} may hold the files of another server ({name}): nothing was changed; empty it, or name another directory",
            dir.display()
        )));
    }
    Ok(())
}

fn stage(from: &Path, home: &Home, owner: &Account) -> Result<(), Error> {
    let new = home.dir.join(NEW);
    remove_any(&new)?;
    remove_any(&home.dir.join(GO))?;
    make_dir(&new, owner)?;
    for name in names(from, &home.files)? {
        copy(&from.join(&name), &new.join(&name), owner)?;
    }
    sync_volume(&home.dir)
}

#[cfg(test)]
mod tests;
