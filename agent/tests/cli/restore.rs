//! Refusals and dry runs of `regent restore`. A refusal is immediate, names the remedy and changes nothing.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use jiff::Timestamp;
use regent_archive::{BackupHistory, HistoryRecord, Manifest, Repository, StoreSettings};
use regent_core::EngineKind;
use tempfile::TempDir;

const HISTORY_ID: &str = "11111111-1111-4111-8111-111111111111";
/// An `age` key pair.
const SECRET_KEY: &str = "AGE-SECRET-KEY-1GQ9778VQXMMJVE8SK7J6VT8UJ4HDQAJUVSFCWCM02D8GEWQ72PVQ2Y5J33";
const PUBLIC_KEY: &str = "age1t7rxyev2z3rw82stdlrrepyc39nvn86l5078zqkf5uasdy86jp6svpy7pa";

/// A member's files, and a repository with one backup of `shop`.
struct Fixture {
    dir: TempDir,
    backup_time: Timestamp,
}

impl Fixture {
    fn new() -> Self {
        let dir = tempfile::tempdir().expect("directory");
        let base = dir.path();
        for name in ["data", "run", "store", "copy"] {
            fs::create_dir_all(base.join(name)).expect("directory");
        }
        for name in ["admin", "replication"] {
            fs::write(base.join(name), "a password\n").expect("password");
        }
        fs::write(base.join("copy/file"), "rows").expect("write a file to back up");
        // Provide a stub server, because even a dry run asks the server for its version.
        fs::write(base.join("mariadbd"), "#!/bin/sh\necho 'mariadbd  Ver 11.8.2-MariaDB'\n").expect("write the stub server");
        fs::set_permissions(base.join("mariadbd"), PermissionsExt::from_mode(0o755)).expect("set the permissions");
        let fixture = Self { backup_time: "2026-11-21T10:00:00Z".parse().expect("a timestamp"), dir };
        fixture.back_up(HISTORY_ID, None);
        fixture
    }

    fn back_up(&self, id: &str, key: Option<&Path>) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        runtime.block_on(self.create_history(id, key.map(Path::to_owned)));
    }

    /// Creates the backup history `id` with one base backup.
    async fn create_history(&self, id: &str, key_file: Option<PathBuf>) {
        let url = format!("file://{}", self.path("store").display());
        let repo = Repository::open(&StoreSettings { store: url, key_file, ..StoreSettings::default() }).expect("repository");
        let history = BackupHistory::open(&repo, "shop", id);
        let header = HistoryRecord { cluster: "shop".into(), id: id.into(), engine: EngineKind::Mariadb, at: self.backup_time };
        history.initialize(&header).await.expect("initialize the backup history");
        self.upload_backup(&history).await;
    }

    fn add_base_backup(&self, id: &str) {
        let repo = StoreSettings { store: format!("file://{}", self.path("store").display()), ..StoreSettings::default() };
        let history = BackupHistory::open(&Repository::open(&repo).expect("repository"), "shop", id);
        tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .expect("a runtime")
            .block_on(self.upload_backup(&history));
    }

    async fn upload_backup(&self, history: &BackupHistory) {
        let manifest = Manifest {
            server_version: "11.8.2-MariaDB".into(),
            member: "m2".into(),
            ..Manifest::new(
                EngineKind::Mariadb,
                regent_core::Position::Mariadb("0-1-7".parse().expect("a GTID")),
                self.backup_time,
            )
        };
        history.store_base(manifest, &self.path("copy"), &|_| ()).await.expect("stored");
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Runs `regent restore`. Returns whether it succeeded, and its stdout followed by its stderr.
    fn run(&self, engine: &str, args: &[&str]) -> (bool, String) {
        let base = self.dir.path().display();
        let config = format!(
            "cluster: shop\nengine: {engine}\nmember: {{ id: 1, name: m1 }}\ndirectory: {base}/agent\n\
             listen: {{ host: 127.0.0.1, peer: 1, api: 2, read_write: 3 }}\n\
             members: [ {{ id: 1, name: m1, peer: \"127.0.0.1:1\", api: \"127.0.0.1:2\", database: \"127.0.0.1:4\" }} ]\n\
             database: {{ data_dir: {base}/data/db, run_dir: {base}/run, port: 4, admin_port: 5, \
             admin_password_file: {base}/admin, replication_password_file: {base}/replication }}\n\
             supervisor: {{ socket: {base}/run/s, command: [{base}/mariadbd] }}\ntls: {{ development: {base}/tls }}\n"
        );
        let file = self.path("regent.yaml");
        fs::write(&file, config).expect("write the configuration");
        let repo = format!("file://{base}/store");
        let mut regent = Command::new(env!("CARGO_BIN_EXE_regent"));
        regent.arg("restore").arg("--config").arg(&file).args(args).env_remove("RUST_LOG");
        if !args.contains(&"--store") {
            regent.args(["--store", &repo]);
        }
        let output = regent.output().expect("regent runs");
        let text = [output.stdout, output.stderr].concat();
        (output.status.success(), String::from_utf8_lossy(&text).into_owned())
    }

    #[track_caller]
    fn assert_refused(&self, args: &[&str], expected: &[&str]) {
        let (ok, text) = self.run("mariadb", args);
        assert!(!ok && expected.iter().all(|word| text.contains(word)), "{args:?}: {text}");
    }
}

/// Writes a key file that only its owner can read.
fn write_key(path: PathBuf, text: &str) -> PathBuf {
    fs::write(&path, text).expect("written");
    fs::set_permissions(&path, PermissionsExt::from_mode(0o600)).expect("set the permissions");
    path
}

