//! Checks each member's ports, clock, disk, versions and certificate. The thresholds are those of Regent's alerts.

use std::collections::BTreeSet;

use regent_core::builds::{Build, Builds};
use regent_core::versions::{self, Version};
use regent_core::view::{ClusterView, MemberView};

use super::{Verdicts, format_duration, is_witness};
use crate::doctor::facts::{ClockOffset, Facts, Missing, OwnStatus};
use crate::doctor::report::{Status, Verdict, failed, not_checked, ok, skipped, unknown, warning};
use crate::tables::bytes;

const SKEW_MAX_MS: i64 = 5000;
const DAY_MS: u64 = 86_400_000;
const REMEDY_UPGRADE: &str =
    "Install the same packages on all hosts, then run `regentctl restart`: see docs/operate/rolling-upgrades.md.";

pub(super) fn check_ports(facts: &Facts, member: &MemberView) -> Verdicts {
    let Some(ports) = &facts.ports else { return Ok(vec![skipped("to probe ports, run doctor on a member or in its pod")]) };
    let ports: Vec<_> = ports.iter().filter(|port| port.member == member.id).collect();
    // Only a warning, because a firewall may rightly keep out a machine that is not a member.
    let closed = ports.iter().filter_map(|port| {
        Some(warning(
            format!("cannot reach the {} port {} from here: {}", port.purpose, port.address, port.error.as_ref()?),
            "Check with `ss -ltn` on its host that it listens on this address, and open the port in the firewall.",
        ))
    });
    let mut verdicts: Vec<Verdict> = closed.collect();
    if verdicts.is_empty() && !ports.is_empty() {
        verdicts.push(ok(format!("open: {}", ports.iter().map(|port| port.purpose).collect::<Vec<_>>().join(", "))));
    }
    if let Err(missing) = facts.get(member, |agent| &agent.router) {
        verdicts.push(Verdict { message: format!("router ports not checked: {missing}"), ..not_checked(&missing) });
    }
    Ok(verdicts)
}

pub(super) fn check_clock(facts: &Facts, member: &MemberView) -> Verdicts {
    Ok(vec![check_skew(facts, "its clock", *facts.get(member, |agent| &agent.clock)?)])
}

pub(super) fn check_local_clock(facts: &Facts, _: &ClusterView) -> Verdicts {
    let verdict = check_skew(facts, "this machine's clock", ClockOffset::default());
    Ok([verdict].into_iter().filter(|verdict| verdict.status == Status::Warning).collect())
}

/// Compares `clock` with the median of the members' clocks. If their number is even, this machine's clock is added to break the
/// tie.
fn check_skew(facts: &Facts, name: &str, clock: ClockOffset) -> Verdict {
    let mut clocks: Vec<_> = facts.members().filter_map(|member| facts.get(member, |agent| &agent.clock).ok().copied()).collect();
    clocks.extend(clocks.len().is_multiple_of(2).then(ClockOffset::default));
    clocks.sort_by_key(|clock| clock.ahead_ms);
    let median = clocks[clocks.len() / 2];
    let (skew_ms, error_ms) = (clock.ahead_ms - median.ahead_ms, clock.error_ms + median.error_ms);
    if skew_ms.abs() + error_ms <= SKEW_MAX_MS {
        ok(format!("{name} is within {} s of the cluster's", SKEW_MAX_MS / 1000))
    } else if skew_ms.abs() > error_ms {
        let direction = if skew_ms < 0 { "behind" } else { "ahead of" };
        warning(
            format!("{name} is about {} {direction} the cluster's", format_duration(skew_ms.unsigned_abs() + 1000)),
            "Enable NTP on every host, for example with `timedatectl set-ntp true`. Recovery targets rely on the clocks.",
        )
    } else {
        unknown("not checked: the responses were too slow to compare clocks", "Run doctor again, closer to the cluster.")
    }
}

pub(super) fn check_disk(facts: &Facts, member: &MemberView) -> Verdicts {
    if is_witness(member) {
        return Ok(vec![skipped("a witness has no data volume")]);
    }
    let volume = facts.own_view(member)?.volume.ok_or(Missing::NotReported)?;
    let percent = volume.free_bytes.saturating_mul(100).checked_div(volume.size_bytes).ok_or(Missing::NotReported)?;
    let message = format!("{} of {} free on the data volume ({percent}%)", bytes(volume.free_bytes), bytes(volume.size_bytes));
    let remedy = "Enlarge the volume or free space. Never delete WAL or binlog files by hand.";
    Ok(vec![match percent {
        ..10 => failed(message, remedy),
        10..20 => warning(message, remedy),
        _ => ok(message),
    }])
}

