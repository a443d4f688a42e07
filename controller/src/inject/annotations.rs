//! Parses and validates pod annotations.

use std::collections::BTreeMap;

use regent_core::{EngineKind, Settings};

use super::adoption::{self, Adoption};
use super::backup::{self, Backups};
use super::notifications::{self, NotificationTarget};
use super::refusal::Refusal;
use super::{backup_tuning, move_in, older, rules, user};
use crate::names;

/// Which port of the primary's pod the slice names.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum SlicePort {
    /// The database itself: no hop more.
    #[default]
    Database,
    /// The router beside it: a connection that still comes to the old pod is passed on.
    Router,
}

/// How clients find the primary.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Repoint {
    /// One slice of a Service without selector.
    #[default]
    EndpointSlice,
    /// The Service selects the primary's pod by its name.
    ServiceSelector,
    /// The Service selects pods by their role label.
    PodLabel,
}

/// The annotations of a pod.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Annotations {
    pub(crate) engine: Option<EngineKind>,
    pub(crate) entrypoint: Option<Vec<String>>,
    pub(crate) data_dir: Option<String>,
    pub(crate) container: Option<String>,
    pub(crate) port: Option<u16>,
    pub(crate) settings: Option<String>,
    pub(crate) server_settings: BTreeMap<String, String>,
    pub(crate) verify_percent: Option<String>,
    pub(crate) notifications: Vec<NotificationTarget>,
    pub(crate) performance: bool,
    /// Secret with people's own rules for clients.
    pub(crate) client_rules: Option<String>,
    /// Secret with the server outside that the cluster follows first.
    pub(crate) move_in: Option<String>,
    pub(crate) first_id: Option<u32>,
    pub(crate) slice_port: Option<SlicePort>,
    pub(crate) repoint: Repoint,
    /// The API takes its token over plain HTTP, where others may read it.
    pub(crate) plain_token: bool,
    /// Whom the agent runs as; `None`: nobody has said.
    pub(crate) agent_user: Option<user::Wanted>,
    /// A database that lies on the volume already is left where it is, and nobody serves it.
    pub(crate) leaves_data: bool,
    /// Or the cluster begins with it, or it goes back to where it was.
    pub(crate) adoption: Option<Adoption>,
    pub(crate) backups: Backups,
    /// The image by whose programs the data are served until they are upgraded.
    pub(crate) older: Option<String>,
    /// Names that begin with `regent.dev/` and mean nothing: misspelt.
    pub(crate) unknown: Vec<String>,
}

const ENGINE: &str = "regent.dev/engine";
const ENTRYPOINT: &str = "regent.dev/entrypoint";
const DATA_DIR: &str = "regent.dev/data-dir";
const CONTAINER: &str = "regent.dev/container";
const PORT: &str = "regent.dev/port";
const SETTINGS: &str = "regent.dev/settings";
const SERVER_SETTINGS: &str = "regent.dev/server-settings";
const VERIFY_PERCENT: &str = "regent.dev/verify-percent";
const PERFORMANCE: &str = "regent.dev/performance";
const REPOINT: &str = "regent.dev/repoint";
const ROUTER_ENDPOINT: &str = "regent.dev/router-endpoint";
const TOKEN_NEEDS_TLS: &str = "regent.dev/token-needs-tls";

// === impl SlicePort ===

impl SlicePort {
    /// The word that the agent is given.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Database => "database",
            Self::Router => "router",
        }
    }
}

// === impl Repoint ===

impl Repoint {
    /// The word in the annotation, and that the agent is given.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::EndpointSlice => "endpointSlice",
            Self::ServiceSelector => "serviceSelector",
            Self::PodLabel => "podLabel",
        }
    }

    /// What the annotations of a pod say; `None` if nobody can read it.
    pub(crate) fn of(annotations: Option<&BTreeMap<String, String>>) -> Option<Self> {
        annotations.and_then(|all| all.get(REPOINT)).map_or_else(|| Some(Self::default()), |value| repoint(value).ok())
    }
}

// === impl Annotations ===

impl Annotations {
    /// The agent would not start with settings that its engine does not have.
    pub(crate) fn check_settings(&self, engine: EngineKind) -> Result<(), Refusal> {
        self.backups.kept.iter().try_for_each(|policy| policy.check(engine))?;
        let brakes = |text: &&str| serde_json::from_str::<Settings>(text).is_ok_and(|settings| settings.max_backlog_ms > 0);
        match self.settings.as_deref().filter(brakes) {
            Some(value) if engine == EngineKind::Postgres => Err(bad(SETTINGS, value, regent_core::settings::NO_BRAKE)),
            _ => Ok(()),
        }
    }

