//! Publishes the cluster's CA certificate for the controller, which cannot read Secrets.

use std::time::Duration;

use serde_json::json;

use crate::client::{ApiError, KubeClient};

/// The ConfigMap key of the cluster's CA.
const CLUSTER_CA_KEY: &str = "ca.crt";
/// The key of the CA that verifies the database servers. Applications mount it.
const DATABASE_CA_KEY: &str = "database-ca.crt";
/// Attempts before giving up on write conflicts.
const ATTEMPTS_MAX: u32 = 10;

/// Writes `certificates` (PEM) into the ConfigMap of `cluster`, unless they are there. Returns whether it wrote.
///
/// # Errors
/// If the API server is unreachable or refuses. The caller should retry.
pub async fn publish_cluster_ca(
    client: &KubeClient,
    cluster: (&str, &str),
    certificates: &str,
    timeout: Duration,
) -> Result<bool, ApiError> {
    publish(client, CLUSTER_CA_KEY, cluster, certificates, timeout).await
}

/// Like [`publish_cluster_ca`], for the database CA.
pub async fn publish_database_ca(
    client: &KubeClient,
    cluster: (&str, &str),
    certificate: &str,
    timeout: Duration,
) -> Result<bool, ApiError> {
    publish(client, DATABASE_CA_KEY, cluster, certificate, timeout).await
}

async fn publish(
    client: &KubeClient,
    key: &str,
    (namespace, cluster): (&str, &str),
    certificates: &str,
    timeout: Duration,
) -> Result<bool, ApiError> {
    let path = format!("/api/v1/namespaces/{namespace}/configmaps/{cluster}-regent");
    for _ in 0..ATTEMPTS_MAX {
        let mut record = client.get(&path).await?;
        if record["data"][key] == certificates {
            return Ok(false);
        }
        record["data"][key] = json!(certificates);
        match client.put(&path, &record, timeout).await {
            Ok(_) => return Ok(true),
            Err(ApiError::Conflict) => {}
            Err(error) => return Err(error),
        }
    }
    Err(ApiError::Conflict)
}
