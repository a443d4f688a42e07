//! Keeps the records of long operations current. It follows the replicated log, so it resumes after any restart.

use std::sync::Arc;
use std::time::Duration;

use regent_core::operation::{Deadlines, Kind, OperationLog, PROGRESS_TIMEOUT, Status};
use regent_core::state::Operations;
use regent_node::clock::wall_ms;
use tokio::time::Instant;

use super::record::{self, Progress};
use crate::data::{backup, restore};
use crate::server::reclone::Reclones;
use crate::shared::Shared;
use crate::tick;

const BUSY_INTERVAL: Duration = Duration::from_millis(500);
const IDLE_INTERVAL: Duration = Duration::from_secs(2);

pub(super) async fn run(shared: Arc<Shared>) {
    let (mut states, mut repairs, started) = (shared.consensus().state(), shared.operations.repairs.subscribe(), Instant::now());
    let (mut deadlines, mut reclones, mut cancelled_backup) = (Deadlines::default(), Reclones::default(), None);
    loop {
        let (restart_id, log) = (shared.state().operations.restart.id, record::local(&shared));
        for operation in log.running().filter(|operation| operation.member == Some(shared.me)) {
            let progress = match operation.kind {
                Kind::Reclone => reclones.advance(&shared, operation).await,
                Kind::Backup => backup::progress(&shared, operation.key).await,
                kind if kind.is_restore() => restore::progress(&shared, operation.key).await,
                _ => None,
            };
            if let Some(progress) = progress {
                record::report(&shared, operation, progress, PROGRESS_TIMEOUT).await;
            }
        }
        reclones.record_automatic(&shared).await;
        backup::take_over_orphan(&shared, &log).await;
        backup::pass_on_cancellation(&shared, &log, &mut cancelled_backup).await;
        observe_ca_rotation(&shared).await;
        store_derived(&shared, &mut deadlines, started.elapsed()).await;
        let pause = if log.running().next().is_some() { BUSY_INTERVAL } else { IDLE_INTERVAL };
        // An older agent's restart has no record, and may be over before the pause is.
        let is_new = |operations: &Operations| operations.log.version != log.version || operations.restart.id != restart_id;
        tokio::select! {
            true = async { states.wait_for(|applied| is_new(&applied.state.operations)).await.is_ok() } => {}
            Ok(()) = repairs.changed() => {}
            () = tick::sleep(pause) => {}
        }
    }
}

/// Every agent tries, because the Raft leader may be of an older release. The first succeeds.
async fn store_derived(shared: &Shared, deadlines: &mut Deadlines, now: Duration) {
    let (state, now_ms) = (shared.state(), wall_ms());
    let mut log = OperationLog::settled(&state, now_ms);
    deadlines.expire(&mut log, now, now_ms);
    if log != state.operations.log {
        log.version += 1;
        let _retried = record::store(shared, &log).await;
    }
}

/// Only the Raft leader knows the certificates of all members.
async fn observe_ca_rotation(shared: &Shared) {
    let status = shared.status();
    let members = || status.1.members.iter().filter(|member| !member.id.is_source());
    let trusting =
        members().filter(|member| member.certificate.as_ref().is_some_and(|certificate| certificate.believes.len() > 1));
    let trusting: Vec<&str> = trusting.map(|member| member.name.as_str()).collect();
    let progress = match trusting.is_empty() {
        _ if status.1.leader != Some(shared.me) => return,
        false => Progress::Working(format!("the old CA is still trusted by {}: see `regentctl certs`", trusting.join(", "))),
        true if members().any(|member| member.certificate.is_none()) => return,
        true => Progress::Ended(Status::Done, "all members trust one CA".to_owned()),
    };
    let _retried = record::observe(shared, Kind::CaRotation, None, progress).await;
}
