//! Notices errant transactions on a replica, and starts their repair ([`regent_core::errant`]).
//!
//! ```text
//!   status ─► suspects ─┬─ MySQL:   inspect the binlog ─► the primary commits empty transactions for the GTIDs
//!                       └─ MariaDB: set up replication again, which inspects and resets the binlog (`ops::errant`)
//! ```

use std::sync::Arc;
use std::time::Duration;

use regent_core::member::Input;
use regent_core::message::{PeerReply, PeerRequest};
use regent_core::retry::ERRANT_REPAIR;
use regent_core::state::Primary;
use regent_core::{EngineKind, Epoch, Position, errant};
use regent_engine::traits::{DatabaseEngine, ErrantTransactions};
use regent_engine::{Fault, Status};
use tokio::time::timeout;

use crate::event_loop::Event;
use crate::shared::Shared;

/// Deadline for reading the binlog.
pub(crate) const INSPECT_TIMEOUT: Duration = Duration::from_secs(30);
pub(crate) const REPAIR_TIMEOUT: Duration = Duration::from_secs(10);
/// The suffix of a MariaDB applier's error when it hits an errant transaction.
const OUT_OF_ORDER_GTID_ERROR: &str = "(1950)";

/// Possibly errant transactions. Whenever this value changes, the count of repair attempts restarts at zero.
#[derive(Clone, PartialEq)]
pub(crate) struct ErrantSuspects {
    epoch: Epoch,
    gtids: Option<Position>,
    blocks_applier: bool,
}

pub(crate) fn errant_handler(engine: &dyn DatabaseEngine) -> Option<&dyn ErrantTransactions> {
    engine.binlog_replication()?.errant_transactions()
}

/// The primary, if it is another member. `None` if the cluster state is outdated, because this member may have been primary since.
pub(crate) fn remote_primary(shared: &Shared) -> Option<Primary> {
    let newest = shared.status().0.epoch;
    let primary = shared.consensus().state().borrow().state.primary.clone()?;
    let is_current = newest != Epoch::default() && primary.epoch >= newest;
    (is_current && primary.member != shared.me && !primary.member.is_source()).then_some(primary)
}

/// Records possibly errant transactions. If they block the applier, clears `diverged` in `status` until they are inspected.
pub(crate) fn observe(shared: &Shared, mut status: Status) -> Status {
    if status.position.timeline().is_some() {
        return status;
    }
    let is_standby = shared.consensus().state().borrow().state.is_standby();
    let ending = regent_core::Reason::ApplierStopped.tag(OUT_OF_ORDER_GTID_ERROR);
    let blocked = status.receiver.as_mut().filter(|receiver| !is_standby && receiver.error.ends_with(&ending));
    let blocks_applier = blocked.is_some_and(|receiver| std::mem::take(&mut receiver.diverged));
    let suspects = remote_primary(shared).and_then(|primary| {
        let gtids = errant::suspected_transactions(shared.me, &status.position, &primary);
        (blocks_applier || gtids.is_some()).then_some(ErrantSuspects { epoch: primary.epoch, gtids, blocks_applier })
    });
    if *shared.errant_suspects.borrow() != suspects {
        shared.errant_suspects.send_replace(suspects);
    }
    status
}

/// Whether this MariaDB replica, which holds `position`, is about to reset its binlog for a repair.
pub(crate) fn needs_binlog_reset(shared: &Shared, position: &Position) -> bool {
    matches!(position, Position::Mariadb(_))
        && remote_primary(shared).is_some_and(|primary| errant::suspected_transactions(shared.me, position, &primary).is_some())
}

/// Waits for possibly errant transactions, and tries to repair them.
pub(crate) async fn watch(shared: Arc<Shared>, engine: Arc<dyn DatabaseEngine>) {
    let (mut suspects, mut attempts) = (shared.errant_suspects.subscribe(), 0);
    loop {
        let has_suspects = suspects.borrow_and_update().is_some();
        let is_settled = !has_suspects || try_repair(&shared, &*engine).await;
        attempts += 1;
        let pause = ERRANT_REPAIR.pause(attempts).filter(|_| !is_settled);
        if timeout(pause.unwrap_or(Duration::MAX), suspects.changed()).await.is_ok() {
            attempts = 0;
            let was_reset = has_suspects && suspects.borrow().is_none() && engine.kind() == EngineKind::Mariadb;
            if was_reset && let Some(primary) = remote_primary(&shared) {
                crate::data::archive_flush::request(&shared, primary.member).await;
            }
        }
    }
}

/// Returns whether no retry is needed.
async fn try_repair(shared: &Shared, engine: &dyn DatabaseEngine) -> bool {
    if engine.kind() == EngineKind::Mariadb {
        // Queue the repair as a member operation: it changes the position, so it must not overlap with a change of primary.
        shared.send(Event::Member(Box::new(Input::FollowAnew))).await;
        return false;
    }
    let Some((errant, primary)) = errant_handler(engine).zip(remote_primary(shared)) else { return false };
    let committed = request_empty_commits(shared, errant, &primary).await;
    committed.inspect_err(|error| tracing::info!(%error, "Cannot inject empty transactions for errant GTIDs yet")).is_ok()
}

async fn request_empty_commits(shared: &Shared, errant: &dyn ErrantTransactions, primary: &Primary) -> anyhow::Result<()> {
    let position = match shared.consensus().call(primary.member, PeerRequest::MemberStatus, REPAIR_TIMEOUT).await? {
        PeerReply::Member(view) if view.writable => view.held,
        _ => None,
    };
    let position = position.ok_or_else(|| anyhow::anyhow!("the primary has not reported its position"))?;
    let found = match errant.inspect(&position, &primary.origin, INSPECT_TIMEOUT).await {
        Err(error) if error.fault == Fault::Diverged => {
            tracing::warn!(%error, "This replica has an errant transaction that only a reclone removes");
            None
        }
        found => found?,
    };
    let Some(found) = found else { return Ok(()) };
    match shared.consensus().call(primary.member, PeerRequest::CoverErrant(found), REPAIR_TIMEOUT).await? {
        PeerReply::Done => Ok(()),
        other => anyhow::bail!("the primary answered {other:?}"),
    }
}

/// On a MySQL primary: commits empty transactions for a replica's errant GTIDs ([`PeerRequest::CoverErrant`]).
pub(crate) async fn commit_empty_transactions(engine: Option<&dyn DatabaseEngine>, gtids: &Position) -> PeerReply {
    let Some(errant) = engine.filter(|engine| engine.kind() == EngineKind::Mysql).and_then(errant_handler) else {
        return PeerReply::Failed("this member has no MySQL server".to_owned());
    };
    match errant.repair(gtids, &Position::empty(EngineKind::Mysql), REPAIR_TIMEOUT).await {
        Ok(()) => {
            tracing::info!(%gtids, "Injected empty transactions for a replica's errant transactions, which changed no data");
            PeerReply::Done
        }
        Err(error) => PeerReply::Failed(error.to_string()),
    }
}
