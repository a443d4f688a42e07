//! The dead-man's switch: a thread that sleeps until the lease deadline and then fences the server, whatever the rest of the
//! process does.
//!
//! ```text
//!   Arm(e, d)     d - 2 x kill budget     d - kill budget          d        suspension limit
//!   ────┼─────────────────┼──────────────────────┼─────────────────┼───────────────┼──► earlier of BOOTTIME, MONOTONIC_RAW
//!     armed            SIGSTOP       SIGKILL unless it has stopped              SIGKILL
//! ```
//!
//! `e` is the epoch and `d` is the deadline. The kill budget is the time allowed for killing the server. A new deadline for the
//! same epoch resumes a suspended server.
//!
//! Epochs only increase. Once the switch has fired for an epoch, it is never armed for that epoch again, because an epoch is one
//! uninterrupted period in which one server is writable. A server exit does not disarm the switch, because the agent that starts
//! the next server may rely on it being armed.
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
use crate::process_tree::{self, KillScope, Reaped};
use crate::protocol::Expiry;
use crate::wake::Waker;

pub(crate) use state::ArmRequest;
use state::{State, Suspension};

/// With at most this much time left, the thread sleeps until the kill is due. Before that it wakes after three quarters of the
/// remaining time, so it is on time even if a lease clock runs a third faster than the clock that times the sleep.
const FINAL_SLEEP: Duration = Duration::from_millis(50);

/// Without a PID namespace, the switch scans `/proc` and kills the descendants that it finds, at most this many times.
const KILL_PASSES: usize = 20;
const KILL_INTERVAL: Duration = Duration::from_millis(5);

/// The switch, shared by its thread and the main loop.
#[derive(Debug)]
pub(crate) struct DeadManSwitch {
    scope: KillScope,
    state: Mutex<State>,
    /// A timerfd on `CLOCK_BOOTTIME`. It also wakes the switch's thread if the deadline passed while the machine was suspended.
    timer: OwnedFd,
    /// Wakes the switch's thread.
    thread_waker: Waker,
    /// Wakes the main loop.
    main_waker: Waker,
}

impl DeadManSwitch {
    /// Creates the switch and starts its thread.
    pub(crate) fn start(scope: KillScope, main_waker: Waker, denied_features: &mut Vec<String>) -> Result<Arc<Self>, Error> {
        let timer = timerfd_create(TimerfdClockId::Boottime, TimerfdFlags::CLOEXEC | TimerfdFlags::NONBLOCK)
            .map_err(Error::system("create a timer"))?;
        let switch = Arc::new(Self { scope, state: Mutex::default(), timer, thread_waker: Waker::new()?, main_waker });
        let (nice_tx, nice_rx) = std::sync::mpsc::sync_channel(1);
        let shared = Arc::clone(&switch);
        crate::thread::start("switch", move || {
            // Raise the priority, so that a busy machine cannot delay the kill. Despite its name, the call affects only this
            // thread.
            let _ = nice_tx.send(rustix::process::setpriority_process(None, -20));
            shared.scope.prefault();
            shared.watch();
        })?;
        if let Ok(Err(error)) = nice_rx.recv() {
            denied_features.push(format!("a higher priority for the dead-man's switch: {error}"));
        }
        Ok(switch)
    }

    pub(crate) fn arm(&self, new: ArmRequest) -> Result<(), Error> {
        let mut state = self.lock();
        let before = *state;
        state.arm(new, Clocks::now())?;
        let due = state.next_action_at();
        let set = self.set_timer(due);
        if before.suspension.is_some() {
            process_tree::signal_namespace(Signal::CONT);
        }
        drop(state);
        // Wake the thread only for an earlier deadline. It sees a later deadline at its next wake-up.
        if due.is_some_and(|due| before.next_action_at().is_none_or(|old| due.is_before(old))) {
            self.thread_waker.wake();
        }
        set
    }

    /// Suspends the server before its deadline.
    pub(crate) fn suspend(&self, epoch: u64) -> Result<(), Error> {
        let mut state = self.lock();
        if state.newest_epoch != epoch || !(state.suspends_next() || state.suspension.is_some()) {
            return Err(Error::Refused(format!("the dead-man's switch is not armed to suspend a server in epoch {epoch}")));
        }
        self.stop_processes(&mut state);
        Ok(())
    }

    /// Records that the suspended server has stopped, so it need not be killed at the deadline.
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
                Err(Error::Refused(format!("the dead-man's switch is armed for epoch {}, not {epoch}", arm.epoch)))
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

