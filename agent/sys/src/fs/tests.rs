//! Tests the symlink, hard link and FIFO checks. They apply only to root, so the tests must run as root.

use std::os::unix::fs::PermissionsExt as _;
use std::sync::atomic::{AtomicBool, Ordering};

use super::*;

const USER: u32 = 999;

/// `root/secret` is root's, `other/secret` a third user's, and `data` and `disk/wal` belong to [`USER`].
struct Host(tempfile::TempDir);

impl Host {
    fn new() -> Option<Self> {
        if !is_root() {
            eprintln!("skipped: this test needs root");
            return None;
        }
        let host = Self(tempfile::tempdir().unwrap());
        for (name, owner) in [("root", 0), ("other", USER - 1), ("data", USER), ("disk", 0), ("disk/wal", USER)] {
            create_dir_with_mode(host.path(name), 0o755).unwrap();
            let secret = host.path(name).join("secret");
            crate::file::write_private(&secret, name).unwrap();
            [host.path(name), secret].iter().for_each(|path| chown(path, Some(owner), Some(owner)).unwrap());
        }
        Some(host)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn link(&self, name: &str, target: &str) -> PathBuf {
        symlink(target, self.path(name)).unwrap();
        self.path(name)
    }
}

#[track_caller]
fn assert_access_denied(path: &Path) {
    let mode = Permissions::from_mode(0o666);
    for result in [read(path).map(drop), write(path, ""), chown(path, Some(USER), None), set_permissions(path, mode)] {
        assert_eq!(result.unwrap_err().kind(), ErrorKind::PermissionDenied, "{path:?}");
    }
}

#[test]
fn link_to_another_users_files_is_refused_in_any_path_component() {
    let Some(host) = Host::new() else { return };
    host.link("disk/trusted", "../root");
    for target in ["../root", "../other", "../disk/wal/../../root", "../disk/trusted"] {
        let (dir, file) = (host.link("data/dir", target), host.link("data/file", &format!("{target}/secret")));
        assert_access_denied(&file);
        assert_access_denied(&dir.join("secret"));
        let (old, new) = (dir.join("secret"), dir.join("new"));
        let moves =
            [rename(&old, host.path("data/x")), rename(host.path("data/secret"), &new), hard_link(&old, host.path("data/x"))];
        let others = [remove_file(&old), write(&new, ""), create_dir_all(&new), create_fifo(&new), read_dir(&dir).map(drop)];
        assert!(moves.iter().chain(&others).all(Result::is_err), "{target}: {moves:?} {others:?}");
        lchown(&file, Some(USER), None).unwrap();
        assert_ne!(metadata(&file).unwrap().uid(), USER);
        remove_dir_all(dir).and_then(|()| remove_file(file)).unwrap();
    }
    write(host.link("data/dangling", "../root/new"), "").unwrap_err();
    read(host.link("data/loop", "loop")).unwrap_err();
    assert_eq!(read_dir(host.path("root")).unwrap().count(), 1);
    assert_eq!(read(host.path("disk/trusted/secret")).unwrap(), b"root");
}

#[test]
fn link_to_the_users_own_files_is_followed_regardless_of_its_creator() {
    let Some(host) = Host::new() else { return };
    std::os::unix::fs::symlink("../disk/wal", host.path("data/by-root")).unwrap();
    for wal in [host.link("data/wal", "../disk/wal"), host.link("data/disk", "../disk").join("wal"), host.path("data/by-root")] {
        create_dir_all(wal.join("a/b")).and_then(|()| write(wal.join("a/b/c"), "new")).unwrap();
        assert_eq!(read(host.path("disk/wal/a/b/c")).unwrap(), b"new");
        remove_dir_all(wal.join("a")).unwrap();
    }
    // A root-owned link to root's file, such as `server.key`, is refused because the user can rename it.
    std::os::unix::fs::symlink("../root/secret", host.path("data/key")).unwrap();
    assert_access_denied(&host.path("data/key"));
}

#[test]
fn hard_links_and_fifos_are_refused_as_regular_files() {
    let Some(host) = Host::new() else { return };
    hard_link(host.path("root/secret"), host.path("data/hard")).unwrap();
    assert_access_denied(&host.path("data/hard"));
    lchown(host.path("data/hard"), Some(USER), None).unwrap_err();
    let fifo = host.path("data/fifo");
    create_fifo(&fifo).unwrap();
    assert_eq!(metadata(&fifo).map(|fifo| (fifo.uid(), fifo.mode() & 0o777)).unwrap(), (USER, 0o600));
    read(&fifo).unwrap_err();
    open_fifo(&fifo, OpenOptions::new().read(true)).unwrap();
    open_fifo(&host.link("data/link", "fifo"), OpenOptions::new().read(true)).unwrap_err();
}

#[test]
fn untrusted_path_resolves_only_to_files_of_the_directory_owner() {
    let Some(host) = Host::new() else { return };
    let data = host.path("data");
    assert_eq!(resolve_untrusted(&data, "./binlog.1").unwrap(), host.path("data/binlog.1"));
    assert_eq!(resolve_untrusted(&data, "../disk/wal/new").unwrap(), host.path("disk/wal/new"));
    for path in ["../root/secret".into(), host.path("root/new"), host.path("other"), host.path("disk/wal/../../root")] {
        resolve_untrusted(&data, path).unwrap_err();
    }
}

#[test]
fn concurrent_swap_of_a_directory_for_a_link_cannot_redirect_a_write() {
    let Some(host) = Host::new() else { return };
    let (dir, link, done) = (host.path("data/dir"), host.link("data/link", "../root"), AtomicBool::new(false));
    create_dir(&dir).unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !done.load(Ordering::Relaxed) {
                rename_with(&dir, &link, RenameFlags::EXCHANGE).unwrap();
            }
        });
        let mut outcomes = [0, 0];
        while outcomes.iter().any(|count| *count < 500) && read(host.path("root/secret")).unwrap() == b"root" {
            outcomes[usize::from(write(dir.join("secret"), "changed").is_ok())] += 1;
        }
        done.store(true, Ordering::Relaxed);
    });
    assert_eq!(read(host.path("root/secret")).unwrap(), b"root");
}

#[test]
fn directory_entries_can_be_inspected_after_their_iterator_is_gone() {
    let Some(host) = Host::new() else { return };
    let entries: Vec<DirEntry> = read_dir(host.path("data")).unwrap().map(Result::unwrap).collect();
    let sizes: Vec<_> = entries.iter().map(|entry| (entry.file_name(), entry.metadata().unwrap().len())).collect();
    assert_eq!(sizes, [("secret".into(), "data".len() as u64)]);
}

#[test]
fn turning_create_new_off_leaves_create_on() {
    let dir = tempfile::tempdir().unwrap();
    OpenOptions::new().write(true).create(true).create_new(false).open(dir.path().join("file")).unwrap();
}
