//! The rules of the dead-man's switch: which deadlines it accepts, and when it acts next.

use std::time::Duration;

use rustix::process::Pid;

use crate::clock::Clocks;
use crate::error::Error;
use crate::protocol::Expiry;

/// A deadline further ahead than this is refused, because it cannot come from this machine's clocks.
const MAX_DEADLINE_AHEAD: Duration = Duration::from_secs(3600);

const EXTENSIONS_MAX: u32 = 8;

/// The parameters of a request to arm the switch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ArmRequest {
    pub(crate) epoch: u64,
    pub(crate) deadline: Clocks,
    pub(crate) kill_budget: Duration,
    pub(crate) expiry: Expiry,
}

/// The server's processes were sent SIGSTOP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Suspension {
    pub(super) started_at: Clocks,
    /// The main loop has verified that the processes stopped.
    pub(crate) confirmed: bool,
    /// How often the time for that was granted again.
    pub(super) extensions: u32,
}

/// The switch's state, shared with the main loop.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct State {
    pub(crate) armed: Option<ArmRequest>,
    pub(crate) suspension: Option<Suspension>,
    /// The newest epoch that the switch was ever armed for.
    pub(crate) newest_epoch: u64,
    /// The newest epoch that the switch fired for.
    pub(crate) fired_epoch: Option<u64>,
    /// The switch has fired, and the main loop has not handled that yet.
    pub(crate) newly_fired: bool,
    /// The server's process group.
    pub(super) group: Option<Pid>,
}

impl ArmRequest {
    /// How long before the deadline fencing starts. A suspension starts earlier, to leave time for a kill if it fails.
    fn lead_time(self) -> Duration {
        if matches!(self.expiry, Expiry::Suspend { .. }) { self.kill_budget * 2 } else { self.kill_budget }
    }
}

impl State {
    /// Accepts or refuses a new deadline, as documented at [`crate::protocol::Rpc::Arm`].
    pub(super) fn arm(&mut self, new: ArmRequest, now: Clocks) -> Result<(), Error> {
        let refuse = |reason: String| Err(Error::Refused(reason));
        if new.epoch < self.newest_epoch {
            return refuse(format!("epoch {} is older than {}, the newest known here", new.epoch, self.newest_epoch));
        }
        if self.fired_epoch.is_some_and(|fired| new.epoch <= fired) {
            return refuse(format!("epoch {} is fenced: the dead-man's switch has fired for it", new.epoch));
        }
        if self.suspension.is_some() && new.epoch != self.newest_epoch {
            return refuse(format!("the server is suspended in epoch {}", self.newest_epoch));
        }
        let left = new.deadline.time_left(now);
        if left <= new.lead_time() {
            return refuse(format!("{left:?} is left until the deadline, fencing alone may take {:?}", new.lead_time()));
        }
        if left > MAX_DEADLINE_AHEAD {
            return refuse(format!("the deadline is {left:?} ahead: it cannot come from this machine's clocks"));
        }
        self.newest_epoch = new.epoch;
        let later = self.armed.filter(|old| old.epoch == new.epoch && new.deadline.is_before(old.deadline));
        self.armed = Some(ArmRequest { expiry: new.expiry, ..later.unwrap_or(new) });
        self.suspension = None;
        Ok(())
    }

    /// Whether the next action is a suspension rather than a kill.
    pub(super) fn suspends_next(&self) -> bool {
        let is_wanted = self.armed.is_some_and(|arm| matches!(arm.expiry, Expiry::Suspend { .. }));
        is_wanted && self.suspension.is_none() && self.group.is_some()
    }

    /// When the switch acts next.
    pub(super) fn next_action_at(&self) -> Option<Clocks> {
        let arm = self.armed.filter(|arm| arm.expiry != Expiry::Ignore)?;
        Some(match (self.suspension, arm.expiry) {
            (Some(Suspension { started_at, confirmed: true, .. }), Expiry::Suspend { limit_ms }) => {
                started_at.later_by(Duration::from_millis(limit_ms))
            }
            // After a pause of the whole host, SIGSTOP is sent late. Give it one kill budget to take effect before killing.
            (Some(Suspension { started_at, .. }), _) if arm.deadline.time_left(started_at) <= arm.kill_budget => {
                started_at.later_by(arm.kill_budget)
            }
            (Some(_), _) => arm.deadline.earlier_by(arm.kill_budget),
            (None, _) => arm.deadline.earlier_by(arm.lead_time()),
        })
    }

    /// Gives the main loop another kill budget to confirm a suspension, if the switch itself was not running when the last one
    /// ended. The whole host is then starved or paused, and the server with it. It never makes a punctual kill late.
    pub(super) fn extend_after_pause(&mut self, now: Clocks) -> bool {
        let (Some(arm), Some(due)) = (self.armed, self.next_action_at()) else { return false };
        let is_late = arm.deadline.time_left(now).is_zero() && due.later_by(arm.kill_budget / 4).time_left(now).is_zero();
        let Some(suspension) = self.suspension.as_mut().filter(|suspension| !suspension.confirmed) else { return false };
        let is_extended = is_late && suspension.extensions < EXTENSIONS_MAX;
        if is_extended {
            (suspension.started_at, suspension.extensions) = (now, suspension.extensions + 1);
        }
        is_extended
    }

