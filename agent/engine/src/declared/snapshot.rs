//! Carries the current passwords and locks over to older data, so that a restore does not undo what has changed since.

use std::time::Duration;

use regent_core::EngineKind;
use serde::{Deserialize, Serialize};

use super::AccountList;
use crate::EngineError;
use crate::user_accounts::{StoredPasswords, UserAccounts};

const TIMEOUT: Duration = Duration::from_secs(30);

/// A server's accounts, with the passwords of those that Regent manages. It has no `Debug`, because it holds their hashes.
///
/// The default has no accounts, so it locks every declared user.
#[derive(Default, Serialize, Deserialize)]
pub struct AccountSnapshot {
    list: AccountList,
    passwords: Vec<StoredPasswords>,
    /// The accounts of the member's configuration.
    configured: Vec<String>,
}

/// What a snapshot changes in restored data.
pub struct AccountChanges<'a> {
    passwords: Vec<&'a StoredPasswords>,
    locks: Vec<String>,
    /// For the operator: the hand-made accounts that differ, and the locked ones.
    pub notes: Vec<String>,
}

/// The name of the engine's superuser.
#[must_use]
pub fn superuser(engine: EngineKind) -> &'static str {
    if engine == EngineKind::Postgres { "postgres" } else { "root" }
}

impl AccountSnapshot {
    pub async fn take(live: &dyn UserAccounts, configured: &[String]) -> Result<Self, EngineError> {
        let (list, mut passwords) = (live.list_accounts(TIMEOUT).await?, Vec::new());
        for account in configured.iter().map(String::as_str).chain(list.declared()) {
            passwords.push(live.export_passwords(account, TIMEOUT).await?);
        }
        Ok(Self { list, passwords, configured: configured.to_vec() })
    }

    /// Leaves out the password of an account that gets a new one.
    #[must_use]
    pub fn without(mut self, account: &str) -> Self {
        self.passwords.retain(|each| each.account != account);
        self
    }

    /// Only reads.
    pub async fn compare(&self, restored: &dyn UserAccounts) -> Result<AccountChanges<'_>, EngineError> {
        let old = restored.list_accounts(TIMEOUT).await?;
        let locks: Vec<String> = old.to_lock(&self.list).into_iter().map(str::to_owned).collect();
        let configured: Vec<&str> = self.configured.iter().map(String::as_str).collect();
        let mut notes = if self.list.is_empty() { Vec::new() } else { old.differences(&self.list, &configured) };
        notes.extend(
            locks.iter().map(|name| format!("account '{}' stays locked unless the Database declares it", name.escape_debug())),
        );
        let passwords = self.passwords.iter().filter(|each| old.has_other_login(&self.list, &each.account)).collect();
        Ok(AccountChanges { passwords, locks, notes })
    }
}

impl AccountChanges<'_> {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.passwords.is_empty() && self.locks.is_empty()
    }

    /// Makes every change, even if one fails. The locks come last, because the passwords include a lock state.
    pub async fn apply(&self, restored: &dyn UserAccounts) -> Result<(), EngineError> {
        let mut result = Ok(());
        for passwords in &self.passwords {
            result = result.and(restored.import_passwords(passwords, TIMEOUT).await);
        }
        for account in &self.locks {
            result = result.and(restored.lock_restored_account(account, TIMEOUT).await);
        }
        result
    }
}
