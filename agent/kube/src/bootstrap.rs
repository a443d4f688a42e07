//! Selects the bootstrap member: the first to claim a record in the cluster's ConfigMap. That happens once, even if volumes are
//! lost.

use std::time::Duration;

use serde_json::{Value, json};

use crate::client::{ApiError, KubeClient};
pub use crate::compat::bootstrap::*;
use crate::target::EPOCH;

/// The ConfigMap key of the bootstrap record.
const BOOTSTRAP_KEY: &str = "founded";
/// Attempts before giving up on write conflicts. The controller also writes the ConfigMap at startup.
const ATTEMPTS_MAX: u32 = 10;

/// The configuration and position of an adopted server, which joining members inherit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AdoptedConfig {
    /// The database parameters, as file contents.
    pub settings: String,
    /// The adopted server's system ID and position as JSON, which its former replicas are compared with.
    pub held: String,
    /// The lines of `pg_hba.conf`. Empty if there are no user-defined rules.
    pub rules: String,
    /// Lines of `pg_ident.conf`.
    pub maps: String,
}

/// The result of claiming the bootstrap record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BootstrapClaim {
    /// The record holds the `nonce` that this member passed to [`claim`], so this member is the bootstrap member.
    Ours,
    /// Another member has claimed the bootstrap, so this one must join.
    Taken,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Step {
    Claim,
    Done(BootstrapClaim),
}

/// Claims the bootstrap record of `cluster`. The caller must persist `nonce` first, and reuse it after a crash.
///
/// The record can be lost together with the caller's volume. So the objects that route to the primary (`target_paths`) are
/// checked too. If one has ever pointed to a primary, the cluster exists, and the record is restored.
///
/// # Errors
/// If the API server is unreachable or refuses. The outcome is then unknown, and the caller must retry.
pub async fn claim(
    client: &KubeClient,
    (namespace, cluster): (&str, &str),
    nonce: &str,
    target_paths: &[String],
    timeout: Duration,
) -> Result<BootstrapClaim, ApiError> {
    let path = format!("/api/v1/namespaces/{namespace}/configmaps/{cluster}-regent");
    for _ in 0..ATTEMPTS_MAX {
        let mut record = client.get(&path).await?;
        if let Step::Done(outcome) = next_step(&record, nonce) {
            return Ok(outcome);
        }
        let exists = had_primary(client, target_paths).await?;
        record["data"][BOOTSTRAP_KEY] = if exists { json!(format!("before {nonce}")) } else { json!(nonce) };
        match client.put(&path, &record, timeout).await {
            Ok(_) if exists => return Ok(BootstrapClaim::Taken),
            Ok(_) => return Ok(BootstrapClaim::Ours),
            Err(ApiError::Conflict) => {}
            Err(error) => return Err(error),
        }
    }
    Err(ApiError::Conflict)
}

/// Whether any of the Kubernetes objects at these API paths has ever pointed to a primary.
async fn had_primary(client: &KubeClient, target_paths: &[String]) -> Result<bool, ApiError> {
    for path in target_paths {
        match client.get(path).await {
            Ok(object) if has_epoch(&object) => return Ok(true),
            Ok(_) | Err(ApiError::NotFound) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(false)
}

/// Whether the object has ever pointed to a primary. The controller creates it with epoch 0.
fn has_epoch(object: &Value) -> bool {
    object["metadata"]["annotations"][EPOCH].as_str().is_some_and(|epoch| !matches!(epoch, "" | "0"))
}

/// Whether the bootstrap record is claimed. It changes nothing.
pub async fn is_bootstrapped(client: &KubeClient, namespace: &str, cluster: &str) -> Result<bool, ApiError> {
    let record = client.get(&format!("/api/v1/namespaces/{namespace}/configmaps/{cluster}-regent")).await?;
    Ok(next_step(&record, "") != Step::Claim)
}

/// Reads what [`store_adopted`] has written. `None` if it has not run yet.
pub async fn read_adopted(client: &KubeClient, namespace: &str, cluster: &str) -> Result<Option<AdoptedConfig>, ApiError> {
    let record = client.get(&format!("/api/v1/namespaces/{namespace}/configmaps/{cluster}-regent")).await?;
    Ok(AdoptedConfig::from_record(&record))
}

/// Stores `adopted` in the ConfigMap for members that join later.
///
/// # Errors
/// If the API server is unreachable or refuses. The caller must retry.
pub async fn store_adopted(
    client: &KubeClient,
    (namespace, cluster): (&str, &str),
    adopted: &AdoptedConfig,
    timeout: Duration,
) -> Result<(), ApiError> {
    let path = format!("/api/v1/namespaces/{namespace}/configmaps/{cluster}-regent");
    let mut record = client.get(&path).await?;
    if AdoptedConfig::from_record(&record).as_ref() == Some(adopted) {
        return Ok(());
    }
    for (key, text) in adopted.entries() {
        record["data"][key] = json!(text);
    }
    client.put(&path, &record, timeout).await.map(drop)
}

impl AdoptedConfig {
    fn entries(&self) -> [(&'static str, &String); 4] {
        let Self { settings, held, rules, maps } = self;
        [("server-settings", settings), ("adopted", held), ("client-rules", rules), ("client-maps", maps)]
    }

    /// Older agents stored only the settings, so the other keys are optional.
    fn from_record(record: &Value) -> Option<Self> {
        let text = |key: &str| record["data"][key].as_str().map(str::to_owned);
        let optional = |key| text(key).unwrap_or_default();
        Some(Self {
            settings: text("server-settings")?,
            held: optional("adopted"),
            rules: optional("client-rules"),
            maps: optional("client-maps"),
        })
    }
}

fn next_step(record: &Value, nonce: &str) -> Step {
    match record["data"][BOOTSTRAP_KEY].as_str() {
        None | Some("") => Step::Claim,
        Some(claimant) if claimant == nonce => Step::Done(BootstrapClaim::Ours),
        Some(_) => Step::Done(BootstrapClaim::Taken),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_bootstrap_record_can_be_claimed() {
        for record in [json!({}), json!({ "data": null }), json!({ "data": { "founded": "" } })] {
            assert_eq!(next_step(&record, "n-1"), Step::Claim, "{record}");
        }
    }

    #[test]
    fn bootstrap_member_recognises_its_claim_after_a_crash() {
        assert_eq!(next_step(&json!({ "data": { "founded": "n-1" } }), "n-1"), Step::Done(BootstrapClaim::Ours));
    }

    #[test]
    fn adopted_config_round_trips() {
        let adopted = AdoptedConfig { settings: "a: \"1\"\n".to_owned(), held: "{}".to_owned(), ..AdoptedConfig::default() };
        let mut record = json!({ "data": { "founded": "n-1" } });
        assert_eq!(AdoptedConfig::from_record(&record), None);
        for (key, text) in adopted.entries() {
            record["data"][key] = json!(text);
        }
        assert_eq!(AdoptedConfig::from_record(&record), Some(adopted));
        assert_eq!(
            AdoptedConfig::from_record(&json!({ "data": { "server-settings": "" } })),
            Some(AdoptedConfig::default()),
            "an older agent's record parses as the default"
        );
    }

    #[test]
    fn bootstrap_claim_fails_if_another_member_has_claimed_it() {
        assert_eq!(next_step(&json!({ "data": { "founded": "n-1" } }), "n-2"), Step::Done(BootstrapClaim::Taken));
    }
}
