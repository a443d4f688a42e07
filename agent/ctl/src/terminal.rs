//! Prevents escape sequence injection. A table name or a server's message can contain any character.
//!
//! For table output, the client passes each reply through [`clean_reply`], so no command sees a control character. JSON output
//! keeps the text and escapes it. Messages on stderr go through [`note`] in both formats.

use regent_access::WITHHELD;
use serde_json::Value;

/// The fields that keep line breaks: messages, errors, program output (`said`) and certificates. Elsewhere a line break could
/// forge a table row.
const MULTILINE_FIELDS: [&str; 4] = ["message", "error", "said", "database_ca"];

/// Replaces control characters with spaces.
pub(crate) fn clean_line(text: &str) -> String {
    text.replace(char::is_control, " ")
}

/// Like [`clean_line`], but keeps line breaks.
pub(crate) fn clean_lines(text: &str) -> String {
    text.replace(|c: char| c.is_control() && c != '\n', " ")
}

pub(crate) fn clean_reply(reply: Value) -> Value {
    fn clean(field: &str, value: Value) -> Value {
        match value {
            Value::String(text) if MULTILINE_FIELDS.contains(&field) => clean_lines(&text).into(),
            Value::String(text) => clean_line(&text).into(),
            Value::Array(items) => items.into_iter().map(|item| clean(field, item)).collect(),
            Value::Object(fields) => fields.into_iter().map(|(name, value)| (clean_line(&name), clean(&name, value))).collect(),
            other => other,
        }
    }
    clean("", reply)
}

/// Escapes DEL and the C1 controls, which JSON encoders leave alone.
pub(crate) fn escape_json(encoded: &str) -> String {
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
    eprintln!("{}", clean_lines(text));
}

/// A hint on how to authenticate, if the agent withheld details from `output`.
pub(crate) fn details_hint(output: &str) -> Option<&'static str> {
    output.contains(WITHHELD).then_some(
        "hint: details need valid credentials. Use sudo on a member, or pass --cacert with --token-file or with --cert and --key. \
         kubectl regent needs the right to read the cluster's Secret.",
    )
}
