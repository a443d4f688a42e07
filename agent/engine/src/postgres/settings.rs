//! Server startup: the settings that Regent manages, and the files that block clients.
//!
//! ```text
//!   pg_hba.conf             HA-owned: regent from this machine, replicas, and for clients the line
//!                             host @regent_clients all all md5 (which takes both kinds of password)
//!                           or custom rules ([`super::hba`]), behind the line
//!                             host @regent_shut all all reject
//!   regent_clients          one word: "regent-closed" (no such database) or "all"; reset at every start
//!   regent_shut             the other way round: "all" or "regent-open"
//!   regent.conf             the settings file: regent_tls.conf ([`super::tls`]), postgresql.conf, then regent_receiver.conf
//!   regent_receiver.conf    the upstream; emptied at every start: detached
//!   postgresql.auto.conf    the sync rule; emptied at every start: asynchronous
//!   regent.pgpass           the replication password, so that it is in no setting, statement or log
//!   standby.signal          every start is a start as a standby; only a promotion makes a primary
//! ```
//!
//! The agent has no access to these files while the server runs. The word and the upstream are changed by `COPY … TO`, which
//! works on a standby too, and a reload. That write is neither durable nor atomic, and need not be: a start closes and detaches
//! again, a torn file is a syntax error, upon which the server keeps the settings it has, and an empty one receives from nobody.
//! `ALTER SYSTEM` flushes four times, in the middle of a failover; it is for the sync rule, where a torn file could
//! release them.

use std::collections::BTreeMap;
use std::path::Path;

use regent_core::EngineKind;
use regent_core::server_settings::plain_name;
use regent_supervisor::protocol::{FileContent, Mend, Start};

use super::hba::{self, Clients};
use super::owned;
use crate::config::{Config, Secret, foreign_files, replication_account};

/// Size of a WAL segment, MiB. At a promotion the new primary, and then each replica, fills a whole one and flushes it before
/// anything is acknowledged: with PostgreSQL's 16 MiB that is a fifth of a failover.
pub(super) const SEGMENT_MB: u32 = 4;

/// Connections kept back for the agent: three kept ones, a probe, a background checkpoint, and room for a mishap.
pub(super) const RESERVED: u32 = 8;

/// The settings file that the server is given.
const MAIN_FILE: &str = "regent.conf";
const RECEIVER_FILE: &str = "regent_receiver.conf";
/// See [`super::tls`].
pub(super) const TLS_FILE: &str = "regent_tls.conf";
const PASS_FILE: &str = "regent.pgpass";

/// All members' replication accounts belong to this role.
pub(super) const REPLICAS_ROLE: &str = "regent_replicas";

/// The start as a standby: detached, closed, waiting for nobody.
pub(super) fn standby(config: &Config, major: u32) -> Start {
    let mut start = common(config, &listen_addresses(&config.listen), major);
    start.files.push(file("standby.signal", String::new()));
    start.mend = Some(Mend::Wal);
    start
}

/// The start as a standby that receives at once: what was rewound is consistent only then.
pub(super) fn receiving(config: &Config, major: u32, conninfo: &str) -> Start {
    let mut start = standby(config, major);
    start.files.retain(|file| file.path != Path::new(RECEIVER_FILE));
    start.files.push(receive_from(conninfo));
    start
}

/// The file that says whom to receive from; nobody when `conninfo` is empty.
pub(super) fn receive_from(conninfo: &str) -> FileContent {
    // The server's reader takes two backslashes for one.
    let line = setting("primary_conninfo", conninfo).replace('\\', "\\\\");
    file(RECEIVER_FILE, line + "\n")
}

/// A start as a primary: to create the accounts in a data directory that was just initialised. On 127.0.0.1 only.
pub(super) fn first_primary(config: &Config, major: u32) -> Start {
    let mut start = common(config, "127.0.0.1", major);
    start.remove.push("standby.signal".into());
    start
}

