//! Server startup: the settings that Regent manages, and the files that block clients.
//!
//! ```text
//!   pg_hba.conf             written by Regent: admits the local agent and the replicas, and for clients has the line
//!                             host @regent_clients all all md5 (which accepts MD5 and SCRAM passwords)
//!                           or custom rules ([`super::hba`]), preceded by the line
//!                             host @regent_shut all all reject
//!   regent_clients          one word: "regent-closed" (no such database) or "all"; reset at every start
//!   regent_shut             one word for the reject line: "all" blocks clients, "regent-open" admits them
//!   regent.conf             includes, in order, regent_tls.conf ([`super::tls`]), postgresql.conf, regent_parameters.conf
//!                           ([`super::parameters`]) and regent_receiver.conf
//!   regent_receiver.conf    primary_conninfo; emptied at every start, so the server is detached (has no upstream)
//!   postgresql.auto.conf    synchronous_standby_names; rewritten at every start with only the user's ALTER SYSTEM values
//!   regent.pgpass           the replication password, so that it is in no setting, statement or log
//!   standby.signal          every start is a start as a standby; only a promotion makes a primary
//! ```
//!
//! The agent cannot access these files while the server runs. It changes the one-word files and the upstream with `COPY … TO`,
//! which also works on a standby, and a reload. That write need not be durable or atomic: a start resets these files, a torn file
//! is a syntax error that leaves the current settings in effect, and an empty file means no upstream. `ALTER SYSTEM` flushes four
//! times, which slows a failover. It is used only for the sync rule, where a torn file could release waiting commits.

use std::collections::BTreeMap;
use std::path::Path;

use regent_core::EngineKind;
use regent_core::configuration::is_secret_parameter;
use regent_core::server_settings::canonical_name;
use regent_supervisor::protocol::{FileContent, Start, StartRepair};

use super::hba::{self, Clients};
use super::managed;
use super::parameters::{AUTO_FILE, PARAMETERS_FILE, secret_parameters};
use crate::config::{Config, Secret, other_engine_files, replication_account};

/// The WAL segment size in MiB. Small, because at a promotion the new primary, and then each replica, writes and flushes a whole
/// segment before any commit is acknowledged. With the default 16 MiB that is a fifth of the failover time.
pub(super) const SEGMENT_MB: u32 = 4;

/// The connection slots reserved for the agent: three persistent connections, a probe, a background checkpoint, and spares.
pub(crate) const RESERVED_CONNECTIONS: u32 = 8;

/// The server's `config_file`.
const MAIN_FILE: &str = "regent.conf";
const RECEIVER_FILE: &str = "regent_receiver.conf";
/// The configuration file with the member's TLS settings: see [`super::tls`].
pub(super) const TLS_FILE: &str = "regent_tls.conf";
const PASS_FILE: &str = "regent.pgpass";

/// All members' replication accounts belong to this role.
pub(super) const REPLICAS_ROLE: &str = "regent_replicas";

/// Lists the roles whose names Regent reserves.
pub(super) const RESERVED_ROLES: &str = "SELECT rolname::text AS name FROM pg_roles WHERE rolname ~ '^regent(_|$)'";

/// A request to start as a standby that rejects clients, with empty `primary_conninfo` and `synchronous_standby_names`.
pub(super) fn standby_start(config: &Config, major: u32) -> Start {
    let mut start = common_start(config, &listen_addresses(&config.listen), major);
    start.files.push(file("standby.signal", String::new()));
    start.mend = Some(StartRepair::Wal);
    start
}

/// A start as a standby that streams immediately, which rewound data needs to become consistent.
pub(super) fn streaming_start(config: &Config, major: u32, conninfo: &str) -> Start {
    let mut start = standby_start(config, major);
    start.files.retain(|file| file.path != Path::new(RECEIVER_FILE));
    start.files.push(upstream_config(conninfo));
    start
}

/// The file that sets the upstream. An empty `conninfo` stops streaming.
pub(super) fn upstream_config(conninfo: &str) -> FileContent {
    // The configuration parser unescapes backslashes.
    let line = config_line("primary_conninfo", conninfo).replace('\\', "\\\\");
    file(RECEIVER_FILE, line + "\n")
}

/// A request to start as a primary that listens only on 127.0.0.1. It is used to create the accounts in a new data directory.
pub(super) fn bootstrap_start(config: &Config, major: u32) -> Start {
    let mut start = common_start(config, "127.0.0.1", major);
    start.remove.push("standby.signal".into());
    start
}

