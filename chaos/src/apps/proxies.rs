//! HAProxy and PgBouncer with the manual's configuration files. Only addresses and paths are replaced.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};

use anyhow::{Context as _, Result, ensure};

use super::process::Process;
use crate::cluster::{Cluster, ScratchDir};
use crate::workload::Targets;

pub(super) struct Proxy {
    pub(super) address: SocketAddr,
    pub(super) process: Process,
}

pub(super) fn start_haproxy(cluster: &Cluster, scratch: &ScratchDir) -> Result<Proxy> {
    let address = free_address()?;
    let mut config = replace_example(include_str!("../../apps/haproxy.cfg"), "127.0.0.1:5000", &address.to_string())?;
    for member in cluster.database_members() {
        let example = format!("10.0.0.{}:5432 check port 8008", member.id.0);
        config = replace_example(&config, &example, &format!("{} check port {}", member.database_address(), member.ports.api))?;
    }
    let file = scratch.dir().join("haproxy.cfg");
    fs::write(&file, config)?;
    let mut command = Process::command("haproxy");
    // Without -n, HAProxy sizes its tables by the open file limit, which can be a billion in a container.
    command.args(["-n", "200", "-f"]).arg(file);
    Ok(Proxy { address, process: Process::start("haproxy", command, scratch)? })
}

pub(super) fn start_pgbouncer(server: SocketAddr, account: &Targets, scratch: &ScratchDir) -> Result<Proxy> {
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
        config = replace_example(&config, example, &actual)?;
    }
    fs::write(&file, config)?;
    fs::write(&users, format!("\"{}\" \"{}\"\n", account.user, account.password))?;
    let mut command = Process::command("pgbouncer");
    // PgBouncer refuses to run as root.
    command.args(["--user", "nobody"]).arg(file);
    Ok(Proxy { address, process: Process::start(&name, command, scratch)? })
}

/// Replaces the manual's `example` value in `config` with `actual`. Fails if `example` is missing, so that an edited
/// configuration file never points a proxy at an address outside the test.
fn replace_example(config: &str, example: &str, actual: &str) -> Result<String> {
    ensure!(config.contains(example), "the proxy's configuration in chaos/apps no longer contains '{example}'");
    Ok(config.replace(example, actual))
}

/// Picks a free port on a random loopback address. On 127.0.0.1, an outgoing connection could take it before the proxy binds.
fn free_address() -> Result<SocketAddr> {
    let host = Ipv4Addr::new(127, 1, rand::random(), rand::random_range(1..255));
    TcpListener::bind((host, 0)).and_then(|listener| listener.local_addr()).context("find a free port")
}
