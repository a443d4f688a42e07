//! Checks that clients cannot bypass the database's address rules, which allow logins only from certain client addresses. If a
//! client connects through a router or proxy, the server sees the address of that router or proxy instead.

use regent_access::address_rules::{Forwarder, bypass_warnings};
use regent_core::view::ClusterView;

use super::Verdicts;
use crate::doctor::facts::{Facts, Missing};
use crate::doctor::report::{not_checked, ok, unknown, warning};

const RESTRICT_CLIENTS_REMEDY: &str = "The server sees the address of the router or proxy. Restrict their clients with `router_allow` and \
                        `regent proxy --allow`, or with a NetworkPolicy.";

pub(super) fn check_bypasses(facts: &Facts, view: &ClusterView) -> Verdicts {
    let mut members: Vec<_> = facts.members().collect();
    members.sort_by_key(|member| Some(member.id) != view.primary);
    let replies: Vec<_> = members.iter().map(|member| facts.get(member, |agent| &agent.address_rules)).collect();
    // Ignore agents that are too old to report their rules: the `versions` check covers them.
    let missing = replies.iter().filter_map(|reply| reply.as_ref().err()).find(|missing| **missing != Missing::NotReported);
    let Some(rules) = replies.iter().flatten().find_map(|reply| reply.rules.as_ref()) else {
        let remedy = "Start a database server, correct invalid client authentication rules, or upgrade older agents.";
        return Ok(vec![missing.map_or_else(|| unknown("not checked: no member reports its rules", remedy), not_checked)]);
    };
    // Remove duplicates, because every agent reports every proxy.
    let mut forwarders: Vec<Forwarder> = replies.iter().flatten().flat_map(|reply| reply.forwarders.clone()).collect();
    forwarders.sort_by(|a, b| (&a.name, &a.addresses).cmp(&(&b.name, &b.addresses)));
    forwarders.dedup();
    let warnings = bypass_warnings(rules, &forwarders).into_iter().map(|message| warning(message, RESTRICT_CLIENTS_REMEDY));
    let verdicts: Vec<_> = warnings.chain(missing.map(not_checked)).collect();
    Ok(if verdicts.is_empty() { vec![ok("no router or proxy bypasses an address rule")] } else { verdicts })
}
