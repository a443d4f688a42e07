//! A cutover from logical replication. Any statement may time out and still take effect later, and the cluster may fail over.

use regent_core::logical::{Note, Stage, Voucher, cutover};
use regent_core::state::AppointReason;

use super::site::{MEMBER, Site};
use crate::random::Random;

const STEPS: u32 = 300;
const CUTOVER: &[Statement] =
    &[Statement::Swap(Stage::Closing), Statement::Fence, Statement::Drain, Statement::Swap(Stage::Taken)];
const ROLLBACK: &[Statement] = &[Statement::Swap(Stage::Opening), Statement::Reopen, Statement::Swap(Stage::Following)];

/// A safeguard that is off.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Control {
    /// The stage is overwritten without a comparison.
    SwapDoesNotCompare,
    /// Fencing the source leaves the sessions of earlier attempts open.
    SessionsNotEnded,
    /// The cluster does not wait for the last rows.
    DrainSkipped,
}

#[derive(Clone, Copy)]
enum Statement {
    Swap(Stage),
    Fence,
    Drain,
    Reopen,
}

struct Migration {
    cluster: Site,
    note: Note,
    /// A commit of the note that timed out. It holds the lock that every other swap waits for.
    late_commit: Option<Note>,
    /// A statement on the source that timed out, and will reopen it.
    late_reopen: bool,
    source_is_open: bool,
    source_rows: u64,
    /// The note as the running attempt knows it, and its remaining statements.
    attempt: (Note, &'static [Statement]),
    control: Option<Control>,
    random: Random,
}

/// Runs one seed, and returns whether the cluster has taken over.
///
/// # Errors
/// The invariant that broke.
pub fn run(seed: u64, control: Option<Control>) -> Result<bool, &'static str> {
    let [cluster, _] = Site::pair([0, 0]);
    let note = Note { voucher: Voucher::of(&cluster.state), ..Note::default() };
    let mut world = Migration {
        cluster,
        attempt: (note.clone(), &[]),
        note,
        late_commit: None,
        late_reopen: false,
        source_is_open: true,
        source_rows: 0,
        control,
        random: Random::new(seed),
    };
    let mut has_served = false;
    for _ in 0..STEPS {
        world.step();
        has_served |= !Stage::READ_ONLY.contains(&world.note.stage);
        if has_served && world.source_is_open {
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
        match self.random.below(16) {
            0..=2 => self.source_rows += u64::from(self.source_is_open),
            3 => self.source_is_open |= std::mem::take(&mut self.late_reopen),
            4 => self.finish_commit(),
            5 => {
                self.late_commit.take_if(|_| self.random.chance(50));
                self.finish_commit();
                self.cluster.promote(MEMBER, AppointReason::Crash, 0);
                self.attempt.1 = &[];
            }
            _ => match self.attempt.1.split_first() {
                Some((statement, rest)) => {
                    let times_out = self.random.chance(20);
                    self.attempt.1 = if self.execute(*statement, times_out) && !times_out { rest } else { &[] };
                }
                None => self.begin(),
            },
        }
    }

    fn finish_commit(&mut self) {
        if let Some(note) = self.late_commit.take() {
            self.note = note;
        }
    }

    fn begin(&mut self) {
        self.attempt.0 = self.note.clone();
        let note = self.note.taken_up(&self.cluster.state);
        if note != self.note && !self.swap(note.clone(), false) {
            return;
        }
        if cutover::needs_rollback(note.stage) {
            self.attempt.1 = ROLLBACK;
        } else if cutover::obstacle(note.stage, false).is_none() {
            self.attempt.1 = CUTOVER;
        }
    }

    fn execute(&mut self, statement: Statement, times_out: bool) -> bool {
        match statement {
            Statement::Swap(stage) => return self.swap(self.attempt.0.at(stage), times_out),
            Statement::Fence => {
                self.source_is_open = false;
                self.late_reopen &= self.control == Some(Control::SessionsNotEnded);
            }
            Statement::Drain if times_out || self.control == Some(Control::DrainSkipped) => {}
            Statement::Drain => self.cluster.rows = self.source_rows,
            Statement::Reopen if times_out => self.late_reopen = true,
            Statement::Reopen => self.source_is_open = true,
        }
        true
    }

    fn swap(&mut self, new: Note, times_out: bool) -> bool {
        self.finish_commit();
        if self.note != self.attempt.0 && self.control != Some(Control::SwapDoesNotCompare) {
            return false;
        }
        // A late commit that has just opened the cluster is judged before it can be overwritten.
        if !Stage::READ_ONLY.contains(&self.note.stage) || times_out {
            self.late_commit = Some(new.clone());
        } else {
            self.note = new.clone();
        }
        self.attempt.0 = new;
        true
    }
}
