//! Destination NAT in a member's network namespace. The rules are removed with the namespace.

use std::net::SocketAddr;

use anyhow::Result;

use super::command::run;
use super::{Cluster, Member};

const ENABLE_FORWARDING_SCRIPT: &str =
    "cd /proc/sys/net/ipv4 && echo 1 >ip_forward && echo 0 >conf/all/send_redirects && echo 0 >conf/eth0/send_redirects";
/// The nftables setup. It masquerades, because client and server share a bridge and replies would otherwise bypass the NAT.
const NAT_CHAINS: &str = "add table ip service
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
        nat.run_in_namespace(&["sh", "-c", ENABLE_FORWARDING_SCRIPT])?;
        nat.run_in_namespace(&["nft", NAT_CHAINS])?;
        Ok(nat)
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }

    /// Sends new connections to `target`. Established connections keep their destination.
    pub(crate) fn forward_to(&self, target: SocketAddr) -> Result<()> {
        let rule = format!("tcp dport {} dnat to {target}", self.address.port());
        self.run_in_namespace(&["nft", &format!("flush chain ip service inbound; add rule ip service inbound {rule}")])
    }

    fn run_in_namespace(&self, command: &[&str]) -> Result<()> {
        run("nsenter", [&[format!("--net=/run/netns/{}", self.namespace).as_str()], command].concat())
    }
}
