//! The server's arguments: what high availability needs, what the user may change, and what the user may not.
//!
//! ```text
//!   mysqld  --no-defaults  [ defaults ]  [ the user's ]  [ owned ]  [ persisted by the user, and not owned ]      the last one wins
//! ```
//!
//! The last part is the supervisor's: the file is in the data directory.

use regent_core::EngineKind;
use regent_core::server_settings::{counts, plain_name};
use regent_core::settings::Acknowledge;

use crate::config::Config;
use crate::mysql_family::external_files;

/// A server without the tables of time zones does not start with one by name.
const NO_ZONES: &str = "--default-time-zone=SYSTEM";

/// Arguments of the member's server: read-only, detached, closed to clients, waiting for nobody.
pub(super) fn arguments(config: &Config, acknowledge: Acknowledge) -> Vec<String> {
    let mut args = base(config, &config.data_dir.to_string_lossy());
    args.extend(defaults(config));
    if acknowledge == Acknowledge::Disk {
        // A relay log is synced after every event then: five times for one row, thousands of times for a large change. Packed, a
        // transaction is two events. Where nothing is synced, packing only costs: a fifth of what three servers can commit and apply.
        args.push(option("binlog-transaction-compression", "ON"));
    }
    args.extend(users(config).map(|(name, value)| given(name, value)));
    args.extend(owned(config));
    args
}

/// The user's settings that count.
fn users(config: &Config) -> impl Iterator<Item = &(String, String)> {
    config.server_settings.iter().filter(|(name, value)| counts(EngineKind::Mysql, name, value))
}

/// One of them, as the server is given it.
fn given(name: &str, value: &str) -> String {
    let is_log = plain_name(name).trim_start_matches("loose_") == "log_error_services";
    if is_log && !value.contains("log_sink_internal") {
        // Why a server ended is read from its log, in the usual form; others may be there, too.
        let separator = if value.contains(',') { "," } else { ";" };
        let others = value.trim().trim_end_matches([';', ',']);
        let separator = if others.is_empty() { "" } else { separator };
        return option(name.trim(), &format!("{others}{separator}log_sink_internal"));
    }
    option(name.trim(), enough(name, value))
}

/// No server gives or takes a copy with a smaller `max_allowed_packet`.
fn enough<'a>(name: &str, value: &'a str) -> &'a str {
    const LEAST: u64 = 2 << 20;
    let digits = value.trim().trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let unit = match value.trim()[digits.len()..].to_ascii_lowercase().as_str() {
        "" => 1,
        "k" => 1 << 10,
        "m" => 1 << 20,
        // Large enough, or none: the server says so.
        _ => return value,
    };
    let is_small = digits.parse::<u64>().is_ok_and(|number| number.saturating_mul(unit) < LEAST);
    if is_small && plain_name(name).trim_start_matches("loose_") == "max_allowed_packet" { "2M" } else { value }
}

/// Arguments of `mysqld --initialize-insecure` in `data`; the user's settings too (`lower_case_table_names` counts only
/// then).
pub(super) fn initialise_arguments(config: &Config, data: &str, init_file: &str) -> Vec<String> {
    let mut args = vec!["--no-defaults".to_owned(), option("datadir", data)];
    args.extend(defaults(config));
    args.extend(users_of_one_directory(config));
    args.extend(["--initialize-insecure", "--skip-log-bin", "--secure-file-priv=NULL", NO_ZONES].map(str::to_owned));
    args.push(option("init-file", init_file));
    args
}

/// Arguments of a server that only takes a copy of another: on `data`, for the agent alone.
pub(super) fn copier_arguments(config: &Config, data: &str) -> Vec<String> {
    let mut args = base(config, data);
    args.extend(defaults(config));
    args.extend(users_of_one_directory(config));
    args.extend(owned(config));
    // It refuses to copy with less than 2 MiB.
    args.push(option("max-allowed-packet", "64M"));
    args.push(option("bind-address", "127.0.0.1"));
    args.push(NO_ZONES.to_owned());
    // No unix socket: nobody removes a stale lock file before a job.
    args.push(option("socket", ""));
    args
}

/// The user's settings for a server whose files all lie in its data directory ([`my_homes`]).
fn users_of_one_directory(config: &Config) -> impl Iterator<Item = String> {
    users(config)
        .filter(|(name, _)| !external_files::leads_elsewhere(EngineKind::Mysql, name))
        .map(|(name, value)| given(name, value))
}

fn option(name: &str, value: &str) -> String {
    format!("--{}={value}", name.replace('_', "-"))
}

