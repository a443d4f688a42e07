//! Records the effects of a session's requests on state that the server cannot list.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Buf as _;

use super::custom_settings::{Access, ReadableSettings, SettingNames};
use super::parse_context::ParseContext;
use super::scan::Findings;
use crate::error::Cause;
use crate::tracker::is_begin;

const STATEMENTS_MAX: usize = 256;

#[derive(Default)]
pub(super) struct Ledger {
    pub(super) names: SettingNames,
    pub(super) parse_context: ParseContext,
    pub(super) seeds_random: bool,
    pub(super) reads_sequence: bool,
    /// Some session of this proxy has read a sequence's last value. PHP opens a session for each request, so a session's own
    /// past tells too little.
    pub(super) any_reads_sequence: Arc<AtomicBool>,
    /// The last request has read a sequence's last value.
    pub(super) has_just_read_sequence: bool,
    pub(super) catches_sequence_error: bool,
    pub(super) has_moved: bool,
    readable_settings: Option<ReadableSettings>,
    /// The prepared statements, by name, that access a setting, read a sequence or begin a transaction.
    statements: BTreeMap<Vec<u8>, Statement>,
}

#[derive(Default)]
pub(super) struct Statement {
    pub(super) reads_sequence: bool,
    pub(super) is_begin: bool,
    parameters: BTreeSet<(u16, Access)>,
    changed_setting_groups: u8,
}

/// Moving to a new primary can lose session state. A method that records a request fails if that request could get a wrong result
/// because of the lost state.
impl Ledger {
    pub(super) fn on_moved(&mut self, readable: Option<&ReadableSettings>) {
        self.has_moved = true;
        if let Some(later) = readable {
            self.readable_settings.get_or_insert_with(|| later.clone()).intersect(later);
        }
    }

    pub(super) fn query(&mut self, sql: &[u8], is_whole: bool) -> Result<(), Cause> {
        let findings = self.scan(sql, is_whole).with_unknown_parameters();
        self.has_just_read_sequence = findings.reads_sequence;
        self.parse_context.on_execute(findings.changed_setting_groups);
        self.record(&findings)
    }

    pub(super) fn parse(&mut self, name: &[u8], sql: &[u8], is_whole: bool) -> Result<(), Cause> {
        if name.is_empty() {
            self.close(name);
            self.parse_context.on_unnamed_parse();
        } else {
            self.parse_context.on_named_parse(sql, is_whole);
        }
        let mut findings = self.scan(sql, is_whole);
        // These must leave room for the statements that access settings.
        let guides_drain = self.statements.len() < STATEMENTS_MAX / 2 && (findings.reads_sequence || is_begin(sql));
        if self.statements.len() >= STATEMENTS_MAX {
            findings = findings.with_unknown_parameters();
            self.parse_context.on_prepare(b"", findings.changed_setting_groups);
        } else if findings.changed_setting_groups != 0 || !findings.parameters.is_empty() || guides_drain {
            // Merge with any existing entry, because the server keeps the older statement if the name is taken.
            let statement = self.statements.entry(name.to_vec()).or_default();
            statement.parameters.append(&mut findings.parameters);
            statement.changed_setting_groups |= findings.changed_setting_groups;
            (statement.reads_sequence, statement.is_begin) = (findings.reads_sequence, is_begin(sql));
        }
        self.record(&findings)
    }

    pub(super) fn bind(&mut self, statement: &[u8], rest: &[u8]) -> Result<(), Cause> {
        if let Some(readable) = &self.readable_settings {
            // Scan the parameter values too, because a function may run one as SQL.
            if !bind_values(rest).all(|value| readable.allows(&Findings::of(value, false).with_unknown_parameters().names)) {
                return Err(Cause::ComputedSetting);
            }
        }
        self.has_just_read_sequence = self.statement(statement).is_some_and(|statement| statement.reads_sequence);
        let Some(Statement { parameters, changed_setting_groups, .. }) = self.statements.get(statement) else {
            self.parse_context.on_execute(0);
            return Ok(());
        };
        let (mut findings, values): (_, Vec<_>) = (Findings::default(), bind_values(rest).collect());
        for (number, access) in parameters {
            match usize::from(*number).checked_sub(1).and_then(|index| values.get(index)) {
                Some(name) => findings.add(*access, name),
                None => findings.names.add_computed(*access, b""),
            }
        }
        self.parse_context.on_execute(changed_setting_groups | findings.changed_setting_groups);
        self.record(&findings)
    }

    pub(super) fn function_call(&mut self, mut body: &[u8]) -> Result<(), Cause> {
        const SET_CONFIG: u32 = 2078;
        const CURRENT_SETTING: [u32; 2] = [2077, 3294];
        match body.try_get_u32() {
            Ok(SET_CONFIG) => self.query(b"set_config(?)", true),
            Ok(oid) if CURRENT_SETTING.contains(&oid) => self.query(b"current_setting(?)", true),
            _ => self.query(b"", true),
        }
    }

    pub(super) fn statement(&self, name: &[u8]) -> Option<&Statement> {
        self.statements.get(name)
    }

    pub(super) fn close(&mut self, statement: &[u8]) {
        self.statements.remove(statement);
    }

    fn scan(&mut self, sql: &[u8], is_whole: bool) -> Findings {
        let mut findings = Findings::of(sql, false);
        findings.names.has_hidden_writes |= findings.has_procedural_code && !is_whole;
        if findings.has_prepare {
            self.parse_context.on_prepare(sql, findings.changed_setting_groups);
        }
        findings
    }

    fn record(&mut self, findings: &Findings) -> Result<(), Cause> {
        if self.readable_settings.as_ref().is_some_and(|readable| !readable.allows(&findings.names)) {
            return Err(Cause::ComputedSetting);
        }
        if self.has_moved && findings.catches_sequence_error {
            return Err(Cause::PreviousResult);
        }
        self.names.merge(&findings.names);
        self.seeds_random |= findings.seeds_random;
        if findings.reads_sequence && !std::mem::replace(&mut self.reads_sequence, true) {
            self.any_reads_sequence.store(true, Relaxed);
        }
        self.catches_sequence_error |= findings.catches_sequence_error;
        Ok(())
    }
}

/// The parameter values of a `Bind`, up to the first truncated one.
fn bind_values(mut bind: &[u8]) -> impl Iterator<Item = &[u8]> {
    let formats = usize::from(bind.try_get_u16().unwrap_or_default());
    let count = bind.split_off(..2 * formats).and_then(|_| bind.try_get_u16().ok()).unwrap_or_default();
    (0..count).map_while(move |_| {
        // NULL has the length -1.
        let length = usize::try_from(bind.try_get_i32().ok()?).unwrap_or(0);
        bind.split_off(..length)
    })
}
