//! The dead-man's switch: a thread that sleeps until the deadline and then fences, whatever the rest of the process does.
//!
//! ```text
//!   Arm(e, d)     d - 2 x kill budget     d - kill budget          d        suspension limit
//!   ────┼─────────────────┼──────────────────────┼─────────────────┼───────────────┼──► earlier of BOOTTIME, MONOTONIC_RAW
//!     armed            SIGSTOP       SIGKILL unless it has stopped              SIGKILL
//! ```
//!
//! A new deadline for the same epoch resumes a suspended server.
//!
//! Epochs only grow. After the switch has fired for an epoch, that epoch is spent: it is never armed again, because an epoch is
//! one uninterrupted writable run. The end of a server does not disarm: whoever starts the next one may believe that the switch
//! is armed.
//!
//! Architecture invariant: between the deadline and the kill this thread allocates nothing, takes one short lock and makes two
//! system calls; the same lock is held elsewhere only around a few assignments and non-blocking calls.

mod state;

use std::os::fd::OwnedFd;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, poll};
use rustix::process::{Pid, Signal};
use rustix::time::{Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create, timerfd_settime};

use crate::clock::{Clocks, to_timespec};
use crate::error::Error;
use crate::protocol::Expiry;
use crate::tree::{self, Reach, Reaped};
use crate::wake::Wake;

pub(crate) use state::Arm;
use state::{State, Suspension};

/// This shortly before the kill the thread sleeps until that instant; before that it looks again after three quarters of what is left: a
/// clock that runs a third faster than the thread's own would still be seen in time.
const SHORT: Duration = Duration::from_millis(50);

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
        let before = *state;
        state.arm(new, Clocks::now())?;
        let due = state.due();
        let set = self.set_timer(due);
        if before.suspension.is_some() {
            tree::signal_namespace(Signal::CONT);
        }
        drop(state);
        // Who sleeps until an earlier instant sees the later one then.
        if due.is_some_and(|due| before.due().is_none_or(|old| due.is_before(old))) {
            self.kick.wake();
        }
        set
    }

    /// Suspends the server before its deadline.
    pub(crate) fn suspend(&self, epoch: u64) -> Result<(), Error> {
        let mut state = self.lock();
        if state.newest != epoch || !(state.suspends_next() || state.suspension.is_some()) {
            return Err(Error::Refused(format!("the switch is not armed to suspend a server in epoch {epoch}")));
        }
        self.stop_processes(&mut state);
        Ok(())
    }

    /// The suspended server has stopped, so it need not be killed at the deadline.
    pub(crate) fn confirm_suspension(&self) {
        if let Some(suspension) = &mut self.lock().suspension {
            suspension.confirmed = true;
        }
    }

    /// Kills the server if it is suspended. It must not run again without a lease, not even to shut down.
    pub(crate) fn kill_if_suspended(&self) {
        let state = self.lock();
        if state.suspension.is_some() {
            self.fire(state);
        }
    }

    pub(crate) fn disarm(&self, epoch: u64) -> Result<(), Error> {
        let mut state = self.lock();
        match state.armed {
            Some(arm) if arm.epoch != epoch => {
                Err(Error::Refused(format!("the switch is armed for epoch {}, not {epoch}", arm.epoch)))
            }
            _ if state.suspension.is_some() => {
                self.fire(state);
                Ok(())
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
            // The deadline outlives the server, but the next run has no sessions to preserve.
            state.suspension = None;
            state.armed = state.armed.map(|arm| Arm { expiry: Expiry::Kill, ..arm });
            self.kick.wake();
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
                let mut state = self.lock();
                match state.left(Clocks::now()) {
                    Some(Duration::ZERO) if state.suspends_next() => {
                        self.stop_processes(&mut state);
                        continue;
                    }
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

    fn stop_processes(&self, state: &mut State) {
        tree::signal_namespace(Signal::STOP);
        state.suspension.get_or_insert_with(|| Suspension { since: Clocks::now(), confirmed: false });
        self.main.wake();
    }

    /// The kill. The lock is held until the first signals are out, so that nothing is started in between.
    fn fire(&self, mut state: MutexGuard<'_, State>) {
        self.reach.kill_first(state.group);
        let epoch = state.armed.take().map_or(0, |arm| arm.epoch);
        state.fired = state.fired.max(Some(epoch));
        state.suspension = None;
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
    fn set_timer(&self, due: Option<Clocks>) -> Result<(), Error> {
        let at_ns = due.map_or(0, |due| due.boot_ns.max(1));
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
}
