//! The dead-man's switch: a thread that sleeps until the deadline and then kills, whatever the rest of the process does.
//!
//! ```text
//!             Arm(e, d1)      Arm(e, d2)             d2 - kill budget      d2
//!   ────────────┼───────────────┼───────────────────────────┼──────────────┼──► earlier of BOOTTIME, MONOTONIC_RAW
//!               armed           armed later                 SIGKILL        the tree is empty
//! ```
//!
//! Epochs only grow. After the switch has fired for an epoch, that epoch is spent: it is never armed again, because an epoch is
//! one uninterrupted writable run. The end of a server does not disarm: whoever starts the next one may believe that the switch
//! is armed.
//!
//! Architecture invariant: between the deadline and the kill this thread allocates nothing, takes one short lock and makes two
//! system calls; the same lock is held elsewhere only around a few assignments and non-blocking calls.

use std::os::fd::OwnedFd;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, poll};
use rustix::process::Pid;
use rustix::time::{Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create, timerfd_settime};

use crate::clock::{Clocks, to_timespec};
use crate::error::Error;
use crate::tree::{self, Reach, Reaped};
use crate::wake::Wake;

/// This shortly before the kill the thread sleeps until that instant; before that it looks again after three quarters of what is left: a
/// clock that runs a third faster than the thread's own would still be seen in time.
const SHORT: Duration = Duration::from_millis(50);

/// A deadline further ahead than this was not read from this machine's clocks.
const AHEAD_MAX: Duration = Duration::from_secs(3600);

/// Without a namespace: passes over `/proc` that the switch makes itself, and the time between two.
const PASSES: usize = 20;
const BETWEEN_PASSES: Duration = Duration::from_millis(5);

/// The switch, shared by its thread and the main loop.
#[derive(Debug)]
pub(crate) struct Switch {
    reach: Reach,
    state: Mutex<State>,
    /// On `CLOCK_BOOTTIME`: also ends the wait when the machine wakes from a suspend.
    timer: OwnedFd,
    /// Ends the switch's wait.
    kick: Wake,
    /// Ends the main loop's wait.
    main: Wake,
}

/// What a request to arm carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Arm {
    pub(crate) epoch: u64,
    pub(crate) deadline: Clocks,
    pub(crate) kill_budget: Duration,
}

/// What the main loop asks about.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct State {
    pub(crate) armed: Option<Arm>,
    /// The newest epoch that it was ever armed for.
    pub(crate) newest: u64,
    /// The newest epoch that it fired for.
    pub(crate) fired: Option<u64>,
    /// It has fired, and the main loop has not seen it yet.
    pub(crate) unseen: bool,
    /// The server's process group.
    group: Option<Pid>,
}

// === impl State ===

impl State {
    /// The rules of [`crate::protocol::Ask::Arm`].
    fn arm(&mut self, new: Arm, now: Clocks) -> Result<(), Error> {
        let refuse = |why: String| Err(Error::Refused(why));
        if new.epoch < self.newest {
            return refuse(format!("epoch {} is older than {}, the newest known here", new.epoch, self.newest));
        }
        if self.fired.is_some_and(|fired| new.epoch <= fired) {
            return refuse(format!("epoch {} is fenced: the dead-man's switch has fired for it", new.epoch));
        }
        let left = new.deadline.left(now);
        if left <= new.kill_budget {
            return refuse(format!("{left:?} is left until the deadline, the kill alone may take {:?}", new.kill_budget));
        }
        if left > AHEAD_MAX {
            return refuse(format!("the deadline is {left:?} ahead: it cannot come from this machine's clocks"));
        }
        self.newest = new.epoch;
        let is_earlier = self.armed.is_some_and(|old| old.epoch == new.epoch && new.deadline.is_before(old.deadline));
        if !is_earlier {
            self.armed = Some(new);
        }
        Ok(())
    }

