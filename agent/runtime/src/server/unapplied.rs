//! Transactions that a MySQL or MariaDB replica has received and cannot apply, once the primary is lost. Its relay logs may then
//! hold their last copy.

use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;
use regent_api::ActError;
use regent_core::member::Record;
use regent_core::message::{LastWritable, Report};
use regent_core::serving::Serving;
use regent_core::view::MemberView;
use regent_core::{Epoch, Reason};
use regent_engine::host::request_data;
use regent_engine::traits::BinlogReplication;
use regent_engine::{EngineError, Fault};
use regent_node::state::configuration::{read_json, write_json};
use regent_supervisor::protocol::DataRead;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use crate::data::upgrade::leader_view;
use crate::shared::Shared;

const TIMEOUT: Duration = Duration::from_secs(15);
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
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
    /// When the data were cloned, or else the epoch of `transactions`.
    pub(crate) epoch: Epoch,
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

    fn describe(&self, shared: &Shared) -> String {
        Reason::TransactionSkipped.tag(format!("{} has skipped {}", shared.me, self.transactions.join(", ")))
    }

    fn with(&self, gtid: &str, epoch: Epoch) -> Self {
        let earlier = self.transactions.iter().filter(|earlier| self.epoch == epoch && *earlier != gtid).cloned();
        Self { epoch, transactions: earlier.take(NAMED_MAX - 1).chain([gtid.to_owned()]).collect() }
    }
}

/// Names the skipped transactions, which a promotion records, and the one that has stopped the applier if only a skip can save
/// the later ones.
pub(crate) fn warnings(shared: &Shared, report: &Report, record: &Record) -> impl Iterator<Item = String> + use<> {
    let (skips, failed) = (shared.skips.borrow(), shared.reported_transaction.borrow());
    let skipped = skips.are_pending(record).then(|| skips.describe(shared));
    let advice = (!failed.is_empty() && !has_primary(shared, report.last_writable)).then(|| {
        let name = shared.name_of(shared.me);
        format!("its applier has stopped: `regentctl skip-transaction {name} {}` saves the later writes", *failed)
    });
    skipped.into_iter().chain(advice)
}

/// `POST /skip-transaction`.
pub(crate) async fn skip(shared: &Shared, request: SkipRequest) -> Result<Value, ActError> {
    let (name, gtid) = (shared.name_of(shared.me), request.transaction.trim().to_lowercase());
    let binlog = check_skip(shared, &name, &gtid).await.map_err(ActError::Conflict)?;
    let relay_logs = save_relay_logs(shared, TIMEOUT).await.map_err(|error| ActError::Conflict(error.to_string()))?;
    let before = shared.skips.borrow().clone();
    let skips = before.with(&gtid, shared.state().epoch);
    let result = announce_and_skip(shared, binlog, &gtid, skips).await;
    if result.as_ref().is_err_and(|error| !matches!(error, ActError::Unknown(_))) {
        replace(shared, before).await;
    }
    result?;
    tracing::warn!(transaction = gtid, relay_logs, "Skipped a transaction on an operator's request");
    shared.reported_transaction.send_replace(String::new());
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

/// The Raft leader must know of the skip first. A promotion that did not record it would leave the transaction on other members.
async fn announce_and_skip(shared: &Shared, binlog: &dyn BinlogReplication, gtid: &str, skips: Skips) -> Result<(), ActError> {
    let warning = skips.describe(shared);
    store(shared, skips).await.map_err(|error| ActError::Conflict(format!("{error:#}")))?;
    let has_warning = |member: &MemberView| member.id == shared.me && member.warnings.contains(&warning);
    let is_known = async {
        while !leader_view(shared).await.is_some_and(|view| view.members.iter().any(has_warning)) {
            sleep(POLL_INTERVAL).await;
        }
    };
    let unheard = |_| ActError::Unavailable("the Raft leader does not answer, so nothing was skipped".to_owned());
    timeout(ANNOUNCE_TIMEOUT, is_known).await.map_err(unheard)?;
    // Without the transaction, these data are good only for a forced promotion, which cancels the reclone.
    shared.request_reclone().await;
    binlog.skip_failed_transaction(gtid, TIMEOUT).await.map_err(|error| match error.fault {
        Fault::Refused => ActError::Conflict(error.to_string()),
        _ => ActError::Unknown(error.to_string()),
    })
}

/// Call it when the data have been replaced by a clone that began in `epoch`.
pub(super) async fn record_clone(shared: &Shared, epoch: Epoch) {
    replace(shared, Skips { epoch, transactions: Vec::new() }).await;
}

/// A file that stays as it was costs at most a needless reclone.
async fn replace(shared: &Shared, skips: Skips) {
    shared.skips.send_replace(skips.clone());
    if let Err(error) = store(shared, skips).await {
        tracing::warn!("{error:#}");
    }
}

async fn store(shared: &Shared, skips: Skips) -> anyhow::Result<()> {
    let (path, stored) = (shared.agent_dir.join(SKIP_FILE), skips.clone());
    spawn_blocking(move || write_json(&path, &stored)).await?.with_context(|| format!("cannot write {SKIP_FILE}"))?;
    shared.skips.send_replace(skips);
    Ok(())
}

/// Returns the directory that has them now.
pub(super) async fn save_relay_logs(shared: &Shared, deadline: Duration) -> Result<String, EngineError> {
    request_data(shared.host(), DataRead::SaveRelayLogs, deadline).await
}
