//! `GET /fencing` and `POST /fencing`.

use std::time::Duration;

use futures_util::future::join_all;
use regent_api::ActError;
use regent_core::power_fencing::FencingState;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::{Published, ask};
use crate::event_loop::FencingEvent;
use crate::shared::Shared;

const STATUS_WAIT: Duration = Duration::from_secs(8);
/// Short, because writes have stopped while an operator confirms.
const CONFIRMATION_CHECK_WAIT: Duration = Duration::from_secs(2);
const TAKEOVER_WAIT: Duration = Duration::from_secs(20);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Confirmation {
    /// The member that is powered off.
    confirm_off: String,
    #[serde(default)]
    allow_data_loss: bool,
}

pub(crate) async fn status(shared: &Shared) -> Value {
    check_devices(shared, STATUS_WAIT).await;
    let mut status = shared.fencing.borrow().status.clone();
    status.message = shared.with_names(&status.message);
    json!(status)
}

pub(crate) async fn confirm(shared: &Shared, request: Confirmation) -> Result<Value, ActError> {
    let Confirmation { confirm_off: name, allow_data_loss } = request;
    let (state, me) = (shared.state(), shared.name_of(shared.me));
    let inactive = || ActError::Conflict(format!("power fencing is not active on {me}"));
    let peer = shared.fencing.borrow().peer.and_then(|peer| state.members.get(&peer)).ok_or_else(inactive)?;
    if peer.name != name {
        return Err(ActError::Invalid(format!("{me} can continue only without {}", peer.name)));
    }
    let is_primary = state.primary.as_ref().is_some_and(|primary| primary.member == shared.me || primary.member.is_source());
    if state.sync.mode == regent_core::state::SyncMode::Async && !is_primary && !allow_data_loss {
        return Err(ActError::Conflict(format!(
            "replication is asynchronous, so {me} may lack writes that {name} has acknowledged: start {name}, or add --allow-data-loss"
        )));
    }
    let connects =
        [&peer.peer_address, &peer.database_address].map(|address| timeout(CONFIRMATION_CHECK_WAIT, TcpStream::connect(address)));
    let (connections, ()) = tokio::join!(join_all(connects), check_devices(shared, CONFIRMATION_CHECK_WAIT));
    if connections.iter().any(|connection| matches!(connection, Ok(Ok(_)))) {
        return Err(ActError::Conflict(format!("{name} accepts connections, so it is not off")));
    }
    ask(shared, FencingEvent::Confirm)
        .await
        .ok_or_else(inactive)?
        .map_err(|refusal| ActError::Conflict(shared.with_names(&refusal)))?;
    if !wait_until(shared, TAKEOVER_WAIT, |fencing| fencing.status.state == FencingState::Alone).await {
        return Err(ActError::Unknown(format!("{me} has not taken over yet: run `regentctl list`")));
    }
    Ok(json!({ "member": me, "confirmed_off": name }))
}

async fn check_devices(shared: &Shared, max_wait: Duration) {
    ask(shared, FencingEvent::CheckDevices).await;
    wait_until(shared, max_wait, |fencing| fencing.status.devices.iter().all(|device| !device.is_checking)).await;
}

async fn wait_until(shared: &Shared, max_wait: Duration, is_done: fn(&Published) -> bool) -> bool {
    timeout(max_wait, shared.fencing.subscribe().wait_for(is_done)).await.is_ok()
}
