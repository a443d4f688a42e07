//! A pod's init commands transfer the agent directory to a dedicated user and back. Using two users requires root.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use tempfile::TempDir;

const DB_UID: u32 = 60_001;
const AGENT_UID: u32 = 60_002;
/// The pod's `fsGroup`.
const GROUP: u32 = 60_003;

struct Volume {
    dir: TempDir,
    binary: PathBuf,
}

impl Volume {
    /// A volume with the directory of an agent that ran as the database user.
    fn new() -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let binary = dir.path().join("regent");
        // Copy with `cp`: if this process wrote the binary, another test's fork could inherit the descriptor and cause ETXTBSY.
        let copied = Command::new("cp").arg(env!("CARGO_BIN_EXE_regent")).arg(&binary).status().expect("cp");
        assert!(copied.success());
        let volume = Self { dir, binary };
        fs::set_permissions(volume.dir.path(), Permissions::from_mode(0o755)).expect("make the directory world-readable");
        for (path, user, mode) in [("", 0, 0o2775), ("regent-agent", DB_UID, 0o2755), ("regent-agent/raft", DB_UID, 0o700)] {
            let path = volume.path(path);
            fs::create_dir(&path).expect("create the directory");
            chown(&path, Some(user), Some(GROUP)).expect("chown as root");
            fs::set_permissions(&path, Permissions::from_mode(mode)).expect("set the permissions");
        }
        for name in ["record.json", "raft/log"] {
            let path = volume.path("regent-agent").join(name);
            fs::write(&path, name).expect("a file");
            fs::set_permissions(&path, Permissions::from_mode(0o600)).expect("set the permissions");
            chown(&path, Some(DB_UID), Some(GROUP)).expect("chown as root");
        }
        volume
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join("volume").join(name)
    }

    fn run(&self, user: u32, args: &[&str]) -> Output {
        let args = args.iter().map(|arg| if *arg == "FOLDER" { self.path("regent-agent").into_os_string() } else { arg.into() });
        Command::new(&self.binary).args(args).uid(user).gid(GROUP).output().expect("run regent")
    }

    /// Runs the command of the `regent-install` container.
    fn install(&self, flags: &[&str]) -> Output {
        let target = self.path("program");
        let args = [&["install", "--make", "FOLDER"][..], flags, &[target.to_str().expect("a UTF-8 path")]].concat();
        self.run(DB_UID, &args)
    }

    /// Asserts that the agent directory is complete, exists only once, and is owned by `user`.
    fn assert_owner(&self, user: u32) {
        let dir = self.path("regent-agent");
        assert_eq!(fs::metadata(&dir).expect("stat the directory").uid(), user);
        for name in ["record.json", "raft/log"] {
            assert_eq!(fs::read_to_string(dir.join(name)).expect("a file"), name);
        }
        let entries = fs::read_dir(self.path("")).expect("the volume").flatten();
        assert_eq!(entries.filter(|entry| entry.file_name().to_string_lossy().starts_with("regent-agent")).count(), 1);
    }
}

fn assert_ok(output: &Output) {
    assert!(output.status.success(), "{}", stderr(output));
}

fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

fn mode(path: &Path) -> u32 {
    fs::metadata(path).expect("stat the path").mode() & 0o777
}

#[test]
fn agent_directory_moves_to_a_dedicated_user_and_back_without_duplicates() {
    let volume = Volume::new();
    let refused = volume.run(AGENT_UID, &["folder", "FOLDER"]);
    assert!(!refused.status.success() && stderr(&refused).contains("regent.dev/agent-user: database"), "{}", stderr(&refused));
    volume.assert_owner(DB_UID);

    assert_ok(&volume.install(&["--share"]));
    assert_ok(&volume.run(AGENT_UID, &["folder", "--early", "FOLDER"]));
    volume.assert_owner(AGENT_UID);
    assert_eq!(mode(&volume.path("regent-agent")), 0o770, "bootstrap needs group access to check for an existing cluster");
    // The next start of the pod.
    assert_ok(&volume.install(&["--share"]));
    assert_ok(&volume.run(AGENT_UID, &["folder", "FOLDER"]));
    volume.assert_owner(AGENT_UID);
    assert_eq!(mode(&volume.path("regent-agent")), 0o700, "the database user must have no access");

    // An agent that runs as the database user must not start with an empty directory.
    let refused = volume.install(&[]);
    assert!(!refused.status.success() && stderr(&refused).contains("which transfers the directory back"), "{}", stderr(&refused));

    assert_ok(&volume.run(AGENT_UID, &["folder", "--share", "FOLDER"]));
    assert_ok(&volume.install(&["--take"]));
    volume.assert_owner(DB_UID);
    assert_ok(&volume.install(&[]));
}

#[test]
fn failed_directory_swap_falls_back_to_group_access_with_the_or_group_flag() {
    let volume = Volume::new();
    // The sticky bit prevents renaming another user's directory.
    fs::set_permissions(volume.path(""), Permissions::from_mode(0o3775)).expect("set the permissions");
    assert_ok(&volume.install(&["--share"]));
    let refused = volume.run(AGENT_UID, &["folder", "FOLDER"]);
    assert!(!refused.status.success() && stderr(&refused).contains("cannot swap"), "{}", stderr(&refused));
    for _start in 0..2 {
        let shared = volume.run(AGENT_UID, &["folder", "--or-group", "FOLDER"]);
        assert_ok(&shared);
        assert!(stderr(&shared).contains("the database's user keeps access"), "{}", stderr(&shared));
        volume.assert_owner(DB_UID);
        assert_eq!(mode(&volume.path("regent-agent")) & 0o070, 0o070, "the agent needs group access");
        assert_ok(&volume.install(&["--share"]));
    }
}