fn base(config: &Config, data: &str) -> Vec<String> {
    let run = config.run_dir.to_string_lossy();
    vec![
        "--no-defaults".to_owned(),
        // They would win over all that follows.
        option("persisted-globals-load", "OFF"),
        option("datadir", data),
        option("socket", &format!("{run}/mysql.sock")),
        option("pid-file", &format!("{run}/mysqld.pid")),
    ]
}

/// Good for small servers; the user's settings come after these. The performance schema keeps what Regent reads and
/// forgets the rest: with its own defaults it takes 300 MiB.
fn defaults(config: &Config) -> Vec<String> {
    let mut args = vec![
        option("innodb-buffer-pool-size", &format!("{}M", config.cache_mb.max(16))),
        option("innodb-redo-log-capacity", &format!("{}M", (config.cache_mb / 2).clamp(32, 4096))),
    ];
    let fixed = [
        "innodb-log-buffer-size=4M",
        "key-buffer-size=64K",
        "temptable-max-ram=64M",
        "table-open-cache=1000",
        "table-definition-cache=600",
        "max-connections=200",
        "skip-name-resolve=ON",
        // All clients come from a few routers: a server that asks for names would shut one out for what a hundred bad clients did.
        "max-connect-errors=4294967295",
        // The binlog has rows, not statements. `loose`: it is deprecated.
        "loose-log-bin-trust-function-creators=ON",
        // Whom a replica can follow is decided before a primary is appointed: one that refuses then would stand still.
        "loose-replica-allow-higher-version-source=ON",
        "log-error-verbosity=2",
        "binlog-expire-logs-seconds=86400",
        // A new primary reads its newest log from the beginning for each replica that turns to it, 10 ms a MiB of small transactions,
        // and its first commit waits for that: 10 s with the server's own GiB. A recovery reads it, too.
        "max-binlog-size=16M",
        // What a busy primary commits at once a replica applies at once, and syncs once: with four, 64 clients write twice as fast as it
        // follows, and a failover waits for the rest.
        "replica-parallel-workers=16",
        "performance-schema-digests-size=0",
        "performance-schema-error-size=0",
        "performance-schema-events-statements-history-size=0",
        "performance-schema-events-statements-history-long-size=0",
        "performance-schema-events-stages-history-size=0",
        "performance-schema-events-stages-history-long-size=0",
        "performance-schema-events-waits-history-size=0",
        "performance-schema-events-waits-history-long-size=0",
        "performance-schema-events-transactions-history-size=0",
        "performance-schema-events-transactions-history-long-size=0",
        "performance-schema-accounts-size=0",
        "performance-schema-hosts-size=0",
        "performance-schema-users-size=0",
        "performance-schema-max-statement-classes=0",
        "performance-schema-max-memory-classes=0",
        "performance-schema-max-table-instances=0",
        "performance-schema-max-table-handles=0",
        "performance-schema-max-file-classes=0",
        "performance-schema-max-mutex-classes=0",
        "performance-schema-max-rwlock-classes=0",
        "performance-schema-max-cond-classes=0",
        "performance-schema-max-program-instances=0",
        "performance-schema-max-prepared-statements-instances=0",
        "performance-schema-max-sql-text-length=0",
        "performance-schema-max-digest-length=0",
    ];
    args.extend(fixed.map(|arg| format!("--{arg}")));
    args
}