    /// Whether the kill is due, or how long until it is; `None` while disarmed.
    fn left(&self, now: Clocks) -> Option<Duration> {
        self.armed.map(|arm| arm.deadline.earlier_by(arm.kill_budget).left(now))
    }
}

// === impl Switch ===

impl Switch {
    /// Makes it and starts its thread.
    pub(crate) fn start(reach: Reach, main: Wake, refused: &mut Vec<String>) -> Result<Arc<Self>, Error> {
        let timer = timerfd_create(TimerfdClockId::Boottime, TimerfdFlags::CLOEXEC | TimerfdFlags::NONBLOCK)
            .map_err(Error::system("create a timer"))?;
        let switch = Arc::new(Self { reach, state: Mutex::default(), timer, kick: Wake::new()?, main });
        let (nice, heard) = std::sync::mpsc::sync_channel(1);
        let own = Arc::clone(&switch);
        crate::thread::start("switch", move || {
            // Of this thread only, in spite of its name: a busy machine must not delay the kill.
            let _ = nice.send(rustix::process::setpriority_process(None, -20));
            own.reach.rehearse();
            own.watch();
        })?;
        if let Ok(Err(error)) = heard.recv() {
            refused.push(format!("a higher priority for the dead-man's switch: {error}"));
        }
        Ok(switch)
    }

    pub(crate) fn arm(&self, new: Arm) -> Result<(), Error> {
        let mut state = self.lock();
        let before = state.armed;
        state.arm(new, Clocks::now())?;
        let set = self.set_timer(state.armed);
        drop(state);
        // Who sleeps until an earlier instant sees the later one then.
        if before.is_none_or(|old| new.deadline.is_before(old.deadline)) {
            self.kick.wake();
        }
        set
    }

    pub(crate) fn disarm(&self, epoch: u64) -> Result<(), Error> {
        let mut state = self.lock();
        match state.armed {
            Some(arm) if arm.epoch != epoch => {
                Err(Error::Refused(format!("the switch is armed for epoch {}, not {epoch}", arm.epoch)))
            }
            _ => {
                state.armed = None;
                self.set_timer(None)
            }
        }
    }

    pub(crate) fn state(&self) -> State {
        *self.lock()
    }

    /// Tells once whether it has fired since the last call.
    pub(crate) fn take_unseen(&self) -> bool {
        std::mem::take(&mut self.lock().unseen)
    }

    /// The server's process group from now on.
    pub(crate) fn set_group(&self, group: Option<Pid>) {
        self.lock().group = group;
    }

    /// Takes one child that has ended; forgets the group in the same breath, because its number is free after that.
    pub(crate) fn reap(&self) -> Reaped {
        let mut state = self.lock();
        let reaped = tree::reap();
        if let Reaped::Child(pid, _) = &reaped
            && state.group == Some(*pid)
        {
            state.group = None;
        }
        reaped
    }

    /// One pass of SIGKILL over the tree.
    pub(crate) fn kill_pass(&self) -> usize {
        let state = self.lock();
        self.reach.kill_first(state.group);
        drop(state);
        self.reach.kill_pass(None)
    }

    /// The thread: waits for the earlier clock, fires, waits again; a late wake-up fires at once.
    fn watch(&self) {
        loop {
            let wait = {
                let state = self.lock();
                match state.left(Clocks::now()) {
                    Some(Duration::ZERO) => {
                        self.fire(state);
                        continue;
                    }
                    Some(left) => Some(to_timespec(nap(left))),
                    None => None,
                }
            };
            let mut fds = [PollFd::new(&self.timer, PollFlags::IN), PollFd::new(&self.kick, PollFlags::IN)];
            let _ = poll(&mut fds, wait.as_ref());
            let _ = rustix::io::read(&self.timer, &mut [0_u8; 8]);
            self.kick.clear();
        }
    }

