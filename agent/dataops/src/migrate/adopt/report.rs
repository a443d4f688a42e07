//! The reports printed before and after an adoption.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use regent_core::EngineKind;
use regent_engine::{Finding, PreflightReport};
use regent_node::config::Config;
use regent_node::config::source::ConfigSource;
use serde::Serialize;

use super::data_dir::DataDirFacts;
use super::journal::Journal;
use super::old_server::OldServer;

/// Assumed clone speed for the time estimate, in bytes per second: a 1 Gbit/s network.
const COPY_RATE: u64 = 100 << 20;

#[derive(Serialize)]
pub(super) struct Report<'a> {
    engine: EngineKind,
    version: &'a str,
    /// The old server's data directory.
    from: &'a Path,
    /// The data directory after the adoption.
    to: &'a Path,
    /// The old server's PID.
    process: Option<i32>,
    /// The old server's systemd unit.
    unit: Option<&'a str>,
    bytes: u64,
    #[serde(rename = "holds")]
    contents: &'a str,
    /// Estimated time for another member to clone the data.
    copy_seconds: u64,
    findings: &'a [Finding],
    #[serde(rename = "comes_along")]
    imported_settings: &'a BTreeMap<String, String>,
    #[serde(rename = "in_the_data")]
    imported_files: Vec<&'a PathBuf>,
    #[serde(rename = "regents_own")]
    overridden_settings: &'a BTreeMap<String, String>,
    /// The `pg_hba.conf` lines that apply from now on.
    #[serde(skip_serializing_if = "Option::is_none")]
    client_rules: Option<&'a str>,
}

impl<'a> Report<'a> {
    pub(super) fn new(
        engine: EngineKind,
        facts: &'a DataDirFacts,
        server: Option<&'a OldServer>,
        old: &'a PreflightReport,
        findings: &'a [Finding],
    ) -> Self {
        Self {
            engine,
            version: &old.heritage.version,
            from: &facts.source_dir,
            to: &facts.target_dir,
            process: server.map(|server| server.pid),
            unit: server.and_then(|server| server.unit.as_deref()),
            bytes: facts.used_bytes,
            contents: &old.holds,
            copy_seconds: facts.used_bytes.div_ceil(COPY_RATE),
            findings,
            imported_settings: &old.heritage.settings,
            imported_files: old.heritage.files.iter().map(|file| &file.path).collect(),
            overridden_settings: &old.heritage.taken,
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
        println!("{} {} in {}, {} MiB: {}", self.engine, self.version, self.from.display(), self.bytes >> 20, self.contents);
        for (title, refuses) in [("Blocks the adoption:", true), ("Good to know:", false)] {
            let group: Vec<&Finding> = self.findings.iter().filter(|finding| finding.refuses == refuses).collect();
            if !group.is_empty() {
                println!("\n{title}");
                group.iter().for_each(|finding| println!("  * {finding}"));
            }
        }
        print_settings("Migrated as database parameters:", self.imported_settings);
        if !self.imported_files.is_empty() {
            let names: Vec<String> = self.imported_files.iter().map(|path| path.display().to_string()).collect();
            println!("\nMigrated in the data directory: {}", names.join(", "));
        }
        if let Some(rules) = self.client_rules {
            println!("\nMigrated as client authentication rules (a client of a router has the address of that member):");
            rules.lines().filter(|line| !line.starts_with('#')).for_each(|line| println!("  {line}"));
        }
        print_settings("Overridden by Regent from now on:", self.overridden_settings);
        println!("\nEach other member copies the data in about {}.", format_duration(Duration::from_secs(self.copy_seconds)));
        Ok(())
    }
}

fn print_settings(title: &str, settings: &BTreeMap<String, String>) {
    if !settings.is_empty() {
        println!("\n{title}");
        settings.iter().for_each(|(name, value)| println!("  {name} = {value}"));
    }
}

fn format_duration(time: Duration) -> String {
    match time.as_secs() {
        seconds @ 0..120 => format!("{} s", seconds.max(1)),
        seconds @ 120..7200 => format!("{} min", seconds.div_ceil(60)),
        seconds => format!("{} h", seconds.div_ceil(3600)),
    }
}

pub(super) fn print_next_steps(source: &ConfigSource, config: &Config, journal: &Journal, elapsed: Duration) {
    println!("\nAdopted in {}: the data are in {}.", format_duration(elapsed), journal.to.display());
    println!("1. Start this member: `systemctl enable --now regent-supervisor regent-agent`, or `regent run {source}`");
    let settings = config.database.as_ref().and_then(|database| database.server_settings_file.as_deref());
    let rules = config.database.iter().flat_map(|database| journal.client_auth.files(database)).map(|(file, _)| file);
    println!("{}", steps_for_other_members(settings, rules));
    println!("To roll back, unless another member has been primary: regent adopt --undo {source}");
}

fn steps_for_other_members<'a>(settings: Option<&'a Path>, rules: impl IntoIterator<Item = &'a Path>) -> String {
    let files: Vec<String> = settings.into_iter().chain(rules).map(|file| file.display().to_string()).collect();
    let start = "Start the other members with empty data directories: they clone the data.";
    match files.is_empty() {
        true => format!("2. {start}"),
        false => format!("2. Copy {} to the same path on the other members.\n3. {start}", files.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_rounded_to_readable_units() {
        let text = |seconds| format_duration(Duration::from_secs(seconds));
        assert_eq!([text(0), text(119), text(121), text(7201)], ["1 s", "119 s", "3 min", "3 h"]);
    }

    #[test]
    fn next_steps_are_numbered_without_a_gap_if_there_is_no_settings_file() {
        assert!(steps_for_other_members(None, [Path::new("/rules")]).starts_with("2. Copy /rules to"));
        assert!(steps_for_other_members(None, []).starts_with("2. Start"));
    }
}
