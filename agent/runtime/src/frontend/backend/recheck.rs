//! Asks the primary for its current status before the API reports it as not writable.

use std::time::Duration;

use regent_core::Reason;
use regent_core::message::{PeerReply, PeerRequest};
use regent_core::view::ClusterView;

use crate::shared::Shared;

const TIMEOUT: Duration = Duration::from_millis(250);

/// Refreshes the status of a primary that is reported as not writable. A new primary reports before its replicas connect, so a
/// check right after a switchover would otherwise fail until the next report.
pub(super) async fn refresh_primary(shared: &Shared, mut view: ClusterView) -> ClusterView {
    let id = view.primary.filter(|id| *id != shared.me);
    if let Some(primary) = view.members.iter_mut().find(|member| Some(member.id) == id)
        && primary.write_obstacle.is_some()
        && !primary.problems().has(Reason::MemberUnreachable)
        && let Ok(PeerReply::Member(fresh)) = shared.consensus().call(primary.id, PeerRequest::MemberStatus, TIMEOUT).await
    {
        (primary.write_obstacle, primary.writable) = (fresh.write_obstacle, fresh.writable);
    }
    view
}