    /// The kill. The lock is held until the first signals are out, so that nothing is started in between.
    fn fire(&self, mut state: MutexGuard<'_, State>) {
        self.reach.kill_first(state.group);
        let epoch = state.armed.take().map_or(0, |arm| arm.epoch);
        state.fired = state.fired.max(Some(epoch));
        state.unseen = true;
        drop(state);
        self.main.wake();
        if self.reach == Reach::Descendants {
            for _pass in 0..PASSES {
                if self.kill_pass() == 0 {
                    break;
                }
                std::thread::sleep(BETWEEN_PASSES);
            }
        }
        self.main.wake();
    }

    /// Without its timer the switch would sleep through a suspend of the machine.
    fn set_timer(&self, armed: Option<Arm>) -> Result<(), Error> {
        let at_ns = armed.map_or(0, |arm| arm.deadline.earlier_by(arm.kill_budget).boot_ns.max(1));
        let value =
            Itimerspec { it_interval: Timespec { tv_sec: 0, tv_nsec: 0 }, it_value: to_timespec(Duration::from_nanos(at_ns)) };
        timerfd_settime(&self.timer, TimerfdTimerFlags::ABSTIME, &value)
            .map(drop)
            .map_err(Error::system("set the switch's timer"))
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// How long to sleep with so much left.
fn nap(left: Duration) -> Duration {
    if left <= SHORT { left } else { left * 3 / 4 }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Clocks = Clocks { boot_ns: 5_000_000_000, raw_ns: 9_000_000_000 };

    fn arm(epoch: u64, ms: u64) -> Arm {
        let deadline = Clocks { boot_ns: NOW.boot_ns + ms * 1_000_000, raw_ns: NOW.raw_ns + ms * 1_000_000 };
        Arm { epoch, deadline, kill_budget: Duration::from_millis(100) }
    }

    #[test]
    fn a_clock_that_runs_faster_than_the_threads_own_is_seen_in_time() {
        let (mut left, mut looks) = (Duration::from_secs(3), 0);
        while left > Duration::ZERO {
            let sleeps = nap(left);
            // What is left is counted by a clock that runs a fifth faster.
            assert!(left <= SHORT || sleeps * 6 / 5 < left, "{left:?}");
            left = left.saturating_sub(sleeps * 6 / 5);
            looks += 1;
        }
        assert!(looks < 10, "{looks}");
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
    fn an_earlier_deadline_for_the_same_epoch_leaves_the_later_one() {
        let mut state = State::default();
        state.arm(arm(5, 2000), NOW).unwrap();
        state.arm(arm(5, 1000), NOW).unwrap();
        assert_eq!(state.armed, Some(arm(5, 2000)));
        state.arm(arm(5, 3000), NOW).unwrap();
        assert_eq!(state.armed, Some(arm(5, 3000)));
    }

    #[test]
    fn a_newer_epoch_replaces_a_later_deadline() {
        let mut state = State::default();
        state.arm(arm(5, 2000), NOW).unwrap();
        state.arm(arm(6, 1000), NOW).unwrap();
        assert_eq!(state.armed, Some(arm(6, 1000)));
    }

    #[test]
    fn a_spent_epoch_is_never_armed_again() {
        let mut state = State { newest: 5, fired: Some(5), ..State::default() };
        assert!(state.arm(arm(5, 1000), NOW).is_err());
        assert!(state.arm(arm(6, 1000), NOW).is_ok());
    }

    #[test]
    fn a_deadline_that_is_over_or_absurd_is_refused() {
        let mut state = State::default();
        assert!(state.arm(arm(1, 0), NOW).is_err());
        assert!(state.arm(arm(1, 100), NOW).is_err(), "the kill budget alone takes all the time that is left");
        assert!(state.arm(arm(1, 2 * 3600 * 1000), NOW).is_err());
        let raw_is_over = Arm { deadline: Clocks { raw_ns: NOW.raw_ns, ..arm(1, 1000).deadline }, ..arm(1, 1000) };
        assert!(state.arm(raw_is_over, NOW).is_err());
        assert_eq!(state, State::default());
    }
}
