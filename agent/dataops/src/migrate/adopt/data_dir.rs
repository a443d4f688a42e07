//! File-level checks of the old data directory, its destination and this member.

use std::os::unix::fs::{MetadataExt, PermissionsExt as _};
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use regent_core::EngineKind;
use regent_engine::{Finding, SourceProfile};
use regent_node::config::{Config, Database};
use regent_node::disk_reserve;
use regent_node::pod::existing_data::SET_ASIDE_NAME;
use regent_sys::fs;

use super::mounts;

const ENGINE_MARKERS: [(&str, EngineKind); 3] =
    [("PG_VERSION", EngineKind::Postgres), ("mysql.ibd", EngineKind::Mysql), ("aria_log_control", EngineKind::Mariadb)];

/// Files that show a conflicting use of the directory: name, meaning and remedy.
const CONFLICT_FILES: [(&str, &str, &str); 5] = [
    (
        "backup_label",
        "a backup of it is in progress, or it was restored from one and never started",
        "end the backup, or start the server once",
    ),
    ("standby.signal", "it is a standby of another server", "adopt that one, or promote this one first"),
    ("recovery.signal", "it is being restored", "wait for its recovery to finish"),
    ("patroni.dynamic.json", "Patroni manages it", "stop Patroni on all its members, and remove this file"),
    (
        ".regent-cluster",
        "it already belongs to a Regent cluster",
        "start the units regent-supervisor and regent-agent, or `regent run`",
    ),
];

#[derive(Clone, Debug, Default)]
pub(super) struct DataDirFacts {
    pub(super) source_dir: PathBuf,
    pub(super) target_dir: PathBuf,
    configured_engine: Option<EngineKind>,
    detected_engine: Option<EngineKind>,
    /// The [`CONFLICT_FILES`] that exist.
    conflicts: Vec<&'static str>,
    /// Links to files outside the data directory.
    external_links: Vec<String>,
    is_mount_point: bool,
    is_other_volume: bool,
    target_has_files: bool,
    /// The destination's parent, if the server's user cannot write to it.
    unwritable_parent: Option<PathBuf>,
    /// This member's agent has run before.
    has_raft_state: bool,
    is_bootstrap_member: bool,
    pub(super) used_bytes: u64,
    free_bytes: u64,
}

impl DataDirFacts {
    pub(super) fn inspect(config: &Config, database: &Database, from: &Path) -> anyhow::Result<Self> {
        let (to, meta) = (database.data_dir.clone(), fs::metadata(from)?);
        let ancestor = to.ancestors().skip(1).find(|path| path.exists()).unwrap_or_else(|| Path::new("/"));
        let in_place = fs::canonicalize(&to).is_ok_and(|to| to == from);
        let parent = to.parent().filter(|parent| parent.exists());
        let free = disk_reserve::free(from)?;
        Ok(Self {
            configured_engine: Some(config.engine),
            detected_engine: ENGINE_MARKERS.iter().find(|(mark, _)| from.join(mark).exists()).map(|(_, kind)| *kind),
            conflicts: CONFLICT_FILES.iter().map(|(file, ..)| *file).filter(|file| from.join(file).exists()).collect(),
            external_links: find_external_links(from),
            is_mount_point: mounts::is_mount_point(from),
            is_other_volume: mounts::on_different_volumes(ancestor, from),
            target_has_files: !in_place && fs::read_dir(&to).is_ok_and(|mut entries| entries.next().is_some()),
            unwritable_parent: parent.filter(|parent| !may_write(parent, meta.uid(), meta.gid())).map(Path::to_owned),
            has_raft_state: config.directory.join("raft").exists(),
            is_bootstrap_member: config.is_bootstrap_member(),
            used_bytes: regent_supervisor::used_bytes(from)?,
            free_bytes: free,
            source_dir: from.to_owned(),
            target_dir: to,
        })
    }

    pub(super) fn matches_engine(&self) -> bool {
        self.detected_engine.is_some() && self.detected_engine == self.configured_engine
    }

