//! Decides whether a session's custom settings, such as `app.tenant`, can move to a new primary. The server cannot list them.
//!
//! Settings with known names are copied. A setting with an unknown name is lost, which is harmless only if nothing reads it.

use std::collections::BTreeSet;

use crate::error::Cause;

const NAMES_MAX: usize = 512;
const NAME_LENGTH_MAX: usize = 255;

type Set = BTreeSet<Vec<u8>>;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Access {
    Read,
    Write,
    /// A transaction-local write. Afterwards, a setting that was NULL is an empty string.
    LocalWrite,
}

#[derive(Clone, Default)]
pub(super) struct SettingNames {
    pub(super) known: Set,
    known_reads: Set,
    /// The prefixes, such as `app.`, of names computed at run time. A prefix is empty if it is computed too.
    computed_reads: Set,
    computed_writes: Set,
    /// Code that the proxy cannot read may assign any setting.
    pub(super) has_hidden_writes: bool,
    /// There are more names than the proxy keeps.
    overflowed: bool,
}

/// The settings that a session may still read after it has moved to a new primary. Any other setting may have been lost in the
/// move.
#[derive(Clone)]
pub(super) struct ReadableSettings {
    moved: Set,
    declared_prefixes: Set,
}

pub(crate) fn is_custom_setting(name: &[u8]) -> bool {
    let is_word = |part: &[u8]| part.first().is_some_and(|first| !first.is_ascii_digit()) && part.iter().all(is_name_byte);
    name.contains(&b'.') && name.split(|byte| *byte == b'.').all(is_word)
}

pub(super) fn is_name_byte(byte: &u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'$' | 0x80..)
}

fn prefix(name: &[u8]) -> Vec<u8> {
    name[..name.iter().position(|byte| *byte == b'.').map_or(0, |dot| dot + 1)].to_ascii_lowercase()
}

/// Returns false if the set is full or the name is too long.
fn insert(set: &mut Set, name: &[u8]) -> bool {
    set.contains(name) || set.len() < NAMES_MAX && name.len() <= NAME_LENGTH_MAX && set.insert(name.to_vec())
}

impl SettingNames {
    pub(super) fn add(&mut self, access: Access, name: &[u8]) {
        if is_custom_setting(name) {
            let name = name.to_ascii_lowercase();
            self.overflowed |= !insert(&mut self.known, &name) || access == Access::Read && !insert(&mut self.known_reads, &name);
        }
    }

    /// Records an access to a setting whose name is computed at run time. `start` is the known beginning of the name.
    pub(super) fn add_computed(&mut self, access: Access, start: &[u8]) {
        match access {
            Access::Read => self.overflowed |= !insert(&mut self.computed_reads, &prefix(start)),
            Access::Write => self.overflowed |= !insert(&mut self.computed_writes, &prefix(start)),
            Access::LocalWrite => self.has_hidden_writes = true,
        }
    }

    pub(super) fn merge(&mut self, other: &Self) {
        other.known.iter().for_each(|name| self.add(Access::Write, name));
        other.computed_reads.iter().for_each(|start| self.add_computed(Access::Read, start));
        other.computed_writes.iter().for_each(|start| self.add_computed(Access::Write, start));
        self.has_hidden_writes |= other.has_hidden_writes;
        self.overflowed |= other.overflowed;
    }

    pub(super) fn has_computed(&self) -> bool {
        !self.computed_reads.is_empty() || !self.computed_writes.is_empty()
    }

    /// Drops an extension's computed names: they are assumed to be its own settings, which the server lists.
    pub(super) fn trust_as_extension(&mut self) {
        self.has_hidden_writes |= !std::mem::take(&mut self.computed_writes).is_empty();
        self.computed_reads.clear();
    }

    pub(super) fn may_write_any(&self) -> bool {
        self.has_hidden_writes || self.computed_writes.contains(&b""[..])
    }

    /// Fails if moving the session could lose a setting that is read. Returns the settings that the session may read after the
    /// move, or `None` if no setting can be lost.
    ///
    /// `declared` holds the names from `--custom-setting`. They cover only computed names with one of their prefixes, such as
    /// `app.`.
    pub(super) fn check(&self, declared: &[String]) -> Result<Option<ReadableSettings>, Cause> {
        if self.overflowed {
            return Err(Cause::Setting);
        }
        let declared_prefixes: Set = declared.iter().map(|name| prefix(name.as_bytes())).collect();
        let may_be_declared = |start: &Vec<u8>| declared_prefixes.iter().any(|prefix| prefix.starts_with(start));
        let may_read_unknown = !self.computed_reads.is_subset(&declared_prefixes);
        if !self.computed_writes.iter().all(may_be_declared) || self.may_write_any() && may_read_unknown {
            return Err(Cause::ComputedSetting);
        }
        let may_lose = self.has_hidden_writes || !self.computed_writes.is_empty();
        Ok(may_lose.then(|| ReadableSettings { moved: self.known.clone(), declared_prefixes }))
    }
}

impl ReadableSettings {
    pub(super) fn allows(&self, request: &SettingNames) -> bool {
        !request.overflowed
            && request.known_reads.is_subset(&self.moved)
            && request.computed_reads.is_subset(&self.declared_prefixes)
    }

    /// Keeps only the settings that the `later` move copied too, because a setting must survive every move.
    pub(super) fn intersect(&mut self, later: &Self) {
        self.moved.retain(|name| later.moved.contains(name));
    }
}