/// The start that only ends a recovery: nothing of the user's runs in it, no worker of an extension or a subscription.
pub(super) fn recovery_only(config: &Config, major: u32, least: &BTreeMap<String, u64>) -> Start {
    let mut start = first_primary(config, major);
    // Prepared transactions that it replays need their room.
    raise(&mut start, least);
    let quiet = ["max_worker_processes=0", "autovacuum=off"];
    start.args.extend(quiet.into_iter().flat_map(|setting| ["-c".to_owned(), setting.to_owned()]));
    start.mend = Some(Mend::Wal);
    start
}

/// The file that the server begins with.
pub(super) fn main_file(config: &Config) -> std::path::PathBuf {
    config.data_dir.join(MAIN_FILE)
}

/// What the user may have otherwise, there or in the server settings.
const DEFAULTS: &[&str] = &[
    "max_connections = 100",
    // Whatever the size of a segment.
    "min_wal_size = 80MB",
    "max_wal_size = 1GB",
    "wal_keep_size = 1GB",
    "hot_standby_feedback = on",
    // After a crash or a rewind: once for each volume, and not for each file.
    "recovery_init_sync_method = syncfs",
    "max_standby_streaming_delay = 5s",
    // An idle session must survive 30 s without a network.
    // No `tcp_user_timeout`: it also disconnects clients that read slowly. See `dead_clients`.
    "tcp_keepalives_idle = 10",
    "tcp_keepalives_interval = 5",
    "tcp_keepalives_count = 10",
];

/// Read after the users' settings; the last one's values come with an order.
const LAST: [&str; 3] = ["synchronous_standby_names = ''", "wal_receiver_timeout = '60s'", "primary_conninfo = ''"];

/// What stands in it, beside the `users` own settings.
pub(super) fn main_lines(users: impl IntoIterator<Item = String>) -> Vec<String> {
    let ours = |lines: &[&str]| lines.iter().map(|line| (*line).to_owned()).collect::<Vec<_>>();
    let include = format!("include '{RECEIVER_FILE}'");
    let tls = format!("include_if_exists '{TLS_FILE}'");
    ours(DEFAULTS).into_iter().chain([tls]).chain(users).chain(ours(&LAST)).chain([include]).collect()
}

/// The whole of it, with the users' own file.
pub(super) fn main_text() -> FileContent {
    file(MAIN_FILE, main_lines(["include_if_exists 'postgresql.conf'".to_owned()]).join("\n") + "\n")
}

/// The `postgresql.conf` of a new database without what initdb has guessed, which would pass for the user's wish. It counts the WAL in
/// segments: with our small ones a busy server would make four times as many checkpoints.
pub(super) fn without_guesses(text: &str) -> FileContent {
    // The last one is on the command line, and each reload would call it an error.
    let is_guess = |line: &str| ["min_wal_size", "max_wal_size", "shared_buffers"].iter().any(|name| line.starts_with(name));
    file("postgresql.conf", text.lines().flat_map(|line| [if is_guess(line) { "#" } else { "" }, line, "\n"]).collect())
}

/// Starts without the user's own file, which the server could not read.
pub(super) fn leave_out_users(start: &mut Start) {
    start.files.retain(|file| file.path != Path::new(MAIN_FILE));
    // What `initdb` wrote there for this machine; this kind works on every one.
    let memory = "dynamic_shared_memory_type = mmap".to_owned();
    start.files.push(file(MAIN_FILE, main_lines([memory, "regent.settings_ignored = on".to_owned()]).join("\n") + "\n"));
}

/// Whether the server ended because of an error in its settings files.
pub(super) fn misread(last_words: &str) -> bool {
    last_words.lines().any(|line| line.contains("FATAL:  configuration file ") && line.ends_with(" contains errors"))
}

/// The file that says whom to receive from, for the server.
pub(super) fn receiver_file(config: &Config) -> std::path::PathBuf {
    config.data_dir.join(RECEIVER_FILE)
}

/// The password file for `primary_conninfo`, for the server.
pub(super) fn pass_file(config: &Config) -> std::path::PathBuf {
    config.data_dir.join(PASS_FILE)
}

