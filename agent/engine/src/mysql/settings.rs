//! The server's arguments: what high availability needs, what the user may change, and what the user may not.
//!
//! ```text
//!   mysqld  --no-defaults  [ defaults ]  [ the user's ]  [ managed ]  [ persisted by the user, unless managed ]    the last one wins
//! ```
//!
//! The supervisor appends the persisted variables, because their file is in the data directory.

use std::net::IpAddr;

use regent_core::EngineKind;
use regent_core::server_settings::{canonical_name, is_applied, variable_name};
use regent_core::settings::Acknowledge;

use crate::config::Config;
use crate::mysql_family::{external_files, plugins, secret_options};

/// Overrides a named time zone, with which a server that has no time zone tables would not start.
const SYSTEM_TIME_ZONE: &str = "--default-time-zone=SYSTEM";
pub(crate) const DISABLED_ENGINES: &str = "disabled_storage_engines";
/// The server's default without `NO_ENGINE_SUBSTITUTION`. The server cannot exempt temporary tables from the disabled engines, so
/// a table that asks for one gets InnoDB.
const SUBSTITUTING_MODE: &str = "ONLY_FULL_GROUP_BY,STRICT_TRANS_TABLES,NO_ZERO_IN_DATE,NO_ZERO_DATE,ERROR_FOR_DIVISION_BY_ZERO";

/// Arguments of the member's server. It starts read-only, not replicating, closed to clients and without semi-sync.
pub(super) fn arguments(config: &Config, acknowledge: Acknowledge) -> Vec<String> {
    let mut args = base_args(config, &config.data_dir.to_string_lossy());
    args.extend(default_args(config));
    if acknowledge == Acknowledge::Disk {
        // Acknowledging from disk syncs the relay log after every event: five times for one row, thousands of times for a large
        // change. Compression reduces a transaction to two events. Without those syncs compression stays off, because it costs a
        // three-server cluster a fifth of its throughput.
        args.push(option("binlog-transaction-compression", "ON"));
    }
    args.extend(user_options(config, |_| true));
    args.extend(managed_args(config));
    args
}

/// The options for the user's parameters that are `wanted`, without those that Regent ignores.
fn user_options(config: &Config, wanted: impl Fn(&str) -> bool) -> Vec<String> {
    let applied = config.server_settings.iter().filter(|(name, value)| is_applied(EngineKind::Mysql, name, value));
    let all = || config.server_settings.iter().map(|(name, value)| (name, value));
    let options = applied.filter(|(name, _)| wanted(name) && variable_name(name) != plugins::COMPONENTS);
    let options = options.flat_map(|(name, value)| {
        // The server knows a plugin's variables only once it is loaded, which is never while it initializes. Besides
        // components, only named key caches have a dot.
        let is_of_component = name.contains('.') && !name.contains(".key");
        let name = if is_of_component || plugins::provides(all(), name) { format!("loose_{name}") } else { name.clone() };
        plugins::split_values(&name, value).into_iter().map(move |value| user_option(&name, value))
    });
    options.collect()
}

pub(super) fn user_value<'a>(config: &'a Config, variable: &str) -> Option<&'a str> {
    config.server_settings.iter().rfind(|(name, _)| variable_name(name) == variable).map(|(_, value)| value.as_str())
}

fn user_option(name: &str, value: &str) -> String {
    let is_log = canonical_name(name).trim_start_matches("loose_") == "log_error_services";
    if is_log && !value.contains("log_sink_internal") {
        // Add the standard log sink to the user's, because Regent reads the cause of an exit from that format.
        let separator = if value.contains(',') { "," } else { ";" };
        let others = value.trim().trim_end_matches([';', ',']);
        let separator = if others.is_empty() { "" } else { separator };
        return option(name.trim(), &format!("{others}{separator}log_sink_internal"));
    }
    option(name.trim(), clamp_max_allowed_packet(name, value))
}

