//! Scans the body of one stored program for effects on session state and for the names it references.
//!
//! MySQL's catalog drops the escapes in string literals, so their ends cannot be found. Words in strings therefore count too.

use std::collections::HashMap;

use super::{
    FOUND_ROWS, KEEPS_STATE, NameKey, PREPARE_VARIABLES, ROW_COUNT, SEQUENCE_VALUE, SETS_PREPARE_VARIABLE, SETS_TIME_ZONE,
    SETS_TRANSACTION, WARNINGS, is_word,
};

#[derive(Default)]
pub(super) struct Findings {
    pub(super) effects: u16,
    /// Each name, and which of its effects would reach the program's caller.
    pub(super) names: HashMap<NameKey, u16>,
    pub(super) has_dynamic_sql: bool,
    /// The caller's results, such as `ROW_COUNT()`, that the program has overwritten on every path to this point.
    overwritten_results: u16,
}

pub(super) fn scan(body: &str) -> Findings {
    let (body, mut findings) = (body.to_ascii_lowercase(), Findings::default());
    let lines = body.lines().filter(|line| !line.trim_start().starts_with("-- ") && !line.trim_start().starts_with('#'));
    let tokens: Vec<_> = lines
        .flat_map(|line| line.as_bytes().chunk_by(|left, right| is_word(*left) && is_word(*right)))
        .filter_map(|token| str::from_utf8(token).ok())
        .filter(|token| !matches!(token.trim_ascii(), "" | "`" | "\""))
        .collect();
    let mut statements = tokens.split(|token| *token == ";").peekable();
    while let Some(statement) = statements.next() {
        let begins_next = statements.peek().is_some_and(|next| next.starts_with(&["start", "transaction"]));
        findings.effects |= findings.scan_statement(statement) & if begins_next { !SETS_TRANSACTION } else { u16::MAX };
    }
    findings
}

impl Findings {
    /// Returns the effects of the tokens between two semicolons.
    fn scan_statement(&mut self, tokens: &[&str]) -> u16 {
        let (mut effects, mut replaces, mut previous, mut calls) = (0, 0, "", false);
        let is_diagnostics = tokens.contains(&"diagnostics");
        for (index, &token) in tokens.iter().enumerate() {
            let next = tokens.get(index + 1).copied().unwrap_or_default();
            let is_first = matches!(previous, "" | "begin" | "then" | "else" | "do" | "loop" | "repeat");
            match token {
                "end" | "else" | "elseif" | "elsif" | "when" | "until" | "goto" => self.overwritten_results = 0,
                "handler" if next == "for" => self.overwritten_results = ROW_COUNT | WARNINGS,
                "insert" | "update" | "delete" | "replace" if is_first && next != "(" => replaces = ROW_COUNT | WARNINGS,
                "select" if is_first => replaces = ROW_COUNT | FOUND_ROWS,
                "row_count" if is_diagnostics => effects |= ROW_COUNT & !self.overwritten_results,
                "time_zone" | "role" if replaces & WARNINGS != 0 => {}
                "execute" => self.has_dynamic_sql = true,
                "call" => calls = true,
                _ => effects |= effect(previous, token, next) & !self.overwritten_results,
            }
            if token.bytes().all(is_word) {
                let key = NameKey::new(token.as_bytes());
                // In Oracle mode, a procedure is called by its bare name.
                let may_call = calls || matches!(next, "(" | "") && (is_first || matches!(previous, "." | "/"));
                for key in std::iter::once(key).chain(may_call.then(|| key.of_procedure())) {
                    *self.names.entry(key).or_default() |= !self.overwritten_results;
                }
            }
            previous = token;
        }
        let ends_handler = tokens.iter().rfind(|token| matches!(**token, "handler" | "begin")) == Some(&"handler");
        self.overwritten_results = if ends_handler { 0 } else { self.overwritten_results | replaces };
        effects
    }
}

/// The effect of `token`, given the tokens before and after it. `/`, `-` and `#` match in place of an expected neighbour, because
/// they may start or end a comment that stands between `token` and that neighbour.
fn effect(previous: &str, token: &str, next: &str) -> u16 {
    match (previous, token, next) {
        (_, "row_count", "(" | "/" | "-" | "#") | ("%", "rowcount", _) => ROW_COUNT,
        (_, "found_rows", "(" | "/" | "-" | "#") => FOUND_ROWS,
        ("get" | "current" | "/", "diagnostics", _)
        | ("@" | ".", "warning_count" | "error_count", _)
        | ("show" | ")" | "/", "warnings" | "errors", _) => WARNINGS,
        (_, "lastval", _) | (".", "currval", _) | ("previous" | "/", "value", "for") => SEQUENCE_VALUE,
        ("set" | "/", "transaction", _)
        | ("@", "transaction_isolation" | "transaction_read_only" | "tx_isolation" | "tx_read_only", "=" | ":") => {
            SETS_TRANSACTION
        }
        (_, "rand_seed1" | "rand_seed2" | "gtid_next" | "gtid_seq_no" | "pseudo_thread_id", "=" | ":")
        | ("set", "resource", "group")
        | ("lock", "instance", _) => KEEPS_STATE,
        ("set" | "session" | "local" | "@" | "." | "," | "/", "time_zone", "=" | ":") => SETS_TIME_ZONE,
        ("set", "role", next) if next != "=" => SETS_PREPARE_VARIABLE,
        (_, _, "=" | ":") if PREPARE_VARIABLES.contains(&token) => SETS_PREPARE_VARIABLE,
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_program_scan_reports_only_effects_visible_to_the_caller() {
        for (body, effects) in [
            ("SELECT ROW_COUNT()", ROW_COUNT),
            ("BEGIN UPDATE t SET a = 1; SELECT ROW_COUNT(), FOUND_ROWS(); END", FOUND_ROWS),
            ("BEGIN IF a THEN DELETE FROM t; END IF; RETURN ROW_COUNT(); END", ROW_COUNT),
            ("BEGIN DECLARE row_count int; DECLARE EXIT HANDLER FOR 1062 BEGIN ROLLBACK; SHOW ERRORS; END; END", 0),
            ("BEGIN DECLARE EXIT HANDLER FOR 1062 DELETE FROM t; GET DIAGNOSTICS n = ROW_COUNT; END", ROW_COUNT | WARNINGS),
            ("RETURN CONCAT('it's', LASTVAL(s))", SEQUENCE_VALUE),
            ("SET TRANSACTION READ ONLY", SETS_TRANSACTION),
            ("BEGIN SET TRANSACTION READ ONLY; START TRANSACTION; COMMIT; END", 0),
        ] {
            assert_eq!(scan(body).effects, effects, "{body}");
        }
    }
}