    pub(super) fn check(&self) -> Vec<Finding> {
        let (from, to) = (self.source_dir.display(), self.target_dir.display());
        let mut all = Vec::new();
        match (self.detected_engine, self.configured_engine) {
            (None, Some(configured)) => all.push(Finding::blocker(
                format!("{from} holds no {configured} database"),
                "specify its data directory with --from",
            )),
            (Some(detected), Some(configured)) if detected != configured => {
                all.push(Finding::blocker(
                    format!("{from} holds a {detected} database, but the configured engine is {configured}"),
                    "correct `engine`, or --from",
                ));
            }
            _ => {}
        }
        for (file, problem, remedy) in CONFLICT_FILES.iter().filter(|(file, ..)| self.conflicts.contains(file)) {
            all.push(Finding::blocker(format!("{problem} ({file})"), *remedy));
        }
        if !self.external_links.is_empty() {
            let names = self.external_links.join(", ");
            all.push(Finding::blocker(
                format!("it has files outside the data directory: {names}"),
                "move them into the data directory: clones would lack them",
            ));
        }
        // A mount point cannot be renamed, but its contents can move into a subdirectory.
        if self.is_mount_point && !self.target_dir.starts_with(&self.source_dir) {
            all.push(Finding::blocker(
                format!("{from} is the root of a volume, but a reclone must rename the data directory"),
                format!("stop the server, move everything in it into a directory of its own ({from}/data), and start it there"),
            ));
        } else if self.is_other_volume {
            all.push(Finding::blocker(
                format!("`database.data_dir` ({to}) is on another volume than {from}, and adoption does not copy data"),
                "choose a path on the same volume",
            ));
        }
        if self.target_has_files {
            all.push(Finding::blocker(format!("{to} is not empty"), "empty it, or choose another `database.data_dir`"));
        }
        if let Some(parent) = &self.unwritable_parent {
            all.push(Finding::blocker(
                format!("the server's user cannot write to {}, where a reclone puts its copy", parent.display()),
                "choose a `database.data_dir` whose parent does not exist yet, or make that user its owner",
            ));
        }
        if self.has_raft_state {
            all.push(Finding::blocker(
                "this member belongs to a cluster already (there is a Raft log in `directory`)",
                "adopt before the agent's first start, or empty `directory`",
            ));
        }
        if !self.is_bootstrap_member {
            all.push(Finding::blocker(
                "this member joins an existing cluster, and would clone its data",
                "adopt on a member listed in `members`",
            ));
        }
        if self.free_bytes < self.used_bytes {
            let missing = (self.used_bytes - self.free_bytes) >> 20;
            all.push(Finding::warning(
                format!(
                    "not enough disk space for a second copy of the data ({missing} MiB are missing): this member could not be \
                     recloned"
                ),
                "enlarge the volume",
            ));
        }
        all
    }
}

/// Entries in the root of a volume that do not belong to the database.
const NON_DATA_ENTRIES: [&str; 3] = ["lost+found", "regent", "regent-agent"];

/// Moves a directory's contents into one of its subdirectories, or back. Idempotent.
pub(super) fn move_contents(from: &Path, to: &Path) -> anyhow::Result<()> {
    if !from.exists() {
        return Ok(());
    }
    let meta = fs::metadata(from)?;
    if !to.exists() {
        fs::create_dir_all(to).with_context(|| format!("cannot create {}", to.display()))?;
        for dir in [to, to.parent().unwrap_or(to)] {
            // Ignore a failure: a user without the privilege to chown already owns the directory.
            let _unprivileged = fs::chown(dir, Some(meta.uid()), Some(meta.gid()));
        }
        fs::set_permissions(to, fs::Permissions::from_mode(0o700))
            .with_context(|| format!("cannot set the mode of {}", to.display()))?;
    }
    for entry in fs::read_dir(from).with_context(|| format!("cannot read {}", from.display()))? {
        let entry = entry?;
        let name = entry.file_name();
        let is_non_data = NON_DATA_ENTRIES.iter().any(|own| *own == name) || name.to_string_lossy().contains(SET_ASIDE_NAME);
        let stays = to.starts_with(entry.path()) || to.starts_with(from) && is_non_data;
        if !stays {
            fs::rename(entry.path(), to.join(&name))
                .with_context(|| format!("cannot rename {} into {}", entry.path().display(), to.display()))?;
        }
    }
    if from.starts_with(to) {
        fs::remove_dir(from).with_context(|| format!("cannot remove {}", from.display()))?;
    }
    for dir in [from, to] {
        if dir.exists() {
            fs::open(dir)?.sync_all()?;
        }
    }
    Ok(())
}

