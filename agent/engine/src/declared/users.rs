//! Brings a declared user's password and grants to their desired state.

use regent_core::declared::{Access, Outcome, Privilege, User};
use ring::hmac;

use super::{Grants, Reconciler, Record, STATEMENT_TIMEOUT, database_key, names, refused, user_key};
use crate::{EngineError, Fault, Login, NewPassword, Secret};

impl Reconciler<'_> {
    pub(super) async fn create_user(&mut self, user: &User) -> Result<(), EngineError> {
        self.check_deadline()?;
        names::check_user(self.engine.kind(), &user.name)?;
        if user.password.is_empty() || user.password.len() > 128 || user.password.contains(char::is_control) {
            return Err(refused("the password must have 1 to 128 bytes, and no control characters"));
        }
        let key = user_key(&user.name);
        match self.catalog.user_state(&user.name).await? {
            None => self.create(&key, Record::default(), self.catalog.create_user(user)).await,
            Some(_) if self.records.contains_key(&key) => Ok(()),
            Some(_) => Err(refused("a user of this name was created by hand, and is left alone: choose another name")),
        }
    }

    /// Sets `outcome.login` as soon as the password is valid, so that a wrong grant cannot hold back a new password.
    pub(super) async fn configure_user(&mut self, user: &User, outcome: &mut Outcome) -> Result<(), EngineError> {
        self.check_deadline()?;
        let (key, (grants, problem)) = (user_key(&user.name), self.desired_grants(user).await?);
        let mut record = self.records.get(&key).cloned().unwrap_or_default();
        let is_current = record.digest == self.digest(user, &grants).await?;
        if !is_current && !user.keeps_password {
            let login = self.set_password(user, &record).await?;
            (record.login, record.old_until) = (login.user, login.old_until);
        }
        (outcome.login, outcome.old_until) = (Some(record.login.clone()).filter(|_| !user.keeps_password), record.old_until);
        if !is_current {
            // Record new grants before they exist, so that a later run can revoke them after an interruption.
            (record.granted, record.digest) = (record.granted.union(&grants), String::new());
            self.save(&key, Some(record.clone())).await?;
            self.catalog.set_grants(user, &record.granted.without(&grants), &grants).await?;
            self.changed = true;
            let digest = self.digest(user, &grants).await?;
            self.save(&key, Some(Record { granted: grants, digest, ..record })).await?;
        }
        problem.map_or(Ok(()), Err)
    }

    /// The grants that can be given, and why another one cannot.
    async fn desired_grants(&self, user: &User) -> Result<(Grants, Option<EngineError>), EngineError> {
        let (mut grants, mut problem) = (Grants { privileges: user.privileges.clone(), ..Grants::default() }, None);
        for (database, access) in &user.grants {
            if let Err(error) = names::check_database(self.engine.kind(), database) {
                problem = Some(error);
            } else if self.catalog.has_database(database).await? {
                grants.databases.insert(database.clone(), (*access).min(Access::Write));
            } else {
                problem = Some(refused(format!("there is no database {database}: create it, or remove its grant")));
            }
        }
        let owned = self.records.iter().filter(|(_, record)| record.owner == user.name);
        let owned = owned.filter_map(|(key, _)| key.strip_prefix(&database_key("")));
        grants.databases.extend(owned.map(|database| (database.to_owned(), Access::Owner)));
        Ok((grants, problem))
    }

    /// The key is the agent's password, so a reader of the table cannot test guesses of the user's.
    async fn digest(&self, user: &User, grants: &Grants) -> Result<String, EngineError> {
        let text = serde_json::json!([user.password, grants, self.catalog.user_state(&user.name).await?]).to_string()
            + &self.catalog.missing_access(&user.name, grants).await;
        let key = hmac::Key::new(hmac::HMAC_SHA256, self.engine.password_rotation().current_passwords()[0].reveal().as_bytes());
        Ok(hex::encode(hmac::sign(&key, text.as_bytes())))
    }

    async fn set_password(&self, user: &User, record: &Record) -> Result<Login, EngineError> {
        if user.privileges.contains(&Privilege::Administrator) {
            self.catalog.set_password(user).await?;
            return Ok(Login { user: user.name.clone(), old_until: None, is_new: true });
        }
        let keep_until = match user.previous_password {
            // A user that was locked or is new has no password that should stay valid.
            Some(_) if !record.digest.is_empty() => Some(self.now.saturating_add(user.keep_s)),
            // A changed grant must not end a running grace period.
            _ => record.old_until,
        };
        let keep_until = keep_until.filter(|until| *until > self.now);
        match self.rotate(user, &user.password, keep_until).await {
            // The server holds at most two passwords, so the oldest expires early.
            Err(error) if error.fault == Fault::Refused && keep_until.is_some() => {
                self.rotate(user, user.previous_password.as_ref().unwrap_or(&user.password), None).await?;
                self.rotate(user, &user.password, keep_until).await
            }
            result => result,
        }
    }

    async fn rotate(&self, user: &User, password: &str, keep_until: Option<u64>) -> Result<Login, EngineError> {
        let request = NewPassword { account: user.name.clone(), password: Secret::new(password), keep_until, now: self.now };
        self.engine.user_accounts().renew_any_password(&request, STATEMENT_TIMEOUT).await
    }

    /// The user keeps its objects and privileges, because views and routines may run as it.
    pub(super) async fn lock_user(&mut self, name: &str) -> Result<(), EngineError> {
        let key = user_key(name);
        let Some(record) = self.records.get(&key).cloned() else { return Ok(()) };
        self.check_deadline()?;
        self.catalog.lock_user(name).await?;
        self.changed = true;
        self.save(&key, Some(Record { digest: String::new(), old_until: None, ..record })).await
    }
}