/// A line of a settings file; its backslashes are still to be doubled.
pub(super) fn setting(name: &str, value: &str) -> String {
    format!("{name} = '{}'", value.replace('\'', "''"))
}

/// A line of a password file that fits every host.
pub(super) fn pass_line(account: &str, password: &Secret) -> String {
    format!("*:*:*:{account}:{}\n", password.reveal().replace('\\', "\\\\").replace(':', "\\:"))
}

/// A standby must have them as large as its primary. Clients' own texts are among a server's last words: they set nothing else.
const AS_ON_PRIMARY: [&str; 5] =
    ["max_connections", "max_worker_processes", "max_wal_senders", "max_prepared_transactions", "max_locks_per_transaction"];

/// The settings for whose sake a standby did not start, each with the least that it must have.
pub(super) fn too_low(last_words: &str) -> Vec<(String, u64)> {
    let one = |line: &str| {
        let (setting, least) = line.split_once(" is a lower setting than on the primary server, where its value was ")?;
        let name = setting.split(" = ").next()?.rsplit(' ').next().filter(|name| AS_ON_PRIMARY.contains(name))?;
        Some((name.to_owned(), least.trim_end().trim_end_matches('.').parse().ok()?))
    };
    last_words.lines().filter_map(one).collect()
}

/// Gives settings the `least` that [`too_low`] found.
pub(super) fn raise(start: &mut Start, least: &BTreeMap<String, u64>) {
    start.args.extend(least.iter().flat_map(|(name, value)| ["-c".to_owned(), format!("{name}={value}")]));
}

fn common(config: &Config, listen: &str, major: u32) -> Start {
    let socket = config.run_dir.join(format!(".s.PGSQL.{}", config.port));
    let lock = config.run_dir.join(format!(".s.PGSQL.{}.lock", config.port));
    let clients = if config.client_rules.is_some() { Clients::Nobody } else { Clients::ByPassword };
    let mut files = vec![
        hba::rules(config.wire.demands() == Some(true), clients),
        hba::shut(),
        hba::closed(),
        main_text(),
        file(RECEIVER_FILE, String::new()),
        file("postgresql.auto.conf", "# Emptied by regent at every start; use its server settings instead.\n".to_owned()),
        file(PASS_FILE, pass_line(&replication_account(config.member), &config.replication_password)),
    ];
    if config.wire.certificate().is_none() {
        // What a copy says of the certificate of its donor's.
        files.push(file(TLS_FILE, String::new()));
    }
    files.extend(config.wire.start_files(EngineKind::Postgres));
    Start {
        args: arguments(config, listen, major),
        env: vec![("LC_ALL".to_owned(), "C.UTF-8".to_owned())],
        files,
        // The supervisor has verified that no server runs: what is left is stale, and its pid may be somebody else's now.
        remove: vec!["postmaster.pid".into(), "recovery.signal".into(), super::logical::PASS_FILE.into(), socket, lock],
        foreign: foreign_files(EngineKind::Postgres),
        ..Start::default()
    }
}

pub(super) fn file(path: &str, text: String) -> FileContent {
    FileContent { path: path.into(), text }
}

/// `listen` and 127.0.0.1, for the agent.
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
    // What the user may have otherwise, though not by a file that came with the data; a later `-c` of the same name wins.
    set("shared_buffers", &format!("{}MB", config.cache_mb.max(1)));
    // The agent watches what the slots of copies keep.
    set("max_slot_wal_keep_size", "-1");
    // No archive is read, so none is cleaned: a file that came with the data may name one that others need.
    set("archive_cleanup_command", "");
    set("log_min_messages", "warning");
    if major >= 17 {
        // Of logical slots, which this WAL level has none of; some releases end at once with it.
        set("sync_replication_slots", "off");
    }
    if major >= 18 {
        // A copy that replays for long needs its slot all the time.
        set("idle_replication_slot_timeout", "0");
    }
    settings.extend(config.server_settings.iter().map(|(name, value)| (name.as_str(), heard(name, value))));
    settings.extend(owned::settings(config, listen, major));
    let mut args = vec!["-D".to_owned(), config.data_dir.display().to_string()];
    args.extend(settings.into_iter().flat_map(|(name, value)| ["-c".to_owned(), format!("{name}={value}")]));
    args
}

