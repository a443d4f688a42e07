//! How the server is started, and which of its settings are Regent's own.

use regent_core::EngineKind;
use regent_core::server_settings::{counts, plain_name};
use regent_supervisor::protocol::{Mend, Start};
use regent_supervisor::relay::RELAY_LOG;

use crate::config::{Config, foreign_files};
use crate::{password_recovery, replication_tls};

/// `init_connect` while clients are kept out. The server ends every new session in which it fails. It does not run for
/// accounts with CONNECTION ADMIN (the agent's), and lets the members' replication accounts in.
pub(super) const CLOSED: &str = "BEGIN NOT ATOMIC IF CURRENT_USER() NOT LIKE 'regent%' THEN \
    SIGNAL SQLSTATE '08004' SET MESSAGE_TEXT = 'closed: not known to be on the current history'; END IF; END";

/// The appliers of a replica that follows; one during a replay, or while it gives a copy. Only while no applier runs.
pub(super) const PARALLEL: &str = "SET GLOBAL slave_parallel_threads=16";
pub(super) const ALONE: &str = "SET GLOBAL slave_parallel_threads=0";

/// Before 11.6 the server's own character set is latin1. Not beside a collation of another one: the server would not start.
fn character_set(config: &Config) -> Option<String> {
    let other = config.server_settings.iter().any(|(name, value)| match plain_name(name).as_str() {
        "character_set_server" => true,
        "collation_server" => !value.to_ascii_lowercase().starts_with("utf8mb4"),
        _ => false,
    });
    (!other).then(|| "--character-set-server=utf8mb4".to_owned())
}

/// Whether a setting's name means the scheduler of events; the server takes a beginning of it, too.
fn is_scheduler(name: &str) -> bool {
    let name = plain_name(name);
    let name = name.strip_prefix("loose_").unwrap_or(&name);
    name.starts_with("event") && "event_scheduler".starts_with(name)
}

/// Whether the user wants scheduled events. They run on the primary only, so the agent switches the scheduler on and off: a server that
/// is read-only runs and drops them all the same, and would part from its primary.
pub(super) fn wants_events(config: &Config) -> bool {
    let users = config.server_settings.iter().rfind(|(name, _)| is_scheduler(name));
    users.is_some_and(|(_, value)| matches!(value.trim().to_ascii_lowercase().as_str(), "on" | "1" | "true"))
}

/// Settings of the user's that count when a database is made, or for ever.
const MAKING: [&str; 6] = [
    "character_set_server",
    "collation_server",
    "innodb_data_file_path",
    "innodb_page_size",
    "innodb_undo_tablespaces",
    "lower_case_table_names",
];

/// What the tools that make the first database are told of the server's settings.
pub(super) fn making(config: &Config) -> Vec<String> {
    let counts = |name: &str| MAKING.contains(&plain_name(name).as_str());
    let users = config.server_settings.iter().filter(|(name, _)| counts(name)).map(|(name, value)| format!("--{name}={value}"));
    character_set(config).into_iter().chain(users).collect()
}

/// The command line: read-only, detached, closed to clients, waiting for nobody.
pub(super) fn start(config: &Config) -> Start {
    let run = config.run_dir.display();
    let mut args = vec![
        "--no-defaults".to_owned(),
        // Not /tmp: a starting server removes the temporary tables of any other server that uses the same directory. The supervisor
        // makes this one.
        format!("--tmpdir={}.tmp", config.data_dir.display()),
        format!("--innodb-buffer-pool-size={}M", config.cache_mb),
        "--max-relay-log-size=134217728".to_owned(),
        // A recovery reads the newest log from its beginning, and before 11.4 so does a new primary for each replica that turns to it.
        "--max-binlog-size=16M".to_owned(),
        // The server's own defaults are for ever, and only with a replica of one's own.
        "--binlog-expire-logs-seconds=86400".to_owned(),
        "--loose-slave-connections-needed-for-purge=0".to_owned(),
        // The text of each statement is an event more, and a replica syncs after every event before it acknowledges.
        "--binlog-annotate-row-events=OFF".to_owned(),
        // The binlog has rows, not statements.
        "--log-bin-trust-function-creators=ON".to_owned(),
        // See `wants_events`.
        "--event-scheduler=OFF".to_owned(),
    ];
    args.extend(character_set(config));
    // The user's win over the defaults above; what follows is owned, and wins where a name slipped through.
    args.extend(replication_tls::mariadb_arguments(config));
    let users = config.server_settings.iter();
    let users = users.filter(|(name, value)| !is_scheduler(name) && counts(EngineKind::Mariadb, name, value));
    args.extend(users.map(|(name, value)| format!("--{name}={value}")));
    args.extend([
        format!("--datadir={}", config.data_dir.display()),
        format!("--socket={run}/mariadb.sock"),
        format!("--pid-file={run}/mariadb.pid"),
        format!("--bind-address={}", config.family_bind_address()),
        format!("--port={}", config.port),
        format!("--extra-port={}", config.admin_port),
        format!("--server-id={}", config.member.0),
        format!("--report-host=m{}", config.member.0),
        format!("--report-port={}", config.port),
        format!("--relay-log={RELAY_LOG}"),
        format!("--init-connect={CLOSED}"),
    ]);
    args.extend(FIXED.iter().map(|arg| (*arg).to_owned()));
    Start {
        args,
        files: config.wire.start_files(EngineKind::Mariadb),
        foreign: foreign_files(EngineKind::Mariadb),
        remove: ["sock", "sock.lock", "pid"]
            .iter()
            .map(|end| config.run_dir.join(format!("mariadb.{end}")))
            .chain([password_recovery::FILE.into()])
            .collect(),
        mend: Some(Mend::RelayLogs),
        ..Start::default()
    }
}

