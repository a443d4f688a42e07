//! Checks the power fencing of a two-member cluster. The agents only read the devices' power state.

use regent_core::Reason;
use regent_core::power_fencing::{DeviceStatus, FencingState};
use regent_core::view::MemberView;

use super::{Verdicts, remedy_for};
use crate::doctor::facts::Facts;
use crate::doctor::report::{failed, ok, warning};
use crate::fencing::describe;

const REMEDY: &str = "Start the other host, and wait until its replica is synchronous.";

/// Reports nothing in a cluster without power fencing.
pub(super) fn check_member(facts: &Facts, member: &MemberView) -> Verdicts {
    if !states(facts).any(|state| state != FencingState::Inactive) {
        return Ok(Vec::new());
    }
    let status = facts.get(member, |agent| &agent.fencing)?;
    let device_remedy = remedy_for(&Reason::FenceDeviceFailed.tag(""), REMEDY);
    let verdict = match status.state {
        FencingState::Ready if let Some(name) = shared_device(facts, member, &status.devices) => {
            warning(format!("both members use {name}, so one may switch itself off"), "Use the same fencing file on both.")
        }
        FencingState::Ready if status.devices.iter().any(works) => ok(&status.message),
        FencingState::Ready => failed("no fence device answers", device_remedy),
        FencingState::Alone => warning(&status.message, REMEDY),
        FencingState::Inactive => {
            failed("only the other member uses power fencing", "Set `fencing_file` here, and reload the agent.")
        }
        _ => failed(&status.message, remedy_for(&status.message, REMEDY)),
    };
    let broken = status.devices.iter().filter(|device| !works(device));
    Ok([verdict].into_iter().chain(broken.map(|device| warning(describe(device), device_remedy))).collect())
}

/// Whether each of two members would continue without the other.
pub(super) fn replaces_third_vote(facts: &Facts) -> bool {
    states(facts).filter(|state| *state == FencingState::Ready).count() == 2
}

fn shared_device<'a>(facts: &Facts, member: &MemberView, devices: &'a [DeviceStatus]) -> Option<&'a str> {
    let peer = facts.get(facts.members().find(|other| other.id != member.id)?, |agent| &agent.fencing).ok()?;
    devices.iter().map(|device| device.name.as_str()).find(|name| peer.devices.iter().any(|other| other.name == *name))
}

fn states(facts: &Facts) -> impl Iterator<Item = FencingState> {
    facts.members().filter_map(|member| Some(facts.get(member, |agent| &agent.fencing).ok()?.state))
}

fn works(device: &DeviceStatus) -> bool {
    device.error.is_none() && !device.is_checking
}
