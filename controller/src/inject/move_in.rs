//! Online migration: the user's Secret with the address and admin credentials of the source server.

use regent_core::pod_env;
use serde_json::{Value, json};

use super::variables::InheritedVariables;

/// Names the Secret, with the keys `from`, `login`, `password` and, if people want them, `ca.crt`, `closed-by-hand` and `logical`.
pub(crate) const SECRET: &str = "regent.dev/move-in-secret";
/// The id of the first member, which is its server's too: old servers often have 1.
pub(crate) const FIRST_ID: &str = "regent.dev/first-id";
/// Volume with the Secret.
pub(crate) const VOLUME: &str = "regent-move-in";
/// Where the agent finds it.
const FOLDER: &str = "/etc/regent/move-in";

/// Tells the agent where it is, and who the first member is.
pub(crate) fn give(given: &mut InheritedVariables, secret: Option<&str>, first_id: Option<u32>) {
    if secret.is_some() {
        given.env.push(json!({ "name": pod_env::MOVE_IN, "value": FOLDER }));
        given.mounts.push(json!({ "name": VOLUME, "mountPath": FOLDER, "readOnly": true }));
    }
    given.env.extend(first_id.map(|id| json!({ "name": pod_env::FIRST_ID, "value": id.to_string() })));
}

/// Once the cluster serves it does without the Secret. Before, the first agent waits for it.
pub(crate) fn volume(secret: &str) -> Value {
    json!({ "name": VOLUME, "secret": { "secretName": secret, "defaultMode": 0o440, "optional": true } })
}
