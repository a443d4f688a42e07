//! Online migration: the user's Secret with the address and admin credentials of the source server.

use regent_core::pod_env;
use serde_json::{Value, json};

use super::variables::InheritedVariables;

/// Annotation: the Secret with the keys `from`, `login`, `password` and optionally `ca.crt`, `closed-by-hand` and `logical`.
pub(crate) const SECRET: &str = "regent.dev/move-in-secret";
/// Annotation: the first member's ID. It is also the server ID, so it must differ from the source server's, which is often 1.
pub(crate) const FIRST_MEMBER_ID: &str = "regent.dev/first-id";
/// Volume with the Secret.
pub(crate) const VOLUME: &str = "regent-move-in";
const MOUNT_PATH: &str = "/etc/regent/move-in";

/// Passes the Secret and the first member's ID to the agent.
pub(crate) fn configure(agent: &mut InheritedVariables, secret: Option<&str>, first_id: Option<u32>) {
    if secret.is_some() {
        agent.env.push(json!({ "name": pod_env::MOVE_IN, "value": MOUNT_PATH }));
        agent.mounts.push(json!({ "name": VOLUME, "mountPath": MOUNT_PATH, "readOnly": true }));
    }
    agent.env.extend(first_id.map(|id| json!({ "name": pod_env::FIRST_ID, "value": id.to_string() })));
}

/// The volume with the source server's Secret. The Secret is optional, because it is not needed after the cutover. If it is
/// missing before then, the first member's agent waits for it.
pub(crate) fn volume(secret: &str) -> Value {
    json!({ "name": VOLUME, "secret": { "secretName": secret, "defaultMode": 0o440, "optional": true } })
}