/// Checks that the imported parameters can be written to a new file.
pub(super) fn check_settings_file(database: &Database, old: &SourceProfile) -> Option<Finding> {
    match &database.server_settings_file {
        None if !old.settings.is_empty() => Some(Finding::blocker(
            format!("no file is configured for the {} parameters migrated from the old server", old.settings.len()),
            "add `server_settings_file: /etc/regent/server-settings.yaml` to `database` in the configuration of all members",
        )),
        Some(file) if !file.parent().is_some_and(Path::is_dir) => Some(Finding::blocker(
            format!("{} cannot be written", file.display()),
            "create its directory, or choose another `database.server_settings_file`",
        )),
        Some(file) if file.exists() => Some(Finding::blocker(
            format!("{} exists, and would be overwritten", file.display()),
            "move its parameters to `database.server_settings`, and remove it",
        )),
        _ => None,
    }
}

/// Returns the evidence, if a stopped server's files show that it was not shut down cleanly.
pub(super) fn unclean_shutdown(dir: &Path, engine: EngineKind, log_index: &str) -> Option<String> {
    match engine {
        EngineKind::Postgres => {
            let control = fs::read(dir.join("global/pg_control")).ok()?;
            (control_file_state(&control)? != DB_SHUTDOWNED).then(|| "its control file shows no clean shutdown".to_owned())
        }
        EngineKind::Mysql | EngineKind::Mariadb => {
            // Read up to the flags of the first event.
            let mut start = [0; 22];
            std::io::Read::read_exact(&mut fs::open(newest_binlog(dir, log_index)?).ok()?, &mut start).ok()?;
            is_binlog_open(&start).then(|| "its binary log was not closed".to_owned())
        }
    }
}

/// The final `gtid_binlog_state` of a MariaDB server that was shut down cleanly.
pub(super) fn last_gtids(dir: &Path, log_index: &str) -> Option<String> {
    let state = fs::read_to_string(newest_binlog(dir, log_index)?.with_extension("state")).ok()?;
    Some(state.split_whitespace().collect::<Vec<_>>().join(",")).filter(|state| !state.is_empty())
}

fn newest_binlog(dir: &Path, log_index: &str) -> Option<PathBuf> {
    let index = fs::read_to_string(fs::resolve_untrusted(dir, log_index).ok()?).ok().filter(|_| !log_index.is_empty())?;
    fs::resolve_untrusted(dir, index.lines().rfind(|line| !line.trim().is_empty())?).ok()
}

/// The state in `pg_control` after a clean shutdown.
const DB_SHUTDOWNED: u32 = 1;

/// The state field of `pg_control`, which follows the system identifier and two version numbers.
fn control_file_state(control: &[u8]) -> Option<u32> {
    control.get(16..20)?.try_into().ok().map(u32::from_ne_bytes)
}

/// Reads the in-use flag of a binlog's first event. The server clears it when it closes the file.
fn is_binlog_open(log: &[u8]) -> bool {
    const FLAGS_OFFSET: usize = 4 + 17;
    log.starts_with(b"\xfebin") && log.get(FLAGS_OFFSET).is_some_and(|flags| flags & 1 == 1)
}

