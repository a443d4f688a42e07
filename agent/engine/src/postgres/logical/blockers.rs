//! Finds blockers of a logical migration, and objects that it does not migrate. No I/O.

use super::super::session::{Row, literal};
use super::{DEFAULT_DB, object_checks};
use crate::examine::Finding;

/// The first major version that can limit the WAL that a slot retains.
const MIN_MAJOR: u32 = 13;
/// How many tables of one database are copied at once. Each needs its own slot.
const SYNC_WORKERS: u64 = 2;

/// The source server, and the login's privileges on it.
#[derive(Clone, Debug, Default)]
pub(super) struct Server {
    pub(super) version: String,
    pub(super) major: u32,
    pub(super) system_id: String,
    pub(super) reserved_roles: Vec<String>,
    /// The slots of another cluster's migration.
    pub(super) foreign_slots: Vec<String>,
    /// The server accepts any password for the login.
    pub(super) trusts_login: bool,
    is_standby: bool,
    has_logical_wal: bool,
    free_slots: u64,
    free_senders: u64,
    has_unlimited_retention: bool,
    is_superuser: bool,
    may_replicate: bool,
    may_end_sessions: bool,
    may_read_passwords: bool,
}

/// A database of the source.
#[derive(Clone, Debug, Default)]
pub(super) struct Database {
    pub(super) name: String,
    pub(super) locale: String,
    pub(super) allows_connections: bool,
    pub(super) is_owned_by_login: bool,
    /// The results of [`object_checks::query`]: the index of the check, and the object's name.
    pub(super) flagged_objects: Vec<(usize, String)>,
    /// Columns without an equality operator in tables with `REPLICA IDENTITY FULL`.
    pub(super) incomparable_columns: Vec<String>,
    pub(super) schema_fingerprint: String,
    pub(super) lag_bytes: Option<u64>,
    /// The number of the last marker row, which the agent inserts to track replication progress.
    pub(super) last_mark: Option<u64>,
}

/// The cluster's own server.
#[derive(Clone, Debug, Default)]
pub(super) struct TargetServer {
    pub(super) major: u32,
    /// The number of workers available for subscriptions and table synchronization.
    pub(super) workers: u64,
    pub(super) default_locale: String,
    /// Databases that already have user objects, which conflict with the migration.
    pub(super) non_empty_databases: Vec<String>,
}

impl Server {
    /// A query for the server's properties. The slots of the migration `name` count as free, and so do table sync slots.
    pub(super) fn query(name: &str) -> String {
        let pattern = literal(&format!("^({name}|pg_[0-9]+_sync_)"));
        format!(
            "SELECT current_setting('server_version') AS version, current_setting('server_version_num') AS number, \
             (SELECT system_identifier::text FROM pg_control_system()) AS system_id, pg_is_in_recovery()::text AS standby, \
             current_setting('wal_level') AS level, current_setting('max_slot_wal_keep_size', true) AS keeps, \
             current_setting('max_replication_slots')::int - (SELECT count(*) FROM pg_replication_slots WHERE slot_name !~ {pattern}) AS slots, \
             current_setting('max_wal_senders')::int - (SELECT count(*) FROM pg_stat_replication WHERE application_name !~ {pattern}) AS streams, \
             rolsuper::text AS super, pg_has_role('pg_signal_backend', 'USAGE')::text AS ends, \
             (rolsuper OR rolreplication OR coalesce(pg_has_role(to_regrole('rds_replication'), 'USAGE'), false))::text AS replicates, \
             has_table_privilege('pg_authid', 'SELECT')::text AS passwords FROM pg_roles WHERE rolname = current_user"
        )
    }

    pub(super) fn from_row(row: &Row) -> Self {
        Self {
            version: row.text("version").to_owned(),
            major: row.parse::<u32>("number").unwrap_or(0) / 10_000,
            system_id: row.text("system_id").to_owned(),
            is_standby: row.flag("standby"),
            has_logical_wal: row.text("level") == "logical",
            free_slots: row.parse("slots").unwrap_or(0),
            free_senders: row.parse("streams").unwrap_or(0),
            has_unlimited_retention: row.text("keeps") == "-1",
            is_superuser: row.flag("super"),
            may_replicate: row.flag("replicates"),
            may_end_sessions: row.flag("ends"),
            may_read_passwords: row.flag("passwords"),
            ..Self::default()
        }
    }

    /// Whether the major version is unsupported. Such a server is not queried further.
    pub(super) fn is_too_old(&self) -> bool {
        self.major < MIN_MAJOR
    }
}

