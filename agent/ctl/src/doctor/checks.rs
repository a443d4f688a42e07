//! The checks of `regentctl doctor`. They turn gathered facts into findings, without I/O or a clock. A check that lacks a fact
//! returns an error, which is reported as `unknown`.

mod address_rules;
mod availability;
mod backups;
mod fencing;
mod hosts;
mod parameters;
mod permissions;
#[cfg(test)]
mod tests;
mod virtual_ip;

use regent_core::message::ServerStatus;
use regent_core::view::{ClusterView, MemberView};

use super::facts::{Fact, Facts, Missing};
use super::report::{Finding, Report, Status, Verdict, failed, not_checked, skipped};

type Verdicts = Fact<Vec<Verdict>>;

enum Check {
    Cluster(fn(&Facts, &ClusterView) -> Verdicts),
    EachMember(fn(&Facts, &MemberView) -> Verdicts),
}

const CHECKS: [(&str, Check); 20] = [
    ("primary", Check::Cluster(availability::check_primary)),
    ("quorum", Check::Cluster(availability::check_quorum)),
    ("failover", Check::Cluster(availability::check_failover)),
    ("fencing", Check::EachMember(fencing::check_member)),
    ("timings", Check::Cluster(availability::check_stall_tolerance)),
    ("members", Check::EachMember(availability::check_member)),
    ("ports", Check::EachMember(hosts::check_ports)),
    ("virtual-ip", Check::Cluster(virtual_ip::check_holder)),
    ("addresses", Check::Cluster(address_rules::check_bypasses)),
    ("clocks", Check::EachMember(hosts::check_clock)),
    ("clocks", Check::Cluster(hosts::check_local_clock)),
    ("disks", Check::EachMember(hosts::check_disk)),
    ("versions", Check::EachMember(hosts::check_version)),
    ("versions", Check::Cluster(hosts::check_mixed_versions)),
    ("parameters", Check::Cluster(parameters::check_drift)),
    ("parameters", Check::Cluster(parameters::check_function_creators)),
    ("certificates", Check::EachMember(hosts::check_certificate)),
    ("backups", Check::Cluster(backups::check_repository)),
    ("backups", Check::EachMember(backups::check_replica_archiver)),
    ("backups", Check::EachMember(permissions::check_repository)),
];

/// Checks that are skipped in a stopped cluster, where they would only report the stop as a fault of each member.
const CHECKS_NEEDING_SERVERS: [&str; 6] = ["failover", "parameters", "members", "ports", "addresses", "backups"];

const START_AGENT_REMEDY: &str = "On its host, read `journalctl -u regent-agent` and start the agent (Kubernetes: `kubectl describe pod`). \
                           If it runs, check the address, the firewall and the certificates.";

pub(super) fn run(facts: &Facts) -> Report {
    let mut findings = Vec::new();
    let mut add = |check, member: Option<&MemberView>, verdicts: Verdicts| {
        let verdicts = verdicts.unwrap_or_else(|missing| vec![not_checked(&missing)]).into_iter();
        findings.extend(verdicts.map(|verdict| Finding { check, member: member.map(|member| member.name.clone()), verdict }));
    };
    add("members", None, Ok(address_problems(facts)));
    for (name, check) in CHECKS {
        match (&facts.cluster, check) {
            (None, _) => add(name, None, Err(Missing::Unreachable("no agent responded".to_owned()))),
            (Some(view), _) if view.stopped && CHECKS_NEEDING_SERVERS.contains(&name) => {
                add(name, None, Ok(vec![skipped("the cluster is stopped")]));
            }
            (Some(view), Check::Cluster(check)) => add(name, None, check(facts, view)),
            (Some(_), Check::EachMember(check)) => facts.members().for_each(|each| add(name, Some(each), check(facts, each))),
        }
    }
    findings.dedup_by(|a, b| (a.check, &a.member, &a.verdict.message) == (b.check, &b.member, &b.verdict.message));
    let status = findings.iter().map(|finding| finding.verdict.status).max().unwrap_or(Status::Unknown);
    Report { cluster: facts.cluster.as_ref().map(|view| view.name.clone()), status, findings }
}

/// Problems at addresses that cannot be attributed to a member.
fn address_problems(facts: &Facts) -> Vec<Verdict> {
    let problems = facts.agents.iter().filter_map(|agent| match &agent.cluster {
        Err(error) if facts.cluster.is_none() => {
            Some(failed(format!("no status from {}: {error}", agent.address), START_AGENT_REMEDY))
        }
        Ok(view) if facts.is_foreign(agent) => Some(failed(
            format!("{} belongs to another cluster: {} ({})", agent.address, view.name, view.cluster_id),
            "Correct the address. If that host should be a member, keep clients away from it: it has separate data.",
        )),
        Ok(view) if view.cluster_id.is_empty() => Some(failed(
            format!("{} has not joined a cluster: {}", agent.address, view.status),
            "Start the other members, and check the peer ports and the certificates.",
        )),
        _ => None,
    });
    problems.collect()
}

/// The remedy for the reason code in an agent's message, or `default` if it has no known code.
fn remedy_for(message: &str, default: &'static str) -> &'static str {
    regent_core::Reasons::parse(message).iter().next().map_or(default, |reason| reason.explanation().1)
}

fn is_witness(member: &MemberView) -> bool {
    member.server == ServerStatus::Witness
}

fn is_standby(view: &ClusterView) -> bool {
    view.primary.is_some_and(|id| id.is_source())
}

/// Formats a duration as `12 min` or `3 days`.
fn format_duration(ms: u64) -> String {
    crate::backup::format_age(jiff::SignedDuration::from_millis(i64::try_from(ms).unwrap_or(i64::MAX)))
}
