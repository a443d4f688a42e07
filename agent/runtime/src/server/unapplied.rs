//! Transactions that a MySQL or MariaDB replica has received and cannot apply, once the primary is lost. Its relay logs may then
//! hold their last copy.

use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;
use regent_api::ActError;
use regent_core::member::Record;
use regent_core::message::{LastWritable, Report};
use regent_core::serving::Serving;
use regent_core::{Epoch, Reason};
use regent_engine::EngineError;
use regent_engine::host::request_data;
use regent_engine::traits::BinlogReplication;
use regent_node::state::configuration::{read_json, write_json};
use regent_supervisor::protocol::DataRead;
use regent_sys::fs;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::shared::Shared;

const TIMEOUT: Duration = Duration::from_secs(15);
const SKIP_FILE: &str = "skipped.json";
/// The log has all of them.
const NAMED_MAX: usize = 20;
const WRITABLE_WITHIN_MS: u64 = 3000;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct SkipRequest {
    transaction: String,
}

/// What an operator has skipped on this member's data. The server's position does not show it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Skips {
    epoch: Epoch,
    transactions: Vec<String>,
}

impl Skips {
    pub(crate) fn load(agent_dir: &Path) -> Self {
        let stored = read_json(&agent_dir.join(SKIP_FILE));
        stored.inspect_err(|error| tracing::warn!(%error, "Cannot read {SKIP_FILE}")).ok().flatten().unwrap_or_default()
    }

    /// Whether the data lack a skipped transaction, and have not been promoted since.
    pub(crate) fn are_pending(&self, record: &Record) -> bool {
        !self.transactions.is_empty() && record.promoted <= Some(self.epoch)
    }
}

/// Names the skipped transactions, which a promotion records, and the one that has stopped the applier if only a skip can save
/// the later ones.
pub(crate) fn warnings(shared: &Shared, report: &Report, record: &Record) -> impl Iterator<Item = String> + use<> {
    let (name, skips, failed) = (shared.name_of(shared.me), shared.skips.borrow(), shared.reported_transaction.borrow());
    let skipped = skips.are_pending(record).then(|| format!("{} has skipped {}", shared.me, skips.transactions.join(", ")));
    let advice = (!failed.is_empty() && !has_primary(shared, report.last_writable))
        .then(|| format!("its applier has stopped: `regentctl skip-transaction {name} {}` saves the later writes", *failed));
    skipped.map(|skipped| Reason::TransactionSkipped.tag(skipped)).into_iter().chain(advice)
}

/// `POST /skip-transaction`.
pub(crate) async fn skip(shared: &Shared, request: SkipRequest) -> Result<Value, ActError> {
    let (name, gtid) = (shared.name_of(shared.me), request.transaction.trim().to_lowercase());
    let binlog = check_skip(shared, &name, &gtid).await.map_err(ActError::Conflict)?;
    let relay_logs = save_relay_logs(shared, TIMEOUT).await.map_err(|error| ActError::Conflict(error.to_string()))?;
    // Without the transaction, these data are good only for a forced promotion, which cancels the reclone.
    record_skip(shared, &gtid).await.map_err(|error| ActError::Conflict(format!("{error:#}")))?;
    shared.request_reclone().await;
    binlog.skip_failed_transaction(&gtid, TIMEOUT).await.map_err(|error| ActError::Unknown(error.to_string()))?;
    tracing::warn!(transaction = gtid, relay_logs, "Skipped a transaction on an operator's request");
    shared.reported_transaction.send_replace(String::new());
    // The failover that follows must find the skip in the leader's report of this member.
    sleep(2 * shared.state().settings.renew_interval()).await;
    Ok(json!({ "member": name, "skipped": gtid, "relay_logs": relay_logs }))
}

async fn check_skip<'s>(shared: &'s Shared, name: &str, gtid: &str) -> Result<&'s dyn BinlogReplication, String> {
    let binlog = shared.operations.engine.as_ref().and_then(|engine| engine.binlog_replication());
    let binlog = binlog.ok_or("only a MySQL or MariaDB replica can skip a transaction")?;
    if has_primary(shared, None) {
        return Err("the primary still has every transaction, and Regent reclones a replica that cannot apply one".to_owned());
    }
    match binlog.failed_transaction(TIMEOUT).await.map_err(|error| error.to_string())? {
        Some(failed) if failed.id == gtid => Ok(binlog),
        Some(failed) => Err(format!("the applier of {name} has stopped at {}, not at {gtid}: {}", failed.id, failed.error)),
        None => Err(format!("no transaction has stopped the applier of {name}")),
    }
}

/// A follower's view has the primary only while a client asks for it, so the leader's word counts too.
fn has_primary(shared: &Shared, last_writable: Option<LastWritable>) -> bool {
    let cluster = &shared.status().1;
    last_writable.is_some_and(|last| last.ago_ms < WRITABLE_WITHIN_MS)
        || cluster.primary.is_some_and(regent_core::MemberId::is_source)
        || matches!(Serving::of(cluster).cause(), None | Some(Reason::CommitsWaiting))
}

/// Call it when the data have been replaced.
pub(super) async fn forget_skip(shared: &Shared) {
    shared.skips.send_replace(Skips::default());
    let path = shared.agent_dir.join(SKIP_FILE);
    if let Ok(Err(error)) = spawn_blocking(move || fs::if_exists(fs::remove_file(path))).await {
        tracing::warn!(%error, "Cannot remove {SKIP_FILE}");
    }
}

async fn record_skip(shared: &Shared, gtid: &str) -> anyhow::Result<()> {
    let (path, epoch, known) = (shared.agent_dir.join(SKIP_FILE), shared.state().epoch, shared.skips.borrow().clone());
    let earlier = known.transactions.into_iter().filter(|earlier| known.epoch == epoch && earlier != gtid);
    let skips = Skips { epoch, transactions: earlier.take(NAMED_MAX - 1).chain([gtid.to_owned()]).collect() };
    let stored = skips.clone();
    spawn_blocking(move || write_json(&path, &stored)).await?.with_context(|| format!("cannot write {SKIP_FILE}"))?;
    shared.skips.send_replace(skips);
    Ok(())
}

/// Returns the directory that has them now.
pub(super) async fn save_relay_logs(shared: &Shared, deadline: Duration) -> Result<String, EngineError> {
    request_data(shared.host(), DataRead::SaveRelayLogs, deadline).await
}
