//! Builds notification bodies, and signs them as specified by <https://www.standardwebhooks.com>.

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use regent_journal::export::time;
use regent_journal::{Entry, Event};
use regent_node::config::NotificationFormat;
use ring::hmac;
use serde_json::{Value, json};

/// Summaries are truncated, because chat services reject long messages and a rejected one blocks the queue.
const MAX_SUMMARY_CHARS: usize = 1500;

#[derive(Clone, serde::Serialize, serde::Deserialize)]
pub(crate) struct Message {
    /// Stays the same across delivery attempts.
    pub(super) id: String,
    text: String,
    payload: Value,
}

impl Message {
    pub(super) fn from_entry(cluster: &str, entry: &Entry) -> Self {
        let kind = match &entry.event {
            Event::Alert(alert) if alert.firing => "alert.firing",
            Event::Alert(_) => "alert.resolved",
            Event::Promotion(_) => "promotion",
            Event::Restore(_) => "restore",
            _ => "test",
        };
        let (summary, at): (String, _) = (entry.summary.chars().take(MAX_SUMMARY_CHARS).collect(), time(entry.at_ms));
        Self {
            id: format!("msg_{}_{}", entry.seq, URL_SAFE_NO_PAD.encode(format!("{cluster}/{}", entry.member))),
            text: format!("[{cluster}] {summary}\nReported by {} at {at}", entry.member),
            payload: json!({ "type": kind, "timestamp": at, "cluster": cluster, "data": entry }),
        }
    }

    pub(super) fn test_notification(cluster: &str, member: &str, actor: &str, at_ms: u64) -> Self {
        let summary = format!("Test notification, requested by {actor}");
        Self::from_entry(cluster, &Entry { member: member.to_owned(), seq: at_ms, at_ms, summary, event: Event::Other })
    }

    pub(super) fn body(&self, format: NotificationFormat) -> String {
        match format {
            NotificationFormat::Webhook => self.payload.to_string(),
            NotificationFormat::Slack => {
                let text = self.text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
                json!({ "text": text, "mrkdwn": false }).to_string()
            }
        }
    }

    pub(super) fn signature(&self, key: &[u8], now_s: u64, body: &str) -> String {
        let signed = format!("{}.{now_s}.{body}", self.id);
        format!("v1,{}", STANDARD.encode(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), signed.as_bytes())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slack_mention_in_a_member_name_is_escaped() {
        let body = Message::test_notification("shop", "<!channel> & co", "dba", 0).body(NotificationFormat::Slack);
        assert!(body.contains("&lt;!channel&gt; &amp; co"), "{body}");
    }
}
