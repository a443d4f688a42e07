//! Tests flow control with continuous writers and delayed replica reports.

use super::*;

const LIMIT: Duration = Duration::from_secs(1);
/// Of the model, s.
const STEP: f64 = 0.01;

/// Clients, what a commit takes without the brake (s), and what the replica applies in a second.
#[derive(Clone, Copy, Debug)]
struct Load(f64, f64, f64);

#[derive(Default)]
struct Simulation {
    brake: CommitThrottle,
    /// Written and applied, at each step.
    past: Vec<(f64, f64)>,
}

impl Simulation {
    /// The longest backlog in that time (s), and the commits of a second.
    fn run(&mut self, Load(clients, commit, applies): Load, seconds: u32) -> (f64, f64) {
        let begun = self.past.last().copied().unwrap_or_default();
        let ((mut written, mut applied), mut longest) = (begun, 0.0_f64);
        for _ in 0..seconds * 100 {
            written += clients / (commit + self.brake.delay.as_secs_f64()) * STEP;
            applied = written.min(applied + applies * STEP);
            longest = longest.max((written - applied) / applies);
            self.past.push((written, applied));
            if self.past.len().is_multiple_of(50) {
                self.brake.look(self.look(), LIMIT);
            }
        }
        (longest, (written - begun.0) / f64::from(seconds))
    }

    /// The replica's report is 0.3 s old, and what stands in it up to 0.2 s older, which nobody is told.
    fn look(&self) -> BacklogSample {
        let now = self.past.len() - 1;
        let (held, applied) = self.past[now - 30 - now / 50 * 7 % 20];
        let count = |step: usize, amount: f64| Count { at: Duration::from_millis(step as u64 * 10), amount: amount as u64 };
        BacklogSample {
            written: count(now, self.past[now].0),
            applied: count(now - 30, applied),
            unapplied: (held - applied) as u64,
        }
    }
}

#[test]
fn a_primary_that_outruns_its_replica_comes_to_write_as_fast_as_that_applies_within_the_limit() {
    for load in [Load(64.0, 0.064, 600.0), Load(64.0, 0.003, 10_000.0), Load(8.0, 0.001, 2000.0), Load(4.0, 0.0002, 10_000.0)] {
        let mut world = Simulation::default();
        world.run(load, 20);
        let (longest, commits) = world.run(load, 60);
        assert!(longest < LIMIT.as_secs_f64() && commits > 0.95 * load.2, "{load:?}: {longest} s, {commits} a second");
    }
}

#[test]
fn a_primary_whose_replica_keeps_up_is_never_slowed_down() {
    let mut world = Simulation::default();
    assert!(world.run(Load(64.0, 0.064, 1050.0), 60).1 > 999.0);
}

#[test]
fn it_ends_with_the_load_when_the_replica_is_fast_again_and_when_its_applier_stands() {
    let heavy = Load(64.0, 0.064, 600.0);
    for after in [Load(4.0, 0.064, 600.0), Load(64.0, 0.064, 5000.0), Load(64.0, 0.064, 1e-6)] {
        let mut world = Simulation::default();
        world.run(heavy, 20);
        assert!(world.brake.delay > FIRST);
        world.run(after, 15);
        assert_eq!(world.brake.delay, Duration::ZERO, "{after:?}");
    }
}

#[test]
fn no_commit_waits_for_long_however_slow_the_replica_is() {
    let mut world = Simulation::default();
    world.run(Load(1000.0, 0.01, 10.0), 60);
    assert_eq!(world.brake.delay, MOST);
}