pub(super) fn check_version(facts: &Facts, member: &MemberView) -> Verdicts {
    let own = facts.get(member, |agent| &agent.own_status)?;
    let (mut message, mut problems) = (format!("Regent {}", agent_build(own)), Vec::new());
    if let Some(builds) = &own.member.builds {
        message.extend(builds.supervisor.iter().map(|build| format!(", supervisor {build}")));
        problems.extend(pending_restarts(builds));
    }
    if facts.is_older_release(member) {
        problems.push(warning("its agent is an older release than this regentctl", REMEDY_UPGRADE));
    }
    if !is_witness(member) {
        let engine = facts.cluster.as_ref().and_then(|view| view.engine);
        let (engine, version) = engine.zip(Version::of(&own.member.version)).ok_or(Missing::NotReported)?;
        message = format!("{message}, {engine} {}", version.display(engine));
        let problem = Some(versions::check_version(engine, &own.member.version).message).filter(|text| !text.is_empty());
        problems.extend(problem.map(|text| warning(text, "Choose a version from docs/reference/support-matrix.md.")));
    }
    Ok(if problems.is_empty() { vec![ok(message)] } else { problems })
}

fn agent_build(own: &OwnStatus) -> Build {
    own.member.builds.as_ref().map_or_else(|| Build::new(&own.build.version, "unknown"), |builds| builds.agent.clone())
}

fn pending_restarts(builds: &Builds) -> impl Iterator<Item = Verdict> {
    let replaced = |process| format!("its {process} runs a binary that has been replaced on disk");
    let other = builds.supervisor.as_ref().filter(|build| **build != builds.agent);
    let messages = [
        builds.agent_replaced.then(|| replaced("agent")),
        other.map(|build| format!("its agent is Regent {}, but its supervisor is {build}", builds.agent)),
        builds.server_replaced.then(|| replaced("database server")),
    ];
    messages.into_iter().flatten().map(|message| warning(message, REMEDY_UPGRADE))
}

pub(super) fn check_mixed_versions(facts: &Facts, _: &ClusterView) -> Verdicts {
    let known = || facts.members().filter_map(|member| facts.get(member, |agent| &agent.own_status).ok());
    let agents: BTreeSet<_> = known().map(|own| agent_build(own).to_string()).collect();
    let regent = format!("Regent: {}", Vec::from_iter(agents.clone()).join(", "));
    let servers: BTreeSet<_> = known().filter_map(|own| Version::of(&own.member.version)).collect();
    let mixed =
        [(regent.as_str(), agents.len()), ("the database server", servers.len())].into_iter().filter(|(_, count)| *count > 1);
    Ok(mixed.map(|(what, _)| warning(format!("the members run different versions of {what}"), REMEDY_UPGRADE)).collect())
}

pub(super) fn check_certificate(facts: &Facts, member: &MemberView) -> Verdicts {
    // An expired certificate makes its member unreachable, so fall back to the member's last report to the Raft leader. That
    // report may be stale: it can show a problem, but only the member's own reply can pass the check.
    let own = facts.own_view(member).and_then(|own| own.certificate.as_ref().ok_or(Missing::NotReported));
    let certificate = own.clone().or_else(|missing| member.certificate.as_ref().ok_or(missing))?;
    let left_ms = certificate.ends.saturating_mul(1000).saturating_sub(facts.now_ms_of(member));
    let message = format!("its certificate or the CA expires in {}", format_duration(left_ms));
    let renew = "Run `regentctl certs rotate`, or renew it with your own issuer: see docs/security/rotation.md.";
    Ok(vec![match left_ms / DAY_MS {
        _ if left_ms == 0 => failed("its certificate or the CA has expired", renew),
        ..7 => failed(message, renew),
        7..30 => warning(message, renew),
        _ if own?.believes.len() > 1 => warning("a CA rotation is unfinished", "Run `regentctl certs rotate` again."),
        _ => ok(message),
    }])
}
