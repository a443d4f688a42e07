//! HAProxy as an alternative to the router, in its usual setup: it routes to the member whose `/primary` check passes.

use std::fmt::Write as _;
use std::fs;
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, Result};
use regent_chaos::cluster::Cluster;

use crate::peer::free_ports;

/// A running HAProxy.
pub(super) struct Balancer {
    /// Where clients reach it, on 127.0.0.1.
    pub(super) port: u16,
    child: Child,
}

impl Balancer {
    /// Starts HAProxy in front of a cluster, with its default of one thread per CPU.
    pub(super) fn start(cluster: &Cluster) -> Result<Self> {
        let port = free_ports(1)?[0];
        let mut text =
            "global\n    maxconn 4000\ndefaults\n    mode tcp\n    timeout connect 4s\n    timeout check 5s\n".to_owned();
        text.push_str("    timeout client 30m\n    timeout server 30m\n");
        write!(text, "listen primary\n    bind 127.0.0.1:{port}\n    option httpchk OPTIONS /primary\n")?;
        text.push_str("    http-check expect status 200\n");
        text.push_str("    default-server inter 1s fall 3 rise 2 on-marked-down shutdown-sessions\n");
        for member in cluster.database_members() {
            writeln!(text, "    server {} {} check port {}", member.name, member.database_address(), member.ports.api)?;
        }
        let file = cluster.base_dir().join("haproxy.cfg");
        fs::write(&file, text).with_context(|| format!("write {}", file.display()))?;
        let log = fs::File::create(cluster.base_dir().join("logs/haproxy.log")).context("create HAProxy's log")?;
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL", "setsid", "haproxy", "-db", "-f"]).arg(&file);
        command.stdin(Stdio::null()).stdout(log.try_clone().context("open HAProxy's log")?).stderr(log);
        Ok(Self { port, child: command.spawn().context("start HAProxy")? })
    }

    pub(super) fn pid(&self) -> i32 {
        i32::try_from(self.child.id()).unwrap_or_default()
    }
}

impl Drop for Balancer {
    fn drop(&mut self) {
        if let Err(error) = self.child.kill().and_then(|()| self.child.wait()) {
            eprintln!("regent-bench: end HAProxy: {error}");
        }
    }
}