/// What promises rest on.
fn owned(config: &Config) -> Vec<String> {
    let mut args = vec![
        option("server-id", &config.member.0.to_string()),
        option("port", &config.port.to_string()),
        option("bind-address", &config.family_bind_address()),
        option("admin-address", "127.0.0.1"),
        option("admin-port", &config.admin_port.to_string()),
    ];
    let fixed = [
        // Nobody writes, nobody reads, nothing is received until the agent says so.
        "super-read-only=ON",
        "offline-mode=ON",
        "skip-replica-start=ON",
        "mysqlx=OFF",
        // The supervisor's child is the server.
        "daemonize=OFF",
        // Accounts whose passwords are stored in another form than new ones, Regent's too, would be shut out.
        "loose-caching-sha2-password-enforce-storage-format=OFF",
        "secure-file-priv=NULL",
        // A copy (`CLONE`) has their tables without a row, and a restarted server empties those in memory. The last two are Percona's.
        "disabled-storage-engines=MyISAM,MEMORY,ARCHIVE,MERGE,FEDERATED,BLACKHOLE,ROCKSDB,TOKUDB",
        // One history, known by its GTIDs, durable before anybody hears of it.
        "log-bin=binlog",
        "relay-log=relay",
        "gtid-mode=ON",
        "enforce-gtid-consistency=ON",
        "log-replica-updates=ON",
        // An old disk that was put back lacks writes of its own server, which a receiver drops else. GTIDs end any circle.
        "replicate-same-server-id=ON",
        "binlog-format=ROW",
        "binlog-row-image=FULL",
        "binlog-order-commits=ON",
        "binlog-error-action=ABORT_SERVER",
        "sync-binlog=1",
        "innodb-flush-log-at-trx-commit=1",
        "innodb-doublewrite=ON",
        // An acknowledgement is durable: synced before it is sent, kept by a restart. An order to follow may say otherwise.
        "sync-relay-log=1",
        "relay-log-recovery=OFF",
        "relay-log-purge=ON",
        "replica-preserve-commit-order=ON",
        // Whoever passes over errors parts from the primary without a word.
        "replica-exec-mode=STRICT",
        "replica-skip-errors=OFF",
        // Longer than the default stall tolerance, because STOP REPLICA does not interrupt a reconnect. The agent handles a silent
        // connection earlier.
        "replica-net-timeout=8",
        "rpl-stop-replica-timeout=10",
        "performance-schema=ON",
        "plugin-load-add=semisync_source.so;semisync_replica.so;mysql_clone.so",
        // A semi-sync source switched on in a replica blocks its applier: only a promotion switches it on.
        "rpl-semi-sync-source-enabled=OFF",
        "rpl-semi-sync-replica-enabled=OFF",
        "rpl-semi-sync-source-wait-point=AFTER_SYNC",
        "rpl-semi-sync-source-wait-no-replica=ON",
        "rpl-semi-sync-source-timeout=4294967295",
    ];
    args.extend(fixed.map(|arg| format!("--{arg}")));
    args
}

#[cfg(test)]
mod tests {
    use regent_core::server_settings;

    use super::*;
    use crate::config::tests::config;

    #[test]
    fn only_what_is_refused_by_name_wins_over_the_users_settings() {
        let args = arguments(&config(&[("sql_mode", "ANSI")]), Acknowledge::Disk);
        let users = args.iter().position(|arg| arg == "--sql-mode=ANSI").expect("the user's");
        for arg in &args[users + 1..] {
            let name = arg.trim_start_matches('-').split('=').next().unwrap_or_default();
            assert!(server_settings::check(EngineKind::Mysql, name).is_err(), "{name} is overridden and not refused");
        }
    }

    #[test]
    fn the_server_says_why_it_ends_whatever_becomes_of_its_log() {
        let logs = config(&[("log-error", "/var/log/mysql/error.log"), ("log_error_services", "log_sink_json")]);
        let args = arguments(&logs, Acknowledge::Disk);
        assert!(!args.iter().any(|arg| arg.contains("/var/log")), "{args:?}");
        assert!(args.contains(&"--log-error-services=log_sink_json;log_sink_internal".to_owned()), "{args:?}");
        assert_eq!(given("log_error_services", ""), "--log-error-services=log_sink_internal");
    }

    #[test]
    fn sql_that_would_shut_replicas_out_stops_no_agent_and_is_left_out() {
        let audited = Config { admin_port: 1, ..config(&[("init_connect", "INSERT INTO log.logins VALUES (USER())")]) };
        assert_eq!(audited.check(EngineKind::Mysql), Ok(()));
        assert!(!arguments(&audited, Acknowledge::Disk).iter().any(|arg| arg.contains("INSERT")));
    }

    #[test]
    fn transactions_are_packed_where_replicas_sync_each_event_unless_the_user_says_otherwise() {
        let last = |settings: &[(&str, &str)], acknowledge| {
            let args = arguments(&config(settings), acknowledge);
            args.iter().rev().find_map(|arg| arg.strip_prefix("--binlog-transaction-compression=").map(str::to_owned))
        };
        assert_eq!((last(&[], Acknowledge::Disk).as_deref(), last(&[], Acknowledge::Memory)), (Some("ON"), None));
        assert_eq!(last(&[("binlog_transaction_compression", "OFF")], Acknowledge::Disk).as_deref(), Some("OFF"));
    }

    #[test]
    fn a_packet_is_never_too_small_for_a_copy() {
        let given = |value| enough("max-allowed-packet", value);
        assert_eq!(["1M", "1048576", "1024k", "2097151"].map(given), ["2M"; 4]);
        assert_eq!(["2M", "64M", "1G", "many"].map(given), ["2M", "64M", "1G", "many"]);
        assert_eq!(enough("max_connections", "100"), "100");
    }

    #[test]
    fn the_probe_reaches_a_server_that_listens_on_one_address() {
        assert_eq!(crate::config::bind_address("10.0.0.7"), "10.0.0.7,127.0.0.1");
        assert_eq!(crate::config::bind_address("0.0.0.0"), "0.0.0.0");
    }
}
