//! Power, arming, fencing and the takeover.

use super::{Actions, FencingModel, Host, Log, Phase, Voters};
use crate::Safeguard;

impl FencingModel {
    pub(super) fn power_steps(&self, actions: &mut Actions<'_>) {
        let (host, _) = actions.hosts();
        let power_off = |host: &mut Host| {
            restart_agent(host);
            host.is_on = false;
            host.armed_in.take_if(|_| self.safeguards.has(Safeguard::BootDisarms));
        };
        if host.off_pending {
            actions.add("the fence device switches {m} off", |host, _| {
                power_off(host);
                host.off_pending = false;
            });
        }
        if !host.is_on {
            actions.add("{m} boots", |host, _| host.is_on = true);
        } else if actions.state.crashes < self.bounds.crashes {
            let step = actions.add("{m} loses power", |host, _| power_off(host));
            (step.fault, step.next.crashes) = (true, step.next.crashes + 1);
            let step = actions.add("the agent of {m} restarts", |host, _| restart_agent(host));
            (step.fault, step.next.crashes) = (true, step.next.crashes + 1);
        }
    }

    pub(super) fn arming_step(&self, actions: &mut Actions<'_>) {
        let (host, peer) = actions.hosts();
        let is_current = host.log.term == peer.log.term || !self.safeguards.has(Safeguard::ArmingNeedsCurrentLog);
        let is_idle = peer.phase == Phase::Watching || !self.safeguards.has(Safeguard::FencerArmsNobody);
        if host.armed_in.is_none() && peer.is_on && is_current && is_idle {
            actions.add("a heartbeat reply arms {m}", |host, _| host.armed_in = Some(host.log.term));
        }
    }

    pub(super) fn fencing_steps(&self, actions: &mut Actions<'_>) {
        let (me, (host, peer)) = (actions.me, actions.hosts());
        let keeps_vote = host.log.voters == Voters::Both || host.log.voters == Voters::Joint(me);
        match host.phase {
            Phase::Watching if keeps_vote && self.may_fence(me, &host) && actions.state.attempts < self.bounds.ballots => {
                let step = actions
                    .add("{m} runs the fence agent", |host, peer| (host.phase, peer.off_pending) = (Phase::PoweringOff, true));
                (step.fault, step.next.attempts) = (true, step.next.attempts + 1);
                step.next.stale_member_fenced = !host.has_all_writes && !self.bounds.client_visible_only;
            }
            Phase::PoweringOff if !peer.is_on || !self.safeguards.has(Safeguard::OffIsConfirmed) => {
                actions.add("{m} gets the confirmation", |host, _| host.phase = Phase::Confirmed);
            }
            Phase::Confirmed if keeps_vote || !self.safeguards.has(Safeguard::TakeoverRechecksVoters) => {
                actions.add("{m} makes itself the only voter", |host, _| {
                    host.log = Log { term: host.log.term + 1, voters: Voters::Only(me), ..host.log };
                    (host.flushed, host.phase) = (host.log, Phase::Watching);
                });
            }
            _ => {}
        }
        if host.phase != Phase::Watching {
            actions.add("{m} gives up fencing", |host, _| host.phase = Phase::Watching);
        }
    }

    fn may_fence(&self, me: usize, host: &Host) -> bool {
        let is_armed =
            host.armed_in.is_some_and(|term| host.log.term >= term || !self.safeguards.has(Safeguard::ArmingNamesTerm));
        let known = if self.safeguards.has(Safeguard::UnappliedEntriesCount) { host.log } else { host.applied };
        is_armed && (known.primary == me || !known.degraded)
    }
}

fn restart_agent(host: &mut Host) {
    (host.log, host.phase) = (host.flushed, Phase::Watching);
}
