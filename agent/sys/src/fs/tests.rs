//! The guards apply only to root, so these tests need it.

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
            create_dir_with_mode(host.at(name), 0o755).unwrap();
            let secret = host.at(name).join("secret");
            crate::file::write_private(&secret, name).unwrap();
            [host.at(name), secret].iter().for_each(|path| chown(path, Some(owner), Some(owner)).unwrap());
        }
        Some(host)
    }

    fn at(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn link(&self, name: &str, target: &str) -> PathBuf {
        symlink(target, self.at(name)).unwrap();
        self.at(name)
    }
}

#[track_caller]
fn assert_contents_are_refused(path: &Path) {
    let mode = Permissions::from_mode(0o666);
    for result in [read(path).map(drop), write(path, ""), chown(path, Some(USER), None), set_permissions(path, mode)] {
        assert_eq!(result.unwrap_err().kind(), ErrorKind::PermissionDenied, "{path:?}");
    }
}

#[test]
fn a_link_to_foreign_files_is_refused_in_every_component() {
    let Some(host) = Host::new() else { return };
    host.link("disk/trusted", "../root");
    for target in ["../root", "../other", "../disk/wal/../../root", "../disk/trusted"] {
        let (dir, file) = (host.link("data/dir", target), host.link("data/file", &format!("{target}/secret")));
        assert_contents_are_refused(&file);
        assert_contents_are_refused(&dir.join("secret"));
        let (old, new) = (dir.join("secret"), dir.join("new"));
        let moves = [rename(&old, host.at("data/x")), rename(host.at("data/secret"), &new), hard_link(&old, host.at("data/x"))];
        let others = [remove_file(&old), write(&new, ""), create_dir_all(&new), create_fifo(&new), read_dir(&dir).map(drop)];
        assert!(moves.iter().chain(&others).all(Result::is_err), "{target}: {moves:?} {others:?}");
        lchown(&file, Some(USER), None).unwrap();
        assert_ne!(metadata(&file).unwrap().uid(), USER);
        remove_dir_all(dir).and_then(|()| remove_file(file)).unwrap();
    }
    write(host.link("data/dangling", "../root/new"), "").unwrap_err();
    read(host.link("data/loop", "loop")).unwrap_err();
    assert_eq!(read_dir(host.at("root")).unwrap().count(), 1);
    assert_eq!(read(host.at("disk/trusted/secret")).unwrap(), b"root");
}

#[test]
fn a_link_to_the_users_own_disk_works_whoever_created_it() {
    let Some(host) = Host::new() else { return };
    std::os::unix::fs::symlink("../disk/wal", host.at("data/by-root")).unwrap();
    for wal in [host.link("data/wal", "../disk/wal"), host.link("data/disk", "../disk").join("wal"), host.at("data/by-root")] {
        create_dir_all(wal.join("a/b")).and_then(|()| write(wal.join("a/b/c"), "new")).unwrap();
        assert_eq!(read(host.at("disk/wal/a/b/c")).unwrap(), b"new");
        remove_dir_all(wal.join("a")).unwrap();
    }
    // Such as `server.key`, which the user can rename.
    std::os::unix::fs::symlink("../root/secret", host.at("data/key")).unwrap();
    assert_contents_are_refused(&host.at("data/key"));
}

#[test]
fn hard_links_and_fifos_do_not_pass_for_files() {
    let Some(host) = Host::new() else { return };
    hard_link(host.at("root/secret"), host.at("data/hard")).unwrap();
    assert_contents_are_refused(&host.at("data/hard"));
    lchown(host.at("data/hard"), Some(USER), None).unwrap_err();
    let fifo = host.at("data/fifo");
    create_fifo(&fifo).unwrap();
    assert_eq!(metadata(&fifo).map(|fifo| (fifo.uid(), fifo.mode() & 0o777)).unwrap(), (USER, 0o600));
    read(&fifo).unwrap_err();
    open_fifo(&fifo, OpenOptions::new().read(true)).unwrap();
    open_fifo(&host.link("data/link", "fifo"), OpenOptions::new().read(true)).unwrap_err();
}

#[test]
fn a_path_from_a_users_file_leads_only_to_that_users_files() {
    let Some(host) = Host::new() else { return };
    let data = host.at("data");
    assert_eq!(named_in(&data, "./binlog.1").unwrap(), host.at("data/binlog.1"));
    assert_eq!(named_in(&data, "../disk/wal/new").unwrap(), host.at("disk/wal/new"));
    for path in ["../root/secret".into(), host.at("root/new"), host.at("other"), host.at("disk/wal/../../root")] {
        named_in(&data, path).unwrap_err();
    }
}

#[test]
fn swapping_a_directory_for_a_link_wins_no_race() {
    let Some(host) = Host::new() else { return };
    let (dir, link, done) = (host.at("data/dir"), host.link("data/link", "../root"), AtomicBool::new(false));
    create_dir(&dir).unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !done.load(Ordering::Relaxed) {
                rename_with(&dir, &link, RenameFlags::EXCHANGE).unwrap();
            }
        });
        let mut outcomes = [0, 0];
        while outcomes.iter().any(|count| *count < 500) && read(host.at("root/secret")).unwrap() == b"root" {
            outcomes[usize::from(write(dir.join("secret"), "changed").is_ok())] += 1;
        }
        done.store(true, Ordering::Relaxed);
    });
    assert_eq!(read(host.at("root/secret")).unwrap(), b"root");
}
