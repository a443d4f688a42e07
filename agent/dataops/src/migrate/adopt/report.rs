//! The reports printed before and after an adoption.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use regent_core::EngineKind;
use regent_engine::{Examined, Finding};
use regent_node::config::Config;
use regent_node::config::source::Source;
use serde::Serialize;

use super::data_dir::DataDirFacts;
use super::journal::Journal;
use super::old_server::OldServer;

/// Bytes a second that a copy takes over a network of 1 Gbit/s.
const COPIES_AT: u64 = 100 << 20;

/// Everything that was found out.
#[derive(Serialize)]
pub(super) struct Report<'a> {
    engine: EngineKind,
    version: &'a str,
    from: &'a Path,
    to: &'a Path,
    /// The old server's process.
    process: Option<i32>,
    unit: Option<&'a str>,
    bytes: u64,
    holds: &'a str,
    /// How long another member copies, s.
    copy_seconds: u64,
    findings: &'a [Finding],
    comes_along: &'a BTreeMap<String, String>,
    in_the_data: Vec<&'a PathBuf>,
    regents_own: &'a BTreeMap<String, String>,
    /// Lines of `pg_hba.conf`, as they count from now on.
    #[serde(skip_serializing_if = "Option::is_none")]
    client_rules: Option<&'a str>,
}

// === impl Report ===

impl<'a> Report<'a> {
    pub(super) fn new(
        engine: EngineKind,
        place: &'a DataDirFacts,
        server: Option<&'a OldServer>,
        old: &'a Examined,
        findings: &'a [Finding],
    ) -> Self {
        Self {
            engine,
            version: &old.heritage.version,
            from: &place.from,
            to: &place.to,
            process: server.map(|server| server.pid),
            unit: server.and_then(|server| server.unit.as_deref()),
            bytes: place.used,
            holds: &old.holds,
            copy_seconds: place.used.div_ceil(COPIES_AT),
            findings,
            comes_along: &old.heritage.settings,
            in_the_data: old.heritage.files.iter().map(|file| &file.path).collect(),
            regents_own: &old.heritage.taken,
            client_rules: None,
        }
    }

    pub(super) fn with_rules(self, client_rules: Option<&'a str>) -> Self {
        Self { client_rules, ..self }
    }

    pub(super) fn print(&self, json: bool) -> anyhow::Result<()> {
        if json {
            println!("{}", serde_json::to_string_pretty(self)?);
            return Ok(());
        }
        println!("{} {} in {}, {} MiB: {}", self.engine, self.version, self.from.display(), self.bytes >> 20, self.holds);
        for (title, refuses) in [("Blocks the adoption:", true), ("Good to know:", false)] {
            let part: Vec<&Finding> = self.findings.iter().filter(|finding| finding.refuses == refuses).collect();
            if !part.is_empty() {
                println!("\n{title}");
                part.iter().for_each(|finding| println!("  * {finding}"));
            }
        }
        list("Migrated as database parameters:", self.comes_along);
        if !self.in_the_data.is_empty() {
            let names: Vec<String> = self.in_the_data.iter().map(|path| path.display().to_string()).collect();
            println!("\nMigrated in the data directory: {}", names.join(", "));
        }
        if let Some(rules) = self.client_rules {
            println!("\nMigrated as client authentication rules (a client of a router has the address of that member):");
            rules.lines().filter(|line| !line.starts_with('#')).for_each(|line| println!("  {line}"));
        }
        list("Overridden by Regent from now on:", self.regents_own);
        println!("\nEach other member copies the data in about {}.", duration(Duration::from_secs(self.copy_seconds)));
        Ok(())
    }
}

fn list(title: &str, settings: &BTreeMap<String, String>) {
    if !settings.is_empty() {
        println!("\n{title}");
        settings.iter().for_each(|(name, value)| println!("  {name} = {value}"));
    }
}

/// As people say it.
fn duration(time: Duration) -> String {
    match time.as_secs() {
        seconds @ 0..120 => format!("{} s", seconds.max(1)),
        seconds @ 120..7200 => format!("{} min", seconds.div_ceil(60)),
        seconds => format!("{} h", seconds.div_ceil(3600)),
    }
}

/// What is left to do.
pub(super) fn next_steps(source: &Source, config: &Config, journal: &Journal, took: Duration) {
    println!("\nAdopted in {}: the data are in {}.", duration(took), journal.to.display());
    println!("1. Start this member: `systemctl enable --now regent-supervisor regent-agent`, or `regent run {source}`");
    if let Some(settings) = config.database.as_ref().and_then(|database| database.server_settings_file.as_ref()) {
        let rules = config.database.iter().flat_map(|database| journal.doors.files(database)).map(|(file, _)| file);
        let files: Vec<String> = [settings.as_path()].into_iter().chain(rules).map(|file| file.display().to_string()).collect();
        println!("2. Copy {} to the same path on the other members.", files.join(", "));
    }
    println!("3. Start the other members with empty data directories: they clone the data.");
    println!("To roll back, unless another member has been primary: regent adopt --undo {source}");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_told_as_people_say_them() {
        let said = |seconds| duration(Duration::from_secs(seconds));
        assert_eq!([said(0), said(119), said(121), said(7201)], ["1 s", "119 s", "3 min", "3 h"]);
    }
}
