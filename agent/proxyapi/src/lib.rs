//! Messages between `regent proxy` and the agents.
//!
//! Each request is a `POST` with a JSON body and a bearer token, over TLS. Only the proxy sends requests, so agents need no list
//! of proxies. Unknown fields are ignored, which lets neighbouring releases work together.

pub mod maintenance;
pub mod programs;
mod verifier;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use regent_access::Network;
use regent_core::{EngineKind, Epoch, MemberId};
use serde::{Deserialize, Serialize};
pub use verifier::{Method, Proof, Verifier};

/// Takes a [`Watch`] and returns a [`View`].
pub const WATCH: &str = "/proxy/watch";
/// Takes a [`Report`] and returns nothing.
pub const REPORT: &str = "/proxy/report";
/// Takes a [`Login`]. Returns the account's [`Verifier`] if the proof matches it, and `null` otherwise.
pub const LOGIN: &str = "/proxy/login";
/// Takes an empty object and returns [`UserVariables`]. MySQL only.
pub const USER_VARIABLES: &str = "/proxy/user-variables";
/// Takes an empty object and returns [`programs::StoredPrograms`]. MySQL and MariaDB only.
pub const STORED_PROGRAMS: &str = "/proxy/stored-programs";
/// Takes a [`CertificateRequest`] and returns a [`Certificate`].
pub const CERTIFICATE: &str = "/proxy/certificate";

/// An agent answers a [`Watch`] after this time, even if nothing has changed.
pub const WATCH_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a switchover waits for open transactions by default.
pub const DRAIN_BUDGET: Duration = Duration::from_secs(2);
/// A proxy before 0.8 answers a survey (a request to list the sessions that a switchover would close) within this time.
pub const SURVEY_TIMEOUT: Duration = Duration::from_millis(2500);
/// An agent reads the stored programs within this time.
pub const STORED_PROGRAMS_TIMEOUT: Duration = Duration::from_secs(5);
/// The most sessions that one [`Report`] lists.
pub const LISTED_MAX: usize = 50;

/// Registers a proxy, and waits until the agent's view differs from the proxy's version.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Watch {
    /// A random ID of the proxy process, so that an agent watched under two addresses counts it once.
    pub proxy: u64,
    /// The proxy's name in messages.
    pub name: String,
    /// The last view version that the proxy has received.
    pub seen: Option<Version>,
    /// The networks of remote clients that the proxy admits. Defaults to all, because an older proxy has no allow list.
    #[serde(default = "Network::all_addresses")]
    pub clients: Vec<Network>,
    /// The source of the request, which the agent fills in.
    #[serde(skip)]
    pub address: Option<IpAddr>,
}

/// Orders the views of one agent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Version {
    /// A random number for each run of the agent.
    pub run: u64,
    /// Increases with each change.
    pub sequence: u64,
}

/// What one agent knows about the primary.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct View {
    /// Changes whenever another field does.
    pub version: Version,
    /// The reporting member.
    pub member: MemberId,
    pub engine: EngineKind,
    /// `host:port` of each member's API.
    pub agents: Vec<String>,
    /// Increases with each forced recovery from quorum loss. With `epoch`, it forms the fencing token.
    pub generation: u64,
    /// The newest epoch that the agent knows.
    pub epoch: Epoch,
    /// The primary of that epoch. A standby cluster has none.
    pub primary: Option<Primary>,
    /// Quorum is lost: the agent has had no contact with a majority for one lease.
    pub cut_off: bool,
    /// The primary has every commit that was acknowledged in this epoch or a later one. `None` until the agent knows whether the
    /// change of primary that began `epoch` lost any commits.
    pub lossless_since: Option<Epoch>,
    /// The primary's agent sets this before a planned demotion. It stays set until the demotion is refused or a newer epoch
    /// begins.
    pub drain: Option<Drain>,
    /// A random request ID, set while the agent waits for each proxy to list the sessions that a switchover would close.
    pub survey: Option<u64>,
}

/// The primary's server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Primary {
    pub member: MemberId,
    /// `host:port`.
    pub address: String,
    /// The server admits clients and accepts writes.
    pub writable: bool,
    /// How to verify the server's TLS certificate. `None` if this agent does not know.
    pub trust: Option<Trust>,
}

/// How to verify one member's server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Trust {
    /// By these CA certificates, in PEM.
    Ca(String),
    /// By exactly this certificate, in PEM.
    Certificate(String),
    /// The server offers no TLS that can be verified.
    NoTls,
}

/// Asks proxies to hold every session at its next transaction boundary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Drain {
    /// A random ID.
    pub id: u64,
    /// How long the agent waits for reports.
    pub budget_ms: u64,
}

/// Reports that all sessions are held (for a drain), or which sessions a switchover would close (for a survey).
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Report {
    /// See [`Watch::proxy`].
    pub proxy: u64,
    /// The ID of the drain or the survey.
    pub id: u64,
    /// How many sessions the proxy has.
    pub sessions: u64,
    /// How many sessions a switchover would close.
    pub unmovable: u64,
    /// The first [`LISTED_MAX`] sessions that a switchover would close.
    pub listed: Vec<UnmovableSession>,
}

/// A session that a switchover would close. Some of its text comes from the client, so it is untrusted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnmovableSession {
    /// The backend's PID or the connection ID on the primary.
    pub id: u64,
    pub user: String,
    /// The client's `host:port`.
    pub client: String,
    /// The label in `regent_proxy_closed_sessions_total`.
    pub reason: String,
    /// The reason in words, such as "it holds a lock".
    pub detail: String,
}

/// A client's login. The agent reveals a verifier only to a caller that has a valid proof for it.
#[derive(Clone, Serialize, Deserialize)]
pub struct Login {
    /// The account's name, without a host.
    pub user: String,
    pub proof: Proof,
}

/// The names of the user variables of each session on the agent's own server, by connection ID. A session without variables has
/// an empty list. A session that the server cannot report on is absent.
pub type UserVariables = BTreeMap<u64, Vec<String>>;

/// Asks for a certificate that clients can verify with the database CA.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CertificateRequest {
    /// The names and addresses by which clients reach the proxy.
    pub hosts: Vec<String>,
}

/// A certificate that is valid for 30 days.
#[derive(Clone, Serialize, Deserialize)]
pub struct Certificate {
    /// The chain, in PEM.
    pub chain: String,
    /// The private key, in PEM.
    pub key: String,
}
