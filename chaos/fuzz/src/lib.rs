//! Fuzz targets for the parsers of external input. Each takes arbitrary bytes, and panics if an invariant is violated.
//!
//! ```text
//!   seeds ── mutated by proptest (tests/fuzz/mutated.rs) ──► Target::run
//! ```
//!
//! Each finding becomes a named regression test next to the fixed code.

mod client_auth;
mod clients;
mod files;
mod logs;
mod messages;
mod positions;
mod proxy;
mod raft;
mod requests;
mod server_output;
mod settings;
mod state;

#[derive(Clone, Copy)]
pub struct Target {
    pub name: &'static str,
    /// Panics if an invariant is violated.
    pub run: fn(&[u8]),
    /// Typical inputs, from which mutations start.
    pub seeds: fn() -> Vec<Vec<u8>>,
}

pub const TARGETS: [Target; 21] = [
    Target { name: "positions", run: positions::run, seeds: positions::seeds },
    Target { name: "wal", run: files::repair_wal, seeds: files::wal_seeds },
    Target { name: "relay", run: files::repair_relay_logs, seeds: files::relay_seeds },
    Target { name: "binlog", run: logs::truncate_binlog, seeds: logs::seeds },
    Target { name: "torn", run: logs::torn_relay_log, seeds: logs::seeds },
    Target { name: "archived", run: logs::archive_scan, seeds: logs::seeds },
    Target { name: "supervisor", run: messages::supervisor, seeds: messages::supervisor_seeds },
    Target { name: "peers", run: messages::peers, seeds: messages::peers_seeds },
    Target { name: "raft", run: raft::messages, seeds: raft::messages_seeds },
    Target { name: "raft_log", run: raft::log, seeds: raft::log_seeds },
    Target { name: "state", run: state::run, seeds: state::seeds },
    Target { name: "settings", run: settings::run, seeds: settings::seeds },
    Target { name: "persisted", run: settings::set_persist, seeds: settings::set_persist_seeds },
    Target { name: "rules", run: client_auth::run, seeds: client_auth::seeds },
    Target { name: "requests", run: requests::run, seeds: requests::seeds },
    Target { name: "origin", run: clients::proxy_header, seeds: clients::seeds },
    Target { name: "first", run: clients::first_message, seeds: clients::seeds },
    Target { name: "words", run: server_output::run, seeds: server_output::seeds },
    Target { name: "proxy_postgres", run: proxy::postgres, seeds: proxy::postgres_seeds },
    Target { name: "proxy_mysql", run: proxy::mysql, seeds: proxy::mysql_seeds },
    Target { name: "proxy_login", run: proxy::login, seeds: proxy::login_seeds },
];

fn text_seeds<const N: usize>(texts: [&str; N]) -> Vec<Vec<u8>> {
    texts.iter().map(|text| text.as_bytes().to_vec()).collect()
}
