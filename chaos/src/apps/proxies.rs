//! HAProxy and PgBouncer with the manual's configuration files. Only addresses and paths are replaced.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};

use anyhow::{Context as _, Result, ensure};

use super::process::Process;
use crate::cluster::{Cluster, Scratch};
use crate::workload::Targets;

pub(super) struct Proxy {
    pub(super) address: SocketAddr,
    pub(super) process: Process,
}

pub(super) fn haproxy(cluster: &Cluster, scratch: &Scratch) -> Result<Proxy> {
    let address = free_address()?;
    let mut config = replace(include_str!("../../apps/haproxy.cfg"), "127.0.0.1:5000", &address.to_string())?;
    for member in cluster.databases() {
        let example = format!("10.0.0.{}:5432 check port 8008", member.id.0);
        config = replace(&config, &example, &format!("{} check port {}", member.database_address(), member.ports.api))?;
    }
    let file = scratch.dir().join("haproxy.cfg");
    fs::write(&file, config)?;
    let mut command = Process::command("haproxy");
    // Without -n, HAProxy sizes its tables by the open file limit, which can be a billion in a container.
    command.args(["-n", "200", "-f"]).arg(file);
    Ok(Proxy { address, process: Process::start("haproxy", command, scratch)? })
}

pub(super) fn pgbouncer(server: SocketAddr, account: &Targets, scratch: &Scratch) -> Result<Proxy> {
    let address = free_address()?;
    let name = format!("pgbouncer-{}", address.port());
    let [file, users] = ["ini", "users"].map(|extension| scratch.dir().join(&name).with_extension(extension));
    let mut config = include_str!("../../apps/pgbouncer.ini").to_owned();
    for (example, actual) in [
        ("127.0.0.1", address.ip().to_string()),
        ("6432", address.port().to_string()),
        ("host=10.0.0.4 port=6001", format!("host={} port={}", server.ip(), server.port())),
        ("/etc/pgbouncer/userlist.txt", users.display().to_string()),
    ] {
        config = replace(&config, example, &actual)?;
    }
    fs::write(&file, config)?;
    fs::write(&users, format!("\"{}\" \"{}\"\n", account.user, account.password))?;
    let mut command = Process::command("pgbouncer");
    // PgBouncer refuses to run as root.
    command.args(["--user", "nobody"]).arg(file);
    Ok(Proxy { address, process: Process::start(&name, command, scratch)? })
}

/// Fails if the example is missing, so that an edited file never sends a proxy to an address outside the test.
fn replace(config: &str, example: &str, actual: &str) -> Result<String> {
    ensure!(config.contains(example), "the proxy's configuration in chaos/apps no longer contains '{example}'");
    Ok(config.replace(example, actual))
}

/// Outgoing connections take their ports on 127.0.0.1. A port on another loopback address stays free until the proxy binds it.
fn free_address() -> Result<SocketAddr> {
    let host = Ipv4Addr::new(127, 1, rand::random(), rand::random_range(1..255));
    TcpListener::bind((host, 0)).and_then(|listener| listener.local_addr()).context("find a free port")
}
