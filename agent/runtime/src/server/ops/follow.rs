//! Starts replication from a primary, after verifying that its history contains this member's.

use std::sync::Arc;
use std::time::Duration;

use regent_core::member::OpOutcome;
use regent_core::message::{PeerReply, PeerRequest};
use regent_core::{EngineKind, MemberId, Position};
use regent_engine::{EngineError, Fault, Upstream};
use regent_node::external::ExternalPrimary;
use regent_supervisor::protocol::{Ask, Job};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::{ASK_PRIMARY, Operator, SHORT, host_for_replication};
use crate::security::replication_tls;
use crate::server::errant::INSPECT;

/// Removal of a directory that a copy has replaced.
const REMOVE_OLD: Duration = Duration::from_secs(60);
/// How long a replica's history may look longer than its primary's, before that is believed: the primary's own report of its
/// position may be as old as its status interval.
const BELIEVE_DIVERGED: Duration = Duration::from_secs(3);
/// MySQL's `START REPLICA` starts the applier workers one by one, which takes seconds on a busy machine.
const MYSQL_START_REPLICA: Duration = Duration::from_secs(30);
/// The same step on any engine, while the server is overloaded or its disk is stalled.
const SLOW_START_REPLICA: Duration = Duration::from_secs(600);

// === impl Operator ===

impl Operator {
    pub(super) async fn follow(
        &self,
        primary: MemberId,
        (acknowledges, unsynced): (bool, bool),
        holds: Option<Position>,
        mine: Option<Position>,
        superseded: CancellationToken,
    ) -> Result<OpOutcome, EngineError> {
        let site = self.site().filter(|_| primary.is_outside());
        let now = site.map(ExternalPrimary::now);
        if let Some(site) = site {
            self.compare_lines(site).await?;
        }
        let (host, port) = self.address_of(primary)?;
        // What only this member may hold is proved to be there before its data count as the other site's, also while no leader has told
        // what that one holds.
        let unproved = site.is_some_and(|site| !site.may_replace(&self.state.borrow()));
        let compared = async {
            match holds {
                None if !unproved => self.remove_suspects(&superseded).await.map(|()| None),
                holds => self.compare(primary, holds, mine, &superseded).await.map(Some),
            }
        };
        let known = replication_tls::meet(&self.shared, &*self.engine, primary);
        let (primary_position, (host, by_number), known) =
            tokio::join!(compared, host_for_replication(&self.shared, primary, host), known);
        let primary_position = primary_position?;
        known?;
        let state = self.state.borrow().clone();
        let upstream = Upstream {
            member: primary,
            host,
            port,
            acknowledges,
            // Nobody there waits for it, and whoever is to take over has applied all, which is on its disk.
            unsynced: unsynced || primary.is_outside(),
            members: state.databases().map(|(id, _)| id).collect(),
            required_acks: state.wanted_acks(),
            primary_position,
            heartbeat_ms: state.settings.replication_heartbeat_ms(),
            superseded,
        };
        self.engine.wire().go_by_number(by_number.then_some(primary));
        if let Some(site) = site {
            self.change_source(site, &upstream).await?;
        }
        if let Err(error) = self.start_replication(&upstream).await {
            return Err(self.unless_errant(error, &upstream.superseded).await);
        }
        if let Some((site, now)) = site.zip(now) {
            site.follows(now, &state).await;
        }
        self.shared.followed();
        self.claim();
        self.forget_replaced_directory();
        Ok(OpOutcome::Done)
    }

    /// After a timeout the agent kills the server, and a restarted server is no faster. A slow one therefore gets time.
    async fn start_replication(&self, upstream: &Upstream) -> Result<(), EngineError> {
        let deadline = match self.engine.kind() {
            _ if self.shared.crowd.is_server_slow() => SLOW_START_REPLICA,
            EngineKind::Mysql => MYSQL_START_REPLICA,
            _ => return self.engine.follow(upstream, SHORT).await,
        };
        until_superseded(self.engine.follow(upstream, deadline), &upstream.superseded, SHORT).await
    }

    /// The copy follows: what it replaced is of no use any more, and its room is needed.
    fn forget_replaced_directory(&self) {
        if self.shared.take_old_kept() {
            let shared = Arc::clone(&self.shared);
            tokio::spawn(async move {
                if let Err(error) = shared.host().ask(Ask::Run(Job::RemoveOld), REMOVE_OLD).await {
                    tracing::warn!(%error, "The replaced data directory was not removed");
                }
            });
        }
    }

