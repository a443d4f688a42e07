//! The notification targets of a pod. Each is a Secret with the key `url`, and optionally `key` and `ca.crt`.

use std::collections::BTreeSet;

use regent_core::pod_env;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::refusal::Refusal;
use super::variables::InheritedVariables;

pub(crate) const ANNOTATION: &str = "regent.dev/notifications";
pub(crate) const VOLUME: &str = "regent-notifications";
const MOUNT_PATH: &str = "/etc/regent/notifications";

/// A receiver of notifications.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NotificationTarget {
    /// slack for a Slack-compatible incoming webhook, or webhook for signed JSON.
    pub format: NotificationFormat,
    /// Secret with the receiver's `url`, the signing `key` of a webhook, and optionally a `ca.crt` to trust.
    #[schemars(length(max = 63), regex(pattern = r"^[a-z0-9]([-a-z0-9]*[a-z0-9])?$"))]
    pub secret: String,
}

/// The body of a notification.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum NotificationFormat {
    /// A text message.
    Slack,
    /// The journal entry, signed as in Standard Webhooks.
    Webhook,
}

pub(crate) fn parse(value: &str) -> Result<Vec<NotificationTarget>, Refusal> {
    let are_valid = |targets: &Vec<NotificationTarget>| {
        let mut names = BTreeSet::new();
        targets.iter().all(|target| crate::names::is_dns_label(&target.secret) && names.insert(&target.secret))
    };
    serde_json::from_str(value).ok().filter(are_valid).ok_or_else(|| Refusal::BadAnnotation {
        name: ANNOTATION,
        value: value.to_owned(),
        wanted: r#"use a list such as [{"format": "slack", "secret": "on-call"}], with each Secret once and no dot in its name"#
            .to_owned(),
    })
}

/// Tells the agent where the files of each target are.
pub(crate) fn configure(agent: &mut InheritedVariables, targets: &[NotificationTarget]) {
    if targets.is_empty() {
        return;
    }
    let to_json = |NotificationTarget { format, secret }: &NotificationTarget| {
        let file = |key: &str| format!("{MOUNT_PATH}/{secret}/{key}");
        let secret_file = (*format == NotificationFormat::Webhook).then(|| file("key"));
        json!({ "name": secret, "format": format, "url_file": file("url"), "secret_file": secret_file, "ca_file": file("ca.crt") })
    };
    agent
        .env
        .push(json!({ "name": pod_env::NOTIFICATIONS, "value": targets.iter().map(to_json).collect::<Value>().to_string() }));
    agent.mounts.push(json!({ "name": VOLUME, "mountPath": MOUNT_PATH, "readOnly": true }));
}

/// The volume with the targets' Secrets. They are optional, because a missing one must not keep the database from starting.
pub(crate) fn volume(targets: &[NotificationTarget]) -> Option<Value> {
    let source = |NotificationTarget { secret, .. }: &NotificationTarget| {
        let items = ["url", "key", "ca.crt"].map(|key| json!({ "key": key, "path": format!("{secret}/{key}") }));
        json!({ "secret": { "name": secret, "items": items, "optional": true } })
    };
    let sources: Vec<Value> = targets.iter().map(source).collect();
    (!sources.is_empty()).then(|| json!({ "name": VOLUME, "projected": { "defaultMode": 0o440, "sources": sources } }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duplicate_or_malformed_notification_targets_are_refused() {
        let slack = |secret: &str| json!({ "format": "slack", "secret": secret });
        assert!(parse(&json!([slack("a"), slack("b")]).to_string()).is_ok());
        for wrong in [json!([slack("a"), slack("a")]), json!([slack("../a")]), slack("a"), json!([{ "secret": "a" }])] {
            assert!(parse(&wrong.to_string()).is_err(), "{wrong}");
        }
    }
}
