//! The table of test scenarios, read from `chaos/scenarios.yaml`.

use std::collections::BTreeMap;
use std::fmt;
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result};
use regent_core::EngineKind;
use serde::Deserialize;

/// The path of the scenario file in this checkout.
pub const PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/scenarios.yaml");

/// All scenarios, and the time that CI has for them.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Table {
    /// The time for scenarios in one CI run.
    pub budget_seconds: u32,
    /// Scenarios of which every CI run includes one variant for each engine.
    #[serde(default)]
    pub always: Vec<String>,
    /// Maps a path substring to the scenarios or variants that test the matching files.
    #[serde(default)]
    pub paths: BTreeMap<String, Vec<String>>,
    /// One row for each variant of a scenario.
    pub rows: Vec<Row>,
}

/// One variant of a scenario.
#[derive(Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Row {
    /// `scenario` or `scenario/variant`.
    pub name: String,
    /// The engines that it runs on.
    #[serde(default = "all_engines")]
    pub engines: Vec<EngineKind>,
    /// What the machine must provide.
    #[serde(default)]
    pub needs: Vec<Requirement>,
    /// The expected duration on two cores, for the slowest engine.
    pub seconds: u32,
    /// A shell command whose exit status is a [`Verdict`](crate::verdict::Verdict).
    pub run: String,
}

/// A requirement on the machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Requirement {
    /// Root, for mounts and namespaces.
    Root,
    /// Kubernetes nodes on this machine, which need root.
    Nodes,
    /// `micromamba`, for older servers and the S3 server.
    Micromamba,
    /// IPv6 on the loopback interface.
    Ipv6,
}

/// A scenario variant on one engine: the unit that is scheduled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Case<'a> {
    pub row: &'a Row,
    pub engine: EngineKind,
}

fn all_engines() -> Vec<EngineKind> {
    vec![EngineKind::Mysql, EngineKind::Mariadb, EngineKind::Postgres]
}

impl Table {
    /// Reads a table from a YAML file.
    pub fn read(path: &Path) -> Result<Self> {
        let text = std::fs::read_to_string(path).with_context(|| format!("read {}", path.display()))?;
        serde_saphyr::from_str(&text).with_context(|| format!("parse {}", path.display()))
    }

    /// Every row on each of its engines.
    pub fn cases(&self) -> impl Iterator<Item = Case<'_>> {
        self.rows.iter().flat_map(|row| row.engines.iter().map(move |&engine| Case { row, engine }))
    }

    /// Whether `row` tests the file at `path`, according to `paths` or because its command names the file.
    #[must_use]
    pub fn covers(&self, row: &Row, path: &str) -> bool {
        let mut listed = self.paths.iter().filter(|(part, _)| path.contains(*part)).flat_map(|(_, names)| names);
        let is_in_command = row.run.split(' ').any(|word| Path::new(path).ends_with(word.trim_start_matches("../")));
        is_in_command || listed.any(|name| row.is_named(name))
    }
}

impl Row {
    /// Whether `name` is this variant or its scenario.
    #[must_use]
    pub fn is_named(&self, name: &str) -> bool {
        self.name == name || self.scenario() == name
    }

    /// The name without the variant.
    #[must_use]
    pub fn scenario(&self) -> &str {
        self.name.split_once('/').map_or(&self.name, |(scenario, _)| scenario)
    }
}

impl Requirement {
    pub(super) fn is_met(self) -> bool {
        match self {
            Self::Root | Self::Nodes => rustix::process::geteuid().is_root(),
            Self::Micromamba => Command::new("micromamba").arg("--version").output().is_ok(),
            Self::Ipv6 => TcpListener::bind("[::1]:0").is_ok(),
        }
    }
}

impl fmt::Display for Requirement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format!("{self:?}").to_lowercase())
    }
}

impl Case<'_> {
    /// One line of `make scenarios`.
    pub(super) fn list_line(&self) -> String {
        let needs: Vec<String> = self.row.needs.iter().map(Requirement::to_string).collect();
        format!("{:<34} {:<8} {:>5} s  {}", self.row.name, self.engine.as_str(), self.row.seconds, needs.join(" "))
    }
}

impl fmt::Display for Case<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} on {}", self.row.name, self.engine)
    }
}