    /// The primary's position, proved to contain ours. What the coordinator knew of it is usually enough; if not, the primary
    /// itself is asked, *after* our own position was taken, until its answer is certainly newer.
    async fn compare(
        &self,
        primary: MemberId,
        known: Option<Position>,
        mine: Option<Position>,
        superseded: &CancellationToken,
    ) -> Result<Position, EngineError> {
        let mine = match mine {
            Some(mine) => mine,
            None => self.engine.status(SHORT).await?.position,
        };
        if let Some(known) = known.filter(|known| known.contains(&mine)) {
            return Ok(known);
        }
        let mine = match self.remove_errant(INSPECT, superseded).await {
            Ok(true) => self.engine.status(SHORT).await?.position,
            Err(error) if error.fault != Fault::Diverged => return Err(error),
            _ => mine,
        };
        let told = tokio::select! {
            told = self.ask_primary(primary, mine, superseded) => told,
            () = superseded.cancelled() => Err(EngineError::new("follow", Fault::Refused, "a newer command is pending".to_owned())),
        };
        match told {
            Err(error) => Err(self.unless_errant(error, superseded).await),
            told => told,
        }
    }

    /// Asked after our own position was taken. A replica may hear of a transaction a moment before its primary counts it.
    async fn ask_outside(&self, mine: &Position) -> Result<Position, EngineError> {
        let outside = self.outside()?;
        let until = Instant::now() + BELIEVE_DIVERGED;
        loop {
            let held = outside.look(SHORT).await?.position;
            if held.contains(mine) {
                return Ok(held);
            }
            if Instant::now() > until {
                let parted = format!("holds {mine}, the source server holds {held}");
                return Err(EngineError::new("follow", Fault::Diverged, parted));
            }
            sleep(Duration::from_millis(100)).await;
        }
    }

    async fn ask_primary(
        &self,
        primary: MemberId,
        mine: Position,
        superseded: &CancellationToken,
    ) -> Result<Position, EngineError> {
        if primary.is_outside() {
            return self.ask_outside(&mine).await;
        }
        let until = Instant::now() + BELIEVE_DIVERGED;
        let (mut newest, mut may_be_harmless) = (None, true);
        loop {
            if let Ok(PeerReply::Member(view)) =
                self.shared.consensus().call(primary, PeerRequest::MemberStatus, ASK_PRIMARY).await
                && let Some(held) = view.held
                && view.writable
            {
                if held.contains(&mine) {
                    return Ok(held);
                }
                if may_be_harmless {
                    match self.with_harmless(&held, superseded).await {
                        Ok(tolerated) if tolerated.contains(&mine) => return Ok(tolerated),
                        Ok(_) => {}
                        Err(error) if error.fault == Fault::Diverged => may_be_harmless = false,
                        Err(error) => return Err(error),
                    }
                }
                // A fork is no matter of the report's age.
                let forked =
                    matches!((&held, &mine), (Position::Postgres(held), Position::Postgres(mine)) if held.has_parted_from(mine));
                newest = Some(held);
                if forked {
                    break;
                }
            }
            if Instant::now() > until {
                break;
            }
            sleep(Duration::from_millis(100)).await;
        }
        match newest {
            Some(held) => Err(EngineError::new("follow", Fault::Diverged, format!("holds {mine}, the primary holds {held}"))),
            None => Err(EngineError::new("follow", Fault::Refused, format!("{primary} has not reported its position yet"))),
        }
    }
}

/// Abandons `work` once it has had `grace` and a newer order waits. That order may be part of a failover.
async fn until_superseded(
    work: impl Future<Output = Result<(), EngineError>>,
    superseded: &CancellationToken,
    grace: Duration,
) -> Result<(), EngineError> {
    tokio::select! {
        biased;
        result = work => result,
        _ = async { tokio::join!(sleep(grace), superseded.cancelled()) } => {
            Err(EngineError::new("follow", Fault::Timeout, "replication has not started yet, and a newer order waits"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn slow_start() -> Result<(), EngineError> {
        sleep(Duration::from_millis(20)).await;
        Ok(())
    }

    #[tokio::test]
    async fn a_slow_start_is_abandoned_only_after_its_grace_and_for_a_newer_order() {
        let superseded = CancellationToken::new();
        assert!(until_superseded(slow_start(), &superseded, Duration::ZERO).await.is_ok());
        superseded.cancel();
        assert!(until_superseded(slow_start(), &superseded, SHORT).await.is_ok());
        let abandoned = until_superseded(std::future::pending(), &superseded, Duration::ZERO).await;
        assert_eq!(abandoned.map_err(|error| error.fault), Err(Fault::Timeout));
    }
}
