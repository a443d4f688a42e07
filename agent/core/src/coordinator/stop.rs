//! Coordinates a cluster that `regentctl stop` has stopped. No failover runs while it is stopped. Starting it again is an
//! ordinary promotion that prefers the former primary.

use std::time::Duration;

use super::Coordinator;
use crate::message::ServerStatus;
use crate::{Clocks, MemberId, Reason};

/// How long a cluster start waits for all servers. A primary promoted before its replicas run would fall back to asynchronous
/// replication.
const START_TIMEOUT: Duration = Duration::from_secs(30);

impl Coordinator {
    /// Whether the coordinator must postpone its decisions, because the cluster is stopped or its servers are still starting.
    pub(super) fn waits_for_cluster_start(&mut self, now: Clocks) -> bool {
        self.starting_since = self.state.is_starting().then(|| self.starting_since.unwrap_or(now));
        if self.state.stopped {
            self.status = Reason::ClusterStopped.tag("the cluster is stopped: `regentctl start` starts it");
            return true;
        }
        let is_early = self.replacement.is_none() && self.starting_since.is_some_and(|at| now.at_least_since(at) < START_TIMEOUT);
        let waits = is_early && self.state.databases().any(|(id, _)| self.is_coming_up(now, id));
        if waits {
            "the cluster is starting: waiting for its servers".clone_into(&mut self.status);
        }
        waits
    }

    /// Whether the start of a stopped cluster can promote the same primary again.
    pub(super) fn can_start_cluster_with(&self, now: Clocks, former: MemberId) -> bool {
        self.state.is_starting() && self.fresh_report(now, former).is_some()
    }

    fn is_coming_up(&self, now: Clocks, id: MemberId) -> bool {
        match self.fresh_report(now, id) {
            Some(report) => !report.empty && matches!(report.server, ServerStatus::Stopped | ServerStatus::Starting),
            None => self.last_role(now, id).is_none(),
        }
    }
}
