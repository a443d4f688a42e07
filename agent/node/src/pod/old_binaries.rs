//! Copies this image's PostgreSQL binaries into a volume, from an init container. In a newer image, they serve the data until the
//! major upgrade.
//!
//! ```text
//!   <target>/usr/lib/postgresql/17/…   the image's layout, by which the binaries find each other
//!   <target>/lib                       their libraries, except the C library, which comes from the newer image
//!   <target>/bin/postgres              starts the server with these libraries
//!   <target>/version                   17, written last
//! ```

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, bail, ensure};
use regent_core::versions::Version;
use regent_sys::fs::{self, Permissions};

/// How the names of the C library's parts begin: they fit one another alone.
const C_LIBRARY: [&str; 12] = [
    "ld-",
    "libanl.",
    "libc.",
    "libdl.",
    "libm.",
    "libmvec.",
    "libnsl.",
    "libnss_",
    "libpthread.",
    "libresolv.",
    "librt.",
    "libutil.",
];
/// In a folder that was filled here: nobody else's goes.
const OURS: &str = ".regent-carried";
/// What compiles queries: larger than all the rest, and the server does without.
const LEFT_OUT: [&str; 2] = ["bitcode", "llvmjit"];

/// Copies them to `target`, whose path must be the same where they are to run, and returns their major version. What an earlier run has
/// brought there goes.
///
/// # Errors
/// This image has no whole PostgreSQL, the volume no room, or `target` holds something else.
pub fn carry(program: &Path, target: &Path) -> anyhow::Result<u32> {
    let config = folder_of(program)?.join("pg_config");
    let output = Command::new(&config).args(["--version", "--bindir", "--pkglibdir", "--sharedir"]).output();
    let output = output.with_context(|| format!("cannot run {} to locate the server's files", config.display()))?;
    let said = String::from_utf8_lossy(&output.stdout).into_owned();
    let [version, bin, lib, share] = said.lines().collect::<Vec<_>>()[..] else {
        bail!("{} reports no directories: {}", config.display(), String::from_utf8_lossy(&output.stderr).trim());
    };
    let version = Version::of(version).with_context(|| format!("{} reports no version: {version}", config.display()))?.0;
    clear(target)?;
    for folder in [bin, lib, share].map(Path::new) {
        copy(folder, &below(target, folder)).with_context(|| format!("cannot copy {}", folder.display()))?;
    }
    libraries(&[bin, lib].map(Path::new), &target.join("lib"))?;
    let starters = target.join("bin");
    fs::create_dir_all(&starters)?;
    for entry in fs::read_dir(below(target, Path::new(bin)))? {
        let program = entry?.path();
        let starter = starters.join(program.file_name().unwrap_or_default());
        fs::write(&starter, starter_of(target, &program)).with_context(|| format!("cannot write {}", starter.display()))?;
        fs::set_permissions(&starter, Permissions::from_mode(0o755))?;
    }
    fs::write(target.join("version"), format!("{version}\n")).context("cannot write the version")?;
    Ok(version)
}

/// Where a program lies: at its own path, which another version may have elsewhere, or on PATH.
///
/// # Errors
/// It is not there.
pub fn folder_of(program: &Path) -> anyhow::Result<PathBuf> {
    if let Some(folder) = program.parent().filter(|_| program.is_absolute() && program.is_file()) {
        return Ok(folder.to_owned());
    }
    let name = program.file_name().unwrap_or_default();
    let path = std::env::var_os("PATH").unwrap_or_default();
    let folder = std::env::split_paths(&path).find(|folder| folder.join(name).is_file());
    folder.with_context(|| format!("there is no {} on PATH", name.display()))
}

fn clear(target: &Path) -> anyhow::Result<()> {
    let (mark, mut others) = (target.join(OURS), Vec::new());
    for entry in fs::read_dir(target).with_context(|| format!("cannot read {}", target.display()))? {
        others.push(entry?.path());
    }
    ensure!(others.is_empty() || mark.exists(), "{} holds other files: specify an empty directory", target.display());
    fs::write(&mark, "").with_context(|| format!("cannot write {}", mark.display()))?;
    for path in others.iter().filter(|path| **path != mark) {
        let gone = if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
        gone.with_context(|| format!("cannot remove {}", path.display()))?;
    }
    Ok(())
}

fn below(target: &Path, path: &Path) -> PathBuf {
    target.join(path.strip_prefix("/").unwrap_or(path))
}

fn begins(name: &OsStr, with: &[&str]) -> bool {
    with.iter().any(|start| name.as_encoded_bytes().starts_with(start.as_bytes()))
}

