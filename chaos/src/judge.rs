//! What a run with one record is judged by: who was appointed when, which writes belong to which round, what the members hold at its end.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use regent_core::view::ClusterView;

use crate::checker::{Appointments, Oracle};
use crate::record::{Attempt, Record};
use crate::report::Report;
use crate::workload::{Targets, lost_between, verify};

/// Keeps what is needed for the verdict.
pub(crate) struct Judge {
    record: Arc<Record>,
    appointments: Appointments,
    /// The newest id at the end of each round.
    lasts: Vec<u64>,
}

// === impl Judge ===

impl Judge {
    pub(crate) fn new(record: &Arc<Record>) -> Self {
        Self { record: Arc::clone(record), appointments: Appointments::default(), lasts: Vec::new() }
    }

    /// Keeps who was appointed when: the cluster itself remembers only the last appointments.
    pub(crate) fn learn(&mut self, view: &ClusterView, report: &mut Report) {
        for entry in &view.history {
            if !self.appointments.add(entry.epoch.0, entry.member.0) {
                report.double_writers += 1;
                eprintln!("two writers: {} names two members: {:?}", entry.epoch, view.history);
            }
        }
        if let Some(primary) = view.primary {
            self.appointments.add(view.epoch.0, primary.0);
        }
    }

    /// What was written since the last call belongs to the last round.
    pub(crate) fn count(&mut self, report: &mut Report) {
        let total = self.record.totals().acked;
        let more = total - std::mem::replace(&mut report.acknowledged, total);
        let Some(event) = report.events.last_mut() else { return };
        *event.acknowledged.get_or_insert(0) += more;
        self.lasts.truncate(report.events.len() - 1);
        self.lasts.push(self.record.newest_id());
    }

    /// Looks for acknowledgements that only a second writer can have given.
    pub(crate) fn find_writers(&self, attempts: Vec<Attempt>, report: &mut Report) {
        let oracle = Oracle::judge(&self.appointments, attempts);
        report.double_writers += oracle.double_writers();
        for conflict in oracle.conflicts() {
            eprintln!("two writers: {}: {:?}", conflict.what, conflict.ack);
        }
    }

    /// Compares these members with what the writer was told; they have `patience` to apply what they received.
    pub(crate) async fn compare(
        &self,
        targets: &Targets,
        members: &[u64],
        patience: Duration,
        report: &mut Report,
    ) -> Result<()> {
        for verified in verify(targets, &self.record, members, 0, patience).await? {
            let found = verified.presence;
            report.compared += 1;
            report.lost = report.lost.max(found.lost);
            report.phantom = report.phantom.max(found.phantom + found.duplicate);
            for (id, what) in found.examples {
                eprintln!("m{}: write {id} is {what}", verified.member);
            }
            if verified.differs {
                report.failed += 1;
                eprintln!("m{} holds other rows than m{}", verified.member, members[0]);
            }
        }
        if report.compared == 0 {
            report.failed += 1;
            eprintln!("Nobody serves: whether anything is lost is not known.");
            return Ok(());
        }
        self.find_rounds(targets, members, report).await
    }

    /// Finds the rounds in which something was lost.
    async fn find_rounds(&self, targets: &Targets, members: &[u64], report: &mut Report) -> Result<()> {
        let mut after = 0;
        for (event, last) in report.events.iter_mut().zip(&self.lasts) {
            event.lost = Some(match report.lost {
                0 => 0,
                _ => lost_between(targets, &self.record, members, after, *last).await?,
            });
            after = *last;
        }
        Ok(())
    }
}