/// A server that says no more than `FATAL` does not say what it waits for, and a start could not be helped.
fn heard(name: &str, value: &str) -> String {
    let mute = matches!(value.trim().to_ascii_lowercase().as_str(), "fatal" | "panic");
    let value = if mute && plain_name(name) == "log_min_messages" { "log" } else { value };
    value.to_owned()
}

#[cfg(test)]
mod tests {
    use regent_core::server_settings;

    use super::*;
    use crate::config::tests::config;

    #[test]
    fn only_what_is_refused_by_name_wins_over_the_users_settings() {
        let args = standby(&config(&[("work_mem", "8MB")]), 17).args;
        let users = args.iter().position(|arg| arg == "work_mem=8MB").expect("the user's");
        for arg in args[users + 1..].iter().filter(|arg| *arg != "-c") {
            let name = arg.split('=').next().unwrap_or_default();
            assert!(server_settings::check(EngineKind::Postgres, name).is_err(), "{name} is overridden and not refused");
        }
    }

    #[test]
    fn every_start_is_closed_detached_and_a_standby() {
        let start = standby(&config(&[]), 17);
        let text = |name: &str| start.files.iter().find(|f| f.path == Path::new(name)).map(|f| f.text.clone());
        assert_eq!(text("standby.signal").as_deref(), Some(""));
        assert_eq!(start.mend, Some(Mend::Wal));
        assert_eq!(text(hba::CLIENTS_FILE).as_deref(), Some("regent-closed\n"));
        assert!(text("postgresql.auto.conf").is_some_and(|auto| auto.lines().all(|line| line.starts_with('#'))));
        assert!(start.args.iter().all(|arg| !arg.contains("primary_conninfo")), "else ALTER SYSTEM could not change it");
    }

    #[test]
    fn a_setting_that_a_standby_must_have_is_read_from_its_last_words() {
        let words = "FATAL:  recovery aborted because of insufficient parameter settings\n\
             DETAIL:  max_connections = 50 is a lower setting than on the primary server, where its value was 100.\n\
             HINT:  You can restart the server after making the necessary configuration changes.\n";
        assert_eq!(too_low(words), [("max_connections".to_owned(), 100)]);
        assert_eq!(too_low("FATAL:  the database system is starting up\n"), []);
        let clients = "STATEMENT:  fsync = 1 is a lower setting than on the primary server, where its value was 0.\n";
        assert_eq!(too_low(clients), []);
    }

    #[test]
    fn a_recovery_that_is_only_ended_has_the_least_settings_too_and_no_workers() {
        let least = [("max_prepared_transactions", 50), ("max_worker_processes", 8)];
        let least = least.map(|(name, value)| (name.to_owned(), value)).into();
        let args = recovery_only(&config(&[("max_prepared_transactions", "0")]), 17, &least).args;
        let counts = |name: &str| args.iter().rfind(|arg| arg.starts_with(name)).cloned();
        assert_eq!(counts("max_prepared_transactions").as_deref(), Some("max_prepared_transactions=50"));
        assert_eq!(counts("max_worker_processes").as_deref(), Some("max_worker_processes=0"));
    }

    #[test]
    fn no_server_is_kept_from_saying_why_it_does_not_start() {
        assert_eq!(
            ["fatal", " PANIC", "error", "log"].map(|level| heard("log_min_messages", level)),
            ["log", "log", "error", "log"]
        );
        assert_eq!(heard("log_statement", "panic"), "panic");
    }

    #[test]
    fn no_password_is_in_the_arguments() {
        let start = standby(&config(&[]), 17);
        assert!(start.args.iter().all(|arg| !arg.contains("admin") && !arg.contains("a:b")));
        assert_eq!(pass_line("regent_m2", &config(&[]).replication_password), "*:*:*:regent_m2:a\\:b\\\\c\n");
    }
}