/// The same for every member.
const FIXED: &[&str] = &[
    "--extra-max-connections=16",
    "--skip-name-resolve",
    "--read-only=ON",
    "--skip-slave-start",
    "--log-bin=binlog",
    "--binlog-format=ROW",
    // A relay log is synced after every event: with 8 KiB a change of 16 MB would take seconds to reach a replica.
    "--binlog-row-event-max-size=1048576",
    "--log-slave-updates=ON",
    "--gtid-strict-mode=ON",
    "--gtid-domain-id=0",
    "--sync-binlog=1",
    "--innodb-flush-log-at-trx-commit=1",
    "--innodb-doublewrite=ON",
    // An acknowledgement means: on the replica's disk. An order to follow may say otherwise.
    "--sync-relay-log=1",
    // Only OFF keeps what was acknowledged and not applied; `relay` replays it.
    "--relay-log-recovery=OFF",
    "--rpl-semi-sync-master-enabled=OFF",
    "--rpl-semi-sync-master-wait-point=AFTER_SYNC",
    "--rpl-semi-sync-master-wait-no-slave=ON",
    "--rpl-semi-sync-master-timeout=4294967295",
    "--rpl-semi-sync-slave-enabled=OFF",
    // A stopping receiver opens a connection to the primary to end its dump thread: this is how long a primary that hangs, or is
    // gone, delays a freeze. Seconds; 0 means 30.
    "--rpl-semi-sync-slave-kill-conn-timeout=1",
    // Longer than the default stall tolerance, because STOP SLAVE does not interrupt a reconnect. The agent handles a silent
    // connection earlier.
    "--slave-net-timeout=8",
    // For ever.
    "--master-retry-count=0",
    // As many as commit at once on a busy primary: fewer fall behind, and a failover waits for them.
    "--slave-parallel-threads=16",
    "--slave-parallel-mode=optimistic",
    // Whoever passes over errors parts from the primary without a word.
    "--slave-exec-mode=STRICT",
    "--slave-skip-errors=OFF",
];

#[cfg(test)]
mod tests {
    use regent_core::server_settings;

    use super::*;
    use crate::config::tests::config;

    #[test]
    fn texts_are_utf8_unless_the_user_wants_another_character_set() {
        let given = |settings: &[(&str, &str)]| making(&config(settings)).contains(&"--character-set-server=utf8mb4".to_owned());
        assert!(given(&[]) && given(&[("collation-server", "utf8mb4_bin")]));
        assert!(!given(&[("collation_server", "latin1_bin")]) && !given(&[("character_set_server", "latin1")]));
    }

    #[test]
    fn scheduled_events_run_where_the_user_wants_them_and_never_by_the_servers_own_choice() {
        for (name, value, wanted) in
            [("event_scheduler", "ON", true), ("loose-event-sched", "1", true), ("event-scheduler", "OFF", false)]
        {
            let config = config(&[(name, value)]);
            assert_eq!(wants_events(&config), wanted, "{name}={value}");
            let told: Vec<String> = start(&config).args.into_iter().filter(|arg| arg.contains("event-s")).collect();
            assert_eq!(told, ["--event-scheduler=OFF"]);
        }
        assert!(!wants_events(&config(&[])));
    }

    #[test]
    fn the_server_says_why_it_ends_to_whoever_started_it() {
        let args = start(&config(&[("log-error", "/var/log/mysql/error.log")])).args;
        assert!(!args.iter().any(|arg| arg.contains("log-error")), "{args:?}");
    }

    #[test]
    fn only_what_is_refused_by_name_wins_over_the_users_settings() {
        let args = start(&config(&[("slow_query_log", "ON")])).args;
        let users = args.iter().position(|arg| arg == "--slow_query_log=ON").expect("the user's");
        for arg in &args[users + 1..] {
            let name = arg.trim_start_matches('-').split('=').next().unwrap_or_default();
            assert!(server_settings::check(EngineKind::Mariadb, name).is_err(), "{name} is overridden and not refused");
        }
    }
}
