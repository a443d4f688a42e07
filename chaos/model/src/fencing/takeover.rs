//! Power, suspension, arming, fencing and the takeover.

use super::{Actions, FencingModel, Host, Log, Phase, Voters};
use crate::Safeguard;

impl FencingModel {
    pub(super) fn power_steps(&self, actions: &mut Actions<'_>) {
        let (host, _) = actions.hosts();
        let power_off = |host: &mut Host| {
            restart_agent(host);
            (host.is_on, host.is_suspended) = (false, false);
            host.is_armed &= !self.safeguards.has(Safeguard::BootDisarms);
        };
        if host.off_pending {
            actions.add("the fence device switches {m} off", |host, _| {
                power_off(host);
                host.off_pending = false;
            });
        }
        if !host.is_on && !host.is_suspended {
            actions.add("{m} boots", |host, _| host.is_on = true);
        } else if host.is_on && actions.state.crashes < self.bounds.crashes {
            let step = actions.add("{m} loses power", |host, _| power_off(host));
            (step.fault, step.next.crashes) = (true, step.next.crashes + 1);
            let step = actions.add("the agent of {m} restarts", |host, _| {
                restart_agent(host);
                host.is_armed &= !self.safeguards.has(Safeguard::RestartDisarms);
            });
            (step.fault, step.next.crashes) = (true, step.next.crashes + 1);
        }
    }

    pub(super) fn suspension_steps(&self, actions: &mut Actions<'_>) {
        let (host, _) = actions.hosts();
        if host.is_on && actions.state.crashes < self.bounds.crashes {
            let step = actions.add("{m} is suspended", |host, _| (host.is_on, host.is_suspended) = (false, true));
            (step.fault, step.next.crashes) = (true, step.next.crashes + 1);
        }
        if !host.is_suspended {
            return;
        }
        if host.off_pending {
            actions.add("the fence agent finds {m} off already", |host, _| host.off_pending = false);
        }
        actions.add("{m} resumes", |host, _| {
            (host.is_on, host.is_suspended) = (true, false);
            if self.safeguards.has(Safeguard::PauseDisarms) {
                host.is_armed = false;
                host.phase = if host.phase == Phase::PoweringOff { Phase::Watching } else { host.phase };
            }
        });
    }

    pub(super) fn arming_step(&self, actions: &mut Actions<'_>) {
        let (host, peer) = actions.hosts();
        let is_current = host.log.term == peer.log.term || !self.safeguards.has(Safeguard::ArmingNeedsCurrentLog);
        let is_idle = peer.phase == Phase::Watching || !self.safeguards.has(Safeguard::FencerArmsNobody);
        if !host.is_armed && peer.is_on && is_current && is_idle {
            actions.add("a heartbeat reply arms {m}", |host, _| host.is_armed = true);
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
        let known = if self.safeguards.has(Safeguard::UnappliedEntriesCount) { host.log } else { host.applied };
        host.is_armed && (known.primary == me || !known.degraded)
    }
}

fn restart_agent(host: &mut Host) {
    (host.log, host.phase) = (host.flushed, Phase::Watching);
}
