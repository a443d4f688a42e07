//! Parses and validates pod annotations.

use std::collections::BTreeMap;

use regent_core::{EngineKind, Settings};

use super::adoption::{self, Adoption};
use super::backup::{self, Backups, invalid_annotation};
use super::notifications::{self, NotificationTarget};
use super::refusal::Refusal;
use super::{backup_tuning, client_rules, migration, older_image, server_tls, user};
use crate::names;

/// Which port of the primary's pod the slice names.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum SlicePort {
    /// The database server, without an extra hop.
    #[default]
    Database,
    /// The pod's router, which forwards connections that still reach a former primary.
    Router,
}

/// How clients find the primary.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Repoint {
    /// One EndpointSlice of a Service without a selector.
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
    pub(crate) cluster_settings: Option<String>,
    pub(crate) server_settings: BTreeMap<String, String>,
    pub(crate) verify_percent: Option<String>,
    pub(crate) notifications: Vec<NotificationTarget>,
    pub(crate) performance: bool,
    pub(crate) exporter_port: Option<u16>,
    /// The Secret with the user's client authentication rules.
    pub(crate) client_rules: Option<String>,
    pub(crate) tls_secret: Option<String>,
    /// The Secret with the source server of an online migration.
    pub(crate) migration: Option<String>,
    pub(crate) first_member_id: Option<u32>,
    pub(crate) slice_port: Option<SlicePort>,
    pub(crate) repoint: Repoint,
    /// The API accepts its token over plain HTTP, where it can be intercepted.
    pub(crate) allows_plaintext_token: bool,
    pub(crate) agent_user: Option<user::UserMode>,
    /// An existing database on the volume does not block the start. Without `adoption` it is left untouched and not served.
    pub(crate) allows_existing_data: bool,
    pub(crate) adoption: Option<Adoption>,
    pub(crate) backups: Backups,
    /// The image whose binaries serve the data until it is upgraded.
    pub(crate) older_image: Option<String>,
    /// Unrecognized `regent.dev/` annotations, which are probably misspelled.
    pub(crate) unknown: Vec<String>,
}

const ENGINE: &str = "regent.dev/engine";
const ENTRYPOINT: &str = "regent.dev/entrypoint";
const DATA_DIR: &str = "regent.dev/data-dir";
const CONTAINER: &str = "regent.dev/container";
const PORT: &str = "regent.dev/port";
pub(crate) const SETTINGS: &str = "regent.dev/settings";
const SERVER_SETTINGS: &str = "regent.dev/server-settings";
const VERIFY_PERCENT: &str = "regent.dev/verify-percent";
const PERFORMANCE: &str = "regent.dev/performance";
pub(crate) const EXPORTER_PORT: &str = "regent.dev/exporter-port";
const REPOINT: &str = "regent.dev/repoint";
const ROUTER_ENDPOINT: &str = "regent.dev/router-endpoint";
const TOKEN_NEEDS_TLS: &str = "regent.dev/token-needs-tls";

impl SlicePort {
    /// The value that is passed to the agent.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Database => "database",
            Self::Router => "router",
        }
    }
}

impl Repoint {
    /// The value in the annotation, which is also passed to the agent.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::EndpointSlice => "endpointSlice",
            Self::ServiceSelector => "serviceSelector",
            Self::PodLabel => "podLabel",
        }
    }

    /// Reads a pod's annotation. `None` if its value is invalid.
    pub(crate) fn of(annotations: Option<&BTreeMap<String, String>>) -> Option<Self> {
        annotations.and_then(|all| all.get(REPOINT)).map_or_else(|| Some(Self::default()), |value| parse_repoint(value).ok())
    }
}

impl Annotations {
    /// Refuses settings that `engine` does not support, because the agent would not start with them.
    pub(crate) fn check_settings(&self, engine: EngineKind) -> Result<(), Refusal> {
        self.backups.policy.iter().try_for_each(|policy| policy.check(engine))?;
        let throttles = |text: &&str| serde_json::from_str::<Settings>(text).is_ok_and(|settings| settings.max_backlog_ms > 0);
        match self.cluster_settings.as_deref().filter(throttles) {
            Some(value) if engine == EngineKind::Postgres => {
                Err(invalid_annotation(SETTINGS, value, regent_core::settings::THROTTLE_UNSUPPORTED))
            }
            _ => Ok(()),
        }
    }

