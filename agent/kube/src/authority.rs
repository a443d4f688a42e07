//! Publishes the cluster's CA certificate for the controller, which cannot read Secrets.

use std::time::Duration;

use serde_json::json;

use crate::access::{Access, ApiError};

/// The record's key in the ConfigMap.
const KEY: &str = "ca.crt";
/// The key of the CA that verifies the database servers. Applications mount it.
const DATABASE_KEY: &str = "database-ca.crt";
/// Writes of others between our read and our write.
const CONFLICTS: u32 = 10;

/// Writes `certificates` (PEM) into the founding record of `cluster`, unless they are there. Returns whether it wrote.
///
/// # Errors
/// When the API server cannot be reached or refuses; ask again.
pub async fn publish_authority(
    access: &Access,
    cluster: (&str, &str),
    certificates: &str,
    time: Duration,
) -> Result<bool, ApiError> {
    publish(access, KEY, cluster, certificates, time).await
}

/// The same for the database CA.
///
/// # Errors
/// As [`publish_authority`].
pub async fn publish_database_ca(
    access: &Access,
    cluster: (&str, &str),
    certificate: &str,
    time: Duration,
) -> Result<bool, ApiError> {
    publish(access, DATABASE_KEY, cluster, certificate, time).await
}

async fn publish(
    access: &Access,
    key: &str,
    (namespace, cluster): (&str, &str),
    certificates: &str,
    time: Duration,
) -> Result<bool, ApiError> {
    let path = format!("/api/v1/namespaces/{namespace}/configmaps/{cluster}-regent");
    for _ in 0..CONFLICTS {
        let mut record = access.get(&path).await?;
        if record["data"][key] == certificates {
            return Ok(false);
        }
        record["data"][key] = json!(certificates);
        match access.put(&path, &record, time).await {
            Ok(_) => return Ok(true),
            Err(ApiError::Conflict) => {}
            Err(error) => return Err(error),
        }
    }
    Err(ApiError::Conflict)
}
