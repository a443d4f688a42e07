//! Destination NAT in a member's network namespace. The rules are removed with the namespace.

use std::net::SocketAddr;

use anyhow::Result;

use super::command::run;
use super::{Cluster, Member};

const FORWARDING: &str =
    "cd /proc/sys/net/ipv4 && echo 1 >ip_forward && echo 0 >conf/all/send_redirects && echo 0 >conf/eth0/send_redirects";
/// Client and server share a bridge. Without masquerading, replies would bypass the translation.
const CHAINS: &str = "add table ip service
    add chain ip service inbound { type nat hook prerouting priority -100; }
    add chain ip service outbound { type nat hook postrouting priority 100; }
    add rule ip service outbound ct status dnat masquerade";

/// A port whose connections the kernel forwards to another address.
pub(crate) struct Nat {
    namespace: String,
    address: SocketAddr,
}

impl Nat {
    pub(crate) fn create(cluster: &Cluster, member: &Member, port: u16) -> Result<Self> {
        let nat = Self { namespace: cluster.layout.namespace(member), address: SocketAddr::new(member.host, port) };
        nat.run(&["sh", "-c", FORWARDING])?;
        nat.run(&["nft", CHAINS])?;
        Ok(nat)
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }

    /// Sends new connections to `target`. Established connections keep their destination.
    pub(crate) fn point_to(&self, target: SocketAddr) -> Result<()> {
        let rule = format!("tcp dport {} dnat to {target}", self.address.port());
        self.run(&["nft", &format!("flush chain ip service inbound; add rule ip service inbound {rule}")])
    }

    fn run(&self, command: &[&str]) -> Result<()> {
        run("nsenter", [&[format!("--net=/run/netns/{}", self.namespace).as_str()], command].concat())
    }
}
