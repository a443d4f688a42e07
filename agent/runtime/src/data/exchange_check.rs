//! Warns if any local user can send the archiver a request.

use std::sync::Arc;
use std::time::Duration;

use regent_node::state::exchange;
use tokio::task::spawn_blocking;

use crate::shared::Shared;

const CHECK_INTERVAL: Duration = Duration::from_secs(10);

pub(crate) async fn watch(shared: Arc<Shared>) {
    loop {
        let dir = shared.exchange_dir.clone();
        shared.exchange_warning.send_replace(spawn_blocking(move || exchange::permission_warning(&dir)).await.unwrap_or(None));
        crate::tick::sleep(CHECK_INTERVAL).await;
    }
}
