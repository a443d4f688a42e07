//! The user's Secret with client authentication rules. The agent reloads them when they change.

use regent_core::{EngineKind, pod_env};
use serde_json::{Value, json};

use super::refusal::Refusal;
use super::variables::InheritedVariables;

/// Names the Secret, with the keys `pg_hba.conf` and `pg_ident.conf`.
pub(crate) const SECRET: &str = "regent.dev/client-rules-secret";
/// Volume with it.
pub(crate) const VOLUME: &str = "regent-client-rules";
/// Where the agent finds it.
pub(crate) const FOLDER: &str = "/etc/regent/client-rules";

/// Tells the agent where the rules are.
pub(crate) fn give(given: &mut InheritedVariables, engine: EngineKind, secret: Option<&str>) -> Result<(), Refusal> {
    let Some(secret) = secret else { return Ok(()) };
    if engine != EngineKind::Postgres {
        let wanted = format!(
            "only PostgreSQL has client authentication rules; in {engine}, each account defines its hosts and authentication \
             method"
        );
        return Err(Refusal::BadAnnotation { name: SECRET, value: secret.to_owned(), wanted });
    }
    given.env.push(json!({ "name": pod_env::CLIENT_RULES, "value": FOLDER }));
    given.mounts.push(json!({ "name": VOLUME, "mountPath": FOLDER, "readOnly": true }));
    Ok(())
}

/// Without the Secret the pod starts all the same, and lets nobody in: it says so.
pub(crate) fn volume(secret: &str) -> Value {
    json!({ "name": VOLUME, "secret": { "secretName": secret, "defaultMode": 0o440, "optional": true } })
}