    pub(crate) fn parse(all: &BTreeMap<String, String>) -> Result<Self, Refusal> {
        let mut read = Self {
            backups: backup::read(all)?,
            client_rules: backup::secret(all, rules::SECRET)?,
            move_in: backup::secret(all, move_in::SECRET)?,
            older: older::read(all)?,
            ..Self::default()
        };
        for (name, value) in all {
            match name.as_str() {
                ENGINE => read.engine = Some(value.parse().map_err(|_| bad(ENGINE, value, "use mysql, mariadb or postgres"))?),
                ENTRYPOINT => read.entrypoint = Some(entrypoint(value)?),
                DATA_DIR => read.data_dir = Some(data_dir(value)?),
                CONTAINER => read.container = Some(value.clone()),
                PORT => read.port = Some(port(value)?),
                SETTINGS => read.settings = Some(settings(value)?),
                SERVER_SETTINGS => read.server_settings = server_settings(value)?,
                VERIFY_PERCENT => read.verify_percent = Some(percent(value)?),
                PERFORMANCE => read.performance = truth(PERFORMANCE, value)?,
                notifications::ANNOTATION => read.notifications = notifications::read(value)?,
                ROUTER_ENDPOINT => read.slice_port = Some(slice_port(value)?),
                REPOINT => read.repoint = repoint(value)?,
                TOKEN_NEEDS_TLS => read.plain_token = !truth(TOKEN_NEEDS_TLS, value)?,
                user::NAME => read.agent_user = Some(user::read(value)?),
                names::EXISTING_DATA => {
                    read.adoption = adoption::read(value)?;
                    read.leaves_data = true;
                }
                move_in::FIRST_ID => read.first_id = Some(first_id(value)?),
                names::INJECTED_BY | names::SERVICE_ACCOUNT_HASH | rules::SECRET | move_in::SECRET | older::IMAGE => {}
                other if backup::NAMES.contains(&other) || backup_tuning::NAMES.contains(&other) => {}
                other if other.starts_with("regent.dev/") => read.unknown.push(other.to_owned()),
                _ => {}
            }
        }
        if read.move_in.is_some() && (read.adoption.is_some() || read.backups.origin.is_some()) {
            let wanted = "a cluster can have only one data source: remove this annotation, or regent.dev/existing-data and \
                regent.dev/from";
            return Err(bad(move_in::SECRET, &all[move_in::SECRET], wanted));
        }
        if read.adoption.is_some() && read.backups.origin.is_some() {
            let wanted = "a cluster can have only one data source: remove this annotation, or regent.dev/from";
            return Err(bad(names::EXISTING_DATA, &all[names::EXISTING_DATA], wanted));
        }
        Ok(read)
    }
}

fn bad(name: &'static str, value: &str, wanted: impl Into<String>) -> Refusal {
    Refusal::BadAnnotation { name, value: value.to_owned(), wanted: wanted.into() }
}

fn entrypoint(value: &str) -> Result<Vec<String>, Refusal> {
    let words: Option<Vec<String>> = serde_json::from_str(value).ok();
    let good = words.filter(|words| words.first().is_some_and(|program| !program.is_empty()));
    good.ok_or_else(|| {
        bad(ENTRYPOINT, value, "use a JSON array of strings with the server binary first, for example [\"mysqld\"]")
    })
}

fn data_dir(value: &str) -> Result<String, Refusal> {
    let trimmed = value.trim_end_matches('/');
    let good = trimmed.starts_with('/') && !trimmed.split('/').any(|part| part == ".." || part == ".");
    if good { Ok(trimmed.to_owned()) } else { Err(bad(DATA_DIR, value, "give an absolute path without '..'")) }
}

fn port(value: &str) -> Result<u16, Refusal> {
    let port = value.parse().ok().filter(|port| *port != 0);
    port.ok_or_else(|| bad(PORT, value, "give a number from 1 to 65535"))
}

/// It is a server's id, too, and each later member has the next one.
fn first_id(value: &str) -> Result<u32, Refusal> {
    let id = value.parse().ok().filter(|id| (1..=4_000_000_000).contains(id));
    id.ok_or_else(|| bad(move_in::FIRST_ID, value, "give a number from 1 to 4000000000, for example 101"))
}

/// Checked here, where a person still looks, by the same rules as the agents check it.
fn settings(value: &str) -> Result<String, Refusal> {
    let settings: Settings = serde_json::from_str(value).map_err(|error| bad(SETTINGS, value, error.to_string()))?;
    settings.check().map_err(|error| bad(SETTINGS, value, error.to_string()))?;
    Ok(value.to_owned())
}

fn server_settings(value: &str) -> Result<BTreeMap<String, String>, Refusal> {
    let wanted = "use a JSON object of strings, for example {\"max_connections\": \"500\"}";
    serde_json::from_str(value).map_err(|_| bad(SERVER_SETTINGS, value, wanted))
}

fn percent(value: &str) -> Result<String, Refusal> {
    let good = value.parse::<f64>().is_ok_and(|percent| (0.0..=50.0).contains(&percent));
    if good { Ok(value.to_owned()) } else { Err(bad(VERIFY_PERCENT, value, "give a number from 0 (off) to 50")) }
}

fn slice_port(value: &str) -> Result<SlicePort, Refusal> {
    truth(ROUTER_ENDPOINT, value).map(|router| if router { SlicePort::Router } else { SlicePort::Database })
}

fn truth(name: &'static str, value: &str) -> Result<bool, Refusal> {
    value.parse().map_err(|_| bad(name, value, "use \"true\" or \"false\""))
}

fn repoint(value: &str) -> Result<Repoint, Refusal> {
    let all = [Repoint::EndpointSlice, Repoint::ServiceSelector, Repoint::PodLabel];
    let found = all.into_iter().find(|repoint| repoint.as_str() == value);
    found.ok_or_else(|| bad(REPOINT, value, "use endpointSlice, serviceSelector or podLabel"))
}
