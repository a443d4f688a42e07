//! Settings of Patroni and etcd: as fast as they allow, as durable as Regent's `sync`.

use std::fs;
use std::os::unix::fs::chown;
use std::path::Path;

use anyhow::{Context as _, Result};
use serde_json::{Value, json};

/// Seconds that Patroni waits for an unreachable leader. This is the smallest value that it accepts.
const TTL: u32 = 20;
/// Seconds between Patroni's HA cycles. This is the smallest value that it accepts.
const LOOP_WAIT: u32 = 1;
/// Seconds for which Patroni retries etcd and PostgreSQL operations. This is the smallest value that it accepts.
const RETRY_TIMEOUT: u32 = 3;
/// Any one replica's acknowledgement is enough, as in Regent's `sync`.
const SYNCHRONOUS_MODE: &str = "quorum";

/// Ports of one member.
pub(super) struct Ports {
    pub(super) postgres: u16,
    pub(super) rest: u16,
    etcd: u16,
    etcd_peer: u16,
}

impl Ports {
    /// From four free ports.
    pub(super) fn from_slice(free: &[u16]) -> Self {
        Self { postgres: free[0], rest: free[1], etcd: free[2], etcd_peer: free[3] }
    }
}

/// Describes the settings that determine failover speed.
pub(super) fn summary() -> String {
    format!(
        "ttl {TTL}, loop_wait {LOOP_WAIT}, retry_timeout {RETRY_TIMEOUT}, primary_start_timeout 0, \
         synchronous_mode {SYNCHRONOUS_MODE}, pg_rewind on"
    )
}

/// The command line of one member of etcd.
pub(super) fn etcd_command(all: &[Ports], index: usize) -> Vec<String> {
    let own = &all[index];
    let (client, peer) = (url(own.etcd), url(own.etcd_peer));
    let cluster: Vec<String> =
        all.iter().enumerate().map(|(other, ports)| format!("e{}={}", other + 1, url(ports.etcd_peer))).collect();
    vec![
        "/usr/bin/etcd".to_owned(),
        format!("--name=e{}", index + 1),
        "--data-dir=/regent/etcd".to_owned(),
        format!("--listen-client-urls={client}"),
        format!("--advertise-client-urls={client}"),
        format!("--listen-peer-urls={peer}"),
        format!("--initial-advertise-peer-urls={peer}"),
        format!("--initial-cluster={}", cluster.join(",")),
        "--initial-cluster-state=new".to_owned(),
        "--log-level=warn".to_owned(),
    ]
}

/// Writes one member's Patroni configuration and returns its command line.
pub(super) fn prepare_patroni_command(dir: &Path, all: &[Ports], index: usize) -> Result<Vec<String>> {
    let path = dir.join("patroni.yml");
    // Write JSON, which is also valid YAML.
    let text = serde_json::to_string_pretty(&settings(all, index))?;
    fs::write(&path, text).with_context(|| format!("write {}", path.display()))?;
    let owner = fs::metadata(dir).map(|dir| std::os::unix::fs::MetadataExt::uid(&dir)).context("find the server's user")?;
    chown(&path, Some(owner), Some(owner)).with_context(|| format!("give {} to the server", path.display()))?;
    Ok(vec!["/usr/bin/patroni".to_owned(), "/regent/patroni.yml".to_owned()])
}

fn settings(all: &[Ports], index: usize) -> Value {
    let own = &all[index];
    let hosts: Vec<String> = all.iter().map(|ports| address(ports.etcd)).collect();
    json!({
        "scope": "peer",
        "name": format!("m{}", index + 1),
        "restapi": { "listen": address(own.rest), "connect_address": address(own.rest) },
        "etcd3": { "hosts": hosts },
        "bootstrap": {
            "dcs": {
                "ttl": TTL, "loop_wait": LOOP_WAIT, "retry_timeout": RETRY_TIMEOUT,
                "primary_start_timeout": 0,
                "synchronous_mode": SYNCHRONOUS_MODE,
                "postgresql": { "use_pg_rewind": true, "use_slots": true },
            },
            "initdb": [{ "encoding": "UTF8" }, { "locale": "C" }, { "auth": "trust" }],
        },
        "postgresql": {
            "listen": address(own.postgres),
            "connect_address": address(own.postgres),
            "data_dir": "/regent/data",
            "bin_dir": "/usr/lib/postgresql/17/bin",
            "pgpass": "/regent/pgpass",
            "remove_data_directory_on_rewind_failure": true,
            "remove_data_directory_on_diverged_timelines": true,
            "authentication": {
                "superuser": { "username": "postgres", "password": "postgres" },
                "replication": { "username": "replicator", "password": "replicator" },
            },
            "pg_hba": ["local all all trust", "host all all 127.0.0.1/32 trust", "host replication all 127.0.0.1/32 trust"],
            // The same memory as Regent's servers. The short retry interval avoids a sleep of up to 5 seconds during promotion.
            "parameters": {
                "shared_buffers": "64MB", "wal_retrieve_retry_interval": "100ms", "unix_socket_directories": "/regent",
            },
        },
    })
}

fn address(port: u16) -> String {
    format!("127.0.0.1:{port}")
}

fn url(port: u16) -> String {
    format!("http://{}", address(port))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ttl_covers_loop_wait_and_two_retries() {
        let summary = summary();
        let value = |name: &str| -> u32 {
            let rest = summary.split_once(&format!("{name} ")).expect("find the setting").1;
            rest.split(',').next().expect("value").parse().expect("number")
        };
        assert!(value("loop_wait") + 2 * value("retry_timeout") <= value("ttl"), "{summary}");
    }

    #[test]
    fn every_member_lists_all_etcd_nodes() {
        let all: Vec<Ports> = [[1, 2, 3, 4], [5, 6, 7, 8], [9, 10, 11, 12]].iter().map(|free| Ports::from_slice(free)).collect();
        let settings = settings(&all, 1);
        assert_eq!(settings["etcd3"]["hosts"], json!(["127.0.0.1:3", "127.0.0.1:7", "127.0.0.1:11"]));
        assert!(
            etcd_command(&all, 1)
                .iter()
                .any(|arg| arg == "--initial-cluster=e1=http://127.0.0.1:4,e2=http://127.0.0.1:8,e3=http://127.0.0.1:12")
        );
    }
}
