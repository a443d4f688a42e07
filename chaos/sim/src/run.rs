//! One simulation run: bootstrap, faults and recovery.

use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::check::{Violation, liveness, same_contents};
use crate::clock::{MS, Micros};
use crate::coverage::Coverage;
use crate::options::Options;
use crate::world::World;

const BOOTSTRAP_TIMEOUT: Micros = 60_000 * MS;

#[derive(Clone, Debug)]
pub struct Report {
    pub seed: u64,
    /// The first violation.
    pub violation: Option<Violation>,
    pub coverage: Coverage,
    pub events: u64,
    /// The number of writes acknowledged to clients.
    pub acknowledged_writes: usize,
    /// Simulated time from the end of the faults until the cluster was healthy.
    pub recovery_time: Micros,
    /// One line per event, if tracing is enabled.
    pub trace: Vec<String>,
}

/// Runs one seed. A failed assertion in the core counts as a violation.
#[must_use]
pub fn run(options: Options) -> Report {
    let seed = options.seed;
    let mut world = World::new(options);
    let outcome = catch_unwind(AssertUnwindSafe(|| simulate(&mut world)));
    let recovery_time = outcome.unwrap_or_else(|panic| {
        let message = panic.downcast_ref::<String>().cloned().or_else(|| panic.downcast_ref::<&str>().map(ToString::to_string));
        world.checks.fail("assertion of the core", message.unwrap_or_else(|| "panic".to_owned()));
        0
    });
    if let Some(violation) = &world.checks.violation {
        let line = format!("{:>12.3} VIOLATION {}: {}", world.now as f64 / 1000.0, violation.invariant, violation.message);
        world.trace.push(line);
    }
    Report {
        seed,
        violation: world.checks.violation.take(),
        coverage: std::mem::take(&mut world.coverage),
        events: world.event_count,
        acknowledged_writes: world.checks.acked_writes.count(),
        recovery_time,
        trace: std::mem::take(&mut world.trace),
    }
}

/// Bootstraps the cluster, injects faults and ends them. Returns how long the cluster then took to become healthy.
fn simulate(world: &mut World) -> Micros {
    run_until_healthy(world, BOOTSTRAP_TIMEOUT);
    if world.checks.violation.is_some() {
        return 0;
    }
    let end = world.now + world.options.fault_duration;
    world.inject_faults(end);
    while world.now < end && world.step() {}
    if world.checks.violation.is_some() {
        return 0;
    }
    world.heal();
    let healed = world.now;
    let timeout = world.options.recovery_timeout;
    run_until_healthy(world, timeout);
    if let Some(difference) = same_contents::difference(world) {
        world.checks.fail("same_contents", difference);
    }
    world.now - healed
}

/// Runs until the cluster is healthy in five consecutive checks.
fn run_until_healthy(world: &mut World, timeout: Micros) {
    let deadline = world.now + timeout;
    let mut streak = 0;
    let mut reason = String::new();
    while world.now < deadline {
        let next_check = world.now + 100 * MS;
        while world.now < next_check {
            if !world.step() {
                return;
            }
        }
        match liveness::unhealthy_reason(world) {
            None => streak += 1,
            Some(problem) => (streak, reason) = (0, problem),
        }
        if streak >= 5 {
            return;
        }
    }
    world.checks.fail("reachability", format!("after {} ms: {reason}", timeout / MS));
}
