//! The agent's folder on a pod's volume goes to a user of the agent's own, and back, by the programs that a pod's init containers run. It is
//! about two users, so it needs root.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use tempfile::TempDir;

const DATABASE: u32 = 60_001;
const AGENT: u32 = 60_002;
/// The pod's `fsGroup`.
const GROUP: u32 = 60_003;

struct Volume {
    dir: TempDir,
    program: PathBuf,
}

// === impl Volume ===

impl Volume {
    /// With the folder of an agent that ran as the database's user.
    fn new() -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let program = dir.path().join("regent");
        // By a child: a program that this process has written is busy for as long as a fork of another test holds its descriptor.
        let copied = Command::new("cp").arg(env!("CARGO_BIN_EXE_regent")).arg(&program).status().expect("cp");
        assert!(copied.success());
        let volume = Self { dir, program };
        fs::set_permissions(volume.dir.path(), Permissions::from_mode(0o755)).expect("open to all");
        for (path, user, mode) in [("", 0, 0o2775), ("regent-agent", DATABASE, 0o2755), ("regent-agent/raft", DATABASE, 0o700)] {
            let path = volume.path(path);
            fs::create_dir(&path).expect("a folder");
            chown(&path, Some(user), Some(GROUP)).expect("root gives it away");
            fs::set_permissions(&path, Permissions::from_mode(mode)).expect("its mode");
        }
        for name in ["record.json", "raft/log"] {
            let path = volume.path("regent-agent").join(name);
            fs::write(&path, name).expect("a file");
            fs::set_permissions(&path, Permissions::from_mode(0o600)).expect("its mode");
            chown(&path, Some(DATABASE), Some(GROUP)).expect("root gives it away");
        }
        volume
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join("volume").join(name)
    }

    fn run(&self, user: u32, words: &[&str]) -> Output {
        let words =
            words.iter().map(|word| if *word == "FOLDER" { self.path("regent-agent").into_os_string() } else { word.into() });
        Command::new(&self.program).args(words).uid(user).gid(GROUP).output().expect("it runs")
    }

    /// As `regent-install` does it.
    fn install(&self, handover: &[&str]) -> Output {
        let target = self.path("program");
        let words = [&["install", "--make", "FOLDER"][..], handover, &[target.to_str().expect("plain letters")]].concat();
        self.run(DATABASE, &words)
    }

    /// All of it is there, once, and this user's.
    fn belongs_to(&self, user: u32) {
        let folder = self.path("regent-agent");
        assert_eq!(fs::metadata(&folder).expect("a folder").uid(), user);
        for name in ["record.json", "raft/log"] {
            assert_eq!(fs::read_to_string(folder.join(name)).expect("a file"), name);
        }
        let all = fs::read_dir(self.path("")).expect("the volume").flatten();
        assert_eq!(all.filter(|entry| entry.file_name().to_string_lossy().starts_with("regent-agent")).count(), 1);
    }
}

fn good(output: &Output) {
    assert!(output.status.success(), "{}", said(output));
}

fn said(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

fn mode(path: &Path) -> u32 {
    fs::metadata(path).expect("it is there").mode() & 0o777
}

#[test]
fn the_agents_folder_goes_to_its_own_user_and_back_and_is_never_there_twice() {
    let volume = Volume::new();
    let refused = volume.run(AGENT, &["folder", "FOLDER"]);
    assert!(!refused.status.success() && said(&refused).contains("regent.dev/agent-user: database"), "{}", said(&refused));
    volume.belongs_to(DATABASE);

    good(&volume.install(&["--share"]));
    good(&volume.run(AGENT, &["folder", "--early", "FOLDER"]));
    volume.belongs_to(AGENT);
    assert_eq!(mode(&volume.path("regent-agent")), 0o770, "who founds a cluster cannot see that there is none");
    // The next start of the pod.
    good(&volume.install(&["--share"]));
    good(&volume.run(AGENT, &["folder", "FOLDER"]));
    volume.belongs_to(AGENT);
    assert_eq!(mode(&volume.path("regent-agent")), 0o700, "the database's user looks into it");

    // An agent that runs as the database's user must not begin with nothing.
    let refused = volume.install(&[]);
    assert!(!refused.status.success() && said(&refused).contains("which transfers the directory back"), "{}", said(&refused));

    good(&volume.run(AGENT, &["folder", "--share", "FOLDER"]));
    good(&volume.install(&["--take"]));
    volume.belongs_to(DATABASE);
    good(&volume.install(&[]));
}

#[test]
fn on_a_volume_that_exchanges_no_folders_the_group_is_enough_unless_somebody_insists() {
    let volume = Volume::new();
    // With this bit nobody moves what is another's.
    fs::set_permissions(volume.path(""), Permissions::from_mode(0o3775)).expect("its mode");
    good(&volume.install(&["--share"]));
    let refused = volume.run(AGENT, &["folder", "FOLDER"]);
    assert!(!refused.status.success() && said(&refused).contains("cannot swap"), "{}", said(&refused));
    for _start in 0..2 {
        let shared = volume.run(AGENT, &["folder", "--or-group", "FOLDER"]);
        good(&shared);
        assert!(said(&shared).contains("the database's user keeps access"), "{}", said(&shared));
        volume.belongs_to(DATABASE);
        assert_eq!(mode(&volume.path("regent-agent")) & 0o070, 0o070, "the agent has no way in");
        good(&volume.install(&["--share"]));
    }
}
