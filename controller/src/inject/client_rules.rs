//! The user's Secret with client authentication rules. The agent reloads them when they change.

use regent_core::{EngineKind, pod_env};
use serde_json::{Value, json};

use super::refusal::Refusal;
use super::variables::InheritedVariables;

/// Names the Secret, with the keys `pg_hba.conf` and `pg_ident.conf`.
pub(crate) const SECRET: &str = "regent.dev/client-rules-secret";
pub(crate) const VOLUME: &str = "regent-client-rules";
pub(crate) const MOUNT_PATH: &str = "/etc/regent/client-rules";

/// Tells the agent where the rules are.
pub(crate) fn configure(agent: &mut InheritedVariables, engine: EngineKind, secret: Option<&str>) -> Result<(), Refusal> {
    let Some(secret) = secret else { return Ok(()) };
    if engine != EngineKind::Postgres {
        let hint = format!(
            "only PostgreSQL has client authentication rules; in {engine}, each account defines its hosts and authentication \
             method"
        );
        return Err(Refusal::BadAnnotation { name: SECRET, value: secret.to_owned(), wanted: hint });
    }
    agent.env.push(json!({ "name": pod_env::CLIENT_RULES, "value": MOUNT_PATH }));
    agent.mounts.push(json!({ "name": VOLUME, "mountPath": MOUNT_PATH, "readOnly": true }));
    Ok(())
}

/// The volume with the rules' Secret. If the Secret is missing, the pod still starts, but rejects all clients and reports why.
pub(crate) fn volume(secret: &str) -> Value {
    json!({ "name": VOLUME, "secret": { "secretName": secret, "defaultMode": 0o440, "optional": true } })
}
