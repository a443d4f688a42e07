use super::*;

/// A data directory, a copy beside it, and an external directory with the old server's redo log.
struct Fixture {
    dir: tempfile::TempDir,
    dirs: Vec<ExternalDir>,
}

impl Fixture {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let env =
            Self { dirs: vec![external(&dir.path().join("redo"), "#innodb_redo"), external(Path::new("undo"), "undo_*")], dir };
        env.write("data/ibdata1", "old");
        env.write("redo/#innodb_redo/#ib_redo7", "old");
        env.write("redo/theirs", "theirs");
        env.create_copy();
        env
    }

    fn create_copy(&self) {
        self.write("data.new/ibdata1", "new");
        self.write("data.new/#innodb_redo/#ib_redo1", "new");
        self.write("data.new/undo_001", "new");
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn write(&self, name: &str, text: &str) {
        fs::create_dir_all(self.path(name).parent().unwrap()).unwrap();
        fs::write(self.path(name), text).unwrap();
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap_or_default()
    }

    fn stage(&self, known: bool) -> Result<(), Error> {
        let meta = fs::metadata(self.dir.path()).unwrap();
        let server = Server { data: &self.path("data"), root: None, owner: (meta.uid(), meta.gid()), known };
        stage_all(server, &self.path("data.new"), &self.dirs)
    }
}

fn external(dir: &Path, files: &str) -> ExternalDir {
    ExternalDir { dir: dir.to_path_buf(), files: vec![files.to_owned()] }
}

#[test]
fn the_old_servers_files_are_replaced_only_when_the_copy_is_swapped_in() {
    let env = Fixture::new();
    env.stage(true).unwrap();
    assert_eq!(env.read("redo/#innodb_redo/#ib_redo7"), "old");
    assert!(!env.path("data.new/#innodb_redo").exists());
    install(&env.path("data")).unwrap();
    assert_eq!(env.read("redo/#innodb_redo/#ib_redo1"), "new");
    assert!(!env.path("redo/#innodb_redo/#ib_redo7").exists(), "an old redo log remains after the swap");
    assert_eq!((env.read("redo/theirs"), env.read("data.new/undo/undo_001")), ("theirs".into(), "new".into()));
    // The marker file in the external directory identifies its owner even if the data directory is lost.
    env.create_copy();
    env.stage(false).unwrap();
}

#[test]
fn keyring_configuration_is_carried_over_to_the_copy() {
    let env = Fixture::new();
    env.write("data/mysqld.my", "old");
    env.write("data/component_keyring_file.cnf", "old");
    env.write("data.new/component_keyring_file.cnf", "new");
    fs::symlink("/etc/keys.cnf", env.path("data/component_linked.cnf")).unwrap();
    copy_member_files(&env.path("data"), &env.path("data.new")).unwrap();
    assert_eq!(fs::read_link(env.path("data.new/component_linked.cnf")).unwrap(), Path::new("/etc/keys.cnf"));
    assert_eq!((env.read("data.new/mysqld.my"), env.read("data.new/ibdata1")), ("old".into(), "new".into()));
    assert_eq!(env.read("data.new/component_keyring_file.cnf"), "new");
}

#[test]
fn interrupted_swap_resumes_from_any_step() {
    for step in ["removed", "renamed", "moved"] {
        let env = Fixture::new();
        env.stage(true).unwrap();
        fs::remove_dir_all(env.path("redo/#innodb_redo")).unwrap();
        if step != "removed" {
            fs::rename(env.path("redo/.regent-new"), env.path("redo/.regent-go")).unwrap();
        }
        if step == "moved" {
            fs::rename(env.path("redo/.regent-go/#innodb_redo"), env.path("redo/#innodb_redo")).unwrap();
        }
        for _again in 0..2 {
            install(&env.path("data")).unwrap();
            assert_eq!(env.read("redo/#innodb_redo/#ib_redo1"), "new", "{step}");
        }
    }
}

#[test]
fn files_that_may_belong_to_another_server_are_not_touched() {
    let env = Fixture::new();
    assert!(env.stage(false).is_err_and(|error| error.to_string().contains("empty it")));
    assert_eq!(env.read("data.new/#innodb_redo/#ib_redo1"), "new");
    discard_staged(&env.path("data")).unwrap();
    assert_eq!(env.read("redo/#innodb_redo/#ib_redo7"), "old");
}
