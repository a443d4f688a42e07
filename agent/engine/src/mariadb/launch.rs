//! The server's command line, including the parameters that Regent manages.

use regent_core::EngineKind;
use regent_core::server_settings::{canonical_name, is_applied};
use regent_supervisor::protocol::{Start, StartRepair};
use regent_supervisor::relay::RELAY_LOG;

use crate::config::{Config, other_engine_files};
use crate::mysql_family::plugins::split_values;
use crate::mysql_family::{is_regent_session, secret_options};
use crate::{password_recovery, replication_tls};

/// The `init_connect` statement while clients are kept out. The server ends every new session in which the statement fails. It
/// does not run for accounts with CONNECTION ADMIN (the agent's), and lets the members' replication accounts in.
pub(super) fn reject_clients() -> String {
    format!(
        "BEGIN NOT ATOMIC IF NOT {} THEN \
         SIGNAL SQLSTATE '08004' SET MESSAGE_TEXT = 'closed: not known to be on the current history'; END IF; END",
        is_regent_session()
    )
}

/// A replica applies in parallel, except while it replays relay logs or serves a clone. Changing this needs a stopped applier.
pub(super) const PARALLEL_APPLY: &str = "SET GLOBAL slave_parallel_threads=16";
pub(super) const SERIAL_APPLY: &str = "SET GLOBAL slave_parallel_threads=0";

/// The option that selects utf8mb4, because the default before 11.6 is latin1. `None` if the user sets a character set. Also
/// `None` if the user sets a collation of another character set, because the server would not start with that mismatch.
fn character_set_option(config: &Config) -> Option<String> {
    let is_overridden = config.server_settings.iter().any(|(name, value)| match canonical_name(name).as_str() {
        "character_set_server" => true,
        "collation_server" => !value.to_ascii_lowercase().starts_with("utf8mb4"),
        _ => false,
    });
    (!is_overridden).then(|| "--character-set-server=utf8mb4".to_owned())
}

/// Whether `name` means `event_scheduler`. The server also accepts abbreviated option names.
fn is_scheduler(name: &str) -> bool {
    let name = canonical_name(name);
    let name = name.strip_prefix("loose_").unwrap_or(&name);
    name.starts_with("event") && "event_scheduler".starts_with(name)
}

/// Whether the user has enabled scheduled events. The agent turns the scheduler on only on the primary, because a read-only
/// server would still run and drop events, and so diverge.
pub(super) fn wants_events(config: &Config) -> bool {
    let setting = config.server_settings.iter().rfind(|(name, _)| is_scheduler(name));
    setting.is_some_and(|(_, value)| matches!(value.trim().to_ascii_lowercase().as_str(), "on" | "1" | "true"))
}

/// Parameters that take effect when a data directory is created, in some cases permanently.
const INIT_SETTINGS: [&str; 6] = [
    "character_set_server",
    "collation_server",
    "innodb_data_file_path",
    "innodb_page_size",
    "innodb_undo_tablespaces",
    "lower_case_table_names",
];

/// The options for the tools that initialize a data directory.
pub(super) fn init_options(config: &Config) -> Vec<String> {
    let applies = |name: &str| INIT_SETTINGS.contains(&canonical_name(name).as_str());
    let custom = config.server_settings.iter().filter(|(name, _)| applies(name)).map(|(name, value)| format!("--{name}={value}"));
    character_set_option(config).into_iter().chain(custom).collect()
}

/// Builds the start request for the supervisor. The server starts read-only, not replicating, closed to clients and without
/// semi-sync.
pub(super) fn start(config: &Config) -> Start {
    let run_dir = config.run_dir.display();
    let mut args = vec![
        "--no-defaults".to_owned(),
        // Not /tmp: a starting server removes the temporary tables of any other server that uses the same directory. The
        // supervisor creates `<data>.tmp`.
        format!("--tmpdir={}.tmp", config.data_dir.display()),
        format!("--innodb-buffer-pool-size={}M", config.cache_mb),
    ];
    args.extend(DEFAULTS.iter().map(|arg| (*arg).to_owned()));
    args.extend(character_set_option(config));
    // The user's parameters override the defaults above. Regent's managed ones come last, so that they win even if validation
    // failed to refuse a conflicting user parameter.
    args.extend(replication_tls::certificate_arguments(config));
    let custom = config.server_settings.iter();
    let custom = custom.filter(|(name, value)| !is_scheduler(name) && is_applied(EngineKind::Mariadb, name, value));
    args.extend(
        custom.flat_map(|(name, value)| split_values(name, value).into_iter().map(move |value| format!("--{name}={value}"))),
    );
    args.extend([
        format!("--datadir={}", config.data_dir.display()),
        format!("--socket={run_dir}/mariadb.sock"),
        format!("--pid-file={run_dir}/mariadb.pid"),
        format!("--bind-address={}", config.mysql_bind_address()),
        format!("--port={}", config.port),
        format!("--extra-port={}", config.admin_port),
        format!("--server-id={}", config.member.0),
        // Without `report_host`, the primary lists a replica under the address that it has connected from.
        format!("--report-port={}", config.port),
        format!("--relay-log={RELAY_LOG}"),
        format!("--init-connect={}", reject_clients()),
    ]);
    args.extend(FIXED_OPTIONS.iter().map(|arg| (*arg).to_owned()));
    Start {
        args,
        files: config.wire.start_files(EngineKind::Mariadb),
        foreign: other_engine_files(EngineKind::Mariadb),
        remove: ["sock", "sock.lock", "pid"]
            .iter()
            .map(|suffix| config.run_dir.join(format!("mariadb.{suffix}")))
            .chain([password_recovery::INIT_FILE.into()])
            .collect(),
        mend: Some(StartRepair::RelayLogs),
        ..Start::default()
    }
}

