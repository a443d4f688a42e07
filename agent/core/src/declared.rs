//! `POST /objects`: the users and databases that a `Database` declares.
//!
//! The agent removes only what a request names in `removals`. A database that is merely absent stays, because a clone, a restore
//! or a promoted standby has those of another spec. Such users are reported, and the controller then locks them.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

pub const PATH: &str = "/objects";

/// It has no `Debug`, because it holds passwords.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct Declaration {
    pub users: Vec<User>,
    pub databases: Vec<Database>,
    pub removals: Vec<Removal>,
    /// Change nothing, and report in `outdated` whose passwords differ. Any database member answers this.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub only_compare: bool,
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct User {
    pub name: String,
    pub password: String,
    /// The password that `password` replaces.
    pub previous_password: Option<String>,
    /// How long a replaced password stays valid.
    pub keep_s: u64,
    /// By database.
    pub grants: BTreeMap<String, Access>,
    pub privileges: BTreeSet<Privilege>,
    /// MySQL and MariaDB: the account accepts logins from 127.0.0.1 only.
    pub is_local: bool,
    /// The account keeps the password that it has, because `password` is outdated.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub keeps_password: bool,
}

/// Each level includes the previous ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Access {
    Read,
    Write,
    Owner,
}

/// A privilege on the whole server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Privilege {
    Monitor,
    Replication,
    Administrator,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct Database {
    pub name: String,
    /// A declared user. Without one, the database must exist and only gets its extensions.
    pub owner: Option<String>,
    pub extensions: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Removal {
    LockUser(String),
    DropDatabase(String),
}

/// The reply, by the names of the request.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Outcomes {
    /// Whether the agent wrote to the server. Only such requests are audited.
    pub changed: bool,
    pub users: BTreeMap<String, Outcome>,
    pub databases: BTreeMap<String, Outcome>,
    /// The unlocked users that Regent has created on the server, and that the request lacks.
    pub other_users: BTreeSet<String>,
    /// See [`Declaration::only_compare`].
    pub outdated: BTreeSet<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Outcome {
    pub error: Option<String>,
    /// Whether the error may pass by itself.
    pub is_transient: bool,
    /// The login name that has the requested password. It can be set together with an error about a grant.
    pub login: Option<String>,
    /// When the previous password expires, in Unix seconds.
    pub old_until: Option<u64>,
}
