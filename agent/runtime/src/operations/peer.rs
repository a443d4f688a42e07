//! The calls between agents for routine operations. Older agents answer none of them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use futures_util::future::{BoxFuture, join_all};
use regent_api::ActError;
use regent_consensus::CallError;
use regent_core::MemberId;
use regent_core::configuration::Values;
use regent_core::state::{Command, OperationsUpdate};
use regent_core::switchover::Policy;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::secrets::Secrets;
use super::{record, restart, secrets, status, validate};
use crate::shared::Shared;
use crate::{notify, switchover, warming};

/// Short, because every change waits this long for a host that is powered off.
const PRESENCE_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Request {
    /// The reply is the newest configuration version that the member knows.
    Version,
    /// Try this complete configuration. `secrets` is empty for a witness.
    Validate { values: Values, secrets: Secrets },
    /// Send those of these secrets that the member has.
    Secrets(BTreeSet<String>),
    /// Report the status, after trying to apply at least `version`.
    Status { version: u64, with_parameters: bool },
    /// Fail if the member would not come back from a restart.
    CheckRestart { force: bool },
    /// Deliver a notification for a witness, which does not have the target's URL.
    Notify { target: String, message: notify::Message },
    /// Send a page of the journal to a new member.
    Journal { after: u64 },
    /// Send a replica what the primary has cached.
    HotSet(warming::source::Query),
    /// Warm the cache now, for a switchover.
    Warm,
    /// Report how warm the cache is.
    WarmingStatus,
    /// Have the proxies park their idle sessions.
    PrepareProxies { to: Option<MemberId>, policy: Policy },
    /// Have the proxies hold their sessions until the demotion.
    DrainProxies(Policy),
    /// Exchange heartbeats between two members with power fencing.
    FencingHeartbeat(regent_core::power_fencing::Heartbeat),
    /// Report how much of the binlog or WAL this member and the consumers that it has seen have.
    LogProgress,
    /// Send the log of long operations as this member has stored it.
    StoredOperations,
    /// As the Raft leader, send the current log of long operations.
    CurrentOperations,
    /// Name the unlogged tables that have rows.
    UnloggedTables,
    /// As the primary, reply once the archive has everything that was written so far.
    ArchiveNow,
}

/// Boxed, because some requests make further calls.
fn answer(shared: &Arc<Shared>, from: MemberId, request: Request) -> BoxFuture<'_, anyhow::Result<Value>> {
    Box::pin(async move {
        Ok(match request {
            Request::Version => json!(shared.state().operations.configuration.version),
            Request::Validate { values, secrets } => json!(validate::proposal(shared, from, values, secrets).await?),
            Request::Secrets(ids) => json!(secrets::serve(shared, from, ids).await?),
            Request::Status { version, with_parameters } => json!(status::own(shared, version, with_parameters).await),
            Request::CheckRestart { force } => json!(restart::own_turn::check(shared, force).await?),
            Request::Journal { after } => {
                json!(shared.operations.journal.get().context("the agent is starting")?.read_for_peer(after).await?)
            }
            Request::HotSet(query) => warming::source::answer(shared, from, query).await?,
            Request::FencingHeartbeat(heartbeat) => json!(crate::power_fencing::answer_heartbeat(shared, from, heartbeat).await),
            Request::LogProgress => json!(crate::data::log_readers::own_progress(shared).await),
            Request::StoredOperations => json!(shared.state().operations.log),
            Request::CurrentOperations => json!(record::read_as_leader(shared).await?),
            Request::UnloggedTables => json!(switchover::own_unlogged_tables(shared).await),
            Request::ArchiveNow => json!(crate::data::archive_flush::flush(shared).await?),
            Request::Warm => json!(warming::demand(shared).await),
            Request::WarmingStatus => json!(warming::own_status(shared).await),
            Request::PrepareProxies { to, policy } => json!(switchover::primary::prepare(shared, to, policy).await),
            Request::DrainProxies(policy) => json!(switchover::primary::drain(shared, policy).await),
            Request::Notify { target, message } => json!(notify::relay(shared, &target, &message).await?),
        })
    })
}

