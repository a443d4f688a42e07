//! Removes secrets from the text in a support bundle.
//!
//! The API serves no credentials, but a message can quote a database server, an object store or an API client. The end of such a
//! quotation cannot be found reliably, because servers truncate values and do not escape them. So everything from the start of
//! the quotation to the end of the message is removed.

use std::sync::LazyLock;

use regex::Regex;
use serde_json::Value;

const PLACEHOLDER: &str = "[redacted]";

/// Matches the text to redact. A match of the first capture group is harmless and is kept.
static SENSITIVE: LazyLock<Regex> = LazyLock::new(|| {
    let pattern = r#"(?xs)
        ( \w\w's(?:\s|$) )                                          # an apostrophe, not a quotation
      | (?: https?://[^\s"]+ | \w+://\S*[@?]\S* )                   # webhooks, and URLs with credentials
      | (?: ' | [\s(\[{,:\\]" | ^" | \$\w*\$ | » | «                # quoted values
          | \b(?: SELECT|INSERT|UPDATE|DELETE|REPLACE|CREATE|ALTER|GRANT|CALL|COPY )\s
          | \b(?: ERROR|WARNING|NOTICE|LOG|DETAIL|HINT|CONTEXT|STATEMENT|QUERY|Query ):
          | \)=\( | <\?xml | <Error | -----BEGIN | AGE-SECRET-KEY | \bA[KS]IA[A-Z0-9]{12}
          | (?i: (?: password|secret|token|credential|signature|key|key_id )\s*= | \bbearer\s )
          | \n
        ) .*"#;
    Regex::new(pattern).expect("a valid pattern")
});

/// Matches the first line of an agent log entry, text or JSON. Excludes levels below INFO, where libraries log statements and
/// requests.
static LOG_ENTRY: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r#"^(\{"timestamp":")?[-\d]{10}T[\d:.]+Z( +|","level":")(INFO|WARN|ERROR)\b"#).expect("a valid pattern")
});

pub(super) fn text(text: &str) -> String {
    SENSITIVE
        .replace_all(text, |found: &regex::Captures<'_>| found.get(1).map_or(PLACEHOLDER, |kept| kept.as_str()).to_owned())
        .into()
}

pub(super) fn json(value: Value) -> Value {
    match value {
        Value::String(string) => text(&string).into(),
        Value::Array(items) => items.into_iter().map(json).collect(),
        Value::Object(fields) => fields.into_iter().map(|(name, value)| (name, json(value))).collect(),
        other => other,
    }
}

pub(super) fn log<'a>(lines: impl Iterator<Item = &'a str>) -> String {
    let clean = |line| serde_json::from_str(line).map_or_else(|_| text(line), |entry| json(entry).to_string()) + "\n";
    lines.filter(|line| LOG_ENTRY.is_match(line)).map(clean).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quoted_data_and_credentials_are_removed() {
        for message in [
            "Duplicate entry 'O'Brien hunter2' for key",
            "Duplicate entry 's hunter2",
            "value _binary'hunter2'",
            r#"invalid input syntax for type integer: "hunter2""#,
            r#"error="near \"hunter2\"""#,
            "Key (card)=(hunter2) already exists",
            "DETAIL:  Failing row contains (1, hunter2)",
            "do $x$ hunter2 $x$",
            "UPDATE t SET pin = hunter2",
            "host=db1 password=hunter2",
            "aws_access_key_id = hunter2",
            "Authorization: Bearer hunter2",
            "cannot reach https://hunter2.example/hunter2",
            "s3://key:a/hunter2@bucket",
            "403: <Error><AWSAccessKeyId>hunter2</AWSAccessKeyId>",
            "-----BEGIN PRIVATE KEY----- hunter2",
            "the server's last output:\nhunter2",
        ] {
            assert!(!text(message).contains("hunter2"), "{message}");
        }
    }

    #[test]
    fn log_redaction_keeps_plain_entries_and_drops_continuation_and_debug_lines() {
        let plain = r#"2026-01-01T00:00:00.1Z  WARN The primary's lease expired reason="timeout" store=s3://backups/shop"#;
        let structured = r#"{"timestamp":"2026-01-01T00:00:00.1Z","level":"INFO","fields":{"error":"entry 'hunter2'"}}"#;
        let kept = log([plain, "hunter2", "2026-01-01T00:00:00.1Z DEBUG hunter2", structured].into_iter());
        assert!(kept.starts_with(plain) && kept.contains("entry [redacted]") && !kept.contains("hunter2"), "{kept}");
    }
}
