//! Copies this image's PostgreSQL binaries into a volume, from an init container. A container with a newer PostgreSQL image runs
//! these old binaries until the major upgrade has converted the data.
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

pub use crate::compat::pod_old_binaries::*;
use anyhow::{Context as _, bail, ensure};
use regent_core::versions::Version;
use regent_sys::fs::{self, Permissions};

/// Name prefixes of the C library's files. They are not copied, because they work only with files of the same build.
const C_LIBRARY_PREFIXES: [&str; 12] = [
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
/// Marks a directory that this command filled. No other directory is cleared.
const OWNER_MARKER: &str = ".regent-carried";
/// The JIT compiler's files are not copied, because they are optional and larger than everything else.
const JIT_PREFIXES: [&str; 2] = ["bitcode", "llvmjit"];

/// Copies the binaries to `target`, replacing an earlier copy, and returns their major version. They must later run under the
/// same path.
///
/// # Errors
/// The image's PostgreSQL is incomplete, the volume is full, or `target` holds other files.
pub fn export(binary: &Path, target: &Path) -> anyhow::Result<u32> {
    let config = binary_dir(binary)?.join("pg_config");
    let output = Command::new(&config).args(["--version", "--bindir", "--pkglibdir", "--sharedir"]).output();
    let output = output.with_context(|| format!("cannot run {} to locate the server's files", config.display()))?;
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    let [version, bin, lib, share] = stdout.lines().collect::<Vec<_>>()[..] else {
        bail!("{} reports no directories: {}", config.display(), String::from_utf8_lossy(&output.stderr).trim());
    };
    let version = Version::of(version).with_context(|| format!("{} reports no version: {version}", config.display()))?.0;
    clear(target)?;
    for dir in [bin, lib, share].map(Path::new) {
        copy(dir, &path_under(target, dir)).with_context(|| format!("cannot copy {}", dir.display()))?;
    }
    copy_libraries(&[bin, lib].map(Path::new), &target.join("lib"))?;
    let wrappers = target.join("bin");
    fs::create_dir_all(&wrappers)?;
    for entry in fs::read_dir(path_under(target, Path::new(bin)))? {
        let binary = entry?.path();
        let wrapper = wrappers.join(binary.file_name().unwrap_or_default());
        fs::write(&wrapper, wrapper_script(target, &binary)).with_context(|| format!("cannot write {}", wrapper.display()))?;
        fs::set_permissions(&wrapper, Permissions::from_mode(0o755))?;
    }
    fs::write(target.join("version"), format!("{version}\n")).context("cannot write the version")?;
    Ok(version)
}

/// The directory of a binary. Falls back to PATH, because another version may be installed under another path.
pub fn binary_dir(binary: &Path) -> anyhow::Result<PathBuf> {
    if let Some(dir) = binary.parent().filter(|_| binary.is_absolute() && binary.is_file()) {
        return Ok(dir.to_owned());
    }
    let name = binary.file_name().unwrap_or_default();
    let path = std::env::var_os("PATH").unwrap_or_default();
    let dir = std::env::split_paths(&path).find(|dir| dir.join(name).is_file());
    dir.with_context(|| format!("there is no {} on PATH", name.display()))
}

fn clear(target: &Path) -> anyhow::Result<()> {
    let (marker, mut entries) = (target.join(OWNER_MARKER), Vec::new());
    for entry in fs::read_dir(target).with_context(|| format!("cannot read {}", target.display()))? {
        entries.push(entry?.path());
    }
    ensure!(entries.is_empty() || marker.exists(), "{} holds other files: specify an empty directory", target.display());
    fs::write(&marker, "").with_context(|| format!("cannot write {}", marker.display()))?;
    for path in entries.iter().filter(|path| **path != marker) {
        let removed = if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
        removed.with_context(|| format!("cannot remove {}", path.display()))?;
    }
    Ok(())
}

fn path_under(target: &Path, path: &Path) -> PathBuf {
    target.join(path.strip_prefix("/").unwrap_or(path))
}

fn has_prefix(name: &OsStr, prefixes: &[&str]) -> bool {
    prefixes.iter().any(|prefix| name.as_encoded_bytes().starts_with(prefix.as_bytes()))
}

/// Copies a directory tree without the JIT files, following symlinks. Dangling symlinks are skipped: they point to manuals that
/// images omit.
fn copy(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let (path, name) = entry.map(|entry| (entry.path(), entry.file_name()))?;
        let Ok(meta) = fs::metadata(&path) else { continue };
        if has_prefix(&name, &JIT_PREFIXES) {
            continue;
        }
        if meta.is_dir() {
            copy(&path, &to.join(name))?;
        } else {
            fs::copy(&path, to.join(name))?;
        }
    }
    Ok(())
}