fn file_names(dir: &Path) -> Vec<String> {
    let mut names: Vec<String> =
        fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
    names.sort();
    names
}

#[test]
fn restore_request_is_validated_before_anything_is_changed() {
    let fixture = Fixture::new();
    let (ok, text) = fixture.run("mariadb", &["--latest", "--dry-run"]);
    assert!(ok && text.contains("mariadb 11.8.2") && text.contains("never verified") && text.contains("dry run"), "{text}");
    fixture.assert_refused(
        &["--at", "2026-11-20T10:00:00Z"],
        &["do not cover", "[TargetOutOfRange]", "nearest restorable time is 2026-11-21T10:00:00Z"],
    );
    fixture.assert_refused(&["--at", "2026-11-21 10:00:00"], &["always with the time zone"]);
    fixture.assert_refused(&["--before", "nonsense"], &["names no transaction", "0-1-4711"]);
    fixture.assert_refused(&["--latest", "--from", "shpo"], &["no backups of a cluster 'shpo'", "[NoBaseBackup]", "--from"]);
    fixture.assert_refused(&["--latest", "--store", "s4://bucket"], &["s4", "[ConfigInvalid]", "file:///"]);
    fixture.assert_refused(
        &["--latest", "--store", "file:///does/not/exist"],
        &["there is no directory /does/not/exist", "[RepositoryUnreachable]"],
    );
    fixture.assert_refused(&["--done"], &["no pre-restore data", "[NoRollbackData]"]);
    for flag in ["--done", "--undo", "--follow"] {
        fixture.assert_refused(&[flag, "--dry-run"], &["cannot be used with"]);
    }
    let (ok, text) = fixture.run("postgres", &["--latest"]);
    assert!(!ok && text.contains("are of mariadb") && text.contains("engine: postgres"), "{text}");
    assert_eq!(file_names(&fixture.path("data")), [""; 0], "files were created at the data directory's location");
    fs::create_dir(fixture.path("data/db")).expect("a data directory");
    fs::write(fixture.path("data/db/orders"), "somebody's data").expect("data");
    fixture.assert_refused(&["--latest"], &["data/db is not empty", "[DataDirectoryNotEmpty]", "--in-place"]);
    assert_eq!(file_names(&fixture.path("data/db")), ["orders"]);
}

#[test]
fn incomplete_backup_is_reported_and_an_older_one_is_used() {
    let mut fixture = Fixture::new();
    fixture.backup_time = "2026-11-22T10:00:00Z".parse().expect("a timestamp");
    fixture.add_base_backup(HISTORY_ID);
    let backups = fixture.path(&format!("store/shop/{HISTORY_ID}/base"));
    let remove_part = |day: &str| {
        let is_of_day = |name: &String| fs::read_to_string(backups.join(name).join("manifest.json")).expect("read").contains(day);
        let name = file_names(&backups).into_iter().find(is_of_day).expect("find the base backup");
        fs::remove_file(backups.join(&name).join("part/00000000")).expect("remove a backup part");
        name
    };
    let newer = remove_part("2026-11-22T");
    let (ok, text) = fixture.run("mariadb", &["--latest", "--dry-run"]);
    assert!(
        ok && text.contains("of 2026-11-21T10:00:00Z") && text.contains(&format!("{newer}/part/00000000: it is missing")),
        "{text}"
    );
    let older = remove_part("2026-11-21T");
    fixture.assert_refused(&["--latest", "--dry-run"], &[&newer, &older, "[BackupDamaged]"]);
}

#[test]
fn ambiguous_cluster_name_requires_a_backup_history_id() {
    let fixture = Fixture::new();
    fixture.back_up("two", None);
    let latest = ["--latest", "--dry-run"];
    fixture.assert_refused(
        &latest,
        &["more than one backup history", "[TargetAmbiguous]", "--backup-history", &format!("{HISTORY_ID} (since"), "two (since"],
    );
    let (ok, text) = fixture.run("mariadb", &["--latest", "--dry-run", "--backup-history=two"]);
    assert!(ok && text.contains("history  two"), "{text}");
    // The marker in the data directory selects the backup history.
    fs::create_dir(fixture.path("data/db")).expect("a data directory");
    fs::write(fixture.path("data/db/.regent-cluster"), HISTORY_ID).expect("written");
    fixture.assert_refused(&latest, &["the restore would fail", "--in-place"]);
    let (ok, text) = fixture.run("mariadb", &["--latest", "--dry-run", "--in-place"]);
    assert!(ok && text.contains(&format!("history  {HISTORY_ID}")), "{text}");
    fixture.assert_refused(&["--at", "2026-11-20T10:00:00Z"], &["nearest restorable time", "--backup-history", "two (since"]);
}

#[test]
fn dry_run_detects_a_key_that_cannot_decrypt() {
    let fixture = Fixture::new();
    let (public, secret) = (write_key(fixture.path("public"), PUBLIC_KEY), write_key(fixture.path("secret"), SECRET_KEY));
    fixture.back_up("two", Some(&public));
    let repo = format!("file://{}", fixture.path("store").display());
    let run_with_key = |key: &Path| {
        let key = key.display().to_string();
        fixture.run("mariadb", &["--latest", "--dry-run", "--founding=two", "--store", &repo, "--key", &key])
    };
    let (ok, text) = run_with_key(&public);
    assert!(!ok && text.contains("specify the secret key file") && text.contains("[BackupKeyInvalid]"), "{text}");
    let (ok, text) = run_with_key(&secret);
    assert!(ok, "{text}");
}
