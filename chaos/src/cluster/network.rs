//! One network namespace per member on a shared bridge, and partitions between them.
//!
//! ```text
//!   rg3m1 ── eth0 10.213.3.1 ─┐
//!   rg3m2 ── eth0 10.213.3.2 ─┼─ rg3 (bridge, 10.213.3.254: clients in the root namespace)
//!   rg3m3 ── eth0 10.213.3.3 ─┘
//! ```
//!
//! A partition is a rule in the receiver's namespace that drops packets silently, like a broken network: no RST, no ICMP.

use std::net::IpAddr;

use anyhow::{Context, Result};

use super::command::run;
use super::layout::{Layout, Member};
use super::slot::Resources;

const NFT_TABLE: &str = "regent_chaos";

/// Drops one direction of a member's traffic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DropRule {
    /// The namespace in which the rule is installed.
    pub(crate) namespace: String,
    pub(crate) peer: IpAddr,
    /// Drops packets from the peer if true, and packets to it otherwise.
    pub(crate) inbound: bool,
    /// Only packets to or from this TCP port of either side.
    pub(crate) port: Option<u16>,
}

/// The links in the root namespace: every member's veth, then the bridge.
pub(crate) fn link_names(layout: &Layout) -> Vec<String> {
    layout.members.iter().map(|member| veth_name(layout.slot, member)).chain([bridge_name(layout.slot)]).collect()
}

fn bridge_name(slot: u16) -> String {
    format!("rg{slot}")
}

fn veth_name(slot: u16, member: &Member) -> String {
    format!("rg{slot}v{}", member.id.0)
}

/// Creates the bridge and the namespaces.
pub(crate) fn build(layout: &Layout) -> Result<()> {
    let bridge = bridge_name(layout.slot);
    ip(&["link", "add", &bridge, "type", "bridge"]).context("create a bridge (needs root)")?;
    ip(&["addr", "add", &format!("{}/24", Layout::client_host(layout.slot)), "dev", &bridge])?;
    ip(&["link", "set", &bridge, "up"])?;
    if std::fs::read_to_string("/proc/sys/net/bridge/bridge-nf-call-iptables").is_ok_and(|value| value.trim() == "1") {
        tracing::warn!(
            "packets on bridges pass iptables here: if members cannot reach each other, set net.bridge.bridge-nf-call-iptables=0"
        );
    }
    for member in &layout.members {
        let namespace = layout.namespace(member);
        let veth = veth_name(layout.slot, member);
        ip(&["netns", "add", &namespace])?;
        ip(&["link", "add", &veth, "type", "veth", "peer", "name", "eth0", "netns", &namespace])?;
        ip(&["link", "set", &veth, "master", &bridge, "up"])?;
        ip(&["-n", &namespace, "addr", "add", &format!("{}/24", member.host), "dev", "eth0"])?;
        ip(&["-n", &namespace, "link", "set", "eth0", "up"])?;
        ip(&["-n", &namespace, "link", "set", "lo", "up"])?;
        let rules = format!(
            "add table inet {NFT_TABLE}; add chain inet {NFT_TABLE} inbound {{ type filter hook input priority 0; }}; \
             add chain inet {NFT_TABLE} outbound {{ type filter hook output priority 0; }}"
        );
        nft(&namespace, &rules)?;
    }
    Ok(())
}

/// Installs the rules, atomically within each namespace.
pub(crate) fn add_rules(drops: &[DropRule]) -> Result<()> {
    let mut namespaces: Vec<&str> = drops.iter().map(|rule| rule.namespace.as_str()).collect();
    namespaces.sort_unstable();
    namespaces.dedup();
    for namespace in namespaces {
        let rules: Vec<String> = drops.iter().filter(|rule| rule.namespace == namespace).map(nft_command).collect();
        nft(namespace, &rules.join("; "))?;
    }
    Ok(())
}

/// Removes all drop rules of a member.
pub(crate) fn clear_rules(layout: &Layout, member: &Member) -> Result<()> {
    nft(&layout.namespace(member), &format!("flush table inet {NFT_TABLE}"))
}

/// Removes the recorded links and namespaces. Missing ones are ignored.
pub(crate) fn remove(resources: &Resources) {
    // Delete the links first, because deleting a namespace removes its links only asynchronously.
    for link in &resources.links {
        let _gone = ip(&["link", "del", link]);
    }
    for namespace in &resources.namespaces {
        let _gone = ip(&["netns", "del", namespace]);
    }
}

fn nft_command(rule: &DropRule) -> String {
    let (chain, side) = if rule.inbound { ("inbound", "saddr") } else { ("outbound", "daddr") };
    let prefix = format!("add rule inet {NFT_TABLE} {chain} ip {side} {}", rule.peer);
    match rule.port {
        // The port may be at either end of the connection.
        Some(port) => format!("{prefix} tcp sport {port} drop; {prefix} tcp dport {port} drop"),
        None => format!("{prefix} drop"),
    }
}

fn ip(args: &[&str]) -> Result<()> {
    run("ip", args)
}

/// Runs nft in a namespace. It avoids `ip netns exec`, which mounts a new /sys.
fn nft(namespace: &str, rules: &str) -> Result<()> {
    run("nsenter", [&format!("--net=/run/netns/{namespace}"), "nft", rules])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn port_rule_matches_source_and_destination_port() {
        let peer = "10.213.0.2".parse().expect("address");
        let rule = nft_command(&DropRule { namespace: "rg0m1".into(), peer, inbound: true, port: Some(21_001) });
        assert!(rule.contains("inbound ip saddr 10.213.0.2 tcp sport 21001 drop"), "{rule}");
        assert!(rule.contains("inbound ip saddr 10.213.0.2 tcp dport 21001 drop"), "{rule}");
    }
}
