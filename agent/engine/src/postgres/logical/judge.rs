//! Finds blockers of a logical migration, and objects that it does not migrate. Pure.

use super::super::session::{Row, literal};
use super::{HOME, traits};
use crate::examine::Finding;

/// The first major version that can limit what it keeps for a slot.
const OLDEST: u32 = 13;
/// Tables of one database that are copied at once, each by a slot of its own.
const COPIERS: u64 = 2;

/// The old server as a whole, and what the login may do there.
#[derive(Clone, Debug, Default)]
pub(super) struct Server {
    pub(super) version: String,
    pub(super) major: u32,
    pub(super) system_id: String,
    pub(super) names_taken: Vec<String>,
    /// Of another cluster that moves in.
    pub(super) others_slots: Vec<String>,
    /// It lets the login in with any password.
    pub(super) trusts: bool,
    is_standby: bool,
    is_logical: bool,
    /// That nobody else uses.
    free_slots: u64,
    free_streams: u64,
    keeps_all: bool,
    is_superuser: bool,
    may_replicate: bool,
    may_end_sessions: bool,
    reads_passwords: bool,
}

/// One of its databases.
#[derive(Clone, Debug, Default)]
pub(super) struct Database {
    pub(super) name: String,
    pub(super) locale: String,
    pub(super) is_open: bool,
    pub(super) is_owned: bool,
    /// What was found by [`traits::question`]: which of them, and the thing's name.
    pub(super) traits: Vec<(usize, String)>,
    /// See [`traits::incomparable`].
    pub(super) incomparable: Vec<String>,
    pub(super) definitions: String,
    pub(super) behind: Option<u64>,
    pub(super) last_mark: Option<u64>,
}

/// The cluster's own server.
#[derive(Clone, Debug, Default)]
pub(super) struct TargetServer {
    pub(super) major: u32,
    /// For subscriptions and their copies.
    pub(super) workers: u64,
    pub(super) home_locale: String,
    /// Databases with things of people's, where the move would put its own.
    pub(super) used: Vec<String>,
}

// === impl Server ===

impl Server {
    /// The slots of the move that is called `name` count as free, and so do those by which tables are just being copied.
    pub(super) fn question(name: &str) -> String {
        let ours = literal(&format!("^({name}|pg_[0-9]+_sync_)"));
        format!(
            "SELECT current_setting('server_version') AS version, current_setting('server_version_num') AS number, \
             (SELECT system_identifier::text FROM pg_control_system()) AS system_id, pg_is_in_recovery()::text AS standby, \
             current_setting('wal_level') AS level, current_setting('max_slot_wal_keep_size', true) AS keeps, \
             current_setting('max_replication_slots')::int - (SELECT count(*) FROM pg_replication_slots WHERE slot_name !~ {ours}) AS slots, \
             current_setting('max_wal_senders')::int - (SELECT count(*) FROM pg_stat_replication WHERE application_name !~ {ours}) AS streams, \
             rolsuper::text AS super, pg_has_role('pg_signal_backend', 'USAGE')::text AS ends, \
             (rolsuper OR rolreplication OR coalesce(pg_has_role(to_regrole('rds_replication'), 'USAGE'), false))::text AS replicates, \
             has_table_privilege('pg_authid', 'SELECT')::text AS passwords FROM pg_roles WHERE rolname = current_user"
        )
    }

    pub(super) fn read(row: &Row) -> Self {
        Self {
            version: row.text("version").to_owned(),
            major: row.parse::<u32>("number").unwrap_or(0) / 10_000,
            system_id: row.text("system_id").to_owned(),
            is_standby: row.flag("standby"),
            is_logical: row.text("level") == "logical",
            free_slots: row.parse("slots").unwrap_or(0),
            free_streams: row.parse("streams").unwrap_or(0),
            keeps_all: row.text("keeps") == "-1",
            is_superuser: row.flag("super"),
            may_replicate: row.flag("replicates"),
            may_end_sessions: row.flag("ends"),
            reads_passwords: row.flag("passwords"),
            ..Self::default()
        }
    }

    /// Nothing more is asked of it.
    pub(super) fn is_too_old(&self) -> bool {
        self.major < OLDEST
    }
}

