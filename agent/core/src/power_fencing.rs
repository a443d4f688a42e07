//! Decides when one of two members may switch its peer off and continue alone (docs/development/fencing-protocol.md).
//!
//! ```text
//!   heartbeats stop ──► a device answers ──► tolerance and delay pass ──► power off ──► take over as the only voter
//!         ▲───────────────── any heartbeat cancels ───────────────────────────┘
//! ```
//!
//! Fencing replaces only the third vote. The lease and the sync set still decide who may write.

mod device;
mod observation;
mod status;
#[cfg(test)]
mod tests;
mod votes;

use std::time::Duration;

use serde::{Deserialize, Serialize};

use self::device::Device;
pub use self::observation::Observation;
pub use self::status::{DeviceStatus, FencingState, FencingStatus};
pub use self::votes::{VoteGoal, VoteStep, Voters};
use crate::message::{Notice, NoticeKind};
use crate::{Clocks, Epoch, MemberId, Nonce};

pub const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(200);
/// After this long without a heartbeat, the member looks for a reachable fence device. That changes nothing yet.
const SUSPICION_TIMEOUT: Duration = Duration::from_secs(1);
/// Added to the stall tolerance for the heartbeats just before and after a stall.
const HEARTBEAT_MARGIN: Duration = HEARTBEAT_INTERVAL.saturating_mul(3);
/// The wait after a device answers. If one switch had cut off both the peer and the device, the peer answers in this time too.
const NETWORK_SETTLE_TIME: Duration = Duration::from_secs(2);

/// A longer gap between two steps may have been a suspension of the host.
const PAUSE_THRESHOLD: Duration = Duration::from_secs(1);

/// The heartbeats of an agent that restarts this often without a Raft quorum do not count, because it withholds its vote.
const CRASH_LOOP_RESTARTS: u32 = 3;

/// What the two agents tell each other, in both the request and the reply.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Heartbeat {
    voters: Voters,
    has_devices: bool,
    is_armed: bool,
    is_fencing: bool,
    is_leaving: bool,
    /// The agent runs, but cannot write its Raft log. That blocks every Raft commit.
    is_disk_stalled: bool,
    /// Identifies the run of the sender's agent.
    run: u64,
    /// How often the requester had been disarmed when it sent the request. It never leaves that agent.
    #[serde(skip)]
    disarmings: u64,
}

impl Heartbeat {
    /// Marks this as the reply to `request`. A reply to a request from before a pause does not arm.
    #[must_use]
    pub fn answering(self, request: &Self) -> Self {
        Self { disarmings: request.disarmings, ..self }
    }
}

/// The proof that an agent was armed. One that restarts within the stall tolerance accepts an operator's confirmation with it, but
/// does not fence by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Arming {
    /// If the same supervisor process still runs, the host has not been off.
    supervisor: Nonce,
    /// The term of the membership entry on which both members agreed.
    term: u64,
}

impl Arming {
    const VOID: Self = Self { supervisor: Nonce(0), term: u64::MAX };
}

/// A host's power state, as a fence device reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Power {
    On,
    Off,
}

#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Input {
    Tick,
    Request(Heartbeat),
    /// A reply to a heartbeat of this agent process. A peer without fencing answers with the default.
    Reply(Heartbeat),
    /// Check all devices now.
    CheckDevices,
    /// The result of the [`Output::Check`] or [`Output::PowerOff`] with this ID.
    DeviceAnswered {
        id: u64,
        result: Result<Power, String>,
    },
    /// The takeover has succeeded or failed. The observation must already show which.
    TakeoverEnded,
}

#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Output {
    Send(Heartbeat),
    /// Store this with the current time. It is repeated while it holds.
    Save(Arming),
    /// Ask a device for the peer's power state.
    Check {
        id: u64,
        device: usize,
    },
    /// Switch the peer off, and then ask for its power state.
    PowerOff {
        id: u64,
        device: usize,
    },
    CancelPowerOff,
    /// Make this member the only Raft voter.
    TakeOver,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Watching,
    PoweringOff {
        id: u64,
        device: usize,
    },
    TakingOver,
}

/// One member's fencing of one peer.
#[derive(Debug, Default)]
pub struct Fencer {
    peer: MemberId,
    /// In the order of preference.
    devices: Vec<Device>,
    delay: Duration,
    phase: Phase,
    /// The peer has not taken over, and cannot do so while this agent keeps running.
    is_armed: bool,
    disarmings: u64,
    /// What the previous agent saved, until this one is paused.
    inherited: Option<Arming>,
    saved_at: Option<Duration>,
    /// How often the peer's agent has restarted since the last Raft quorum.
    peer_restarts: u32,
    /// How long this agent has been running, without its own stalls. All other times here are readings of it, so a host that was
    /// paused does not blame its peer.
    uptime: Duration,
    last_step: Option<(Clocks, u64)>,
    sent_at: Option<Duration>,
    heard_at: Duration,
    replied_at: Duration,
    last_heartbeat: Option<Heartbeat>,
    last_id: u64,
    outputs: Vec<Output>,
}