/// Symlinks to databases, tables and tablespaces, and InnoDB `.isl` files. A linked `pg_wal` is fine: clones have their own.
fn find_external_links(dir: &Path) -> Vec<String> {
    let entries = |dir: &Path| fs::read_dir(dir).into_iter().flatten().flatten();
    let mut found = Vec::new();
    for entry in entries(dir) {
        let name = entry.file_name().to_string_lossy().into_owned();
        let Ok(kind) = entry.file_type() else { continue };
        let is_table_dir = kind.is_dir() && (name == "pg_tblspc" || !dir.join("PG_VERSION").exists());
        if kind.is_symlink() && !matches!(name.as_str(), "pg_wal" | "postgresql.conf" | "server.crt" | "server.key") {
            found.push(name);
        } else if is_table_dir {
            let inner = entries(&entry.path()).filter(|inner| {
                inner.file_type().is_ok_and(|kind| kind.is_symlink()) || inner.path().extension().is_some_and(|end| end == "isl")
            });
            found.extend(inner.take(5).map(|inner| format!("{name}/{}", inner.file_name().to_string_lossy())));
        }
    }
    found
}

fn may_write(dir: &Path, uid: u32, gid: u32) -> bool {
    fs::metadata(dir).is_ok_and(|meta| {
        let mode = meta.mode();
        uid == 0 || (meta.uid() == uid && mode & 0o200 != 0) || (meta.gid() == gid && mode & 0o020 != 0) || mode & 0o002 != 0
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn valid_facts() -> DataDirFacts {
        let (configured, detected) = (Some(EngineKind::Postgres), Some(EngineKind::Postgres));
        DataDirFacts {
            source_dir: "/old".into(),
            target_dir: "/new".into(),
            configured_engine: configured,
            detected_engine: detected,
            is_bootstrap_member: true,
            free_bytes: 1,
            ..DataDirFacts::default()
        }
    }

    /// Asserts exactly one blocking finding, which contains `text` and has a remedy.
    fn assert_blocked(facts: &DataDirFacts, text: &str) {
        let all = facts.check();
        assert!(all.len() == 1 && all[0].refuses && all[0].what.contains(text) && !all[0].remedy.is_empty(), "{all:?}");
    }

    #[test]
    fn ordinary_directory_has_no_findings() {
        assert_eq!(valid_facts().check(), []);
    }

    #[test]
    fn directory_must_match_the_engine() {
        assert_blocked(&DataDirFacts { detected_engine: None, ..valid_facts() }, "holds no postgres database");
        assert_blocked(&DataDirFacts { detected_engine: Some(EngineKind::Mysql), ..valid_facts() }, "a mysql database");
    }

    #[test]
    fn backup_standby_recovery_or_ha_manager_marker_files_block_adoption() {
        for (file, text) in [
            ("backup_label", "a backup"),
            ("standby.signal", "a standby"),
            ("recovery.signal", "being restored"),
            ("patroni.dynamic.json", "Patroni"),
            (".regent-cluster", "a Regent cluster"),
        ] {
            assert_blocked(&DataDirFacts { conflicts: vec![file], ..valid_facts() }, text);
        }
    }

    #[test]
    fn adoption_is_blocked_if_the_data_directory_cannot_be_renamed() {
        assert_blocked(&DataDirFacts { is_mount_point: true, ..valid_facts() }, "root of a volume");
        assert_blocked(&DataDirFacts { is_other_volume: true, ..valid_facts() }, "another volume");
        assert_blocked(&DataDirFacts { target_has_files: true, ..valid_facts() }, "not empty");
        assert_blocked(&DataDirFacts { unwritable_parent: Some("/var/lib".into()), ..valid_facts() }, "/var/lib");
    }

    #[test]
    fn volume_root_contents_move_into_a_subdirectory_and_back() {
        let volume = tempfile::tempdir().unwrap();
        let (root, data) = (volume.path(), volume.path().join("regent/data"));
        for name in ["ibdata1", "shop/t.ibd", "regent-agent/record.json", "lost+found/x"] {
            fs::create_dir_all(root.join(name).parent().unwrap()).unwrap();
            fs::write(root.join(name), "").unwrap();
        }
        let inner = DataDirFacts { source_dir: root.into(), target_dir: data.clone(), is_mount_point: true, ..valid_facts() };
        assert_eq!(inner.check(), []);
        for _ in 0..2 {
            move_contents(root, &data).unwrap();
            assert!(data.join("shop/t.ibd").exists() && !root.join("ibdata1").exists());
            assert!(root.join("regent-agent/record.json").exists() && root.join("lost+found/x").exists());
        }
        for _ in 0..2 {
            move_contents(&data, root).unwrap();
            assert!(root.join("shop/t.ibd").exists() && !data.exists());
        }
    }

    #[test]
    fn existing_or_joining_member_cannot_adopt() {
        assert_blocked(&DataDirFacts { has_raft_state: true, ..valid_facts() }, "belongs to a cluster already");
        assert_blocked(&DataDirFacts { is_bootstrap_member: false, ..valid_facts() }, "joins an existing cluster");
    }

    #[test]
    fn links_outside_the_data_directory_block_adoption() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("shop")).unwrap();
        fs::write(dir.path().join("shop/t.isl"), "/fast/t.ibd").unwrap();
        std::os::unix::fs::symlink("/fast/other", dir.path().join("other")).unwrap();
        let mut links = find_external_links(dir.path());
        links.sort();
        assert_eq!(links, ["other", "shop/t.isl"]);
        assert_blocked(&DataDirFacts { external_links: links, ..valid_facts() }, "shop/t.isl");
    }

    #[test]
    fn unclean_shutdown_is_detected() {
        let dir = tempfile::tempdir().unwrap();
        let control = |state: u32| [&[0; 16][..], &state.to_ne_bytes()].concat();
        fs::create_dir(dir.path().join("global")).unwrap();
        let check = |state| {
            fs::write(dir.path().join("global/pg_control"), control(state)).unwrap();
            unclean_shutdown(dir.path(), EngineKind::Postgres, "")
        };
        assert!(check(1).is_none() && check(6).is_some());
        let log = |flags: u8| [b"\xfebin".as_slice(), &[0; 17], &[flags, 0]].concat();
        fs::write(dir.path().join("b.index"), "./b.1\n./b.2\n").unwrap();
        fs::write(dir.path().join("b.1"), log(1)).unwrap();
        for (flags, clean) in [(0, true), (1, false)] {
            fs::write(dir.path().join("b.2"), log(flags)).unwrap();
            assert_eq!(unclean_shutdown(dir.path(), EngineKind::Mysql, "b.index").is_none(), clean);
        }
    }

    #[test]
    fn imported_parameters_need_a_new_settings_file() {
        let old = SourceProfile { settings: [("sql_mode".to_owned(), "ANSI".to_owned())].into(), ..SourceProfile::default() };
        let text = r#"{"data_dir":"/d","run_dir":"/r","port":1,"admin_password_file":"/a","replication_password_file":"/b"}"#;
        let mut database: Database = serde_json::from_str(text).unwrap();
        assert!(check_settings_file(&database, &old).unwrap().remedy.contains("server_settings_file:"));
        let dir = tempfile::tempdir().unwrap();
        database.server_settings_file = Some(dir.path().join("s.yaml"));
        assert_eq!(check_settings_file(&database, &old), None);
        fs::write(dir.path().join("s.yaml"), "{}").unwrap();
        assert!(check_settings_file(&database, &old).unwrap().what.contains("overwritten"));
    }

    #[test]
    fn final_mariadb_gtids_are_read_from_the_binlog_state_file() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("old-bin.index"), "./old-bin.000001\n./old-bin.000002\n").unwrap();
        assert_eq!(last_gtids(dir.path(), "old-bin.index"), None);
        fs::write(dir.path().join("old-bin.state"), "0-7-12\n0-42-977\n").unwrap();
        assert_eq!(last_gtids(dir.path(), "old-bin.index").as_deref(), Some("0-7-12,0-42-977"));
    }
}
