//! Simulates the cutover of a migration that uses logical replication. Any statement may time out and still take effect later,
//! and the cluster may fail over.

use regent_core::logical::{MigrationRecord, PrimaryStamp, Stage, cutover};
use regent_core::state::PromotionReason;

use super::site::{MEMBER, Site};
use crate::random::Random;

const STEPS: u32 = 300;
const CUTOVER_STATEMENTS: &[Statement] =
    &[Statement::SetStage(Stage::Closing), Statement::FenceSource, Statement::AwaitCatchUp, Statement::SetStage(Stage::Taken)];
const ROLLBACK_STATEMENTS: &[Statement] =
    &[Statement::SetStage(Stage::Opening), Statement::UnfenceSource, Statement::SetStage(Stage::Following)];

/// A negative control: a disabled safeguard that must cause a violation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Control {
    /// The migration stage is overwritten unconditionally instead of by compare-and-swap.
    StageSetUnconditionally,
    /// Fencing the source leaves the sessions of earlier attempts open.
    SessionsNotEnded,
    /// The cluster does not wait until it has replicated the source's last rows.
    CatchUpSkipped,
}

#[derive(Clone, Copy)]
enum Statement {
    /// Compare-and-swap of the stage in the migration record.
    SetStage(Stage),
    FenceSource,
    AwaitCatchUp,
    UnfenceSource,
}

struct Migration {
    cluster: Site,
    record: MigrationRecord,
    /// An update of `record` that timed out but may still commit. Later updates wait for its lock.
    late_commit: Option<MigrationRecord>,
    /// A statement that timed out is still pending, and will make the source writable again.
    late_unfence: bool,
    source_writable: bool,
    source_rows: u64,
    /// The record as the running attempt knows it, and the attempt's remaining statements.
    attempt: (MigrationRecord, &'static [Statement]),
    control: Option<Control>,
    random: Random,
}

/// Runs one seed. Returns whether the cutover completed, or the violated invariant.
pub fn run(seed: u64, control: Option<Control>) -> Result<bool, &'static str> {
    let [cluster, _] = Site::active_and_standby([0, 0]);
    let record = MigrationRecord { voucher: PrimaryStamp::of(&cluster.state), ..MigrationRecord::default() };
    let mut world = Migration {
        cluster,
        attempt: (record.clone(), &[]),
        record,
        late_commit: None,
        late_unfence: false,
        source_writable: true,
        source_rows: 0,
        control,
        random: Random::new(seed),
    };
    let mut has_served = false;
    for _ in 0..STEPS {
        world.step();
        has_served |= !Stage::READ_ONLY.contains(&world.record.stage);
        if has_served && world.source_writable {
            return Err("one_writer");
        }
        if has_served && world.cluster.rows < world.source_rows {
            return Err("no_acked_loss");
        }
    }
    Ok(has_served)
}

impl Migration {
    fn step(&mut self) {
        match self.random.index_below(16) {
            0..=2 => self.source_rows += u64::from(self.source_writable),
            3 => self.source_writable |= std::mem::take(&mut self.late_unfence),
            4 => self.finish_late_commit(),
            5 => {
                self.late_commit.take_if(|_| self.random.chance(50));
                self.finish_late_commit();
                self.cluster.promote(MEMBER, PromotionReason::Crash, 0);
                self.attempt.1 = &[];
            }
            _ => match self.attempt.1.split_first() {
                Some((statement, rest)) => {
                    let times_out = self.random.chance(20);
                    self.attempt.1 = if self.execute(*statement, times_out) && !times_out { rest } else { &[] };
                }
                None => self.start_attempt(),
            },
        }
    }

    fn finish_late_commit(&mut self) {
        if let Some(record) = self.late_commit.take() {
            self.record = record;
        }
    }

    fn start_attempt(&mut self) {
        self.attempt.0 = self.record.clone();
        let record = self.record.resumed(&self.cluster.state);
        if record != self.record && !self.compare_and_swap(record.clone(), false) {
            return;
        }
        if cutover::needs_rollback(record.stage) {
            self.attempt.1 = ROLLBACK_STATEMENTS;
        } else if cutover::obstacle(record.stage, false).is_none() {
            self.attempt.1 = CUTOVER_STATEMENTS;
        }
    }

    fn execute(&mut self, statement: Statement, times_out: bool) -> bool {
        match statement {
            Statement::SetStage(stage) => return self.compare_and_swap(self.attempt.0.with_stage(stage), times_out),
            Statement::FenceSource => {
                self.source_writable = false;
                self.late_unfence &= self.control == Some(Control::SessionsNotEnded);
            }
            Statement::AwaitCatchUp if times_out || self.control == Some(Control::CatchUpSkipped) => {}
            Statement::AwaitCatchUp => self.cluster.rows = self.source_rows,
            Statement::UnfenceSource if times_out => self.late_unfence = true,
            Statement::UnfenceSource => self.source_writable = true,
        }
        true
    }

    fn compare_and_swap(&mut self, new: MigrationRecord, times_out: bool) -> bool {
        self.finish_late_commit();
        if self.record != self.attempt.0 && self.control != Some(Control::StageSetUnconditionally) {
            return false;
        }
        // Delay the commit if the update times out. Also delay it if an earlier delayed commit has just made the cluster
        // writable. Otherwise this update would overwrite that stage before `run` checks the invariants.
        if !Stage::READ_ONLY.contains(&self.record.stage) || times_out {
            self.late_commit = Some(new.clone());
        } else {
            self.record = new.clone();
        }
        self.attempt.0 = new;
        true
    }
}
