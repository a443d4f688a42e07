//! Benchmarks two endpoints ("sides") for comparison, either one after the other or interleaved in time slices.
//!
//! ```text
//!   sequential   AAAAAAAAAAAA..BBBBBBBBBBBB.        . the replicas catch up
//!   interleaved  AA.BB.AA.BB.AA.BB.AA.BB.AA.BB.
//! ```
//!
//! The speed of a shared machine varies by 20 % from second to second. With short slices this affects both sides equally.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use tokio::time::sleep;

use super::LoadOptions;
use super::markers::Markers;
use super::process::{BenchProcess, TimeSlices};
use super::results::Run;
use super::sides::{LoadTestbed, Side};
use super::tool::{Tool, WorkloadKind};

/// The pause before a sequential run, so that the previous run's pending disk writes do not slow it.
const PAUSE: Duration = Duration::from_millis(200);

/// The parameters that both sides of a pair share.
#[derive(Clone, Copy)]
pub(super) struct PairBench<'a> {
    pub(super) options: &'a LoadOptions,
    pub(super) testbed: &'a LoadTestbed,
    pub(super) tool: &'a Tool,
    pub(super) workload: WorkloadKind,
    pub(super) clients: u32,
}

/// One side, in the middle of its run.
struct SideState<'a> {
    side: &'a Side,
    markers: Markers,
    process: Option<BenchProcess>,
    slices: TimeSlices,
    /// Time spent waiting for its replicas.
    catch_up: Duration,
    /// Its proxy's CPU time before the run.
    proxy_cpu_before: Option<Duration>,
    run: Option<Run>,
}

impl PairBench<'_> {
    /// Runs all `sides`, starting with the first. Returns each side's name and result.
    pub(super) async fn run(self, sides: &[Side]) -> Result<Vec<(&'static str, Run)>> {
        let mut states = Vec::new();
        for side in sides {
            let markers = self.testbed.markers(side).await?;
            let (slices, catch_up) = Default::default();
            states.push(SideState { side, markers, process: None, slices, catch_up, proxy_cpu_before: None, run: None });
        }
        while states.iter().any(|state| state.run.is_none()) {
            for state in states.iter_mut().filter(|state| state.run.is_none()) {
                let (work, clients, name) = (self.workload.name(), self.clients, state.side.name);
                state.run = self.run_slice(state).await.with_context(|| format!("{work} of {clients} clients on {name}"))?;
            }
        }
        Ok(states.into_iter().filter_map(|state| Some((state.side.name, state.run?))).collect())
    }

    /// Runs one time slice and waits until the replicas have applied it. Returns the result after the last slice.
    async fn run_slice(self, state: &mut SideState<'_>) -> Result<Option<Run>> {
        let (length, seconds) = match self.slice_length(state.side) {
            Some(length) => (length, 2 * self.options.seconds),
            None => {
                sleep(PAUSE).await;
                (Duration::MAX, self.options.seconds)
            }
        };
        if self.options.apply_after {
            state.markers.pause_apply().await?;
        }
        let started = Instant::now();
        let process = match &mut state.process {
            Some(process) => process,
            none => {
                state.proxy_cpu_before = state.side.proxy_cpu_time()?;
                none.insert(self.tool.start(state.side, self.workload, self.clients, seconds)?)
            }
        };
        let stdout = process.run_for(length).await?;
        let ended = Instant::now();
        let marker = if self.workload == WorkloadKind::Reads { None } else { Some(state.markers.write().await?) };
        // Extend the slice to the marker's commit: transactions in flight at the suspension finish by then, and count in the
        // throughput.
        state.slices.add(started..if stdout.is_some() { ended } else { Instant::now() });
        if self.options.apply_after {
            state.markers.resume_apply().await?;
        }
        if let Some(marker) = marker {
            state.catch_up += state.markers.wait_applied(marker).await?;
        }
        let Some(stdout) = stdout else { return Ok(None) };
        let output = self.tool.parse(&stdout)?;
        let proxy = state.proxy_cpu_before.zip(state.side.proxy_cpu_time()?).map(|(before, after)| after.saturating_sub(before));
        Ok(Some(Run::from_output(output, state.slices.running_time_within(output.duration()), state.catch_up, proxy)))
    }

    /// The length of a time slice for `side`, or `None` for an uninterrupted run. Mixed workloads through proxies always run
    /// uninterrupted: the clients of both proxies use the same rows, and clients suspended in a transaction would keep their
    /// locks.
    fn slice_length(self, side: &Side) -> Option<Duration> {
        let would_lock = side.proxy.is_some() && self.workload == WorkloadKind::Mixed;
        self.options.turn_ms.filter(|_| !would_lock).map(Duration::from_millis)
    }
}
