//! The sessions that the proxies would close in a switchover, or have closed.

use std::time::Duration;

use serde_json::Value;

use crate::client::Client;
use crate::tables;

/// The fields `proxies` and `closed_sessions` of a switchover's result. Null without proxies, or with an older agent.
pub(crate) async fn tally(client: &Client) -> Value {
    let mut tally: Value =
        client.authenticated().with_min_timeout(Duration::from_secs(5)).get("/proxies").await.unwrap_or_default();
    let Some(proxies) = tally["proxies"].as_array().filter(|proxies| !proxies.is_empty()) else { return Value::Null };
    let closed: Option<u64> = proxies.iter().map(|proxy| proxy["closed"].as_u64().filter(|_| proxy["answered"] == true)).sum();
    tally["closed_sessions"] = closed.into();
    tally
}

/// The lines that follow the message of a dry run or a result. Empty without proxies.
pub(crate) fn describe(plan: &Value) -> String {
    plan["proxies"].as_array().into_iter().flatten().map(describe_proxy).collect()
}

fn describe_proxy(proxy: &Value) -> String {
    let (count_field, verdict) = if proxy["closed"].is_null() { ("unmovable", "cannot move") } else { ("closed", "closed") };
    let [name, sessions, count] = ["name", "sessions", count_field].map(|field| sanitized_text(&proxy[field]));
    if proxy["answered"] != true {
        return format!("\nproxy {name}: did not answer, so its sessions may be closed");
    }
    let plural = if sessions == "1" { "" } else { "s" };
    let mut lines = format!("\nproxy {name}: {sessions} session{plural}, {count} {verdict}");
    let row = |session: &Value| ["id", "user", "client", "reason", "detail"].map(|field| sanitized_text(&session[field]));
    let rows: Vec<_> = proxy["listed"].as_array().into_iter().flatten().map(row).collect();
    if !rows.is_empty() {
        lines += &format!("\n{}", tables::plain(["SESSION", "USER", "CLIENT", "REASON", "DETAIL"], &rows));
    }
    match proxy[count_field].as_u64().unwrap_or(0).saturating_sub(rows.len() as u64) {
        0 => lines,
        more => format!("{lines}\n and {more} more"),
    }
}

/// Formats `value` as text. Control characters become spaces, because proxies and their clients control the content.
fn sanitized_text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), |text| text.replace(char::is_control, " "))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn proxies_are_listed_without_control_characters() {
        assert_eq!(describe(&json!({ "dry_run": true })), "");
        let session = json!({ "id": 41, "user": "a\u{1b}[2J", "client": "10.0.0.7:1", "reason": "lock", "detail": "" });
        let web = json!({ "name": "web", "answered": true, "sessions": 9, "unmovable": 3, "listed": [session] });
        let shown = describe(&json!({ "proxies": [web, { "name": "a\nb", "answered": false }] }));
        for part in ["proxy web: 9 sessions, 3 cannot move", "a [2J", "and 2 more", "proxy a b: did not answer"] {
            assert!(shown.contains(part), "{shown}");
        }
    }
}
