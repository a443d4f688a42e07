//! Creates and updates declared users and databases on the primary.
//!
//! A table on the server records which objects Regent created, so the record follows the data through failovers and restores.
//! Regent changes no other user, and drops no other database. An unchanged declaration costs only catalog reads.

mod catalog;
mod names;
mod restored;
mod snapshot;
mod users;

use std::collections::BTreeMap;

use async_trait::async_trait;
pub(crate) use catalog::{Catalog, Grants, Record, STATEMENT_TIMEOUT};
use regent_core::declared::{Database, Declaration, Outcome, Outcomes, Removal};
pub use restored::AccountList;
pub use snapshot::{AccountChanges, AccountSnapshot, superuser};
use tokio::time::Instant;

use crate::traits::DatabaseEngine;
use crate::{EngineError, Fault};

pub(crate) const ACTION: &str = "apply the declared users and databases";

#[async_trait]
pub trait DeclaredObjects: Send + Sync {
    /// Applies each entry, even if another fails. It begins none after `deadline`. `now` is in Unix seconds.
    async fn apply(&self, declaration: &Declaration, now: u64, deadline: Instant) -> Result<Outcomes, EngineError>;
}

pub(crate) struct Reconciler<'a> {
    engine: &'a dyn DatabaseEngine,
    catalog: &'a dyn Catalog,
    /// By [`user_key`] or [`database_key`].
    records: BTreeMap<String, Record>,
    now: u64,
    deadline: Instant,
    changed: bool,
}

fn user_key(name: &str) -> String {
    format!("user/{name}")
}

fn database_key(name: &str) -> String {
    format!("database/{name}")
}

pub(crate) fn refused(reason: impl Into<String>) -> EngineError {
    EngineError::new(ACTION, Fault::Refused, reason)
}

fn is_transient(error: &EngineError) -> bool {
    matches!(error.fault, Fault::Timeout | Fault::Unreachable | Fault::ReadOnly | Fault::Locked | Fault::TooManyConnections)
}

fn with_result(mut outcome: Outcome, result: Result<(), EngineError>) -> Outcome {
    if let Err(error) = result {
        (outcome.is_transient, outcome.error) = (is_transient(&error), Some(error.detail));
    }
    outcome
}

impl<'a> Reconciler<'a> {
    pub(crate) async fn open(
        engine: &'a dyn DatabaseEngine,
        catalog: &'a dyn Catalog,
        now: u64,
        deadline: Instant,
    ) -> Result<Self, EngineError> {
        let parse = |(key, text): (String, String)| Some((key, serde_json::from_str(&text).ok()?));
        let records = catalog.records().await?.into_iter().filter_map(parse).collect();
        Ok(Self { engine, catalog, records, now, deadline, changed: false })
    }

    /// A database needs its owner, and a grant needs its database. So users are created first and configured last.
    pub(crate) async fn run(mut self, declaration: &Declaration) -> Outcomes {
        let (mut outcomes, mut created) = (Outcomes::default(), Vec::new());
        for removal in &declaration.removals {
            let (all, name, result) = match removal {
                Removal::LockUser(name) => (&mut outcomes.users, name, self.lock_user(name).await),
                Removal::DropDatabase(name) => (&mut outcomes.databases, name, self.drop_database(name).await),
                _ => continue,
            };
            all.insert(name.clone(), with_result(Outcome::default(), result));
        }
        for user in &declaration.users {
            created.push(self.create_user(user).await);
        }
        for database in &declaration.databases {
            let result = self.apply_database(database).await;
            outcomes.databases.insert(database.name.clone(), with_result(Outcome::default(), result));
        }
        for (user, created) in declaration.users.iter().zip(created) {
            let mut outcome = Outcome::default();
            let result = if created.is_ok() { self.configure_user(user, &mut outcome).await } else { created };
            outcomes.users.insert(user.name.clone(), with_result(outcome, result));
        }
        let is_named = |name: &str| declaration.users.iter().any(|user| user.name == name);
        let unlocked = self.records.iter().filter(|(_, record)| !record.digest.is_empty());
        let unlocked = unlocked.filter_map(|(key, _)| key.strip_prefix(&user_key("")));
        outcomes.other_users = unlocked.filter(|name| !is_named(name)).map(str::to_owned).collect();
        outcomes.changed = self.changed;
        outcomes
    }

    fn check_deadline(&self) -> Result<(), EngineError> {
        let late = || EngineError::new(ACTION, Fault::Timeout, "it waits for the other entries");
        (Instant::now() < self.deadline).then_some(()).ok_or_else(late)
    }

    /// `None` deletes the record.
    async fn save(&mut self, key: &str, record: Option<Record>) -> Result<(), EngineError> {
        if self.records.get(key) != record.as_ref() {
            self.catalog.save_record(key, record.as_ref().map(|record| serde_json::json!(record).to_string())).await?;
            self.records.remove(key);
            self.records.extend(record.map(|record| (key.to_owned(), record)));
        }
        Ok(())
    }

    /// Writes the record first. Otherwise an interrupted creation would leave an object that looks hand-made.
    async fn create(
        &mut self,
        key: &str,
        record: Record,
        creation: impl Future<Output = Result<(), EngineError>>,
    ) -> Result<(), EngineError> {
        self.save(key, Some(record)).await?;
        let result = creation.await;
        self.changed |= result.is_ok();
        if result.as_ref().is_err_and(|error| !is_transient(error)) {
            self.save(key, None).await?;
        }
        result
    }

    async fn apply_database(&mut self, database: &Database) -> Result<(), EngineError> {
        self.check_deadline()?;
        names::check_database(self.engine.kind(), &database.name)?;
        if let Some(owner) = &database.owner {
            self.create_database(&database.name, owner).await?;
        }
        let mut failure = None;
        for extension in &database.extensions {
            self.check_deadline()?;
            match self.catalog.create_extension(&database.name, extension).await {
                Ok(is_new) => self.changed |= is_new,
                Err(error) => failure = Some(EngineError { detail: format!("extension {extension}: {}", error.detail), ..error }),
            }
        }
        failure.map_or(Ok(()), Err)
    }

    async fn create_database(&mut self, name: &str, owner: &str) -> Result<(), EngineError> {
        let key = database_key(name);
        if !self.records.contains_key(&user_key(owner)) {
            return Err(refused(format!("its owner {owner} was not created: correct that user first")));
        }
        let record = Record { owner: owner.to_owned(), ..Record::default() };
        if !self.catalog.has_database(name).await? {
            self.create(&key, record.clone(), self.catalog.create_database(name, owner)).await?;
        }
        match self.records.get(&key) {
            None => Err(refused("a database of this name was created by hand, and is left alone: choose another name")),
            Some(found) if found.owner != owner => {
                Err(refused(format!("it belongs to {}: name that owner, and give {owner} a grant", found.owner)))
            }
            Some(found) if found.is_private => Ok(()),
            Some(_) => {
                self.catalog.revoke_public_access(name).await?;
                self.save(&key, Some(Record { is_private: true, ..record })).await
            }
        }
    }

    async fn drop_database(&mut self, name: &str) -> Result<(), EngineError> {
        let key = database_key(name);
        if self.records.contains_key(&key) {
            self.check_deadline()?;
            self.catalog.drop_database(name).await?;
            self.changed = true;
        }
        self.save(&key, None).await
    }
}