    pub(super) fn time_left(&self, now: Clocks) -> Option<Duration> {
        self.next_action_at().map(|due| due.time_left(now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Clocks = Clocks { boot_ns: 5_000_000_000, raw_ns: 9_000_000_000 };

    fn arm(epoch: u64, ms: u64) -> ArmRequest {
        let deadline = Clocks { boot_ns: NOW.boot_ns + ms * 1_000_000, raw_ns: NOW.raw_ns + ms * 1_000_000 };
        ArmRequest { epoch, deadline, kill_budget: Duration::from_millis(100), expiry: Expiry::Kill }
    }

    #[test]
    fn an_older_epoch_is_refused_and_changes_nothing() {
        let mut state = State::default();
        state.arm(arm(5, 1000), NOW).unwrap();
        let before = state;
        assert!(state.arm(arm(4, 9000), NOW).is_err());
        assert_eq!(state, before);
    }

    #[test]
    fn earlier_deadline_for_the_same_epoch_is_ignored() {
        let mut state = State::default();
        state.arm(arm(5, 2000), NOW).unwrap();
        state.arm(arm(5, 1000), NOW).unwrap();
        assert_eq!(state.armed, Some(arm(5, 2000)));
        state.arm(arm(5, 3000), NOW).unwrap();
        assert_eq!(state.armed, Some(arm(5, 3000)));
    }

    #[test]
    fn deadline_of_a_newer_epoch_applies_even_if_it_is_earlier() {
        let mut state = State::default();
        state.arm(arm(5, 2000), NOW).unwrap();
        state.arm(arm(6, 1000), NOW).unwrap();
        assert_eq!(state.armed, Some(arm(6, 1000)));
    }

    #[test]
    fn fencing_timer_cannot_be_armed_again_for_a_fenced_epoch() {
        let mut state = State { newest_epoch: 5, fired_epoch: Some(5), ..State::default() };
        assert!(state.arm(arm(5, 1000), NOW).is_err());
        assert!(state.arm(arm(6, 1000), NOW).is_ok());
    }

    #[test]
    fn expired_or_implausible_deadline_is_refused() {
        let mut state = State::default();
        assert!(state.arm(arm(1, 0), NOW).is_err());
        assert!(state.arm(arm(1, 100), NOW).is_err(), "the kill budget alone takes all the time that is left");
        assert!(state.arm(arm(1, 2 * 3600 * 1000), NOW).is_err());
        let raw_expired = ArmRequest { deadline: Clocks { raw_ns: NOW.raw_ns, ..arm(1, 1000).deadline }, ..arm(1, 1000) };
        assert!(state.arm(raw_expired, NOW).is_err());
        assert_eq!(state, State::default());
    }

    fn suspended() -> State {
        let mut state = State::default();
        state.arm(ArmRequest { expiry: Expiry::Suspend { limit_ms: 9000 }, ..arm(5, 1000) }, NOW).unwrap();
        assert_eq!(state.time_left(NOW), Some(Duration::from_millis(800)), "a kill must still fit after a failed suspension");
        State { suspension: Some(Suspension { started_at: NOW, confirmed: false, extensions: 0 }), ..state }
    }

    #[test]
    fn only_a_confirmed_suspension_delays_the_kill() {
        let mut state = suspended();
        assert_eq!(state.time_left(NOW), Some(Duration::from_millis(900)));
        state.suspension = Some(Suspension { started_at: NOW, confirmed: true, extensions: 0 });
        assert_eq!(state.time_left(NOW), Some(Duration::from_secs(9)));
    }

    #[test]
    fn only_an_unexpired_lease_of_the_same_epoch_ends_a_suspension() {
        let mut state = suspended();
        assert!(state.arm(arm(6, 5000), NOW).is_err());
        assert!(state.arm(arm(5, 50), NOW).is_err());
        assert_eq!(state, suspended());
        state.arm(arm(5, 5000), NOW).unwrap();
        assert_eq!(state.suspension, None);
    }

    #[test]
    fn rearming_with_an_earlier_deadline_enables_the_kill_but_keeps_the_later_deadline() {
        let mut state = State::default();
        state.arm(ArmRequest { expiry: Expiry::Ignore, ..arm(5, 2000) }, NOW).unwrap();
        assert_eq!(state.time_left(NOW), None);
        state.arm(arm(5, 1000), NOW).unwrap();
        assert_eq!(state.armed, Some(arm(5, 2000)));
    }

    #[test]
    fn only_a_switch_that_has_itself_missed_the_deadline_waits_longer_for_the_confirmation() {
        let (mut state, at) = (suspended(), |ms| NOW.later_by(Duration::from_millis(ms)));
        assert!(!state.extend_after_pause(at(990)));
        assert!(state.extend_after_pause(at(1300)));
        assert_eq!(state.time_left(at(1300)), Some(Duration::from_millis(100)));
        assert!(!state.extend_after_pause(at(1401)), "the main loop has had its time");
    }
}
