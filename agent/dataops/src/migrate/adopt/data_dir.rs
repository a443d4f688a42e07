//! File-level checks of the old data directory, its destination and this member.

use std::os::unix::fs::{MetadataExt, PermissionsExt as _};
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use regent_core::EngineKind;
use regent_engine::{Finding, Heritage};
use regent_node::config::{Config, Database};
use regent_node::disk_reserve;
use regent_node::pod::existing_data::ASIDE;
use regent_sys::fs;

use super::mounts;

/// Whose directory it is.
const MARKS: [(&str, EngineKind); 3] =
    [("PG_VERSION", EngineKind::Postgres), ("mysql.ibd", EngineKind::Mysql), ("aria_log_control", EngineKind::Mariadb)];

/// Files that say that something else goes on in the directory: the name, what it means, what to do.
const OTHERS: [(&str, &str, &str); 5] = [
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

/// What was found.
#[derive(Clone, Debug, Default)]
pub(super) struct DataDirFacts {
    pub(super) from: PathBuf,
    pub(super) to: PathBuf,
    wanted: Option<EngineKind>,
    holds: Option<EngineKind>,
    /// Of [`OTHERS`].
    others: Vec<&'static str>,
    /// Files that lie elsewhere.
    links: Vec<String>,
    is_mount_point: bool,
    is_other_volume: bool,
    is_taken: bool,
    /// Its parent, which the server's user may not write in.
    closed_parent: Option<PathBuf>,
    /// This member's agent has run before.
    has_agent: bool,
    is_founder: bool,
    /// Bytes.
    pub(super) used: u64,
    free: u64,
}

// === impl DataDirFacts ===

impl DataDirFacts {
    pub(super) fn look(config: &Config, database: &Database, from: &Path) -> anyhow::Result<Self> {
        let (to, meta) = (database.data_dir.clone(), fs::metadata(from)?);
        let home = to.ancestors().skip(1).find(|path| path.exists()).unwrap_or_else(|| Path::new("/"));
        let in_place = fs::canonicalize(&to).is_ok_and(|to| to == from);
        let parent = to.parent().filter(|parent| parent.exists());
        let free = disk_reserve::free(from)?;
        Ok(Self {
            wanted: Some(config.engine),
            holds: MARKS.iter().find(|(mark, _)| from.join(mark).exists()).map(|(_, kind)| *kind),
            others: OTHERS.iter().map(|(file, ..)| *file).filter(|file| from.join(file).exists()).collect(),
            links: links(from),
            is_mount_point: mounts::is_mount_point(from),
            is_other_volume: mounts::differ(home, from),
            is_taken: !in_place && fs::read_dir(&to).is_ok_and(|mut entries| entries.next().is_some()),
            closed_parent: parent.filter(|parent| !may_write(parent, meta.uid(), meta.gid())).map(Path::to_owned),
            has_agent: config.directory.join("raft").exists(),
            is_founder: config.is_first(),
            used: regent_supervisor::used_bytes(from)?,
            free,
            from: from.to_owned(),
            to,
        })
    }

    /// Whether the directory is one of the engine that the settings name.
    pub(super) fn is_of_engine(&self) -> bool {
        self.holds.is_some() && self.holds == self.wanted
    }

    pub(super) fn judge(&self) -> Vec<Finding> {
        let (from, to) = (self.from.display(), self.to.display());
        let mut all = Vec::new();
        match (self.holds, self.wanted) {
            (None, Some(wanted)) => {
                all.push(Finding::refuse(format!("{from} holds no {wanted} database"), "specify its data directory with --from"))
            }
            (Some(holds), Some(wanted)) if holds != wanted => {
                all.push(Finding::refuse(
                    format!("{from} holds a {holds} database, but the configured engine is {wanted}"),
                    "correct `engine`, or --from",
                ));
            }
            _ => {}
        }
        for (file, what, remedy) in OTHERS.iter().filter(|(file, ..)| self.others.contains(file)) {
            all.push(Finding::refuse(format!("{what} ({file})"), *remedy));
        }
        if !self.links.is_empty() {
            let names = self.links.join(", ");
            all.push(Finding::refuse(
                format!("it has files outside the data directory: {names}"),
                "move them into the data directory: clones would lack them",
            ));
        }
        // Into a folder further down everything can be renamed, but for the directory itself.
        if self.is_mount_point && !self.to.starts_with(&self.from) {
            all.push(Finding::refuse(
                format!("{from} is the root of a volume, but a reclone must rename the data directory"),
                format!("stop the server, move everything in it into a directory of its own ({from}/data), and start it there"),
            ));
        } else if self.is_other_volume {
            all.push(Finding::refuse(
                format!("`database.data_dir` ({to}) is on another volume than {from}, and adoption does not copy data"),
                "choose a path on the same volume",
            ));
        }
        if self.is_taken {
            all.push(Finding::refuse(format!("{to} is not empty"), "empty it, or choose another `database.data_dir`"));
        }
        if let Some(parent) = &self.closed_parent {
            all.push(Finding::refuse(
                format!("the server's user cannot write to {}, where a reclone puts its copy", parent.display()),
                "choose a `database.data_dir` whose parent does not exist yet, or make that user its owner",
            ));
        }
        if self.has_agent {
            all.push(Finding::refuse(
                "this member belongs to a cluster already (there is a Raft log in `directory`)",
                "adopt before the agent's first start, or empty `directory`",
            ));
        }
        if !self.is_founder {
            all.push(Finding::refuse(
                "this member joins an existing cluster, and would clone its data",
                "adopt on a member listed in `members`",
            ));
        }
        if self.free < self.used {
            let missing = (self.used - self.free) >> 20;
            all.push(Finding::tell(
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

/// Not the database's: what lies at the root of a volume.
const OF_THE_VOLUME: [&str; 3] = ["lost+found", "regent", "regent-agent"];

/// Moves all that a directory holds into one below it, or the other way round. May be repeated.
pub(super) fn pour(from: &Path, to: &Path) -> anyhow::Result<()> {
    if !from.exists() {
        return Ok(());
    }
    let meta = fs::metadata(from)?;
    if !to.exists() {
        fs::create_dir_all(to).with_context(|| format!("cannot create {}", to.display()))?;
        for dir in [to, to.parent().unwrap_or(to)] {
            // Whoever may not give it away has made it himself.
            let _own = fs::chown(dir, Some(meta.uid()), Some(meta.gid()));
        }
        fs::set_permissions(to, fs::Permissions::from_mode(0o700)).with_context(|| format!("cannot close {}", to.display()))?;
    }
    for entry in fs::read_dir(from).with_context(|| format!("cannot read {}", from.display()))? {
        let entry = entry?;
        let name = entry.file_name();
        let is_of_the_volume = OF_THE_VOLUME.iter().any(|own| *own == name) || name.to_string_lossy().contains(ASIDE);
        let stays = to.starts_with(entry.path()) || to.starts_with(from) && is_of_the_volume;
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

/// What comes along has to be written somewhere.
pub(super) fn settings_file(database: &Database, old: &Heritage) -> Option<Finding> {
    match &database.server_settings_file {
        None if !old.settings.is_empty() => Some(Finding::refuse(
            format!("no file is configured for the {} parameters migrated from the old server", old.settings.len()),
            "add `server_settings_file: /etc/regent/server-settings.yaml` to `database` in the configuration of all members",
        )),
        Some(file) if !file.parent().is_some_and(Path::is_dir) => Some(Finding::refuse(
            format!("{} cannot be written", file.display()),
            "create its directory, or choose another `database.server_settings_file`",
        )),
        Some(file) if file.exists() => Some(Finding::refuse(
            format!("{} exists, and would be overwritten", file.display()),
            "move its parameters to `database.server_settings`, and remove it",
        )),
        _ => None,
    }
}

/// Why a server that has ended was not stopped in order, where its files tell.
pub(super) fn not_clean(dir: &Path, engine: EngineKind, log_index: &str) -> Option<String> {
    match engine {
        EngineKind::Postgres => {
            let control = fs::read(dir.join("global/pg_control")).ok()?;
            (state_of(&control)? != SHUT_DOWN).then(|| "its control file shows no clean shutdown".to_owned())
        }
        EngineKind::Mysql | EngineKind::Mariadb => {
            // As far as the flags of its first event.
            let mut start = [0; 22];
            std::io::Read::read_exact(&mut fs::open(newest_log(dir, log_index)?).ok()?, &mut start).ok()?;
            in_use(&start).then(|| "its binary log was not closed".to_owned())
        }
    }
}

/// How far the history of a MariaDB server went that was stopped in order, as `gtid_binlog_state` says it.
pub(super) fn last_gtids(dir: &Path, log_index: &str) -> Option<String> {
    let state = fs::read_to_string(newest_log(dir, log_index)?.with_extension("state")).ok()?;
    Some(state.split_whitespace().collect::<Vec<_>>().join(",")).filter(|state| !state.is_empty())
}

fn newest_log(dir: &Path, log_index: &str) -> Option<PathBuf> {
    let index = fs::read_to_string(fs::named_in(dir, log_index).ok()?).ok().filter(|_| !log_index.is_empty())?;
    fs::named_in(dir, index.lines().rfind(|line| !line.trim().is_empty())?).ok()
}

/// `DB_SHUTDOWNED`.
const SHUT_DOWN: u32 = 1;

/// The state in `pg_control`, behind the system's identifier and two versions.
fn state_of(control: &[u8]) -> Option<u32> {
    control.get(16..20)?.try_into().ok().map(u32::from_ne_bytes)
}

/// The flag in the first event of a binary log: it is taken away when the log is closed.
fn in_use(log: &[u8]) -> bool {
    const FLAGS: usize = 4 + 17;
    log.starts_with(b"\xfebin") && log.get(FLAGS).is_some_and(|flags| flags & 1 == 1)
}

/// Symbolic links to databases, tables and tablespaces, and InnoDB's own kind of links. A WAL elsewhere is none: copies have their own.
fn links(dir: &Path) -> Vec<String> {
    let below = |dir: &Path| fs::read_dir(dir).into_iter().flatten().flatten();
    let mut found = Vec::new();
    for entry in below(dir) {
        let name = entry.file_name().to_string_lossy().into_owned();
        let Ok(kind) = entry.file_type() else { continue };
        let is_folder_of_tables = kind.is_dir() && (name == "pg_tblspc" || !dir.join("PG_VERSION").exists());
        if kind.is_symlink() && !matches!(name.as_str(), "pg_wal" | "postgresql.conf" | "server.crt" | "server.key") {
            found.push(name);
        } else if is_folder_of_tables {
            let inner = below(&entry.path()).filter(|inner| {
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

    fn good() -> DataDirFacts {
        let (wanted, holds) = (Some(EngineKind::Postgres), Some(EngineKind::Postgres));
        DataDirFacts {
            from: "/old".into(),
            to: "/new".into(),
            wanted,
            holds,
            is_founder: true,
            free: 1,
            ..DataDirFacts::default()
        }
    }

    /// Exactly this is refused, with a remedy.
    fn says(place: &DataDirFacts, words: &str) {
        let all = place.judge();
        assert!(all.len() == 1 && all[0].refuses && all[0].what.contains(words) && !all[0].remedy.is_empty(), "{all:?}");
    }

    #[test]
    fn an_ordinary_directory_is_good() {
        assert_eq!(good().judge(), []);
    }

    #[test]
    fn the_directory_must_be_one_of_the_engine() {
        says(&DataDirFacts { holds: None, ..good() }, "holds no postgres database");
        says(&DataDirFacts { holds: Some(EngineKind::Mysql), ..good() }, "a mysql database");
    }

    #[test]
    fn whatever_else_goes_on_in_the_directory_is_refused() {
        for (file, words) in [
            ("backup_label", "a backup"),
            ("standby.signal", "a standby"),
            ("recovery.signal", "being restored"),
            ("patroni.dynamic.json", "Patroni"),
            (".regent-cluster", "a Regent cluster"),
        ] {
            says(&DataDirFacts { others: vec![file], ..good() }, words);
        }
    }

    #[test]
    fn a_place_that_renaming_cannot_reach_is_refused() {
        says(&DataDirFacts { is_mount_point: true, ..good() }, "root of a volume");
        says(&DataDirFacts { is_other_volume: true, ..good() }, "another volume");
        says(&DataDirFacts { is_taken: true, ..good() }, "not empty");
        says(&DataDirFacts { closed_parent: Some("/var/lib".into()), ..good() }, "/var/lib");
    }

    #[test]
    fn what_lies_at_the_root_of_a_volume_is_poured_into_a_folder_of_it_and_back() {
        let volume = tempfile::tempdir().unwrap();
        let (root, data) = (volume.path(), volume.path().join("regent/data"));
        for name in ["ibdata1", "shop/t.ibd", "regent-agent/record.json", "lost+found/x"] {
            fs::create_dir_all(root.join(name).parent().unwrap()).unwrap();
            fs::write(root.join(name), "").unwrap();
        }
        let inner = DataDirFacts { from: root.into(), to: data.clone(), is_mount_point: true, ..good() };
        assert_eq!(inner.judge(), []);
        for _ in 0..2 {
            pour(root, &data).unwrap();
            assert!(data.join("shop/t.ibd").exists() && !root.join("ibdata1").exists());
            assert!(root.join("regent-agent/record.json").exists() && root.join("lost+found/x").exists());
        }
        for _ in 0..2 {
            pour(&data, root).unwrap();
            assert!(root.join("shop/t.ibd").exists() && !data.exists());
        }
    }

    #[test]
    fn a_member_that_belongs_elsewhere_is_refused() {
        says(&DataDirFacts { has_agent: true, ..good() }, "belongs to a cluster already");
        says(&DataDirFacts { is_founder: false, ..good() }, "joins an existing cluster");
    }

    #[test]
    fn files_that_lie_elsewhere_are_found_and_refused() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("shop")).unwrap();
        fs::write(dir.path().join("shop/t.isl"), "/fast/t.ibd").unwrap();
        std::os::unix::fs::symlink("/fast/other", dir.path().join("other")).unwrap();
        let mut links = links(dir.path());
        links.sort();
        assert_eq!(links, ["other", "shop/t.isl"]);
        says(&DataDirFacts { links, ..good() }, "shop/t.isl");
    }

    #[test]
    fn a_server_that_was_killed_is_told_from_one_that_was_stopped() {
        let dir = tempfile::tempdir().unwrap();
        let control = |state: u32| [&[0; 16][..], &state.to_ne_bytes()].concat();
        fs::create_dir(dir.path().join("global")).unwrap();
        let said = |state| {
            fs::write(dir.path().join("global/pg_control"), control(state)).unwrap();
            not_clean(dir.path(), EngineKind::Postgres, "")
        };
        assert!(said(1).is_none() && said(6).is_some());
        let log = |flags: u8| [b"\xfebin".as_slice(), &[0; 17], &[flags, 0]].concat();
        fs::write(dir.path().join("b.index"), "./b.1\n./b.2\n").unwrap();
        fs::write(dir.path().join("b.1"), log(1)).unwrap();
        for (flags, clean) in [(0, true), (1, false)] {
            fs::write(dir.path().join("b.2"), log(flags)).unwrap();
            assert_eq!(not_clean(dir.path(), EngineKind::Mysql, "b.index").is_none(), clean);
        }
    }

    #[test]
    fn settings_that_come_along_need_a_file_that_is_still_to_be_written() {
        let old = Heritage { settings: [("sql_mode".to_owned(), "ANSI".to_owned())].into(), ..Heritage::default() };
        let text = r#"{"data_dir":"/d","run_dir":"/r","port":1,"admin_password_file":"/a","replication_password_file":"/b"}"#;
        let mut database: Database = serde_json::from_str(text).unwrap();
        assert!(settings_file(&database, &old).unwrap().remedy.contains("server_settings_file:"));
        let dir = tempfile::tempdir().unwrap();
        database.server_settings_file = Some(dir.path().join("s.yaml"));
        assert_eq!(settings_file(&database, &old), None);
        fs::write(dir.path().join("s.yaml"), "{}").unwrap();
        assert!(settings_file(&database, &old).unwrap().what.contains("overwritten"));
    }

    #[test]
    fn what_mariadb_wrote_until_it_stopped_is_read_beside_its_log() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("old-bin.index"), "./old-bin.000001\n./old-bin.000002\n").unwrap();
        assert_eq!(last_gtids(dir.path(), "old-bin.index"), None);
        fs::write(dir.path().join("old-bin.state"), "0-7-12\n0-42-977\n").unwrap();
        assert_eq!(last_gtids(dir.path(), "old-bin.index").as_deref(), Some("0-7-12,0-42-977"));
    }
}