/// Of the old server alone.
pub(super) fn there(server: &Server, databases: &[Database]) -> Vec<Finding> {
    let (slots, streams) = (2 * databases.len() as u64 + COPIERS, databases.len() as u64 + COPIERS);
    let too_old = format!("it is PostgreSQL {}, and the oldest supported source is {OLDEST}", server.version);
    let few_slots = format!("{} replication slots are free, and {slots} are needed", server.free_slots);
    let few_streams = format!("{} WAL senders are free, and {streams} are needed", server.free_streams);
    let refusals = [
        (server.is_too_old(), too_old.as_str(), "upgrade it first"),
        (server.is_standby, "it is a standby of another server", "set `move_in.from` to its primary, or promote it"),
        (!server.is_logical, "its WAL level is too low for logical replication", "set wal_level to logical, and restart it"),
        (server.free_slots < slots, few_slots.as_str(), "raise max_replication_slots, and restart it"),
        (server.free_streams < streams, few_streams.as_str(), "raise max_wal_senders, and restart it"),
        (!server.may_replicate, "the login may not replicate", "ALTER ROLE login REPLICATION, or GRANT rds_replication TO login"),
        (!server.may_end_sessions, "the login may not end sessions at the cutover", "GRANT pg_signal_backend TO login"),
        (
            server.trusts,
            "it requires no password for the login, so a server that must not replicate cannot be locked out",
            "set scram-sha-256 for the login in pg_hba.conf",
        ),
    ];
    let mut all: Vec<Finding> =
        refusals.iter().filter(|(is, ..)| *is).map(|(_, what, remedy)| Finding::refuse(*what, *remedy)).collect();
    // Not everybody who has a managed database may set it.
    all.extend(server.keeps_all.then(|| Finding {
        refuses: server.is_superuser,
        what: "its WAL would fill its disk while the cluster is down".to_owned(),
        remedy: "set max_slot_wal_keep_size to fit its free disk space; that needs no restart".to_owned(),
    }));
    all.extend((!server.reads_passwords).then(|| {
        let remedy = "before the cutover, use the login to set their passwords in the cluster: ALTER ROLE … PASSWORD …";
        Finding::tell("the login may not read passwords, so other roles are migrated without them", remedy)
    }));
    let those =
        |is: fn(&Database) -> bool| databases.iter().filter(|one| is(one)).map(|one| one.name.clone()).collect::<Vec<_>>();
    let lists = [
        (
            databases.iter().flat_map(|one| one.incomparable.clone()).collect(),
            "columns without an equality operator in tables with REPLICA IDENTITY FULL, whose updates no subscriber can apply",
            "ALTER TABLE … ADD PRIMARY KEY",
        ),
        (
            server.others_slots.clone(),
            "another cluster is migrating from it, using the slots",
            "stop that cluster, and drop the slots: pg_drop_replication_slot",
        ),
        (server.names_taken.clone(), "roles with names that Regent reserves", "ALTER ROLE … RENAME TO …, or drop them"),
        (
            those(|one| !one.is_open),
            "databases that allow no connections",
            "ALTER DATABASE … ALLOW_CONNECTIONS true, unless another cluster has taken over",
        ),
        (
            those(|one| !one.is_owned),
            "databases to which the login may not block connections at the cutover",
            "GRANT owner TO login",
        ),
    ];
    all.extend(lists.iter().filter_map(|(names, what, remedy)| Finding::about(true, names, what, remedy)));
    all.extend(traits::findings(databases.iter().flat_map(|one| &one.traits)));
    all
}

/// Of the cluster's own server beside it.
pub(super) fn here(own: &TargetServer, server: &Server, databases: &[Database]) -> Vec<Finding> {
    let what = "the cluster already has objects in the databases";
    let mut all = Vec::from_iter(Finding::about(true, &own.used, what, "migrate into a new cluster, without bootstrap scripts"));
    all.extend((server.major > own.major).then(|| {
        Finding::refuse(
            format!("it is PostgreSQL {}, the members are {}", server.major, own.major),
            "install the same version, or a later one",
        )
    }));
    let needed = databases.len() as u64 + COPIERS;
    all.extend((own.workers <= databases.len() as u64).then(|| {
        let names =
            "max_logical_replication_workers, max_worker_processes and, from PostgreSQL 18 on, max_active_replication_origins";
        let remedy =
            format!("set {needed} or more for {names} in `database.server_settings`; at most 19 databases are supported");
        Finding::refuse(
            format!("each database needs a worker, plus one for copying, and the members have {}", own.workers),
            remedy,
        )
    }));
    let home = databases.iter().find(|one| one.name == HOME && one.locale != own.home_locale);
    all.extend(home.map(|home| {
        let remedy = "bootstrap the cluster again, with the source's values in `database.initdb_args`";
        Finding::refuse(format!("the database {HOME} has {} there, and {} here", home.locale, own.home_locale), remedy)
    }));
    all
}

#[cfg(test)]
mod tests;
