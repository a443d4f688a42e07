//! What the stored programs of MySQL and MariaDB can do with session state that the server does not report.
//!
//! An account can run programs whose definitions it may not read, so an agent summarizes them. The summary has hashes of names
//! and no text. Names are not qualified by database, which can only overestimate effects.

mod body;

use std::collections::{BTreeMap, HashMap, HashSet};

use serde::{Deserialize, Serialize};

/// Reads `ROW_COUNT()` of an earlier statement.
pub const ROW_COUNT: u16 = 1;
/// Reads `FOUND_ROWS()` of an earlier statement.
pub const FOUND_ROWS: u16 = 1 << 1;
/// Reads the warnings of an earlier statement.
pub const WARNINGS: u16 = 1 << 2;
/// Reads `LASTVAL()`.
pub const SEQUENCE_VALUE: u16 = 1 << 3;
/// Gives `LASTVAL()` a value.
pub const USES_SEQUENCE: u16 = 1 << 4;
/// Leaves a `SET TRANSACTION` for the caller's next transaction.
pub const SETS_TRANSACTION: u16 = 1 << 5;
/// Changes the role, or one of [`PREPARE_VARIABLES`].
pub const SETS_PREPARE_VARIABLE: u16 = 1 << 6;
/// Keeps state that cannot be read, such as the variables of a package.
pub const KEEPS_STATE: u16 = 1 << 7;
/// Assigns `time_zone`.
pub const SETS_TIME_ZONE: u16 = 1 << 8;
/// All effects that unknown dynamic SQL can have without calling a stored program.
pub const DYNAMIC_SQL_EFFECTS: u16 = !(USES_SEQUENCE | KEEPS_STATE);

/// Variables whose values a statement keeps from when it was prepared. `sql_mode` and the character set are not listed, because
/// the server restores them when a program returns.
pub const PREPARE_VARIABLES: &[&str] = &[
    "character_set_collations",
    "default_collation_for_utf8mb4",
    "default_week_format",
    "div_precision_increment",
    "lc_time_names",
    "old_mode",
];

/// Bounds the memory for references between programs. A program beyond it counts as unknown.
const REFERENCES_MAX: usize = 500_000;

/// The hash of a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct NameKey(u64);

/// An object in the server's catalog.
#[derive(Clone, Debug)]
pub struct Definition {
    kind: String,
    name: String,
    body: Option<String>,
}

/// The effects that a statement can have by naming an object, including the effects of objects that it references.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct StoredPrograms {
    effects: BTreeMap<NameKey, u16>,
}

impl NameKey {
    /// Hashes only the first word. All non-ASCII words share one key, because their bytes depend on the character set.
    pub fn new(name: &[u8]) -> Self {
        let word = name.split(|byte| !is_word(*byte)).find(|word| !word.is_empty()).filter(|word| word.is_ascii());
        // FNV-1a. Unlike the standard library's hash, it is the same in every release.
        let step = |hash: u64, byte: &u8| (hash ^ u64::from(byte.to_ascii_lowercase())).wrapping_mul(0x0100_0000_01b3);
        Self(word.unwrap_or_default().iter().fold(0xcbf2_9ce4_8422_2325, step) << 1)
    }

    /// The key of the procedure with this name. Procedures have separate keys, so that a column is never mistaken for a
    /// procedure.
    #[must_use]
    pub fn of_procedure(self) -> Self {
        Self(self.0 | 1)
    }

    /// Whether this comes from [`Self::of_procedure`].
    pub fn is_procedure(self) -> bool {
        self == self.of_procedure()
    }
}

impl Definition {
    /// `kind` is the catalog's type, such as `PROCEDURE`. For a trigger or a column default, `name` is the table's name. `body`
    /// is `None` if it is unknown. A program with an unknown body is assumed to have every possible effect.
    pub fn new(kind: &str, name: &str, body: Option<&str>) -> Self {
        Self { kind: kind.to_owned(), name: name.to_owned(), body: body.map(str::to_owned) }
    }

    fn key(&self) -> NameKey {
        let key = NameKey::new(self.name.as_bytes());
        if self.kind == "PROCEDURE" { key.of_procedure() } else { key }
    }
}

impl StoredPrograms {
    /// Computes each name's direct and transitive effects, in time linear in the size of the definitions.
    pub fn summarize(definitions: &[Definition]) -> Self {
        let mut callers: HashMap<NameKey, Vec<(NameKey, u16)>> = HashMap::new();
        let (mut pending, mut dynamic) = (Vec::new(), Vec::new());
        let (defined, mut references) = (definitions.iter().map(Definition::key).collect::<HashSet<_>>(), 0);
        for definition @ Definition { kind, body, .. } in definitions {
            let (key, is_procedure) = (definition.key(), kind == "PROCEDURE");
            let mut findings = body::scan(body.as_deref().unwrap_or_default());
            findings.names.retain(|name, _| defined.contains(name));
            references += findings.names.len();
            if references > REFERENCES_MAX {
                findings.names.clear();
                dynamic.push(key);
            }
            let inherent = match kind.as_str() {
                "SEQUENCE" => USES_SEQUENCE,
                "DEFAULT" if body.is_none() => USES_SEQUENCE | SEQUENCE_VALUE,
                "PROCEDURE" | "FUNCTION" | "TRIGGER" | "VIEW" | "DEFAULT" => 0,
                _ => KEEPS_STATE | DYNAMIC_SQL_EFFECTS,
            };
            pending.push((key, findings.effects | inherent));
            // Count `EXECUTE` only in procedures, because the server refuses dynamic SQL in functions and triggers.
            dynamic.extend((body.is_none() && kind != "DEFAULT" || is_procedure && findings.has_dynamic_sql).then_some(key));
            findings.names.into_iter().for_each(|(callee, mask)| callers.entry(callee).or_default().push((key, mask)));
        }
        let all_effects = pending.iter().fold(DYNAMIC_SQL_EFFECTS, |all, (_, effects)| all | effects);
        pending.extend(dynamic.into_iter().map(|key| (key, all_effects)));
        let mut programs = Self::default();
        while let Some((key, effects)) = pending.pop() {
            if effects & !programs.effects_of(key) != 0 {
                *programs.effects.entry(key).or_default() |= effects;
                pending.extend(callers.get(&key).into_iter().flatten().map(|(caller, mask)| (*caller, effects & mask)));
            }
        }
        programs
    }

    /// The effects of one name.
    pub fn effects_of(&self, name: NameKey) -> u16 {
        self.effects.get(&name).copied().unwrap_or_default()
    }

    /// The effects of all names that `includes` accepts.
    pub fn effects_of_any(&self, includes: impl Fn(NameKey) -> bool) -> u16 {
        self.effects.iter().filter(|(name, _)| includes(**name)).fold(0, |all, (_, effects)| all | effects)
    }
}

fn is_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'$' | 0x80..)
}