/// A start that only completes recovery. It runs no user code: no extension or subscription workers.
pub(super) fn recovery_only_start(config: &Config, major: u32, minimums: &BTreeMap<String, u64>) -> Start {
    let mut start = bootstrap_start(config, major);
    // Replayed prepared transactions need enough `max_prepared_transactions`.
    apply_minimums(&mut start, minimums);
    let no_workers = ["max_worker_processes=0", "autovacuum=off"];
    start.args.extend(no_workers.into_iter().flat_map(|setting| ["-c".to_owned(), setting.to_owned()]));
    start.mend = Some(StartRepair::Wal);
    start
}

pub(super) fn main_file(config: &Config) -> std::path::PathBuf {
    config.data_dir.join(MAIN_FILE)
}

/// Defaults that users may override in `postgresql.conf` or in the server settings.
pub(super) const DEFAULTS: &[&str] = &[
    "max_connections = 100",
    // Absolute sizes, so that they do not shrink with the segment size.
    "min_wal_size = 80MB",
    "max_wal_size = 1GB",
    "wal_keep_size = 1GB",
    "hot_standby_feedback = on",
    // After a crash or a rewind, sync once per volume instead of once per file.
    "recovery_init_sync_method = syncfs",
    "max_standby_streaming_delay = 5s",
    // Keepalives let an idle session survive a 30 s network outage. `tcp_user_timeout` is not set, because it also disconnects
    // clients that read slowly. The `dead_clients` module terminates the sessions of dead clients instead.
    "tcp_keepalives_idle = 10",
    "tcp_keepalives_interval = 5",
    "tcp_keepalives_count = 10",
];

/// Lines that follow the user's settings, and so override them. The agent sets the actual values at run time.
const OVERRIDES: [&str; 3] = ["synchronous_standby_names = ''", "wal_receiver_timeout = '60s'", "primary_conninfo = ''"];

/// The lines of the main configuration file, around `user_lines`.
pub(super) fn main_lines(user_lines: impl IntoIterator<Item = String>) -> Vec<String> {
    let to_lines = |lines: &[&str]| lines.iter().map(|line| (*line).to_owned()).collect::<Vec<_>>();
    let include = format!("include '{RECEIVER_FILE}'");
    let tls = format!("include_if_exists '{TLS_FILE}'");
    let user_lines = user_lines.into_iter().chain([format!("include_if_exists '{PARAMETERS_FILE}'")]);
    to_lines(DEFAULTS).into_iter().chain([tls]).chain(user_lines).chain(to_lines(&OVERRIDES)).chain([include]).collect()
}

/// The main configuration file, which includes the user's `postgresql.conf`.
pub(super) fn main_config() -> FileContent {
    file(MAIN_FILE, main_lines(["include_if_exists 'postgresql.conf'".to_owned()]).join("\n") + "\n")
}

/// Comments out the sizes that `initdb` wrote to `postgresql.conf`, which would be mistaken for the user's choice. `initdb` sizes
/// the WAL in segments, so with Regent's small ones a busy server would checkpoint four times as often.
pub(super) fn without_initdb_sizes(text: &str) -> FileContent {
    // Comment out `shared_buffers` too: it is on the command line, and each reload would report the file's value as an error.
    let is_size = |line: &str| ["min_wal_size", "max_wal_size", "shared_buffers"].iter().any(|name| line.starts_with(name));
    file("postgresql.conf", text.lines().flat_map(|line| [if is_size(line) { "#" } else { "" }, line, "\n"]).collect())
}

/// Starts without the user's `postgresql.conf`, which the server could not read.
pub(super) fn skip_user_config(start: &mut Start) {
    start.files.retain(|file| file.path != Path::new(MAIN_FILE));
    // Replaces the machine-specific value that `initdb` wrote to `postgresql.conf`. `mmap` works everywhere.
    let memory = "dynamic_shared_memory_type = mmap".to_owned();
    start.files.push(file(MAIN_FILE, main_lines([memory, "regent.settings_ignored = on".to_owned()]).join("\n") + "\n"));
}

/// Whether the server exited because of an error in the user's `postgresql.conf` or its includes.
pub(super) fn is_config_error(log_tail: &str) -> bool {
    let mut lines =
        super::server_log::messages(log_tail).filter(|line| !line.contains(PARAMETERS_FILE) && !line.contains(AUTO_FILE));
    lines.any(|line| line.starts_with("configuration file ") && line.ends_with(" contains errors"))
}

/// The path of the file that sets the upstream.
pub(super) fn receiver_file(config: &Config) -> std::path::PathBuf {
    config.data_dir.join(RECEIVER_FILE)
}

/// The path of the password file for `primary_conninfo`.
pub(super) fn pass_file(config: &Config) -> std::path::PathBuf {
    config.data_dir.join(PASS_FILE)
}

pub(super) fn pass_file_content(config: &Config) -> FileContent {
    file(PASS_FILE, pgpass_line(&replication_account(config.member), &config.replication_password))
}

