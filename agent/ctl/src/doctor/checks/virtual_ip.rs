//! Checks that exactly one member holds the virtual IP, and that the others could take it over.

use regent_core::view::ClusterView;

use super::Verdicts;
use crate::doctor::facts::Facts;
use crate::doctor::report::{failed, ok, warning};

/// Reports nothing in a cluster without a virtual IP.
pub(super) fn check_holder(facts: &Facts, _view: &ClusterView) -> Verdicts {
    let members: Vec<_> = facts
        .members()
        .filter_map(|member| Some((member.name.as_str(), facts.get(member, |agent| &agent.router).ok()?.virtual_ip.as_ref()?)))
        .collect();
    let Some(address) = members.first().map(|(_, status)| status.address) else { return Ok(Vec::new()) };
    let holders: Vec<&str> = members.iter().filter(|(_, status)| status.is_held).map(|(name, _)| *name).collect();
    let verdict = match holders[..] {
        _ if members.iter().any(|(_, status)| status.address != address) => {
            failed("the members have different virtual IPs", "Use the same `virtual_ip.address` on all.")
        }
        [holder] => ok(format!("{holder} holds {address}")),
        [] => failed(format!("no member that answered holds {address}"), "Read `journalctl -u regent-virtual-ip` on each host."),
        _ => failed(
            format!("several members hold {address}: {}", holders.join(", ")),
            "Allow VRRP (IP protocol 112, multicast) between the hosts.",
        ),
    };
    let stopped = members.iter().filter(|(_, status)| !status.keepalived_runs);
    let stopped = stopped.map(|(name, _)| {
        warning(format!("keepalived does not check {name}"), "Run `systemctl enable --now regent-virtual-ip` on its host.")
    });
    Ok([verdict].into_iter().chain(stopped).collect())
}