/// With what links lead to. Those that lead nowhere are of manuals, which images leave out.
fn copy(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let (path, name) = entry.map(|entry| (entry.path(), entry.file_name()))?;
        let Ok(found) = fs::metadata(&path) else { continue };
        if begins(&name, &LEFT_OUT) {
            continue;
        }
        if found.is_dir() {
            copy(&path, &to.join(name))?;
        } else {
            fs::copy(&path, to.join(name))?;
        }
    }
    Ok(())
}

/// Copies what the programs and modules in `folders` are linked with.
fn libraries(folders: &[&Path], to: &Path) -> anyhow::Result<()> {
    let mut all = BTreeSet::new();
    for folder in folders {
        for entry in fs::read_dir(folder)?.flatten() {
            let (path, name) = (entry.path(), entry.file_name());
            let is_module = path.extension().is_none_or(|end| end == "so");
            if !path.is_file() || !is_module || begins(&name, &LEFT_OUT) {
                continue;
            }
            let said = Command::new("ldd").arg(&path).output().context("cannot run ldd to list the shared libraries")?;
            all.extend(needed(&String::from_utf8_lossy(&said.stdout)));
        }
    }
    ensure!(!all.is_empty(), "ldd lists no library for the server");
    fs::create_dir_all(to)?;
    for library in all {
        let copy = to.join(library.file_name().unwrap_or_default());
        fs::copy(&library, &copy).with_context(|| format!("cannot copy {}", library.display()))?;
    }
    Ok(())
}

/// `libxml2.so.2 => /lib/x86_64-linux-gnu/libxml2.so.2 (0x00007f…)`
fn needed(said: &str) -> impl Iterator<Item = PathBuf> {
    let paths = said.lines().filter_map(|line| line.split_once(" => ")?.1.split_whitespace().next());
    paths.map(PathBuf::from).filter(|path| path.is_absolute() && !begins(path.file_name().unwrap_or_default(), &C_LIBRARY))
}

/// The libraries are for this program alone: the newer version has others of the same names.
fn starter_of(target: &Path, program: &Path) -> String {
    let quoted = |path: &Path| format!("'{}'", path.display().to_string().replace('\'', r"'\''"));
    format!("#!/bin/sh\nLD_LIBRARY_PATH={} exec {} \"$@\"\n", quoted(&target.join("lib")), quoted(program))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn libraries_come_along_but_for_the_c_library() {
        let said = "\tlinux-vdso.so.1 (0x00007ffd)\n\tlibicuuc.so.76 => /lib/x86_64-linux-gnu/libicuuc.so.76 (0x00007f1c)\n\
                    \tlibc.so.6 => /lib/x86_64-linux-gnu/libc.so.6 (0x00007f1b)\n\tlibgone.so.1 => not found\n\
                    \t/lib64/ld-linux-x86-64.so.2 (0x00007f1d)\n";
        assert_eq!(needed(said).collect::<Vec<_>>(), [PathBuf::from("/lib/x86_64-linux-gnu/libicuuc.so.76")]);
        assert_eq!(needed("\tstatically linked\n").count(), 0);
    }

    #[test]
    fn a_program_finds_its_own_libraries_and_gets_its_arguments_as_they_are() {
        let text = starter_of(Path::new("/regent-older"), Path::new("/regent-older/it's/postgres"));
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines, ["#!/bin/sh", r#"LD_LIBRARY_PATH='/regent-older/lib' exec '/regent-older/it'\''s/postgres' "$@""#]);
    }

    #[test]
    fn only_what_was_brought_before_goes() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("file");
        clear(dir.path()).unwrap();
        fs::write(&file, "").unwrap();
        clear(dir.path()).unwrap();
        assert!(!file.exists());
        fs::remove_file(dir.path().join(OURS)).unwrap();
        fs::write(&file, "precious").unwrap();
        assert!(clear(dir.path()).is_err() && file.exists());
    }

    #[test]
    fn links_become_what_they_lead_to_and_what_is_large_and_not_needed_stays() {
        let dir = tempfile::tempdir().unwrap();
        let (from, to) = (dir.path().join("from"), dir.path().join("to/deep"));
        fs::create_dir_all(from.join("bitcode")).unwrap();
        fs::create_dir(from.join("extension")).unwrap();
        for name in ["postgres", "llvmjit.so", "extension/a.control"] {
            fs::write(from.join(name), name).unwrap();
        }
        symlink("postgres", from.join("postmaster")).unwrap();
        symlink("/nowhere", from.join("man")).unwrap();
        copy(&from, &to).unwrap();
        let mut names: Vec<_> = fs::read_dir(&to).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        names.sort_unstable();
        assert_eq!(names, ["extension", "postgres", "postmaster"]);
        assert!(fs::symlink_metadata(to.join("postmaster")).unwrap().is_file() && to.join("extension/a.control").is_file());
    }
}