/// Raises `max_allowed_packet` to the minimum that both sides of a clone need.
fn clamp_max_allowed_packet<'a>(name: &str, value: &'a str) -> &'a str {
    const MIN_BYTES: u64 = 2 << 20;
    let digits = value.trim().trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let unit = match value.trim()[digits.len()..].to_ascii_lowercase().as_str() {
        "" => 1,
        "k" => 1 << 10,
        "m" => 1 << 20,
        // Either large enough, or invalid, which the server reports.
        _ => return value,
    };
    let is_small = digits.parse::<u64>().is_ok_and(|number| number.saturating_mul(unit) < MIN_BYTES);
    if is_small && canonical_name(name).trim_start_matches("loose_") == "max_allowed_packet" { "2M" } else { value }
}

/// Arguments of `mysqld --initialize-insecure` in `data`. They include the user's parameters, because `lower_case_table_names`
/// cannot change after initialization.
pub(super) fn initialise_arguments(config: &Config, data: &str, init_file: &str) -> Vec<String> {
    let mut args = vec!["--no-defaults".to_owned(), option("datadir", data)];
    args.extend(default_args(config));
    args.extend(single_dir_options(config));
    args.extend(["--initialize-insecure", "--skip-log-bin", "--secure-file-priv=NULL", SYSTEM_TIME_ZONE].map(str::to_owned));
    args.push(option("init-file", init_file));
    args
}

/// Arguments of a clone recipient that runs on `data` and serves only the agent.
pub(super) fn recipient_args(config: &Config, data: &str) -> Vec<String> {
    let mut args = base_args(config, data);
    args.extend(default_args(config));
    args.extend(single_dir_options(config));
    args.extend(managed_args(config));
    // The server refuses to clone with less than 2 MiB.
    args.push(option("max-allowed-packet", "64M"));
    args.push(option("bind-address", "127.0.0.1"));
    args.push(SYSTEM_TIME_ZONE.to_owned());
    // Use no Unix socket. The supervisor runs the recipient as a job, without first removing a stale socket lock file.
    args.push(option("socket", ""));
    args
}

/// The user's options, without those that put files outside the data directory ([`external_files`]).
fn single_dir_options(config: &Config) -> Vec<String> {
    secret_options::remove(user_options(config, |name| !external_files::is_external_path(EngineKind::Mysql, name)))
}

fn option(name: &str, value: &str) -> String {
    format!("--{}={value}", name.replace('_', "-"))
}

fn base_args(config: &Config, data: &str) -> Vec<String> {
    let run_dir = config.run_dir.to_string_lossy();
    vec![
        "--no-defaults".to_owned(),
        // Persisted variables would override all later options.
        option("persisted-globals-load", "OFF"),
        option("datadir", data),
        option("socket", &format!("{run_dir}/mysql.sock")),
        option("pid-file", &format!("{run_dir}/mysqld.pid")),
    ]
}

/// Defaults for small servers, which the user's parameters override. The performance schema keeps only what Regent reads, because
/// its own defaults take 300 MiB.
fn default_args(config: &Config) -> Vec<String> {
    let mut args = vec![
        option("innodb-buffer-pool-size", &format!("{}M", config.cache_mb.max(16))),
        option("innodb-redo-log-capacity", &format!("{}M", (config.cache_mb / 2).clamp(32, 4096))),
    ];
    // Tools such as gh-ost look for the replicas at the addresses that these report.
    let address = config.listen.parse().ok().filter(|address: &IpAddr| !address.is_unspecified());
    args.extend(address.map(|address| option("report-host", &address.to_string())));
    if user_value(config, DISABLED_ENGINES).is_none() {
        args.push(option("sql-mode", SUBSTITUTING_MODE));
    }
    args.extend(DEFAULTS.iter().map(|arg| format!("--{arg}")));
    args
}