pub(super) fn check_source(server: &Server, databases: &[Database]) -> Vec<Finding> {
    let (slots, senders) = (2 * databases.len() as u64 + SYNC_WORKERS, databases.len() as u64 + SYNC_WORKERS);
    let too_old = format!("it is PostgreSQL {}, and the oldest supported source is {MIN_MAJOR}", server.version);
    let few_slots = format!("{} replication slots are free, and {slots} are needed", server.free_slots);
    let few_senders = format!("{} WAL senders are free, and {senders} are needed", server.free_senders);
    let refusals = [
        (server.is_too_old(), too_old.as_str(), "upgrade it first"),
        (server.is_standby, "it is a standby of another server", "set `source.from` to its primary, or promote it"),
        (!server.has_logical_wal, "its WAL level is too low for logical replication", "set wal_level to logical, and restart it"),
        (server.free_slots < slots, few_slots.as_str(), "raise max_replication_slots, and restart it"),
        (server.free_senders < senders, few_senders.as_str(), "raise max_wal_senders, and restart it"),
        (!server.may_replicate, "the login may not replicate", "ALTER ROLE login REPLICATION, or GRANT rds_replication TO login"),
        (!server.may_end_sessions, "the login may not end sessions at the cutover", "GRANT pg_signal_backend TO login"),
        (
            server.trusts_login,
            "it requires no password for the login, so a server that must not replicate cannot be locked out",
            "set scram-sha-256 for the login in pg_hba.conf",
        ),
    ];
    let mut findings: Vec<Finding> = refusals
        .iter()
        .filter(|(applies, ..)| *applies)
        .map(|(_, problem, remedy)| Finding::blocker(*problem, *remedy))
        .collect();
    // Unlimited WAL retention is a blocker for a superuser login. For other logins it is only a warning, because not every
    // managed service allows setting `max_slot_wal_keep_size`.
    findings.extend(server.has_unlimited_retention.then(|| Finding {
        refuses: server.is_superuser,
        what: "its WAL would fill its disk while the cluster is down".to_owned(),
        remedy: "set max_slot_wal_keep_size to fit its free disk space; that needs no restart".to_owned(),
    }));
    findings.extend((!server.may_read_passwords).then(|| {
        let remedy = "before the cutover, use the login to set their passwords in the cluster: ALTER ROLE … PASSWORD …";
        Finding::warning("the login may not read passwords, so other roles are migrated without them", remedy)
    }));
    let names_where =
        |applies: fn(&Database) -> bool| databases.iter().filter(|db| applies(db)).map(|db| db.name.clone()).collect::<Vec<_>>();
    let lists = [
        (
            databases.iter().flat_map(|db| db.incomparable_columns.clone()).collect(),
            "columns without an equality operator in tables with REPLICA IDENTITY FULL, whose updates no subscriber can apply",
            "ALTER TABLE … ADD PRIMARY KEY",
        ),
        (
            server.foreign_slots.clone(),
            "another cluster is migrating from it, using the slots",
            "stop that cluster, and drop the slots: pg_drop_replication_slot",
        ),
        (server.reserved_roles.clone(), "roles with names that Regent reserves", "ALTER ROLE … RENAME TO …, or drop them"),
        (
            names_where(|db| !db.allows_connections),
            "databases that allow no connections",
            "ALTER DATABASE … ALLOW_CONNECTIONS true, unless another cluster has taken over",
        ),
        (
            names_where(|db| !db.is_owned_by_login),
            "databases to which the login may not block connections at the cutover",
            "GRANT owner TO login",
        ),
    ];
    findings.extend(lists.iter().filter_map(|(names, problem, remedy)| Finding::for_objects(true, names, problem, remedy)));
    findings.extend(object_checks::findings(databases.iter().flat_map(|db| &db.flagged_objects)));
    findings
}

/// Checks the cluster's server against the source.
pub(super) fn check_target(target: &TargetServer, server: &Server, databases: &[Database]) -> Vec<Finding> {
    let problem = "the cluster already has objects in the databases";
    let mut findings = Vec::from_iter(Finding::for_objects(
        true,
        &target.non_empty_databases,
        problem,
        "migrate into a new cluster, without bootstrap scripts",
    ));
    findings.extend((server.major > target.major).then(|| {
        Finding::blocker(
            format!("it is PostgreSQL {}, the members are {}", server.major, target.major),
            "install the same version, or a later one",
        )
    }));
    let needed = databases.len() as u64 + SYNC_WORKERS;
    findings.extend((target.workers <= databases.len() as u64).then(|| {
        let names =
            "max_logical_replication_workers, max_worker_processes and, from PostgreSQL 18 on, max_active_replication_origins";
        let remedy =
            format!("set {needed} or more for {names} in `database.server_settings`; at most 19 databases are supported");
        Finding::blocker(
            format!("each database needs a worker, plus one for copying, and the members have {}", target.workers),
            remedy,
        )
    }));
    let default_db = databases.iter().find(|db| db.name == DEFAULT_DB && db.locale != target.default_locale);
    findings.extend(default_db.map(|default_db| {
        let remedy = "bootstrap the cluster again, with the source's values in `database.initdb_args`";
        Finding::blocker(
            format!("the database {DEFAULT_DB} has {} there, and {} here", default_db.locale, target.default_locale),
            remedy,
        )
    }));
    findings
}

#[cfg(test)]
mod tests;
