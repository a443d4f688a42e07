//! Has `regent archive` run `regent restore`, through the files of [`regent_node::state::restore_request`].

use std::time::Duration;

use regent_api::ActError;
use regent_core::Reason;
use regent_core::backup::{RestoreAction, RestoreOptions};
use regent_node::clock;
use regent_node::state::backup_status;
use regent_node::state::restore_request::{RestoreRequest, RestoreResult};
use tokio::time::{Instant, sleep};

use super::REPLY_TIMEOUT;
use crate::operations::blocking;
use crate::shared::Shared;
use crate::switchover::ABANDONED_AFTER;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// An archiver whose report is overdue by this much is considered down.
const STALE_MS: u64 = 60_000;

pub(crate) async fn is_archiver_running(shared: &Shared) -> bool {
    let dir = shared.exchange_dir.clone();
    let status = blocking(move || Ok(backup_status::read(&dir))).await.ok().flatten();
    status.is_some_and(|status| clock::wall_ms().saturating_sub(status.at_ms) <= STALE_MS + status.interval_s * 1000)
}

pub(crate) fn new_request(shared: &Shared, to: Option<RestoreAction>, dry_run: bool) -> RestoreRequest {
    RestoreRequest {
        id: regent_node::random::number(),
        to,
        founding: None,
        options: RestoreOptions::default(),
        dry_run,
        system_id: shared.state().system_id.clone(),
    }
}

/// Has the archiver run `regent restore`, and returns the output. A repeated request waits for the `unfinished` one.
pub(super) async fn run_in_archiver(
    shared: &Shared,
    request: RestoreRequest,
    unfinished: &mut Option<(RestoreRequest, Instant)>,
) -> Result<String, ActError> {
    let is_repeated = |(last, at): &(RestoreRequest, Instant)| {
        at.elapsed() < ABANDONED_AFTER && *last == RestoreRequest { id: last.id, ..request.clone() } && !is_lost(shared, last)
    };
    let request = match unfinished.take().filter(is_repeated) {
        Some((last, _)) => last,
        None => submit(shared, &request).map(|()| request).map_err(ActError::Conflict)?,
    };
    let deadline = Instant::now() + REPLY_TIMEOUT;
    if let Some(output) = await_output(shared, &request, || Instant::now() < deadline).await.map_err(ActError::Conflict)? {
        return Ok(output);
    }
    *unfinished = Some((request, Instant::now()));
    Err(ActError::Unavailable(Reason::Preparing.tag("`regent archive` is still planning: repeat the request")))
}

/// Like [`run_in_archiver`], but waits as long as `keep_waiting` holds. Returns `None` if the command is still running.
pub(crate) async fn run_in_archiver_while(
    shared: &Shared,
    request: &RestoreRequest,
    keep_waiting: impl Fn() -> bool,
) -> Result<Option<String>, String> {
    submit(shared, request)?;
    await_output(shared, request, keep_waiting).await
}

pub(super) fn submit(shared: &Shared, request: &RestoreRequest) -> Result<(), String> {
    request.submit(&shared.exchange_dir).map_err(|error| format!("cannot send the request to `regent archive`: {error}"))
}

/// Whether the archiver has neither `request` nor its result. It writes the result before it removes the request.
pub(super) fn is_lost(shared: &Shared, request: &RestoreRequest) -> bool {
    RestoreRequest::read(&shared.exchange_dir).is_none_or(|pending| pending.id != request.id)
        && RestoreResult::outcome(&shared.exchange_dir, request.id).is_none()
}

async fn await_output(
    shared: &Shared,
    request: &RestoreRequest,
    keep_waiting: impl Fn() -> bool,
) -> Result<Option<String>, String> {
    while keep_waiting() {
        match RestoreResult::outcome(&shared.exchange_dir, request.id) {
            Some(true) => return Ok(Some(RestoreResult::output(&shared.exchange_dir))),
            Some(false) => return Err(last_line(&RestoreResult::output(&shared.exchange_dir))),
            None => sleep(POLL_INTERVAL).await,
        }
    }
    Ok(None)
}

/// Has the archiver remove the restored copy.
pub(super) fn discard_copy(shared: &Shared) {
    if let Err(error) = new_request(shared, None, false).submit(&shared.exchange_dir) {
        tracing::warn!(%error, "Cannot remove the restored copy; it remains until the next restore");
    }
}

pub(super) fn last_line(output: &str) -> String {
    output.lines().last().unwrap_or("`regent restore` failed without an error message").to_owned()
}