pub(crate) const DEFAULTS: &[&str] = &[
    "innodb-log-buffer-size=4M",
    "key-buffer-size=64K",
    "temptable-max-ram=64M",
    "table-open-cache=1000",
    "table-definition-cache=600",
    "max-connections=200",
    "skip-name-resolve=ON",
    // All clients connect through a few routers. With name resolution on, a hundred failed connections would block a whole
    // router.
    "max-connect-errors=4294967295",
    // Safe, because the binlog has rows, not statements. The option is deprecated, hence `loose`.
    "loose-log-bin-trust-function-creators=ON",
    // Regent checks versions before a promotion, so replicas must not stop replicating from a newer primary afterwards.
    "loose-replica-allow-higher-version-source=ON",
    // `CLONE` copies tables of these engines without rows, and a restart empties MEMORY tables. ROCKSDB and TOKUDB are
    // Percona's.
    "disabled-storage-engines=MyISAM,MEMORY,ARCHIVE,MERGE,FEDERATED,BLACKHOLE,ROCKSDB,TOKUDB",
    "log-error-verbosity=2",
    "binlog-expire-logs-seconds=86400",
    // Keep binlogs small. A new primary scans its newest binlog for each replica that connects, at 10 ms per MiB of small
    // transactions, which delays its first commit by 10 s at the default of 1 GiB. Crash recovery scans the file too.
    "max-binlog-size=16M",
    // A replica applies a group commit in parallel, with one sync. Four workers are too few: 64 clients write twice as fast
    // as four workers apply, and a failover waits for the backlog.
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

/// The options on which Regent's guarantees depend.
fn managed_args(config: &Config) -> Vec<String> {
    let mut args = vec![
        option("server-id", &config.member.0.to_string()),
        option("port", &config.port.to_string()),
        option("bind-address", &config.mysql_bind_address()),
        option("admin-address", "127.0.0.1"),
        option("admin-port", &config.admin_port.to_string()),
    ];
    args.extend(MANAGED.iter().map(|arg| format!("--{arg}")));
    args
}

pub(crate) const MANAGED: &[&str] = &[
    // No writes, reads or replication until the agent enables them.
    "super-read-only=ON",
    "offline-mode=ON",
    "skip-replica-start=ON",
    "mysqlx=OFF",
    // The server must remain the supervisor's child.
    "daemonize=OFF",
    // Otherwise accounts whose hashes have another storage format, including Regent's, would be locked out.
    "loose-caching-sha2-password-enforce-storage-format=OFF",
    "secure-file-priv=NULL",
    // A single GTID history, in which each transaction is durable before it becomes visible.
    "log-bin=binlog",
    "relay-log=relay",
    "gtid-mode=ON",
    "enforce-gtid-consistency=ON",
    "log-replica-updates=ON",
    // A server restored from an old disk must replicate its own later writes, which it would otherwise skip. GTIDs prevent
    // loops.
    "replicate-same-server-id=ON",
    "binlog-format=ROW",
    "binlog-row-image=FULL",
    "binlog-order-commits=ON",
    "binlog-error-action=ABORT_SERVER",
    "sync-binlog=1",
    "innodb-flush-log-at-trx-commit=1",
    "innodb-doublewrite=ON",
    // Sync each transaction before acknowledging it, so that it survives a restart. The agent can relax this at run time.
    "sync-relay-log=1",
    "relay-log-recovery=OFF",
    "relay-log-purge=ON",
    "replica-preserve-commit-order=ON",
    // A replica that skips errors diverges silently.
    "replica-exec-mode=STRICT",
    "replica-skip-errors=OFF",
    // Longer than the stalls that Regent tolerates by default, to avoid reconnects, which STOP REPLICA cannot interrupt. The
    // agent handles a stalled connection earlier.
    "replica-net-timeout=8",
    "rpl-stop-replica-timeout=10",
    "performance-schema=ON",
    "plugin-load-add=semisync_source.so;semisync_replica.so;mysql_clone.so",
    // Source-side semi-sync would block a replica's applier, so only a promotion enables it.
    "rpl-semi-sync-source-enabled=OFF",
    "rpl-semi-sync-replica-enabled=OFF",
    "rpl-semi-sync-source-wait-point=AFTER_SYNC",
    "rpl-semi-sync-source-wait-no-replica=ON",
    "rpl-semi-sync-source-timeout=4294967295",
];

#[cfg(test)]
mod tests {
    use regent_core::server_settings;

    use super::*;
    use crate::config::tests::config;

    #[test]
    fn every_option_that_regent_overrides_is_refused_as_a_user_parameter() {
        let args = arguments(&config(&[("sql_mode", "ANSI")]), Acknowledge::Disk);
        let index = args.iter().position(|arg| arg == "--sql-mode=ANSI").expect("find the user's option");
        // `plugin-load-add` overrides nothing.
        for arg in args[index + 1..].iter().filter(|arg| !arg.starts_with("--plugin-load-add")) {
            let name = arg.trim_start_matches('-').split('=').next().unwrap_or_default();
            assert!(server_settings::check(EngineKind::Mysql, name).is_err(), "{name} is overridden and not refused");
        }
    }

    #[test]
    fn supervisor_gets_the_error_log_despite_user_log_settings() {
        let logs = config(&[("log-error", "/var/log/mysql/error.log"), ("log_error_services", "log_sink_json")]);
        let args = arguments(&logs, Acknowledge::Disk);
        assert!(!args.iter().any(|arg| arg.contains("/var/log")), "{args:?}");
        assert!(args.contains(&"--log-error-services=log_sink_json;log_sink_internal".to_owned()), "{args:?}");
        assert_eq!(user_option("log_error_services", ""), "--log-error-services=log_sink_internal");
    }

    #[test]
    fn init_connect_that_locks_out_replicas_is_ignored_not_refused() {
        let audited = Config { admin_port: 1, ..config(&[("init_connect", "INSERT INTO log.logins VALUES (USER())")]) };
        assert_eq!(audited.check(EngineKind::Mysql), Ok(()));
        assert!(!arguments(&audited, Acknowledge::Disk).iter().any(|arg| arg.contains("INSERT")));
    }

    #[test]
    fn binlog_compression_is_the_default_only_for_disk_acknowledgement() {
        let last = |settings: &[(&str, &str)], acknowledge| {
            let args = arguments(&config(settings), acknowledge);
            args.iter().rev().find_map(|arg| arg.strip_prefix("--binlog-transaction-compression=").map(str::to_owned))
        };
        assert_eq!((last(&[], Acknowledge::Disk).as_deref(), last(&[], Acknowledge::Memory)), (Some("ON"), None));
        assert_eq!(last(&[("binlog_transaction_compression", "OFF")], Acknowledge::Disk).as_deref(), Some("OFF"));
    }

    #[test]
    fn max_allowed_packet_is_raised_to_the_clone_minimum() {
        let clamp = |value| clamp_max_allowed_packet("max-allowed-packet", value);
        assert_eq!(["1M", "1048576", "1024k", "2097151"].map(clamp), ["2M"; 4]);
        assert_eq!(["2M", "64M", "1G", "many"].map(clamp), ["2M", "64M", "1G", "many"]);
        assert_eq!(clamp_max_allowed_packet("max_connections", "100"), "100");
    }

    #[test]
    fn bind_address_always_covers_loopback() {
        assert_eq!(crate::config::bind_address("10.0.0.7"), "10.0.0.7,127.0.0.1");
        assert_eq!(crate::config::bind_address("0.0.0.0"), "0.0.0.0");
    }

    #[test]
    fn servers_have_the_network_timeout_that_the_agent_expects() {
        let seconds = regent_core::member::NET_TIMEOUT.as_secs();
        assert!(MANAGED.contains(&format!("replica-net-timeout={seconds}").as_str()));
        assert!(crate::mariadb::launch::FIXED_OPTIONS.contains(&format!("--slave-net-timeout={seconds}").as_str()));
    }
}