impl Fencer {
    /// `delay` is the primary's head start when both members try to fence. `inherited` must be younger than the stall tolerance.
    #[must_use]
    pub fn new(peer: MemberId, device_names: Vec<String>, delay: Duration, inherited: Option<Arming>) -> Self {
        Self { peer, devices: device_names.into_iter().map(Device::new).collect(), delay, inherited, ..Self::default() }
    }

    #[must_use]
    pub fn peer(&self) -> MemberId {
        self.peer
    }

    /// Handles one event. It needs a tick at least once per [`HEARTBEAT_INTERVAL`].
    pub fn step(&mut self, own: &Observation, input: Input) -> Vec<Output> {
        self.advance_time(own);
        match input {
            Input::Tick => self.send_heartbeat(own),
            // A primary cannot renew its lease with a peer that calls but cannot be called, as behind a one-way firewall.
            Input::Request(_) if own.primary == Some(own.me) && self.uptime - self.replied_at > own.tolerance * 2 => {}
            Input::Request(heartbeat) => self.on_heartbeat(own, heartbeat),
            Input::Reply(heartbeat) => {
                self.replied_at = self.uptime;
                let is_current = heartbeat.disarmings == self.disarmings && heartbeat.voters == own.voters;
                self.is_armed |= is_current && !heartbeat.is_fencing && own.voters.is_known();
                self.on_heartbeat(own, heartbeat);
            }
            Input::CheckDevices => self.devices.iter_mut().for_each(Device::check_soon),
            Input::DeviceAnswered { id, result } => self.on_device_answer(id, &result),
            Input::TakeoverEnded => self.phase = Phase::Watching,
        }
        if own.is_disk_stalled {
            // This member could not take over, and the peer's disk may be on the same storage.
            self.end_suspicion();
        }
        self.save_arming(own);
        self.check_devices(own);
        self.power_off_when_due(own);
        std::mem::take(&mut self.outputs)
    }

    #[must_use]
    pub fn heartbeat(&self, own: &Observation) -> Heartbeat {
        Heartbeat {
            voters: own.voters.clone(),
            has_devices: !self.devices.is_empty(),
            is_armed: self.is_armed,
            is_fencing: self.phase != Phase::Watching,
            is_leaving: own.is_leaving,
            is_disk_stalled: own.is_disk_stalled,
            run: own.run,
            disarmings: self.disarmings,
        }
    }

    /// Accepts an operator's word that the peer is off.
    ///
    /// # Errors
    /// The peer may be running, or a takeover could lose writes that it has acknowledged. Nothing has changed.
    pub fn confirm(&mut self, own: &Observation) -> Result<Vec<Output>, String> {
        self.confirmation_refusal(own).map_or(Ok(()), Err)?;
        self.phase = Phase::TakingOver;
        Ok(vec![Output::CancelPowerOff, Output::TakeOver])
    }

    /// For the coordinator after a takeover, so that it does not wait for the stall tolerance a second time.
    #[must_use]
    pub fn loss_notice(&self, epoch: Epoch) -> Notice {
        Notice {
            from: self.peer,
            epoch,
            what: NoticeKind::Lost { reason: format!("{} was confirmed to be powered off", self.peer) },
        }
    }

    /// Whether the peer has missed several heartbeats.
    #[must_use]
    pub fn suspects_peer(&self) -> bool {
        self.silence() > SUSPICION_TIMEOUT
    }

    /// Whether this member would continue alone once its peer is off.
    #[must_use]
    pub fn may_take_over(&self, own: &Observation) -> bool {
        self.is_armed && self.needs_peer(own) && own.rank.is_ok()
    }

    fn needs_peer(&self, own: &Observation) -> bool {
        own.voters.other_voter(own.me) == Some(self.peer)
    }

    fn silence(&self) -> Duration {
        self.uptime - self.heard_at
    }

    fn send_heartbeat(&mut self, own: &Observation) {
        if self.sent_at.is_none_or(|at| self.uptime - at >= HEARTBEAT_INTERVAL * 3 / 4) {
            self.sent_at = Some(self.uptime);
            self.outputs.push(Output::Send(self.heartbeat(own)));
        }
    }

