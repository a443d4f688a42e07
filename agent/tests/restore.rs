//! Refusals and dry runs of `regent restore`. A refusal is immediate, names the remedy and changes nothing.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use jiff::Timestamp;
use regent_archive::{Founding, Manifest, Place, Store, StoreSettings};
use regent_core::EngineKind;
use tempfile::TempDir;

const ONE: &str = "11111111-1111-4111-8111-111111111111";
/// Both parts of a key of `age`.
const SECRET: &str = "AGE-SECRET-KEY-1GQ9778VQXMMJVE8SK7J6VT8UJ4HDQAJUVSFCWCM02D8GEWQ72PVQ2Y5J33";
const PUBLIC: &str = "age1t7rxyev2z3rw82stdlrrepyc39nvn86l5078zqkf5uasdy86jp6svpy7pa";

/// A member's files and a store with one backup of `shop`.
struct World {
    dir: TempDir,
    made: Timestamp,
}

// === impl World ===

impl World {
    fn new() -> Self {
        let dir = tempfile::tempdir().expect("directory");
        let base = dir.path();
        for name in ["data", "run", "store", "copy"] {
            fs::create_dir_all(base.join(name)).expect("directory");
        }
        for name in ["admin", "replication"] {
            fs::write(base.join(name), "a password\n").expect("password");
        }
        fs::write(base.join("copy/file"), "rows").expect("a copy");
        // Even a dry run asks the server for its version.
        fs::write(base.join("mariadbd"), "#!/bin/sh\necho 'mariadbd  Ver 11.8.2-MariaDB'\n").expect("a program");
        fs::set_permissions(base.join("mariadbd"), PermissionsExt::from_mode(0o755)).expect("a mode");
        let world = Self { made: "2026-11-21T10:00:00Z".parse().expect("an instant"), dir };
        world.back_up(ONE, None);
        world
    }

    fn back_up(&self, id: &str, key: Option<&Path>) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        runtime.block_on(self.store_a_backup(id, key.map(Path::to_owned)));
    }

    /// Of a cluster with this identity.
    async fn store_a_backup(&self, id: &str, key_file: Option<PathBuf>) {
        let url = format!("file://{}", self.path("store").display());
        let store = Store::open(&StoreSettings { store: url, key_file, ..StoreSettings::default() }).expect("a store");
        let place = Place::open(&store, "shop", id);
        let founding = Founding { cluster: "shop".into(), id: id.into(), engine: EngineKind::Mariadb, at: self.made };
        place.found(&founding).await.expect("founded");
        self.store_base(&place).await;
    }

    fn add_base(&self, id: &str) {
        let store = StoreSettings { store: format!("file://{}", self.path("store").display()), ..StoreSettings::default() };
        let place = Place::open(&Store::open(&store).expect("a store"), "shop", id);
        tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime").block_on(self.store_base(&place));
    }

    async fn store_base(&self, place: &Place) {
        let manifest = Manifest {
            server_version: "11.8.2-MariaDB".into(),
            member: "m2".into(),
            ..Manifest::new(EngineKind::Mariadb, regent_core::Position::Mariadb("0-1-7".parse().expect("a GTID")), self.made)
        };
        place.store_base(manifest, &self.path("copy"), &|_| ()).await.expect("stored");
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Exit status 0, and what was said on both outputs.
    fn run(&self, engine: &str, args: &[&str]) -> (bool, String) {
        let base = self.dir.path().display();
        let settings = format!(
            "cluster: shop\nengine: {engine}\nmember: {{ id: 1, name: m1 }}\ndirectory: {base}/agent\n\
             listen: {{ host: 127.0.0.1, peer: 1, api: 2, read_write: 3 }}\n\
             members: [ {{ id: 1, name: m1, peer: \"127.0.0.1:1\", api: \"127.0.0.1:2\", database: \"127.0.0.1:4\" }} ]\n\
             database: {{ data_dir: {base}/data/db, run_dir: {base}/run, port: 4, admin_port: 5, \
             admin_password_file: {base}/admin, replication_password_file: {base}/replication }}\n\
             supervisor: {{ socket: {base}/run/s, command: [{base}/mariadbd] }}\ntls: {{ development: {base}/tls }}\n"
        );
        let file = self.path("regent.yaml");
        fs::write(&file, settings).expect("settings");
        let store = format!("file://{base}/store");
        let mut program = Command::new(env!("CARGO_BIN_EXE_regent"));
        program.arg("restore").arg("--config").arg(&file).args(args).env_remove("RUST_LOG");
        if !args.contains(&"--store") {
            program.args(["--store", &store]);
        }
        let output = program.output().expect("regent runs");
        let said = [output.stdout, output.stderr].concat();
        (output.status.success(), String::from_utf8_lossy(&said).into_owned())
    }

    #[track_caller]
    fn refused(&self, args: &[&str], words: &[&str]) {
        let (good, said) = self.run("mariadb", args);
        assert!(!good && words.iter().all(|word| said.contains(word)), "{args:?}: {said}");
    }
}

