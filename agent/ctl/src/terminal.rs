//! Prevents escape sequence injection. A table name or a server's message can contain any character.
//!
//! For table output, the client passes each reply through [`clean_reply`], so no command sees a control character. JSON output
//! keeps the text and escapes it. Messages on stderr go through [`note`] in both formats.

use regent_access::WITHHELD;
use serde_json::Value;

/// Plans, program output and certificates. A line break in any other field could forge a row.
const MULTILINE: [&str; 4] = ["message", "error", "said", "database_ca"];

/// Replaces control characters with spaces.
pub(crate) fn line(text: &str) -> String {
    text.replace(char::is_control, " ")
}

/// Like [`line()`], but keeps line breaks.
pub(crate) fn lines(text: &str) -> String {
    text.replace(|c: char| c.is_control() && c != '\n', " ")
}

pub(crate) fn clean_reply(reply: Value) -> Value {
    fn clean(field: &str, value: Value) -> Value {
        match value {
            Value::String(text) if MULTILINE.contains(&field) => lines(&text).into(),
            Value::String(text) => line(&text).into(),
            Value::Array(items) => items.into_iter().map(|item| clean(field, item)).collect(),
            Value::Object(fields) => fields.into_iter().map(|(name, value)| (line(&name), clean(&name, value))).collect(),
            other => other,
        }
    }
    clean("", reply)
}

/// Escapes DEL and the C1 controls, which JSON encoders leave alone.
pub(crate) fn json(encoded: &str) -> String {
    let mut escaped = String::with_capacity(encoded.len());
    for c in encoded.chars() {
        match c {
            '\u{7f}'..='\u{9f}' => escaped += &format!("\\u{:04x}", u32::from(c)),
            _ => escaped.push(c),
        }
    }
    escaped
}

/// Prints a line to stderr.
#[expect(clippy::print_stderr, reason = "the text is filtered")]
pub(crate) fn note(text: &str) {
    eprintln!("{}", lines(text));
}

/// How to see the details, if `output` lacks any.
pub(crate) fn details_hint(output: &str) -> Option<&'static str> {
    output.contains(WITHHELD).then_some(
        "hint: details need valid credentials. Use sudo on a member, or pass --cacert with --token-file or with --cert and --key. \
         kubectl regent needs the right to read the cluster's Secret.",
    )
}