    /// Some fence devices report a suspended VM as off, so the peer may have taken over during a pause. A guest's monotonic clocks
    /// may stand still meanwhile, and only its wall clock jumps.
    fn advance_time(&mut self, own: &Observation) {
        let Some((before, wall_ms)) = self.last_step.replace((own.now, own.wall_ms)) else { return };
        self.uptime += own.now.at_least_since(before).min(HEARTBEAT_MARGIN);
        if own.now.at_most_since(before).max(Duration::from_millis(own.wall_ms.saturating_sub(wall_ms))) > PAUSE_THRESHOLD {
            self.disarm();
        }
    }

    fn disarm(&mut self) {
        (self.is_armed, self.inherited, self.disarmings) = (false, None, self.disarmings + 1);
        self.outputs.push(Output::Save(Arming::VOID));
        self.cancel_power_off();
    }

    fn cancel_power_off(&mut self) {
        if let Phase::PoweringOff { .. } = self.phase {
            self.phase = Phase::Watching;
            self.outputs.push(Output::CancelPowerOff);
        }
    }

    fn on_heartbeat(&mut self, own: &Observation, heartbeat: Heartbeat) {
        if heartbeat.voters.sole_voter() == Some(self.peer)
            && heartbeat.voters.term > own.voters.term
            && self.may_be_confirmed(own)
        {
            // This member was paused without noticing.
            self.disarm();
        }
        let has_restarted = self.last_heartbeat.as_ref().is_some_and(|before| before.run != heartbeat.run);
        self.peer_restarts = if own.has_quorum { 0 } else { self.peer_restarts + u32::from(has_restarted) };
        if !heartbeat.is_disk_stalled && self.peer_restarts < CRASH_LOOP_RESTARTS {
            self.end_suspicion();
            self.devices.iter_mut().for_each(Device::on_peer_alive);
        }
        self.last_heartbeat = Some(heartbeat);
    }

    fn end_suspicion(&mut self) {
        if self.suspects_peer() {
            self.devices.iter_mut().for_each(Device::reset);
        }
        self.cancel_power_off();
        self.heard_at = self.uptime;
    }

    /// Whether this agent or its predecessor was armed, and has not been paused since.
    fn may_be_confirmed(&self, own: &Observation) -> bool {
        // An agent crash can lose the Raft entries on which the arming was based, so compare the term.
        let is_valid = |saved: Arming| Some(saved.supervisor) == own.supervisor && saved.term <= own.voters.term;
        self.is_armed || self.inherited.is_some_and(is_valid)
    }

    fn save_arming(&mut self, own: &Observation) {
        let is_due = self.saved_at.is_none_or(|at| self.uptime - at >= PAUSE_THRESHOLD);
        if let Some(supervisor) = own.supervisor.filter(|_| is_due && self.may_be_confirmed(own)) {
            self.saved_at = Some(self.uptime);
            self.outputs.push(Output::Save(Arming { supervisor, term: own.voters.term }));
        }
    }

    /// Checks all devices at once, so that an unreachable one does not delay its fallback.
    fn check_devices(&mut self, own: &Observation) {
        let is_urgent = self.suspects_peer() && self.may_take_over(own);
        for (index, device) in self.devices.iter_mut().enumerate() {
            if self.phase == Phase::Watching && device.needs_check(self.uptime, is_urgent) {
                self.last_id += 1;
                device.begin_check(self.last_id, self.uptime, is_urgent);
                self.outputs.push(Output::Check { id: self.last_id, device: index });
            }
        }
    }

    fn power_off_when_due(&mut self, own: &Observation) {
        let Some(rank) = own.rank.ok().filter(|_| self.phase == Phase::Watching && self.may_take_over(own)) else { return };
        let is_due = |device: &Device| {
            device.usable_since().is_some_and(|(since, power)| {
                // A peer that is already off cannot fence this member, so it needs no head start.
                let delay = if power == Power::Off { Duration::ZERO } else { self.delay.max(device.power_off_time()) * rank };
                self.uptime >= (self.heard_at + own.timeout(self.silence())).max(since + NETWORK_SETTLE_TIME) + delay
            })
        };
        if let Some(device) = self.devices.iter().position(is_due) {
            self.last_id += 1;
            self.phase = Phase::PoweringOff { id: self.last_id, device };
            self.outputs.push(Output::PowerOff { id: self.last_id, device });
        }
    }

    fn on_device_answer(&mut self, id: u64, result: &Result<Power, String>) {
        match self.phase {
            Phase::PoweringOff { id: running, device } if running == id => {
                self.devices[device].end_power_off(self.uptime, result);
                self.phase = if *result == Ok(Power::Off) { Phase::TakingOver } else { Phase::Watching };
                self.outputs.extend((self.phase == Phase::TakingOver).then_some(Output::TakeOver));
            }
            _ => self.devices.iter_mut().for_each(|device| device.end_check(id, self.uptime, result)),
        }
    }
}