    pub(crate) fn parse(all: &BTreeMap<String, String>) -> Result<Self, Refusal> {
        let mut parsed = Self {
            backups: backup::parse(all)?,
            client_rules: backup::secret_name(all, client_rules::SECRET)?,
            tls_secret: backup::secret_name(all, server_tls::SECRET)?,
            migration: backup::secret_name(all, migration::SECRET)?,
            older_image: older_image::parse(all)?,
            ..Self::default()
        };
        for (name, value) in all {
            match name.as_str() {
                ENGINE => {
                    parsed.engine =
                        Some(value.parse().map_err(|_| invalid_annotation(ENGINE, value, "use mysql, mariadb or postgres"))?)
                }
                ENTRYPOINT => parsed.entrypoint = Some(parse_entrypoint(value)?),
                DATA_DIR => parsed.data_dir = Some(parse_data_dir(value)?),
                CONTAINER => parsed.container = Some(value.clone()),
                PORT => parsed.port = Some(parse_port(PORT, value)?),
                EXPORTER_PORT => parsed.exporter_port = Some(parse_port(EXPORTER_PORT, value)?),
                SETTINGS => parsed.cluster_settings = Some(parse_settings(value)?),
                SERVER_SETTINGS => parsed.server_settings = parse_server_settings(value)?,
                VERIFY_PERCENT => parsed.verify_percent = Some(parse_percent(value)?),
                PERFORMANCE => parsed.performance = parse_bool(PERFORMANCE, value)?,
                notifications::ANNOTATION => parsed.notifications = notifications::parse(value)?,
                ROUTER_ENDPOINT => parsed.slice_port = Some(parse_slice_port(value)?),
                REPOINT => parsed.repoint = parse_repoint(value)?,
                TOKEN_NEEDS_TLS => parsed.allows_plaintext_token = !parse_bool(TOKEN_NEEDS_TLS, value)?,
                user::ANNOTATION => parsed.agent_user = Some(user::parse(value)?),
                names::EXISTING_DATA => {
                    parsed.adoption = adoption::parse(value)?;
                    parsed.allows_existing_data = true;
                }
                migration::FIRST_MEMBER_ID => parsed.first_member_id = Some(parse_first_id(value)?),
                names::INJECTED_BY
                | names::SERVICE_ACCOUNT_HASH
                | client_rules::SECRET
                | migration::SECRET
                | server_tls::SECRET
                | older_image::IMAGE => {}
                other if backup::ANNOTATIONS.contains(&other) || backup_tuning::ANNOTATIONS.contains(&other) => {}
                other if other.starts_with("regent.dev/") => parsed.unknown.push(other.to_owned()),
                _ => {}
            }
        }
        if parsed.migration.is_some() && (parsed.adoption.is_some() || parsed.backups.origin.is_some()) {
            let hint = "a cluster can have only one data source: remove this annotation, or regent.dev/existing-data and \
                regent.dev/from";
            return Err(invalid_annotation(migration::SECRET, &all[migration::SECRET], hint));
        }
        if parsed.adoption.is_some() && parsed.backups.origin.is_some() {
            let hint = "a cluster can have only one data source: remove this annotation, or regent.dev/from";
            return Err(invalid_annotation(names::EXISTING_DATA, &all[names::EXISTING_DATA], hint));
        }
        Ok(parsed)
    }
}

fn parse_entrypoint(value: &str) -> Result<Vec<String>, Refusal> {
    let args: Option<Vec<String>> = serde_json::from_str(value).ok();
    let valid = args.filter(|args| args.first().is_some_and(|program| !program.is_empty()));
    valid.ok_or_else(|| {
        invalid_annotation(
            ENTRYPOINT,
            value,
            "use a JSON array of strings with the server binary first, for example [\"mysqld\"]",
        )
    })
}

fn parse_data_dir(value: &str) -> Result<String, Refusal> {
    let trimmed = value.trim_end_matches('/');
    let valid = trimmed.starts_with('/') && !trimmed.split('/').any(|part| part == ".." || part == ".");
    if valid { Ok(trimmed.to_owned()) } else { Err(invalid_annotation(DATA_DIR, value, "give an absolute path without '..'")) }
}

fn parse_port(name: &'static str, value: &str) -> Result<u16, Refusal> {
    let port = value.parse().ok().filter(|port| *port != 0);
    port.ok_or_else(|| invalid_annotation(name, value, "give a number from 1 to 65535"))
}

/// Parses the first member's ID. Member IDs are also 32-bit server IDs, and later members count up from this one. So the maximum
/// leaves a margin below 2^32.
fn parse_first_id(value: &str) -> Result<u32, Refusal> {
    let id = value.parse().ok().filter(|id| (1..=4_000_000_000).contains(id));
    id.ok_or_else(|| invalid_annotation(migration::FIRST_MEMBER_ID, value, "give a number from 1 to 4000000000, for example 101"))
}

/// Applies the agent's validation at admission, where the user sees the error.
fn parse_settings(value: &str) -> Result<String, Refusal> {
    let settings: Settings =
        serde_json::from_str(value).map_err(|error| invalid_annotation(SETTINGS, value, error.to_string()))?;
    settings.check_initial().map_err(|error| invalid_annotation(SETTINGS, value, error))?;
    Ok(value.to_owned())
}

fn parse_server_settings(value: &str) -> Result<BTreeMap<String, String>, Refusal> {
    let hint = "use a JSON object of strings, for example {\"max_connections\": \"500\"}";
    serde_json::from_str(value).map_err(|_| invalid_annotation(SERVER_SETTINGS, value, hint))
}

fn parse_percent(value: &str) -> Result<String, Refusal> {
    let valid = value.parse::<f64>().is_ok_and(|percent| (0.0..=50.0).contains(&percent));
    if valid { Ok(value.to_owned()) } else { Err(invalid_annotation(VERIFY_PERCENT, value, "give a number from 0 (off) to 50")) }
}

fn parse_slice_port(value: &str) -> Result<SlicePort, Refusal> {
    parse_bool(ROUTER_ENDPOINT, value).map(|router| if router { SlicePort::Router } else { SlicePort::Database })
}

fn parse_bool(name: &'static str, value: &str) -> Result<bool, Refusal> {
    value.parse().map_err(|_| invalid_annotation(name, value, "use \"true\" or \"false\""))
}

fn parse_repoint(value: &str) -> Result<Repoint, Refusal> {
    let all = [Repoint::EndpointSlice, Repoint::ServiceSelector, Repoint::PodLabel];
    let found = all.into_iter().find(|repoint| repoint.as_str() == value);
    found.ok_or_else(|| invalid_annotation(REPOINT, value, "use endpointSlice, serviceSelector or podLabel"))
}
