//! Verifies a run against its clients' write log: tracks promotions, assigns writes to rounds, and checks the members' rows at
//! the end.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use regent_core::view::ClusterView;

use crate::checker::{Oracle, Promotions};
use crate::record::{Attempt, WriteLog};
use crate::report::Report;
use crate::workload::{Targets, lost_between, verify};

pub(crate) struct Verifier {
    write_log: Arc<WriteLog>,
    promotions: Promotions,
    /// The newest write ID at the end of each round.
    last_ids: Vec<u64>,
}

impl Verifier {
    pub(crate) fn new(write_log: &Arc<WriteLog>) -> Self {
        Self { write_log: Arc::clone(write_log), promotions: Promotions::default(), last_ids: Vec::new() }
    }

    /// Records the view's promotions. Call it regularly, because the cluster's history keeps only the latest ones.
    pub(crate) fn record_promotions(&mut self, view: &ClusterView, report: &mut Report) {
        for entry in &view.history {
            if !self.promotions.add(entry.epoch.0, entry.member.0) {
                report.double_writers += 1;
                eprintln!("two writers: {} names two members: {:?}", entry.epoch, view.history);
            }
        }
        if let Some(primary) = view.primary {
            self.promotions.add(view.epoch.0, primary.0);
        }
    }

    /// Adds the writes that were acknowledged since the previous call to the latest round's event in `report`.
    pub(crate) fn count_writes(&mut self, report: &mut Report) {
        let total = self.write_log.totals().acked;
        let added = total - std::mem::replace(&mut report.acknowledged, total);
        let Some(event) = report.events.last_mut() else { return };
        *event.acknowledged.get_or_insert(0) += added;
        self.last_ids.truncate(report.events.len() - 1);
        self.last_ids.push(self.write_log.newest_id());
    }

    /// Reports acknowledgements that prove that two servers accepted writes at once.
    pub(crate) fn check_single_writer(&self, attempts: Vec<Attempt>, report: &mut Report) {
        let oracle = Oracle::check(&self.promotions, attempts);
        report.double_writers += oracle.double_writers();
        for conflict in oracle.conflicts() {
            eprintln!("two writers: {}: {:?}", conflict.reason, conflict.ack);
        }
    }

    /// Compares these members' rows with the acknowledged writes. They have `timeout` to apply what they received.
    pub(crate) async fn compare_rows(
        &self,
        targets: &Targets,
        members: &[u64],
        timeout: Duration,
        report: &mut Report,
    ) -> Result<()> {
        for verified in verify(targets, &self.write_log, members, 0, timeout).await? {
            let presence = verified.presence;
            report.members_compared += 1;
            report.lost = report.lost.max(presence.lost);
            report.phantom = report.phantom.max(presence.phantom + presence.duplicate);
            for (id, kind) in presence.examples {
                eprintln!("m{}: write {id} is {kind}", verified.member);
            }
            if verified.differs {
                report.failed += 1;
                eprintln!("m{} holds other rows than m{}", verified.member, members[0]);
            }
        }
        if report.members_compared == 0 {
            report.failed += 1;
            eprintln!("No primary serves, so data loss cannot be checked.");
            return Ok(());
        }
        self.count_lost_by_round(targets, members, report).await
    }

    async fn count_lost_by_round(&self, targets: &Targets, members: &[u64], report: &mut Report) -> Result<()> {
        let mut after = 0;
        for (event, last) in report.events.iter_mut().zip(&self.last_ids) {
            event.lost = Some(match report.lost {
                0 => 0,
                _ => lost_between(targets, &self.write_log, members, after, *last).await?,
            });
            after = *last;
        }
        Ok(())
    }
}
