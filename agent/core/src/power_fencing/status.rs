//! Tells the operator whether this member could continue alone, and what to do if not.

use serde::{Deserialize, Serialize};

use super::{Device, Fencer, Observation, Phase, Power};
use crate::Reason;

/// The reply to `GET /fencing`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct FencingStatus {
    pub state: FencingState,
    pub message: String,
    /// The devices with which this member switches its peer off.
    pub devices: Vec<DeviceStatus>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum FencingState {
    /// The member has no `fencing_file`, or the cluster does not have exactly two members.
    #[default]
    Inactive,
    /// The member would fence its peer and continue alone.
    Ready,
    /// The member has the only vote.
    Alone,
    /// The peer is unreachable, and the member is about to continue alone.
    Fencing,
    /// The peer is unreachable, and the member cannot continue.
    Blocked,
    /// The member would not continue if its peer were lost.
    #[serde(other)]
    NotReady,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct DeviceStatus {
    pub name: String,
    pub power: Option<Power>,
    pub error: Option<String>,
    /// A check is running. The other fields are from the one before.
    pub is_checking: bool,
}

impl FencingStatus {
    /// What an operator should repair while the cluster still works.
    pub fn warnings(&self) -> impl Iterator<Item = String> {
        let broken =
            |device: &DeviceStatus| Some(Reason::FenceDeviceFailed.tag(format!("{}: {}", device.name, device.error.as_ref()?)));
        (self.state == FencingState::NotReady)
            .then(|| self.message.clone())
            .into_iter()
            .chain(self.devices.iter().filter_map(broken))
    }
}

impl Fencer {
    #[must_use]
    pub fn status(&self, own: &Observation) -> FencingStatus {
        let (me, peer) = (own.me, self.peer);
        let devices: Vec<DeviceStatus> = self.devices.iter().map(Device::status).collect();
        let (state, message) = if let Some(message) = self.split_brain(own) {
            (FencingState::Blocked, message)
        } else if devices.is_empty() && (!self.suspects_peer() || own.voters.sole_voter() == Some(me)) {
            let problem = format!("{me} cannot fence {peer}: its fencing file is invalid, or does not list that host's address");
            (FencingState::NotReady, Reason::FencingNotReady.tag(problem))
        } else if own.voters.sole_voter() == Some(me) {
            (FencingState::Alone, format!("{me} has the only vote, and continues without {peer}"))
        } else if self.suspects_peer() {
            self.outage_status(own)
        } else if let Some(obstacle) = self.obstacle(own, &devices) {
            (FencingState::NotReady, Reason::FencingNotReady.tag(format!("{me} would not continue without {peer}: {obstacle}")))
        } else {
            (FencingState::Ready, format!("{me} can fence {peer}"))
        };
        FencingStatus { state, message, devices }
    }

    /// Set while both members have the only vote, and hear each other. Neither may then take writes.
    #[must_use]
    pub fn split_brain(&self, own: &Observation) -> Option<String> {
        let (me, peer) = (own.me, self.peer);
        let heartbeat = self.last_heartbeat.as_ref().filter(|_| self.silence() <= own.tolerance)?;
        (own.voters.sole_voter() == Some(me) && heartbeat.voters.sole_voter() == Some(peer)).then(|| {
            Reason::MembersSplitBrain.tag(format!(
                "{me} and {peer} have both continued alone, so each may have writes that the other lacks, and neither takes more: \
                 stop Regent on the one whose writes you give up, save the rows that only it has, then remove it and join it again"
            ))
        })
    }

    fn obstacle(&self, own: &Observation, devices: &[DeviceStatus]) -> Option<&'static str> {
        match own.rank {
            _ if self.last_heartbeat.as_ref().is_some_and(|peer| !peer.has_devices) => Some("that member has no fence devices"),
            _ if self.uptime - self.replied_at > own.tolerance => {
                Some("that member calls, but does not answer: open its peer port")
            }
            Err(obstacle) => Some(obstacle),
            _ if !self.may_take_over(own) => Some(if self.needs_peer(own) {
                "it has not heard from that member since its own start or pause"
            } else {
                "it has no vote yet"
            }),
            _ if devices.iter().all(|device| device.power.is_none() || device.error.is_some()) => Some("no fence device works"),
            _ => None,
        }
    }

    fn outage_status(&self, own: &Observation) -> (FencingState, String) {
        let (me, peer) = (own.me, self.peer);
        let has_device = self.devices.iter().any(|device| device.usable_since().is_some());
        let confirm = format!("make sure that {peer} is powered off, and run `regentctl fencing confirm {peer}`");
        let message = match (self.stale_log_message(own), own.rank) {
            _ if self.phase != Phase::Watching => return (FencingState::Fencing, format!("{me} is fencing {peer}")),
            (Some(message), _) => message,
            (_, Err(obstacle)) => Reason::TakeoverUnsafe
                .tag(format!("{peer} is unreachable, but {me} does not fence it: {obstacle}. Start {peer}. Or {confirm}")),
            _ if self.is_armed && (has_device || self.silence() <= own.timeout(self.silence())) => {
                return (FencingState::Fencing, format!("{peer} is unreachable: {me} will fence it unless it answers"));
            }
            _ => Reason::FencingFailed
                .tag(format!("{peer} is unreachable, and no fence device confirms that it is off: {confirm}")),
        };
        (FencingState::Blocked, message)
    }

    /// Set if the peer may have committed Raft entries, and acknowledged writes, without this member.
    fn stale_log_message(&self, own: &Observation) -> Option<String> {
        let (me, peer) = (own.me, self.peer);
        (!self.may_be_confirmed(own) || !self.needs_peer(own)).then(|| {
            Reason::TakeoverUnsafe.tag(format!(
                "{me} waits for {peer}, which may have continued alone: start {peer}. Only if it is permanently lost, run \
                 `regentctl recover {me}`"
            ))
        })
    }

    pub(super) fn confirmation_refusal(&self, own: &Observation) -> Option<String> {
        let (me, peer) = (own.me, self.peer);
        if self.phase == Phase::TakingOver || own.voters.sole_voter() == Some(me) {
            Some(format!("{me} already continues without {peer}"))
        } else if let Some(message) = self.stale_log_message(own) {
            Some(message)
        } else if self.silence() <= own.tolerance {
            Some(format!("{peer} answered {} ms ago, so it may still be running", self.silence().as_millis()))
        } else {
            let is_on = self.devices.iter().any(|device| device.has_just_reported_on(self.uptime));
            is_on.then(|| format!("a fence device reports that {peer} is on: power it off first"))
        }
    }
}
