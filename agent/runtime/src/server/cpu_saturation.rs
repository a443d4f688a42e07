//! Detects a server that responds slowly because its CPUs or its disk are saturated. It gets more time, because it is not hung
//! and a new primary would face the same load.
//!
//! ```text
//!   late probe ─► the supervisor samples the server's threads and disk ─► saturated: notify the member, extend probe deadlines
//!                 repeated until several samples in a row show no saturation
//! ```
//!
//! A server that did not run at all between two samples is not overloaded, and gets no extra time.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use regent_core::member::Input;
use regent_engine::{EngineError, Fault};
use regent_supervisor::protocol::{Rpc, RpcReply};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use super::probes::Prober;
use crate::event_loop::Event;

/// Probes of a saturated server wait this many times longer.
const TIMEOUT_FACTOR: u32 = 8;
/// Saturation counts as ended after this many consecutive unsaturated samples.
const RECOVERY_SAMPLES: u32 = 6;
/// A disk that takes longer than this to sync one small write counts as slow.
const SLOW_SYNC_US: u64 = 250_000;

#[derive(Debug, Default)]
pub(crate) struct ServerSaturation {
    timed_out: Notify,
    saturated: AtomicBool,
    disk_is_slow: AtomicBool,
}

#[derive(Clone, Copy, Debug, Default)]
struct Sample {
    /// The supervisor answered late. That shows a lack of CPU, because it shares the server's CPU limit and waits for nothing
    /// else.
    supervisor_starved: bool,
    waits_for_cpu: bool,
    /// The context switch count, set only while no server thread runs. The same value twice means no progress.
    idle_context_switches: Option<u64>,
    disk_writes: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
struct Disk {
    is_healthy: bool,
    is_slow: bool,
}

impl Sample {
    fn is_saturated(self, before: Self, disk: Disk) -> bool {
        let disk_advances = before.disk_writes.zip(self.disk_writes).is_some_and(|(before, now)| now > before);
        // CPU waits count only with a healthy disk: readers can saturate the CPUs while writers wait for a stuck disk.
        self.supervisor_starved || (self.waits_for_cpu && disk.is_healthy) || (disk.is_slow && disk_advances)
    }

    fn is_idle_since(self, before: Self) -> bool {
        self.idle_context_switches.is_some() && self.idle_context_switches == before.idle_context_switches
    }
}

impl ServerSaturation {
    /// Records a probe's result. A timeout starts the sampling.
    pub(crate) fn record_probe(&self, error: Option<&EngineError>) {
        if error.is_some_and(|error| error.fault == Fault::Timeout) {
            self.timed_out.notify_one();
        }
    }

    pub(crate) fn record_disk_probe(&self, probed: &Result<RpcReply, EngineError>, timed_out: bool) {
        let is_slow = timed_out || matches!(probed, Ok(RpcReply::Probed { us, .. }) if *us > SLOW_SYNC_US);
        self.disk_is_slow.store(is_slow, Ordering::Relaxed);
    }

    /// Whether the server is saturated, or its disk is slow or stalled.
    pub(crate) fn is_server_slow(&self) -> bool {
        self.saturated.load(Ordering::Relaxed) || self.disk_is_slow.load(Ordering::Relaxed)
    }

    /// Extends the `base` deadline of a probe while the server is saturated.
    pub(crate) fn deadline(&self, base: Duration) -> Duration {
        if self.saturated.load(Ordering::Relaxed) { base * TIMEOUT_FACTOR } else { base }
    }
}

impl Prober {
    pub(crate) async fn watch_saturation(self) {
        let saturation = &self.shared.saturation;
        loop {
            saturation.timed_out.notified().await;
            let (mut unsaturated_samples, mut before) = (0, Sample::default());
            while unsaturated_samples < RECOVERY_SAMPLES {
                unsaturated_samples += 1;
                let sample = self.sample().await;
                let disk = Disk { is_healthy: self.disk_works(), is_slow: saturation.disk_is_slow.load(Ordering::Relaxed) };
                if sample.is_idle_since(before) {
                    self.shared.send(Event::Member(Box::new(Input::Stalled))).await;
                } else if sample.is_saturated(before, disk) {
                    unsaturated_samples = 0;
                    self.shared.send(Event::Member(Box::new(Input::Crowded))).await;
                    if !saturation.saturated.swap(true, Ordering::Relaxed) {
                        tracing::warn!(
                            "The server responds slowly because of CPU or disk saturation: extending the probe deadlines"
                        );
                    }
                }
                before = sample;
                sleep(self.base_deadline()).await;
            }
            if saturation.saturated.swap(false, Ordering::Relaxed) {
                tracing::info!("The server's saturation has ended");
            }
        }
    }

    async fn sample(&self) -> Sample {
        let started = Instant::now();
        let call = async |rpc| self.shared.host().call_supervisor(rpc, self.base_deadline() * TIMEOUT_FACTOR).await;
        if !matches!(call(Rpc::hello()).await, Ok(RpcReply::Hello(hello)) if hello.sees_crowds) {
            return Sample::default();
        }
        match call(Rpc::Crowd).await {
            Ok(RpcReply::Crowd { is_there: waits_for_cpu, idle_mark, disk_writes }) => Sample {
                supervisor_starved: started.elapsed() > self.base_deadline(),
                waits_for_cpu,
                idle_context_switches: idle_mark,
                disk_writes,
            },
            _ => Sample::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SLOW_DISK: Disk = Disk { is_healthy: false, is_slow: true };

    fn after_writes(count: u64) -> Sample {
        Sample { disk_writes: Some(count), ..Sample::default() }
    }

    #[test]
    fn slow_disk_counts_as_saturation_only_while_it_completes_writes() {
        assert!(after_writes(9).is_saturated(after_writes(5), SLOW_DISK));
        assert!(!Sample { waits_for_cpu: true, ..after_writes(5) }.is_saturated(after_writes(5), SLOW_DISK));
        assert!(!after_writes(9).is_saturated(after_writes(5), Disk { is_healthy: true, is_slow: false }));
    }

    #[test]
    fn late_supervisor_reply_counts_as_cpu_saturation() {
        assert!(Sample { supervisor_starved: true, ..Sample::default() }.is_saturated(Sample::default(), SLOW_DISK));
    }
}