/// A configuration file line. Backslashes are not yet escaped.
pub(super) fn config_line(name: &str, value: &str) -> String {
    format!("{name} = '{}'", value.replace('\'', "''"))
}

/// A password file line that matches every host.
pub(super) fn pgpass_line(account: &str, password: &Secret) -> String {
    let escape = |field: &str| field.replace('\\', "\\\\").replace(':', "\\:");
    format!("*:*:*:{}:{}\n", escape(account), escape(password.reveal()))
}

/// The parameters for which a standby needs at least its primary's value. The agent parses the required values from the server
/// log. Clients can inject text into that log, so the agent raises only the parameters in this list.
pub(super) const STANDBY_MINIMUM_PARAMETERS: [&str; 5] =
    ["max_connections", "max_worker_processes", "max_wal_senders", "max_prepared_transactions", "max_locks_per_transaction"];

/// The parameters that kept a standby from starting, each with its required minimum.
pub(super) fn parse_required_minimums(log_tail: &str) -> Vec<(String, u64)> {
    let parse_line = |line: &str| {
        let (setting, minimum) = line.split_once(" is a lower setting than on the primary server, where its value was ")?;
        let name = setting.split(" = ").next().filter(|name| STANDBY_MINIMUM_PARAMETERS.contains(name))?;
        Some((name.to_owned(), minimum.trim_end().trim_end_matches('.').parse().ok()?))
    };
    super::server_log::messages(log_tail).filter_map(parse_line).collect()
}

/// Applies the minimum values that [`parse_required_minimums`] found.
pub(super) fn apply_minimums(start: &mut Start, minimums: &BTreeMap<String, u64>) {
    start.args.extend(minimums.iter().flat_map(|(name, value)| ["-c".to_owned(), format!("{name}={value}")]));
}

fn common_start(config: &Config, listen: &str, major: u32) -> Start {
    let socket = config.run_dir.join(format!(".s.PGSQL.{}", config.port));
    let lock = config.run_dir.join(format!(".s.PGSQL.{}.lock", config.port));
    let clients = if config.client_rules.is_some() { Clients::Denied } else { Clients::ByPassword };
    let mut files = vec![
        hba::hba_file(config.wire.requires_tls() == Some(true), clients),
        hba::blocked_custom_rules_file(),
        hba::blocked_clients_file(),
        main_config(),
        file(RECEIVER_FILE, String::new()),
        secret_parameters(&config.server_settings),
        file(AUTO_FILE, String::new()),
        pass_file_content(config),
    ];
    if config.wire.certificate().is_none() {
        // Empty the TLS file, because a clone's would still refer to its donor's certificate.
        files.push(file(TLS_FILE, String::new()));
    }
    files.extend(config.wire.start_files(EngineKind::Postgres));
    Start {
        args: arguments(config, listen, major),
        env: vec![("LC_ALL".to_owned(), "C.UTF-8".to_owned())],
        files,
        // The supervisor has verified that no server runs. So these files are stale, and their PID may have been reused.
        remove: vec!["postmaster.pid".into(), "recovery.signal".into(), super::logical::PASS_FILE.into(), socket, lock],
        foreign: other_engine_files(EngineKind::Postgres),
        ..Start::default()
    }
}

pub(super) fn file(path: &str, text: String) -> FileContent {
    FileContent { path: path.into(), text }
}

/// The configured address, plus 127.0.0.1 for the agent.
fn listen_addresses(listen: &str) -> String {
    match listen {
        "0.0.0.0" | "*" | "127.0.0.1" | "localhost" => listen.to_owned(),
        // PostgreSQL takes "::" for IPv6 only.
        "::" => "*".to_owned(),
        other => format!("{other},127.0.0.1"),
    }
}

fn arguments(config: &Config, listen: &str, major: u32) -> Vec<String> {
    let mut settings: Vec<(&str, String)> = Vec::new();
    let mut set = |name: &'static str, value: &str| settings.push((name, value.to_owned()));
    // Users may override these in the server settings, as a later `-c` wins. An inherited configuration file cannot.
    set("shared_buffers", &format!("{}MB", config.cache_mb.max(1)));
    // Set no limit, because the agent itself limits the WAL that a slot retains for a new clone.
    set("max_slot_wal_keep_size", "-1");
    // Never clean a WAL archive: this server reads none, and an inherited file may name one that other servers need.
    set("archive_cleanup_command", "");
    set("log_min_messages", "warning");
    if major >= 17 {
        // `wal_level=replica` allows no logical slots, and some releases then exit immediately if slot sync is on.
        set("sync_replication_slots", "off");
    }
    if major >= 18 {
        // Never expire idle slots, because a clone needs its slot throughout a long replay.
        set("idle_replication_slot_timeout", "0");
    }
    let public = config.server_settings.iter().filter(|(name, value)| !is_secret_parameter(name, value));
    settings.extend(public.map(|(name, value)| (name.as_str(), clamp_log_level(name, value))));
    settings.extend(managed::settings(config, listen, major));
    let mut args = vec!["-D".to_owned(), config.data_dir.display().to_string()];
    args.extend(settings.into_iter().flat_map(|(name, value)| ["-c".to_owned(), format!("{name}={value}")]));
    args
}