    /// Whether the switch has fired since the last call.
    pub(crate) fn take_fired(&self) -> bool {
        std::mem::take(&mut self.lock().newly_fired)
    }

    /// Sets the server's process group.
    pub(crate) fn set_group(&self, group: Option<Pid>) {
        self.lock().group = group;
    }

    /// Reaps one exited child. If that is the server, forgets its process group under the same lock, because the id can now be
    /// reused.
    pub(crate) fn reap(&self) -> Reaped {
        let mut state = self.lock();
        let reaped = process_tree::reap();
        if let Reaped::Child(pid, _) = &reaped
            && state.group == Some(*pid)
        {
            state.group = None;
            // The deadline stays armed, but the next server run has no sessions to preserve, so kill it rather than suspend it.
            state.suspension = None;
            state.armed = state.armed.map(|arm| ArmRequest { expiry: Expiry::Kill, ..arm });
            self.thread_waker.wake();
        }
        reaped
    }

    /// Sends one round of SIGKILL to the process tree. Returns the number of live processes found.
    pub(crate) fn kill_pass(&self) -> usize {
        let state = self.lock();
        self.scope.kill_fast(state.group);
        drop(state);
        self.scope.kill_pass(None)
    }

    /// The thread's loop: waits until fencing is due on either clock, then fences the server. If the thread wakes late, it fences
    /// at once.
    fn watch(&self) {
        loop {
            let wait = {
                let mut state = self.lock();
                match state.time_left(Clocks::now()) {
                    Some(Duration::ZERO) if state.suspends_next() => {
                        self.stop_processes(&mut state);
                        continue;
                    }
                    Some(Duration::ZERO) => {
                        if !state.extend_after_pause(Clocks::now()) {
                            self.fire(state);
                        }
                        continue;
                    }
                    Some(left) => Some(to_timespec(sleep_time(left))),
                    None => None,
                }
            };
            let mut fds = [PollFd::new(&self.timer, PollFlags::IN), PollFd::new(&self.thread_waker, PollFlags::IN)];
            let _ = poll(&mut fds, wait.as_ref());
            let _ = rustix::io::read(&self.timer, &mut [0_u8; 8]);
            self.thread_waker.clear();
        }
    }

    fn stop_processes(&self, state: &mut State) {
        process_tree::signal_namespace(Signal::STOP);
        state.suspension.get_or_insert_with(|| Suspension { started_at: Clocks::now(), confirmed: false, extensions: 0 });
        self.main_waker.wake();
    }

    /// Kills the server. The lock is held until the first signals are sent, so that nothing is started in between.
    fn fire(&self, mut state: MutexGuard<'_, State>) {
        self.scope.kill_fast(state.group);
        let epoch = state.armed.take().map_or(0, |arm| arm.epoch);
        state.fired_epoch = state.fired_epoch.max(Some(epoch));
        state.suspension = None;
        state.newly_fired = true;
        drop(state);
        self.main_waker.wake();
        if self.scope == KillScope::Descendants {
            for _pass in 0..KILL_PASSES {
                if self.kill_pass() == 0 {
                    break;
                }
                std::thread::sleep(KILL_INTERVAL);
            }
        }
        self.main_waker.wake();
    }

    /// Sets the timer to expire at `due`, or cancels it. The thread needs the timer because its `poll` timeout does not count the
    /// time for which the machine is suspended.
    fn set_timer(&self, due: Option<Clocks>) -> Result<(), Error> {
        let at_ns = due.map_or(0, |due| due.boot_ns.max(1));
        let value =
            Itimerspec { it_interval: Timespec { tv_sec: 0, tv_nsec: 0 }, it_value: to_timespec(Duration::from_nanos(at_ns)) };
        timerfd_settime(&self.timer, TimerfdTimerFlags::ABSTIME, &value)
            .map(drop)
            .map_err(Error::system("set the timer of the dead-man's switch"))
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn sleep_time(left: Duration) -> Duration {
    if left <= FINAL_SLEEP { left } else { left * 3 / 4 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timer_does_not_sleep_past_a_deadline_measured_on_a_faster_clock() {
        let (mut left, mut wakeups) = (Duration::from_secs(3), 0);
        while left > Duration::ZERO {
            let sleep = sleep_time(left);
            // The remaining time is measured on a clock that runs a fifth faster.
            assert!(left <= FINAL_SLEEP || sleep * 6 / 5 < left, "{left:?}");
            left = left.saturating_sub(sleep * 6 / 5);
            wakeups += 1;
        }
        assert!(wakeups < 10, "{wakeups}");
    }
}
