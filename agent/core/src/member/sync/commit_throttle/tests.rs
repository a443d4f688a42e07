//! Tests flow control with continuous writers and delayed replica reports.

use super::*;

const LIMIT: Duration = Duration::from_secs(1);
/// The simulation's time step, in seconds.
const STEP_SECONDS: f64 = 0.01;

/// The number of clients, the unthrottled commit time in seconds, and the replica's apply rate per second.
#[derive(Clone, Copy, Debug)]
struct Load(f64, f64, f64);

#[derive(Default)]
struct Simulation {
    throttle: CommitThrottle,
    /// The numbers of written and applied transactions at each step.
    history: Vec<(f64, f64)>,
}

impl Simulation {
    /// Returns the longest backlog in seconds, and the commits per second.
    fn run(&mut self, Load(clients, commit, apply_rate): Load, seconds: u32) -> (f64, f64) {
        let start = self.history.last().copied().unwrap_or_default();
        let ((mut written, mut applied), mut longest) = (start, 0.0_f64);
        for _ in 0..seconds * 100 {
            written += clients / (commit + self.throttle.delay.as_secs_f64()) * STEP_SECONDS;
            applied = written.min(applied + apply_rate * STEP_SECONDS);
            longest = longest.max((written - applied) / apply_rate);
            self.history.push((written, applied));
            if self.history.len().is_multiple_of(50) {
                self.throttle.update(self.sample(), LIMIT);
            }
        }
        (longest, (written - start.0) / f64::from(seconds))
    }

    /// The replica's report is 0.3 s old. Its content is up to 0.2 s older, which the throttle does not know.
    fn sample(&self) -> BacklogSample {
        let now = self.history.len() - 1;
        let (received, applied) = self.history[now - 30 - now / 50 * 7 % 20];
        let count =
            |step: usize, amount: f64| TimedCount { sampled_at: Duration::from_millis(step as u64 * 10), amount: amount as u64 };
        BacklogSample {
            written: count(now, self.history[now].0),
            applied: count(now - 30, applied),
            unapplied: (received - applied) as u64,
        }
    }
}

#[test]
fn fast_primary_converges_to_apply_rate_within_backlog_limit() {
    for load in [Load(64.0, 0.064, 600.0), Load(64.0, 0.003, 10_000.0), Load(8.0, 0.001, 2000.0), Load(4.0, 0.0002, 10_000.0)] {
        let mut sim = Simulation::default();
        sim.run(load, 20);
        let (longest, commits) = sim.run(load, 60);
        assert!(longest < LIMIT.as_secs_f64() && commits > 0.95 * load.2, "{load:?}: {longest} s, {commits} a second");
    }
}

#[test]
fn a_primary_whose_replica_keeps_up_is_never_slowed_down() {
    let mut sim = Simulation::default();
    assert!(sim.run(Load(64.0, 0.064, 1050.0), 60).1 > 999.0);
}

#[test]
fn throttling_ends_when_load_drops_replica_speeds_up_or_applier_stalls() {
    let heavy = Load(64.0, 0.064, 600.0);
    for after in [Load(4.0, 0.064, 600.0), Load(64.0, 0.064, 5000.0), Load(64.0, 0.064, 1e-6)] {
        let mut sim = Simulation::default();
        sim.run(heavy, 20);
        assert!(sim.throttle.delay > INITIAL_DELAY);
        sim.run(after, 15);
        assert_eq!(sim.throttle.delay, Duration::ZERO, "{after:?}");
    }
}

#[test]
fn commit_delay_is_capped_for_a_very_slow_replica() {
    let mut sim = Simulation::default();
    sim.run(Load(1000.0, 0.01, 10.0), 60);
    assert_eq!(sim.throttle.delay, MAX_DELAY);
}

#[test]
fn backlog_stays_small_when_each_commit_takes_a_second() {
    let (mut sim, load) = (Simulation::default(), Load(2.0, 1.0, 1.6));
    sim.run(load, 60);
    let (longest, commits) = sim.run(load, 120);
    assert!(longest < 5.0 && commits > 0.9 * load.2, "{longest} s, {commits} a second");
}
