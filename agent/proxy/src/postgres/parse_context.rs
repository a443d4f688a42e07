//! Determines whether a prepared statement would mean the same if it were prepared again now.
//!
//! When the server parses a statement, it converts literals under the settings of that moment. For an array or row literal, it
//! also runs the check constraints of domains, as the current role. The server reports changes of some settings after each
//! `Sync`. For the settings that it does not report, the proxy counts any assignment as a change.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hasher as _};
use std::sync::LazyLock;

use regex::bytes::Regex;

use super::scan::pattern;

// Groups of settings that affect parsing, as bits.
const DATE_FORMAT: u8 = 1;
const ENCODING: u8 = 1 << 1;
const OTHER: u8 = 1 << 2;
const ROLE: u8 = 1 << 3;
const SEARCH_PATH: u8 = 1 << 4;
/// Not a setting: stands for the current time, on which a literal such as `'now'` depends.
const CLOCK: u8 = 1 << 5;
/// Stands for every group assigned so far, which `RESET ALL` changes.
const RESET_ALL: u8 = 1 << 6;
/// The groups whose changes the server does not report.
const UNREPORTED: u8 = OTHER | ROLE | SEARCH_PATH;
/// These settings decide which code runs, and with whose privileges.
pub(super) const PRIVILEGES: u8 = ROLE | SEARCH_PATH;

const PREPARE_HASHES_MAX: usize = 4096;