/// Like [`start`], for a server that only prepares a data directory.
pub(super) fn start_for_setup(config: &Config) -> Start {
    let start = start(config);
    Start { args: secret_options::remove(start.args), ..start }
}

pub(crate) const DEFAULTS: &[&str] = &[
    "--max-relay-log-size=134217728",
    // Keep binlogs small: crash recovery reads the whole newest one. Before 11.4, so does a new primary for each replica that
    // connects.
    "--max-binlog-size=16M",
    // By default the server keeps binlogs forever, and purges only if it has a replica.
    "--binlog-expire-logs-seconds=86400",
    "--loose-slave-connections-needed-for-purge=0",
    // Annotations add an event per statement, which slows commits: a replica syncs every event before it acknowledges.
    "--binlog-annotate-row-events=OFF",
    // Older clusters depend on this. A new one turns it off in its configuration.
    "--log-bin-trust-function-creators=ON",
    // The agent enables the scheduler only on the primary. See `wants_events`.
    "--event-scheduler=OFF",
];

/// The managed options whose values are the same for every member.
pub(crate) const FIXED_OPTIONS: &[&str] = &[
    "--extra-max-connections=16",
    "--skip-name-resolve",
    "--read-only=ON",
    "--skip-slave-start",
    "--log-bin=binlog",
    "--binlog-format=ROW",
    // Use large row events, because a replica syncs its relay log after every event. With 8 KiB events, a change of 16 MB would
    // take seconds to reach a replica.
    "--binlog-row-event-max-size=1048576",
    "--log-slave-updates=ON",
    "--gtid-strict-mode=ON",
    "--gtid-domain-id=0",
    "--sync-binlog=1",
    "--innodb-flush-log-at-trx-commit=1",
    "--innodb-doublewrite=ON",
    // Syncs each transaction to the replica's disk before it is acknowledged. The agent can relax this at runtime.
    "--sync-relay-log=1",
    // ON would discard transactions that were acknowledged but not applied. The `relay` module replays them.
    "--relay-log-recovery=OFF",
    "--rpl-semi-sync-master-enabled=OFF",
    "--rpl-semi-sync-master-wait-point=AFTER_SYNC",
    "--rpl-semi-sync-master-wait-no-slave=ON",
    "--rpl-semi-sync-master-timeout=4294967295",
    "--rpl-semi-sync-slave-enabled=OFF",
    // A stopping receiver connects to the primary to end its dump thread. This limits how long a hung or unreachable primary
    // delays a failover. In seconds; 0 means 30.
    "--rpl-semi-sync-slave-kill-conn-timeout=1",
    // Longer than the default `stall_tolerance_ms`, to avoid a reconnect attempt, which STOP SLAVE cannot interrupt. The agent
    // handles a stalled connection earlier.
    "--slave-net-timeout=8",
    // Retries forever.
    "--master-retry-count=0",
    // Use about as many applier threads as a busy primary has concurrent commits. Fewer threads would lag, which delays a
    // failover.
    "--slave-parallel-threads=16",
    "--slave-parallel-mode=optimistic",
    // A replica that skips errors diverges silently.
    "--slave-exec-mode=STRICT",
    "--slave-skip-errors=OFF",
];

#[cfg(test)]
mod tests {
    use regent_core::server_settings;

    use super::*;
    use crate::config::tests::config;

    #[test]
    fn character_set_defaults_to_utf8mb4_unless_overridden() {
        let is_utf8 =
            |settings: &[(&str, &str)]| init_options(&config(settings)).contains(&"--character-set-server=utf8mb4".to_owned());
        assert!(is_utf8(&[]) && is_utf8(&[("collation-server", "utf8mb4_bin")]));
        assert!(!is_utf8(&[("collation_server", "latin1_bin")]) && !is_utf8(&[("character_set_server", "latin1")]));
    }

    #[test]
    fn event_scheduler_starts_off_and_the_user_setting_is_recognized() {
        for (name, value, wanted) in
            [("event_scheduler", "ON", true), ("loose-event-sched", "1", true), ("event-scheduler", "OFF", false)]
        {
            let config = config(&[(name, value)]);
            assert_eq!(wants_events(&config), wanted, "{name}={value}");
            let options: Vec<String> = start(&config).args.into_iter().filter(|arg| arg.contains("event-s")).collect();
            assert_eq!(options, ["--event-scheduler=OFF"]);
        }
        assert!(!wants_events(&config(&[])));
    }

    #[test]
    fn log_error_is_ignored_so_the_supervisor_gets_the_output() {
        let args = start(&config(&[("log-error", "/var/log/mysql/error.log")])).args;
        assert!(!args.iter().any(|arg| arg.contains("log-error")), "{args:?}");
    }

    #[test]
    fn options_that_override_user_settings_are_all_refused_as_user_settings() {
        let args = start(&config(&[("slow_query_log", "ON")])).args;
        let index = args.iter().position(|arg| arg == "--slow_query_log=ON").expect("find the user's option");
        for arg in &args[index + 1..] {
            let name = arg.trim_start_matches('-').split('=').next().unwrap_or_default();
            assert!(server_settings::check(EngineKind::Mariadb, name).is_err(), "{name} is overridden and not refused");
        }
    }
}