/// Keeps `log_min_messages` at `log` or more verbose. Otherwise the agent could not see what a starting server waits for.
pub(super) fn clamp_log_level(name: &str, value: &str) -> String {
    let is_too_quiet = matches!(value.trim().to_ascii_lowercase().as_str(), "fatal" | "panic");
    let value = if is_too_quiet && canonical_name(name) == "log_min_messages" { "log" } else { value };
    value.to_owned()
}

#[cfg(test)]
mod tests {
    use regent_core::server_settings;

    use super::*;
    use crate::config::tests::config;

    #[test]
    fn only_managed_parameters_override_user_settings() {
        let args = standby_start(&config(&[("work_mem", "8MB")]), 17).args;
        let user_arg = args.iter().position(|arg| arg == "work_mem=8MB").expect("find the user's option");
        for arg in args[user_arg + 1..].iter().filter(|arg| *arg != "-c") {
            let name = arg.split('=').next().unwrap_or_default();
            assert!(server_settings::check(EngineKind::Postgres, name).is_err(), "{name} is overridden and not refused");
        }
    }

    #[test]
    fn server_starts_as_a_standby_with_no_upstream_and_clients_blocked() {
        let start = standby_start(&config(&[]), 17);
        let text = |name: &str| start.files.iter().find(|f| f.path == Path::new(name)).map(|f| f.text.clone());
        assert_eq!(text("standby.signal").as_deref(), Some(""));
        assert_eq!(start.mend, Some(StartRepair::Wal));
        assert_eq!(text(hba::CLIENTS_FILE).as_deref(), Some("regent-closed\n"));
        assert!(text("postgresql.auto.conf").is_some_and(|auto| auto.lines().all(|line| line.starts_with('#'))));
        assert!(start.args.iter().all(|arg| !arg.contains("primary_conninfo")), "else ALTER SYSTEM could not change it");
    }

    #[test]
    fn parameter_minimums_required_for_recovery_are_parsed_from_the_server_log() {
        let log_tail = "FATAL:  recovery aborted because of insufficient parameter settings\n\
             DETAIL:  max_connections = 50 is a lower setting than on the primary server, where its value was 100.\n\
             HINT:  You can restart the server after making the necessary configuration changes.\n";
        assert_eq!(parse_required_minimums(log_tail), [("max_connections".to_owned(), 100)]);
        assert_eq!(parse_required_minimums("FATAL:  the database system is starting up\n"), []);
        let injected = "STATEMENT:  fsync = 1 is a lower setting than on the primary server, where its value was 0.\n";
        assert_eq!(parse_required_minimums(injected), []);
    }

    #[test]
    fn recovery_only_start_has_minimum_settings_and_no_workers() {
        let minimums = [("max_prepared_transactions", 50), ("max_worker_processes", 8)];
        let minimums = minimums.map(|(name, value)| (name.to_owned(), value)).into();
        let args = recovery_only_start(&config(&[("max_prepared_transactions", "0")]), 17, &minimums).args;
        let effective = |name: &str| args.iter().rfind(|arg| arg.starts_with(name)).cloned();
        assert_eq!(effective("max_prepared_transactions").as_deref(), Some("max_prepared_transactions=50"));
        assert_eq!(effective("max_worker_processes").as_deref(), Some("max_worker_processes=0"));
    }

    #[test]
    fn log_level_cannot_hide_startup_messages() {
        assert_eq!(
            ["fatal", " PANIC", "error", "log"].map(|level| clamp_log_level("log_min_messages", level)),
            ["log", "log", "error", "log"]
        );
        assert_eq!(clamp_log_level("log_statement", "panic"), "panic");
    }

    #[test]
    fn no_password_is_in_the_arguments() {
        let start = standby_start(&config(&[]), 17);
        assert!(start.args.iter().all(|arg| !arg.contains("admin") && !arg.contains("a:b")));
        assert_eq!(pgpass_line("regent_m2", &config(&[]).replication_password), "*:*:*:regent_m2:a\\:b\\\\c\n");
    }

    #[test]
    fn password_file_escapes_the_account() {
        assert_eq!(pgpass_line("a:b\\c", &Secret::new("secret")), "*:*:*:a\\:b\\\\c:secret\n");
    }
}
