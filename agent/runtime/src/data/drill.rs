//! Passes a restore drill's requests on to the primary, because the archiver has no credentials for other members.

use std::sync::Arc;
use std::time::Duration;

use regent_core::message::{PeerReply, PeerRequest};
use regent_core::verify::{Reply, VerifyRequest};
use regent_node::state::sockets::{self, DrillRequest};
use tokio::time::{sleep, timeout};

use crate::operations::peer;
use crate::shared::Shared;

/// It covers the primary's query, and its wait for pending commits.
const TIMEOUT: Duration = Duration::from_secs(15);

/// Answers one request at a time.
pub(crate) async fn serve(shared: Arc<Shared>) {
    let listener = match sockets::listen(&shared.exchange_dir, sockets::DRILLS) {
        Ok(listener) => listener,
        Err(error) => return tracing::debug!(%error, "Restore drills on this member cannot compare contents"),
    };
    loop {
        let Ok((mut stream, _)) = listener.accept().await else {
            sleep(TIMEOUT).await;
            continue;
        };
        let exchange = async {
            let reply = ask_primary(&shared, sockets::receive(&mut stream).await?).await;
            sockets::send(&mut stream, &reply.unwrap_or_else(Reply::Not)).await
        };
        let _drill_retries = timeout(TIMEOUT * 2, Box::pin(exchange)).await;
    }
}

async fn ask_primary(shared: &Arc<Shared>, request: DrillRequest) -> Result<Reply, String> {
    let primary = shared.state().primary.as_ref().map(|primary| primary.member).filter(|member| !member.is_source());
    let primary = primary.ok_or("the cluster has no primary of its own")?;
    match request {
        DrillRequest::Upload => peer::call(shared, primary, peer::Request::ArchiveNow, TIMEOUT).await.map(|()| Reply::Begun),
        DrillRequest::Verify(query) if *query == VerifyRequest::Begin => Err("a drill starts no check".to_owned()),
        DrillRequest::Verify(query) if primary == shared.me => Ok(shared.verify.handle(shared, *query).await),
        DrillRequest::Verify(query) => match shared.consensus().call(primary, PeerRequest::Verify(query), TIMEOUT).await {
            Ok(PeerReply::Verify(reply)) => Ok(*reply),
            Ok(other) => Err(format!("the primary answered {other:?}")),
            Err(error) => Err(error.to_string()),
        },
        _ => Err("this agent does not know the request".to_owned()),
    }
}
