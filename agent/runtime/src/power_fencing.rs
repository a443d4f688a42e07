//! The slow parts of power fencing, which run outside the event loop: heartbeats, fence agents and the takeover.

pub(crate) mod api;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use regent_consensus::CallError;
use regent_core::MemberId;
use regent_core::power_fencing::{Arming, FencingStatus, Heartbeat, Input, Power, VoteGoal};
use regent_node::fencing::{FenceDevice, FenceRun};
use serde::Deserialize as _;
use serde_json::json;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use crate::event_loop::{Event, FencingEvent};
use crate::operations::peer::Request;
use crate::shared::Shared;

const ARMING_FILE: &str = "fencing.json";

/// What the event loop tells other tasks about power fencing.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Published {
    pub(crate) peer: Option<MemberId>,
    pub(crate) vote_goal: Option<VoteGoal>,
    pub(crate) may_take_over: bool,
    pub(crate) status: FencingStatus,
}

/// The saved arming, and when it last held. Without the file, the agent merely waits for its peer.
pub(crate) fn load_arming(directory: &Path) -> Option<(Arming, SystemTime)> {
    let file = regent_sys::fs::open(directory.join(ARMING_FILE)).ok()?;
    Some((serde_json::from_reader(&file).ok()?, file.metadata().ok()?.modified().ok()?))
}

/// An unchanged arming gets only a new time, which needs no flush.
pub(crate) fn save_arming(directory: &Path, arming: Arming, at: SystemTime) {
    let path = directory.join(ARMING_FILE);
    let saved = if load_arming(directory).is_some_and(|(before, _)| before == arming) {
        regent_sys::fs::open(path).and_then(|file| file.set_modified(at))
    } else {
        serde_json::to_vec(&arming).map_err(io::Error::from).and_then(|text| regent_sys::file::write_private(&path, text))
    };
    if let Err(error) = saved {
        tracing::debug!(%error, "Cannot write {ARMING_FILE}");
    }
}

/// An older arming is void, because the host may have been suspended while no agent ran.
pub(crate) fn recent_arming((arming, at): (Arming, SystemTime), max_age: Duration) -> Option<Arming> {
    at.elapsed().is_ok_and(|age| age < max_age).then_some(arming)
}

async fn report(shared: &Shared, input: Input) {
    shared.send(Event::Fencing(FencingEvent::Input(input))).await;
}

/// Asks the event loop. `None` if fencing is inactive.
async fn ask<T>(shared: &Shared, event: impl FnOnce(oneshot::Sender<T>) -> FencingEvent) -> Option<T> {
    let (reply, answer) = oneshot::channel();
    shared.send(Event::Fencing(event(reply))).await;
    answer.await.ok()
}

pub(crate) async fn send_heartbeat(shared: Arc<Shared>, peer: MemberId, heartbeat: Heartbeat) {
    let (request, timeout) = (json!(Request::FencingHeartbeat(heartbeat.clone())), shared.state().settings.patience());
    // An older agent does not know the request. Its refusal still shows that it is running.
    let reply = match shared.consensus().call_quick_operation(peer, &request, timeout).await {
        Ok(reply) => Heartbeat::deserialize(&reply["Ok"]).unwrap_or_default(),
        Err(CallError::Refused { .. }) => Heartbeat::default(),
        Err(_) => return,
    };
    if shared.fencing.borrow().peer == Some(peer) {
        report(&shared, Input::Reply(reply.answering(&heartbeat))).await;
    }
}

pub(crate) async fn answer_heartbeat(shared: &Shared, from: MemberId, heartbeat: Heartbeat) -> Heartbeat {
    ask(shared, |reply| FencingEvent::Heartbeat(from, heartbeat, reply)).await.unwrap_or_default()
}

pub(crate) async fn check(shared: Arc<Shared>, id: u64, device: FenceDevice, cancel: CancellationToken) {
    let _reported = run_fence_agent(&shared, id, device, cancel, |run| run.status()).await;
}

pub(crate) async fn power_off(shared: Arc<Shared>, peer: MemberId, id: u64, device: FenceDevice, cancel: CancellationToken) {
    let (member, name, started) = (shared.name_of(peer), device.name(), Instant::now());
    tracing::warn!(member, device = name, "Powering off the unreachable member");
    let error = match run_fence_agent(&shared, id, device, cancel, |run| run.power_off()).await {
        Ok(Power::Off) => None,
        Ok(_) => Some("the host is still on".to_owned()),
        Err(error) => Some(error),
    };
    let ms = started.elapsed().as_millis();
    match &error {
        None => tracing::warn!(member, device = name, ms, "The fence device confirmed the power-off"),
        Some(error) => tracing::warn!(member, device = name, ms, error, "The power-off was not confirmed"),
    }
    let entry = regent_journal::Request {
        id: format!("{:016x}", regent_node::random::number()),
        actor: Some(format!("agent of {}", shared.name_of(shared.me))),
        action: format!("power off {member}"),
        parameters: name,
        status: Some(if error.is_none() { 200 } else { 502 }),
        error: error.unwrap_or_default(),
        ..Default::default()
    };
    if let Some(journal) = shared.operations.journal.get() {
        journal.record_request(entry, None);
    }
}

async fn run_fence_agent(
    shared: &Shared,
    id: u64,
    device: FenceDevice,
    cancel: CancellationToken,
    action: fn(&FenceRun<'_>) -> Result<Power, String>,
) -> Result<Power, String> {
    let token = cancel.clone();
    let run = move || action(&FenceRun { device: &device, user: None, is_cancelled: &|| token.is_cancelled() });
    let result = tokio::task::spawn_blocking(run).await.unwrap_or_else(|error| Err(error.to_string()));
    if !cancel.is_cancelled() {
        report(shared, Input::DeviceAnswered { id, result: result.clone() }).await;
    }
    result
}

pub(crate) async fn take_over(shared: Arc<Shared>, peer: MemberId) {
    match shared.consensus().take_over(peer).await {
        Ok(()) => shared.send(Event::Fencing(FencingEvent::TookOver)).await,
        Err(error) => {
            tracing::error!(error, "Cannot continue as the only voter");
            report(&shared, Input::TakeoverEnded).await;
        }
    }
}