/// Answers another agent.
pub(crate) async fn handle(shared: &Arc<Shared>, from: MemberId, request: Value) -> Value {
    let result = match serde_json::from_value(request) {
        // The peer port opens a moment before the agent has stored its handle to Raft.
        Ok(_) if shared.consensus.get().is_none() => Err("the agent is starting".to_owned()),
        Ok(request) => answer(shared, from, request).await.map_err(|error| format!("{error:#}")),
        Err(_) => Err("its agent does not know this request: upgrade it".to_owned()),
    };
    json!(result)
}

/// Calls any member, including this one.
pub(crate) async fn call<T: DeserializeOwned>(
    shared: &Arc<Shared>,
    to: MemberId,
    request: Request,
    timeout: Duration,
) -> Result<T, String> {
    if to != shared.me {
        return call_other(shared, to, request, timeout).await;
    }
    let result = tokio::time::timeout(timeout, answer(shared, to, request)).await;
    let reply = result.map_err(|_| "timed out".to_owned())?.map_err(|error| format!("{error:#}"))?;
    serde_json::from_value(reply).map_err(|error| error.to_string())
}

pub(crate) async fn call_other<T: DeserializeOwned>(
    shared: &Shared,
    to: MemberId,
    request: Request,
    timeout: Duration,
) -> Result<T, String> {
    let reply = shared.consensus().call_operation(to, &json!(request), timeout).await.map_err(|error| error.to_string())?;
    serde_json::from_value(reply).map_err(|error| error.to_string())?
}

#[derive(Default)]
pub(super) struct Presence {
    /// The members that answered, including this one.
    pub(super) present: Vec<MemberId>,
    pub(super) older: Vec<MemberId>,
    pub(super) absent: Vec<MemberId>,
    pub(super) newest_version: u64,
}

pub(super) async fn presence(shared: &Shared) -> Presence {
    let (state, request) = (shared.state(), json!(Request::Version));
    let mut presence =
        Presence { present: vec![shared.me], newest_version: state.operations.configuration.version, ..Presence::default() };
    let others: Vec<MemberId> = state.members.keys().copied().filter(|id| *id != shared.me).collect();
    let replies = join_all(others.iter().map(|id| shared.consensus().call_operation(*id, &request, PRESENCE_TIMEOUT))).await;
    for (id, reply) in others.into_iter().zip(replies) {
        match reply {
            Ok(reply) => {
                presence.newest_version = presence.newest_version.max(reply["Ok"].as_u64().unwrap_or(0));
                presence.present.push(id);
            }
            Err(CallError::Refused { reason, .. }) if reason.starts_with("404") => presence.older.push(id),
            Err(_) => presence.absent.push(id),
        }
    }
    presence.present.sort_unstable();
    presence
}

impl Presence {
    /// An entry that a majority cannot read would block the Raft log, and with it every failover.
    pub(super) fn require_current_majority(&self, shared: &Shared) -> Result<(), ActError> {
        if !self.older.is_empty() {
            let names = names(shared, &self.older);
            return Err(ActError::Conflict(format!(
                "the agents of {names} are older than 0.6: install the new version there, and run `systemctl reload regent-agent`"
            )));
        }
        // Of two members only the first votes, and it leads alone.
        let leads_alone = self.absent.len() == 1 && shared.consensus().leadership().borrow().leader == Some(shared.me);
        if self.present.len() <= self.absent.len() && !leads_alone {
            return Err(ActError::Unavailable(format!(
                "a majority of the agents must be up, but {} did not answer",
                names(shared, &self.absent)
            )));
        }
        Ok(())
    }

    pub(super) async fn propose(&self, shared: &Shared, update: OperationsUpdate) -> Result<(), ActError> {
        self.require_current_majority(shared)?;
        crate::frontend::backend::propose(shared, Command::UpdateOperations(Box::new(update))).await.map(drop)
    }
}

pub(super) fn names(shared: &Shared, members: &[MemberId]) -> String {
    members.iter().map(|id| shared.name_of(*id)).collect::<Vec<_>>().join(", ")
}