/// In a file that nobody else reads.
fn key(path: PathBuf, text: &str) -> PathBuf {
    fs::write(&path, text).expect("written");
    fs::set_permissions(&path, PermissionsExt::from_mode(0o600)).expect("a mode");
    path
}

fn names(dir: &Path) -> Vec<String> {
    let mut names: Vec<String> =
        fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
    names.sort();
    names
}

#[test]
fn a_wish_is_answered_before_anything_is_touched() {
    let world = World::new();
    let (good, said) = world.run("mariadb", &["--latest", "--dry-run"]);
    assert!(good && said.contains("mariadb 11.8.2") && said.contains("never verified") && said.contains("dry run"), "{said}");
    world.refused(
        &["--at", "2026-11-20T10:00:00Z"],
        &["do not cover", "[TargetOutOfRange]", "nearest restorable time is 2026-11-21T10:00:00Z"],
    );
    world.refused(&["--at", "2026-11-21 10:00:00"], &["always with the time zone"]);
    world.refused(&["--before", "nonsense"], &["names no transaction", "0-1-4711"]);
    world.refused(&["--latest", "--from", "shpo"], &["no backups of a cluster 'shpo'", "[NoBaseBackup]", "--from"]);
    world.refused(&["--latest", "--store", "s4://bucket"], &["s4", "[ConfigInvalid]", "file:///"]);
    world.refused(
        &["--latest", "--store", "file:///does/not/exist"],
        &["there is no directory /does/not/exist", "[RepositoryUnreachable]"],
    );
    world.refused(&["--done"], &["no pre-restore data", "[NoRollbackData]"]);
    for wish in ["--done", "--undo", "--follow"] {
        world.refused(&[wish, "--dry-run"], &["cannot be used with"]);
    }
    let (good, said) = world.run("postgres", &["--latest"]);
    assert!(!good && said.contains("are of mariadb") && said.contains("engine: postgres"), "{said}");
    assert_eq!(names(&world.path("data")), [""; 0], "something was made in the data directory's place");
    fs::create_dir(world.path("data/db")).expect("a data directory");
    fs::write(world.path("data/db/orders"), "somebody's data").expect("data");
    world.refused(&["--latest"], &["data/db is not empty", "[DataDirectoryNotEmpty]", "--in-place"]);
    assert_eq!(names(&world.path("data/db")), ["orders"]);
}

#[test]
fn a_backup_that_lacks_a_part_gives_way_to_an_older_one_and_is_named() {
    let mut world = World::new();
    world.made = "2026-11-22T10:00:00Z".parse().expect("an instant");
    world.add_base(ONE);
    let bases = world.path(&format!("store/shop/{ONE}/base"));
    let lose = |day: &str| {
        let is_of_day = |name: &String| fs::read_to_string(bases.join(name).join("manifest.json")).expect("read").contains(day);
        let name = names(&bases).into_iter().find(is_of_day).expect("a base");
        fs::remove_file(bases.join(&name).join("part/00000000")).expect("a part");
        name
    };
    let newer = lose("2026-11-22T");
    let (good, said) = world.run("mariadb", &["--latest", "--dry-run"]);
    assert!(
        good && said.contains("of 2026-11-21T10:00:00Z") && said.contains(&format!("{newer}/part/00000000: it is missing")),
        "{said}"
    );
    let older = lose("2026-11-21T");
    world.refused(&["--latest", "--dry-run"], &[&newer, &older, "[BackupDamaged]"]);
}

#[test]
fn another_cluster_of_the_same_name_is_restored_only_by_its_identity() {
    let world = World::new();
    world.back_up("two", None);
    let latest = ["--latest", "--dry-run"];
    world.refused(
        &latest,
        &["more than one backup history", "[TargetAmbiguous]", "--founding", &format!("{ONE} (since"), "two (since"],
    );
    let (good, said) = world.run("mariadb", &["--latest", "--dry-run", "--founding=two"]);
    assert!(good && said.contains("history  two"), "{said}");
    // What lies on this member says whose it is.
    fs::create_dir(world.path("data/db")).expect("a data directory");
    fs::write(world.path("data/db/.regent-cluster"), ONE).expect("written");
    world.refused(&latest, &["the restore would fail", "--in-place"]);
    let (good, said) = world.run("mariadb", &["--latest", "--dry-run", "--in-place"]);
    assert!(good && said.contains(&format!("history  {ONE}")), "{said}");
    world.refused(&["--at", "2026-11-20T10:00:00Z"], &["nearest restorable time", "--founding", "two (since"]);
}

#[test]
fn a_key_that_opens_nothing_is_found_out_before_anything_is_brought_back() {
    let world = World::new();
    let (public, secret) = (key(world.path("public"), PUBLIC), key(world.path("secret"), SECRET));
    world.back_up("two", Some(&public));
    let store = format!("file://{}", world.path("store").display());
    let with = |key: &Path| {
        let key = key.display().to_string();
        world.run("mariadb", &["--latest", "--dry-run", "--founding=two", "--store", &store, "--key", &key])
    };
    let (good, said) = with(&public);
    assert!(!good && said.contains("specify the secret key file") && said.contains("[BackupKeyInvalid]"), "{said}");
    let (good, said) = with(&secret);
    assert!(good, "{said}");
}