/// Copies the shared libraries that the binaries and modules in `dirs` link to.
fn copy_libraries(dirs: &[&Path], to: &Path) -> anyhow::Result<()> {
    let mut all = BTreeSet::new();
    for dir in dirs {
        for entry in fs::read_dir(dir)?.flatten() {
            let (path, name) = (entry.path(), entry.file_name());
            let is_module = path.extension().is_none_or(|ext| ext == "so");
            if !path.is_file() || !is_module || has_prefix(&name, &JIT_PREFIXES) {
                continue;
            }
            let output = Command::new("ldd").arg(&path).output().context("cannot run ldd to list the shared libraries")?;
            all.extend(parse_ldd(&String::from_utf8_lossy(&output.stdout)));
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

/// Returns the paths in lines like `libxml2.so.2 => /lib/libxml2.so.2 (0x00007f…)`, except those of the C library.
fn parse_ldd(output: &str) -> impl Iterator<Item = PathBuf> {
    let paths = output.lines().filter_map(|line| line.split_once(" => ")?.1.split_whitespace().next());
    paths
        .map(PathBuf::from)
        .filter(|path| path.is_absolute() && !has_prefix(path.file_name().unwrap_or_default(), &C_LIBRARY_PREFIXES))
}

/// A shell script that runs `binary` with the copied libraries. It sets the library path for this binary only, because the newer
/// PostgreSQL version has libraries with the same names.
fn wrapper_script(target: &Path, binary: &Path) -> String {
    let quoted = |path: &Path| format!("'{}'", path.display().to_string().replace('\'', r"'\''"));
    format!("#!/bin/sh\nLD_LIBRARY_PATH={} exec {} \"$@\"\n", quoted(&target.join("lib")), quoted(binary))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn libraries_are_listed_except_the_c_library() {
        let output = "\tlinux-vdso.so.1 (0x00007ffd)\n\tlibicuuc.so.76 => /lib/x86_64-linux-gnu/libicuuc.so.76 (0x00007f1c)\n\
                    \tlibc.so.6 => /lib/x86_64-linux-gnu/libc.so.6 (0x00007f1b)\n\tlibgone.so.1 => not found\n\
                    \t/lib64/ld-linux-x86-64.so.2 (0x00007f1d)\n";
        assert_eq!(parse_ldd(output).collect::<Vec<_>>(), [PathBuf::from("/lib/x86_64-linux-gnu/libicuuc.so.76")]);
        assert_eq!(parse_ldd("\tstatically linked\n").count(), 0);
    }

    #[test]
    fn wrapper_sets_the_library_path_and_passes_arguments_unchanged() {
        let text = wrapper_script(Path::new("/regent-older"), Path::new("/regent-older/it's/postgres"));
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines, ["#!/bin/sh", r#"LD_LIBRARY_PATH='/regent-older/lib' exec '/regent-older/it'\''s/postgres' "$@""#]);
    }

    #[test]
    fn export_directory_is_cleared_only_if_it_is_empty_or_holds_an_earlier_export() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("file");
        clear(dir.path()).unwrap();
        fs::write(&file, "").unwrap();
        clear(dir.path()).unwrap();
        assert!(!file.exists());
        fs::remove_file(dir.path().join(OWNER_MARKER)).unwrap();
        fs::write(&file, "precious").unwrap();
        assert!(clear(dir.path()).is_err() && file.exists());
    }

    #[test]
    fn copying_binaries_follows_symlinks_and_skips_llvm_jit_files() {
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
