//! Publishes the certificate of the database CA in the cluster's ConfigMap, which applications can mount.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use regent_kube::{KubeClient, publish_database_ca};
use tokio::time::sleep;

use crate::state::database_ca;

const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// How often the CA is published again, in case the ConfigMap was recreated.
const REPUBLISH_INTERVAL: Duration = Duration::from_secs(600);

pub(super) async fn publish(directory: PathBuf, (namespace, cluster): (String, String), client: Arc<KubeClient>) {
    loop {
        let mut pause = RETRY_INTERVAL;
        if let Ok(Some(ca)) = database_ca::load(&directory).await {
            match publish_database_ca(&client, (&namespace, &cluster), ca.certificate(), super::API_TIMEOUT).await {
                Ok(_) => pause = REPUBLISH_INTERVAL,
                Err(error) => tracing::debug!(%error, "The database CA is not published yet"),
            }
        }
        sleep(pause).await;
    }
}
