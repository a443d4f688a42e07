//! Detects a server that responds slowly because of CPU saturation. It gets more time, because it is not hung and a new primary
//! would face the same load.
//!
//! ```text
//!   late probe ─► the supervisor samples the server's threads ─► saturated: notify the member, extend probe deadlines
//!                 repeated until there has been no saturation for two health budgets
//! ```
//!
//! A server that did not run at all between two samples is not overloaded, and gets no extra time.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use regent_core::member::Input;
use regent_engine::{EngineError, Fault};
use regent_supervisor::protocol::{Ask, Done};
use tokio::sync::Notify;
use tokio::time::sleep;

use super::probes::Prober;
use crate::event_loop::Event;

/// Probes wait so many times as long in a crowd.
const LONGER: u32 = 8;
/// But a write must be waiting still when it is given up, or nobody can tell whether that was for a lock: sessions wait 2 s for one.
const LONGEST_WRITE: Duration = Duration::from_millis(1500);
/// A crowd is gone after so many looks without it: two health budgets.
const LOOKS: u32 = 6;

/// What the probes know of it.
#[derive(Debug, Default)]
pub(crate) struct CpuSaturation {
    late: Notify,
    is_there: AtomicBool,
}

// === impl CpuSaturation ===

impl CpuSaturation {
    /// A probe has ended.
    pub(crate) fn note(&self, error: Option<&EngineError>) {
        if error.is_some_and(|error| error.fault == Fault::Timeout) {
            self.late.notify_one();
        }
    }

    /// For a probe of the server, whose deadline is `usual`.
    pub(crate) fn deadline(&self, usual: Duration) -> Duration {
        if self.is_there.load(Ordering::Relaxed) { usual * LONGER } else { usual }
    }

    /// The same for the write.
    pub(crate) fn deadline_of_write(&self, usual: Duration) -> Duration {
        self.deadline(usual).min(LONGEST_WRITE).max(usual)
    }
}

// === impl Prober ===

impl Prober {
    pub(crate) async fn crowd(self) {
        let crowd = &self.shared.crowd;
        loop {
            crowd.late.notified().await;
            let (mut without, mut last_mark) = (0, None);
            while without < LOOKS {
                without += 1;
                let (is_crowded, mark) = self.server_activity().await.unwrap_or_default();
                if std::mem::replace(&mut last_mark, mark) == mark && mark.is_some() {
                    self.shared.send(Event::Member(Box::new(Input::Stalled))).await;
                }
                // Readers may be a crowd while writers wait for a disk.
                if self.disk_works() && is_crowded {
                    without = 0;
                    self.shared.send(Event::Member(Box::new(Input::Crowded))).await;
                    if !crowd.is_there.swap(true, Ordering::Relaxed) {
                        tracing::warn!("The server responds slowly because of CPU saturation: extending the probe deadlines");
                    }
                }
                sleep(self.usual_deadline()).await;
            }
            if crowd.is_there.swap(false, Ordering::Relaxed) {
                tracing::info!("The server's CPU saturation has ended");
            }
        }
    }

    /// The fields of [`Done::Crowd`], if the supervisor reports them.
    async fn server_activity(&self) -> Option<(bool, Option<u64>)> {
        let ask = async |what| self.shared.host().ask(what, self.usual_deadline()).await;
        if !matches!(ask(Ask::hello()).await, Ok(Done::Hello(hello)) if hello.sees_crowds) {
            return None;
        }
        let Ok(Done::Crowd { is_there, idle_mark }) = ask(Ask::Crowd).await else { return None };
        Some((is_there, idle_mark))
    }
}
