//! The user's Secret with the server's certificate. The agent has the server reload it after a renewal.

use regent_core::pod_env::SERVER_TLS_DIR;
use serde_json::{Value, json};

/// Annotation: the Secret with the keys `tls.crt` and `tls.key`.
pub(crate) const SECRET: &str = "regent.dev/tls-secret";
pub(super) const VOLUME: &str = "regent-server-tls";

pub(super) fn mount() -> Value {
    json!({ "name": VOLUME, "mountPath": SERVER_TLS_DIR, "readOnly": true })
}

/// PostgreSQL accepts a key that belongs to root and that only its group can read.
pub(super) fn volume(secret: &str) -> Value {
    json!({ "name": VOLUME, "secret": { "secretName": secret, "defaultMode": 0o440 } })
}