/// Statements that the server does not analyze until they run.
static UTILITY: LazyLock<Regex> = LazyLock::new(|| pattern(r"\A \s* (?:set|reset|show|begin|commit|rollback)\b"));
static QUOTED: LazyLock<Regex> = LazyLock::new(|| pattern(r#"'[^']*' | "[^"]*" | --[^\n\r]* | /\*.*?\*/"#));
/// Matches SQL that is assumed to depend on every group of settings. Escapes, dollar quotes and nested comments match because
/// they can mislead [`QUOTED`]. JSON functions match because they can return a domain.
static AMBIGUOUS: LazyLock<Regex> = LazyLock::new(|| {
    pattern(r"\\ | u&' | \$(?:[a-z_\x80-\xff][\w\x80-\xff]*)?\$ | /\*(?:[^*]|\*+[^*/])*/\* | \bjson_(?:value|query|table)\b")
});
static RELATIVE_TIME: LazyLock<Regex> =
    LazyLock::new(|| pattern(r#"['${\[(,"] [\s\d:]* (?:now|today|tomorrow|yesterday) [\s\d:]* ['$}\]),"]"#));

/// Tracks which settings a session's prepared statements depend on, and which have changed. Each `u8` field is a bit set of
/// setting groups.
#[derive(Default)]
pub(super) struct ParseContext {
    /// The groups that named statements depend on. `changed_groups` has those that changed after parsing.
    needed_groups: u8,
    changed_groups: u8,
    changed_since_unnamed_parse: u8,
    /// The groups that statements parsed in this round depend on. A round lasts until the server has replied to every request.
    /// The server does not report a change that is undone within a round.
    needed_in_round: u8,
    assigned_in_round: u8,
    /// The groups that pipelined statements depend on: statements parsed after another one had executed in the same round.
    needed_in_pipeline: u8,
    /// The groups assigned in this transaction, whose end may undo the assignments.
    assigned_in_transaction: u8,
    assigned_ever: u8,
    /// The groups that prepared statements assign, which `EXECUTE` may do at any time.
    assigned_by_prepared: u8,
    has_executed_in_round: bool,
    /// Hashes of the client's `PREPARE` queries. Any other `PREPARE` ran in a function, with unknown settings and privileges.
    prepare_hashes: BTreeSet<u64>,
}

/// The group of a setting, or 0. `name` may be the first word of a special form, such as `SET TIME ZONE`.
pub(super) fn group_of(name: &[u8]) -> u8 {
    match &name.to_ascii_lowercase()[..] {
        b"timezone" | b"time" | b"datestyle" | b"intervalstyle" => DATE_FORMAT,
        b"client_encoding" | b"names" | b"standard_conforming_strings" => ENCODING,
        b"array_nulls" | b"transform_null_equals" | b"lc_monetary" | b"timezone_abbreviations" | b"xmloption" | b"xml" => OTHER,
        b"role" | b"session_authorization" | b"authorization" | b"is_superuser" => ROLE,
        b"search_path" | b"schema" => SEARCH_PATH,
        b"all" => RESET_ALL,
        _ => 0,
    }
}

fn needed_groups(sql: &[u8]) -> u8 {
    if UTILITY.is_match(sql) {
        return if sql.is_ascii() && !sql.contains(&b'\\') { 0 } else { ENCODING };
    }
    let mut groups = OTHER | if sql.is_ascii() { 0 } else { ENCODING };
    if AMBIGUOUS.is_match(sql) {
        return groups | DATE_FORMAT | ENCODING | PRIVILEGES | if RELATIVE_TIME.is_match(sql) { CLOCK } else { 0 };
    }
    for literal in QUOTED.find_iter(sql).map(|found| found.as_bytes()).filter(|found| found[0] == b'\'') {
        groups |= if literal.iter().any(u8::is_ascii_digit) { DATE_FORMAT } else { 0 };
        groups |= if literal.iter().any(|byte| b"{([".contains(byte)) { PRIVILEGES } else { 0 };
        groups |= if RELATIVE_TIME.is_match(literal) { CLOCK } else { 0 };
    }
    groups
}

fn hash(sql: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(sql);
    hasher.finish()
}

impl ParseContext {
    pub(super) fn on_named_parse(&mut self, sql: &[u8], is_whole: bool) {
        let groups = if is_whole { needed_groups(sql) } else { u8::MAX };
        self.needed_groups |= groups;
        self.needed_in_round |= groups;
        self.needed_in_pipeline |= if self.has_executed_in_round { groups } else { 0 };
    }

    pub(super) fn on_unnamed_parse(&mut self) {
        self.changed_since_unnamed_parse = if self.has_executed_in_round { DATE_FORMAT | ENCODING } else { 0 };
    }

    /// Records a query that may be a `PREPARE` whose statement assigns `groups`.
    pub(super) fn on_prepare(&mut self, sql: &[u8], groups: u8) {
        self.on_named_parse(sql, true);
        self.assigned_by_prepared |= groups;
        if self.prepare_hashes.len() < PREPARE_HASHES_MAX {
            self.prepare_hashes.insert(hash(sql));
        }
    }

    pub(super) fn on_execute(&mut self, assigned: u8) {
        let groups = assigned | if assigned & RESET_ALL == 0 { 0 } else { self.assigned_ever & !ROLE };
        self.assigned_in_round |= groups;
        self.assigned_in_transaction |= groups;
        self.assigned_ever |= groups;
        self.has_executed_in_round = true;
    }

    pub(super) fn mark_changed(&mut self, groups: u8) {
        self.changed_groups |= groups & self.needed_groups;
        self.changed_since_unnamed_parse |= groups;
    }

    pub(super) fn on_deallocate_all(&mut self) {
        self.needed_groups = self.needed_in_round;
        self.changed_groups &= self.needed_groups;
    }

    pub(super) fn end_round(&mut self, in_transaction: bool) {
        self.changed_groups |= self.assigned_in_round & self.needed_in_round;
        self.mark_changed((self.assigned_in_transaction | self.assigned_by_prepared) & UNREPORTED);
        (self.assigned_in_round, self.needed_in_round, self.has_executed_in_round) = (0, 0, false);
        if !in_transaction {
            self.assigned_in_transaction = 0;
        }
    }

    /// Whether `name` affects parsing and the proxy saw no assignment to it. Call it only for a setting that the session has set.
    pub(super) fn has_missed_assignment(&self, name: &[u8]) -> bool {
        group_of(name) & OTHER & !self.assigned_ever != 0
    }

    pub(super) fn has_seen_prepare(&self, prepare: &[u8]) -> bool {
        self.prepare_hashes.contains(&hash(prepare))
    }

    /// Like [`Self::is_unchanged`] for a named statement, in the middle of a round. The server has not yet reported what the
    /// round's functions have assigned.
    pub(super) fn is_unchanged_now(&self, sql: &[u8], by_functions: u8, has_domains: bool) -> bool {
        let unreported = if self.has_executed_in_round { (by_functions | self.assigned_by_prepared) & !UNREPORTED } else { 0 };
        needed_groups(sql) & unreported == 0 && self.is_unchanged(sql, true, by_functions, has_domains)
    }

    /// Whether `sql` would parse the same now. `by_functions` has the groups that functions may have assigned at any time.
    /// Without domains, parsing runs no user code, so the groups in [`PRIVILEGES`] normally do not matter.
    pub(super) fn is_unchanged(&self, sql: &[u8], is_named: bool, by_functions: u8, has_domains: bool) -> bool {
        let changed = self.assigned_in_round | if is_named { self.changed_groups } else { self.changed_since_unnamed_parse };
        let suspected = changed | (by_functions | self.assigned_by_prepared) & (UNREPORTED | self.needed_in_pipeline);
        let harmless = if has_domains { 0 } else { PRIVILEGES };
        // A known change of role always counts, because a domain could still be created.
        needed_groups(sql) & (suspected & !harmless | changed & ROLE | CLOCK) == 0
    }
}
