//! Selects a cluster's first primary: the member with data. If all are empty, the lowest ID initialises a database.

use std::time::Duration;

use super::{Coordinator, Output};
use crate::ids::{Epoch, MemberId};
use crate::message::{Order, Report, ServerStatus};
use crate::position::Position;
use crate::state::{Command, PromotionDecision, PromotionReason};
use crate::time::Clocks;

const INITIALISE_RETRY: Duration = Duration::from_secs(2);

impl Coordinator {
    /// Waits for a report from *every* database member, so that no data are overlooked, then promotes one.
    pub(super) fn bootstrap(&mut self, now: Clocks) {
        let members: Vec<MemberId> = self.state.active_databases().map(|(id, _)| id).collect();
        let missing: Vec<String> = members
            .iter()
            .filter(|id| self.fresh_report(now, **id).is_none_or(|report| report.server == ServerStatus::Unknown))
            .map(ToString::to_string)
            .collect();
        if !missing.is_empty() {
            self.status = format!("bootstrap: waiting for {}", missing.join(", "));
            return;
        }
        if self.replacement.is_some() || self.initialise_sent_at.is_some_and(|at| now.at_least_since(at) < INITIALISE_RETRY) {
            return;
        }
        let report = |id: &MemberId| self.fresh_report(now, *id);
        let with_data: Vec<MemberId> =
            members.iter().filter(|id| report(id).is_some_and(|report| !report.empty)).copied().collect();
        match with_data.as_slice() {
            [] => {
                if let Some(first) = members.first().copied() {
                    self.status = format!("bootstrap: {first} initialises the database");
                    self.initialise_sent_at = Some(now);
                    self.outputs.push_back(Output::Send { to: first, order: Order::Initialise { ballot: self.ballot } });
                }
            }
            _ => self.promote_first_primary(now, &with_data),
        }
    }

    /// Promotes the member whose position contains all others. If the histories have diverged, the operator must choose.
    fn promote_first_primary(&mut self, now: Clocks, with_data: &[MemberId]) {
        let reports: Vec<(MemberId, Report)> =
            with_data.iter().filter_map(|id| Some((*id, self.fresh_report(now, *id)?.clone()))).collect();
        let known: Vec<(MemberId, &Report, &Position)> =
            reports.iter().filter_map(|(id, report)| Some((*id, report, report.position.as_ref()?))).collect();
        if known.len() < with_data.len() {
            let silent = reports.iter().filter(|(_, report)| report.position.is_none()).map(|(id, _)| id.to_string());
            let silent = silent.collect::<Vec<_>>().join(", ");
            self.status = format!("bootstrap: waiting for the servers that have data: {silent}");
            return;
        }
        let ids_differ = known.iter().any(|(_, report, _)| report.system_id != known[0].1.system_id);
        let best = known.iter().filter(|_| !ids_differ).find(|(_, _, own)| known.iter().all(|(_, _, other)| own.contains(other)));
        let Some((member, report, position)) = best else {
            self.status = "bootstrap: members hold data of different histories; empty the wrong data directories".to_owned();
            return;
        };
        let promotion = PromotionDecision {
            member: *member,
            epoch: Epoch(0),
            sync_version: self.state.sync.version,
            floor: (*position).clone(),
            origin: report.origin.clone(),
            system_id: report.system_id.clone(),
            answered: std::collections::BTreeSet::new(),
            reason: PromotionReason::Bootstrap,
            why: "first start".to_owned(),
            in_vain: 0,
            at_ms: self.wall_ms,
            phases_ms: std::collections::BTreeMap::new(),
            lost: 0,
            forced: false,
            life: None,
        };
        self.initialise_sent_at = Some(now);
        self.log(format!("bootstrap: promoting {member}"));
        self.propose(Command::Appoint(promotion));
    }
}
