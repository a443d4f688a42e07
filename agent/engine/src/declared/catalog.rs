//! The SQL operations on users and databases that each engine provides.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use async_trait::async_trait;
use regent_core::declared::{Access, Privilege, User};
use serde::{Deserialize, Serialize};

use crate::EngineError;

pub(crate) const STATEMENT_TIMEOUT: Duration = Duration::from_secs(20);

/// What the server stores about an object that Regent created.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Record {
    /// A database's owner.
    pub(super) owner: String,
    /// Whether the default access of all users to a new database has been revoked.
    pub(super) is_private: bool,
    /// What Regent may have granted to a user. It revokes nothing else.
    pub(super) granted: Grants,
    /// A keyed hash of a user's declaration and of the server's catalog, from when both last agreed.
    pub(super) digest: String,
    pub(super) login: String,
    pub(super) old_until: Option<u64>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Grants {
    pub(crate) databases: BTreeMap<String, Access>,
    pub(crate) privileges: BTreeSet<Privilege>,
}

impl Grants {
    pub(super) fn union(&self, other: &Self) -> Self {
        let mut databases = self.databases.clone();
        databases.extend(other.without(self).databases);
        Self { databases, privileges: &self.privileges | &other.privileges }
    }

    /// The grants that `other` does not cover.
    pub(super) fn without(&self, other: &Self) -> Self {
        let mut databases = self.databases.clone();
        databases.retain(|name, access| other.databases.get(name) < Some(access));
        Self { databases, privileges: &self.privileges - &other.privileges }
    }
}

/// Every write replicates.
#[async_trait]
pub(crate) trait Catalog: Send + Sync {
    /// Each record's key and JSON.
    async fn records(&self) -> Result<Vec<(String, String)>, EngineError>;

    async fn save_record(&self, key: &str, json: Option<String>) -> Result<(), EngineError>;

    /// A text that changes with the user's password and privileges. `None` if no account has this name.
    async fn user_state(&self, name: &str) -> Result<Option<String>, EngineError>;

    /// A text that changes with the objects that `grants` cover but the user cannot access, unless `user_state` shows those.
    async fn missing_access(&self, _name: &str, _grants: &Grants) -> String {
        String::new()
    }

    async fn create_user(&self, user: &User) -> Result<(), EngineError>;

    /// Replaces the password at once.
    async fn set_password(&self, user: &User) -> Result<(), EngineError>;

    /// Revokes, grants, and then lets the user log in.
    async fn set_grants(&self, user: &User, revoke: &Grants, grant: &Grants) -> Result<(), EngineError>;

    /// Refuses new logins and closes the user's sessions.
    async fn lock_user(&self, name: &str) -> Result<(), EngineError>;

    async fn has_database(&self, name: &str) -> Result<bool, EngineError>;

    async fn create_database(&self, name: &str, owner: &str) -> Result<(), EngineError>;

    async fn revoke_public_access(&self, database: &str) -> Result<(), EngineError>;

    /// Returns whether the extension was missing.
    async fn create_extension(&self, database: &str, name: &str) -> Result<bool, EngineError>;

    async fn drop_database(&self, name: &str) -> Result<(), EngineError>;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lowered_or_removed_grant_is_revoked() {
        let grants = |databases| Grants { databases: serde_json::from_value(databases).unwrap(), ..Grants::default() };
        let old = grants(serde_json::json!({ "raised": "read", "lowered": "write", "removed": "read" }));
        let new = grants(serde_json::json!({ "raised": "write", "lowered": "read" }));
        assert!(old.without(&new).databases.keys().eq(["lowered", "removed"]));
        assert!(old.union(&new).databases.values().eq(&[Access::Write, Access::Write, Access::Read]));
    }
}
