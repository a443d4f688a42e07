//! Removes row values from a server's error message, because even the read-only API role `view` sees it in a member's status.

/// Quoted text after one of these words is kept, because it is an object name. After `error`, it is a nested error message.
const WORDS_BEFORE_NAMES: &str = "collation column constraint database engine error extension file function in index log plugin relation \
                            role schema table tablespace transaction user view";
/// Precedes the only values that servers do not quote.
const UNQUOTED_VALUE_PREFIX: &str = "partition for value";

/// Cuts the message off before its first row value. The end of a value cannot be found reliably, because servers truncate values
/// and do not escape the quotes in them.
pub(crate) fn without_values(message: &str) -> String {
    let message = &regent_core::Reason::escape(message);
    let quoted = message.match_indices(['\'', '"']).map(|(at, _)| at).find(|at| quote_starts_value(&message[..*at]));
    let bare = message.find(UNQUOTED_VALUE_PREFIX).map(|at| at + UNQUOTED_VALUE_PREFIX.len());
    match quoted.into_iter().chain(bare).min() {
        Some(end) => format!("{} … (see the log)", message[..end].trim_end()),
        None => message.to_owned(),
    }
}

fn quote_starts_value(preceding_text: &str) -> bool {
    let word = preceding_text.trim_end_matches([' ', ':']).rsplit([' ', '\'']).next().unwrap_or_default();
    let opens = preceding_text.is_empty() || preceding_text.ends_with([' ', '(', ',', '=']);
    opens && !WORDS_BEFORE_NAMES.split(' ').any(|known| known.eq_ignore_ascii_case(word))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_redaction_keeps_object_names_and_removes_row_values() {
        for (kept, removed) in [
            ("Worker 1 failed executing transaction 'u:5'; Duplicate entry", "'O'Brien' for key 'PRIMARY'"),
            ("Error 'Table 'a.t' doesn't exist' on query. Default database: 'a'. Query:", "'UPDATE t SET pin = 1234'"),
            ("Error 'Incorrect integer value:", "'é' for column 'n''"),
            ("Table has no partition for value", "1234"),
            ("invalid input syntax for type integer:", "\"x\""),
        ] {
            assert_eq!(without_values(&format!("{kept} {removed}")), format!("{kept} … (see the log)"));
        }
        for harmless in ["", "Can't find record in 't'", "new row for relation \"t\" violates check constraint \"c\""] {
            assert_eq!(without_values(harmless), harmless);
        }
    }
}
