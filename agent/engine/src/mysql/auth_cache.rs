//! Fills the authentication cache for clients that connect without TLS.
//!
//! `caching_sha2_password` accepts a login without TLS only if the account has logged in with TLS since the server started, so a
//! failover would lock such clients out. Whenever a server opens to clients, the agent therefore logs in once with each account
//! whose password it knows.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::task::spawn_blocking;

use crate::config::{Config, Secret};
use crate::error::Fault;
use crate::mysql_family::session::{Call, Target};

const LOGIN_TIMEOUT: Duration = Duration::from_secs(5);

/// Logs in with the accounts whose passwords the agent knows.
pub(super) struct AuthCache {
    port: u16,
    accounts: Arc<Mutex<Vec<LoginState>>>,
}

#[derive(Clone)]
struct LoginState {
    user: String,
    /// Has two valid values during a rotation.
    password: Secret,
    /// Passwords that the server has refused.
    refused_passwords: BTreeSet<String>,
}

impl AuthCache {
    pub(super) fn new(config: &Config) -> Self {
        let account = |user: &str, password: &Secret| {
            let (user, password) = (user.to_owned(), password.clone());
            LoginState { user, password, refused_passwords: BTreeSet::new() }
        };
        let application = config.application.as_ref().map(|application| account(&application.user, &application.password));
        // If root is restricted to other hosts, the agent cannot log in with it.
        let root = config.root_password.as_ref().filter(|_| config.root_host == "%").map(|password| account("root", password));
        Self { port: config.port, accounts: Arc::new(Mutex::new(application.into_iter().chain(root).collect())) }
    }

    /// Records an account's new password, and logs in with it.
    pub(super) fn update(&self, user: &str, password: &str) {
        let mut entries = self.accounts.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(account) = entries.iter_mut().find(|account| account.user == user) {
            account.password.prefer(password);
            account.refused_passwords.remove(password);
        }
        drop(entries);
        self.warm();
    }

    /// Logs in with each account in a background task. A refused password is not retried, because it has been changed and
    /// repeated failures may lock the account.
    pub(super) fn warm(&self) {
        let (port, known) = (self.port, Arc::clone(&self.accounts));
        tokio::spawn(async move {
            let entries = known.lock().unwrap_or_else(PoisonError::into_inner).clone();
            for LoginState { user, password, refused_passwords } in entries {
                let passwords = spawn_blocking(move || password.known()).await.unwrap_or_default();
                for text in passwords.into_iter().filter(|text| !refused_passwords.contains(text)) {
                    let target = Target::new("127.0.0.1", port, &user, &Secret::new(text.clone()));
                    let Err(error) = target.connect(&Call::new("log in for clients without TLS", LOGIN_TIMEOUT)).await else {
                        continue;
                    };
                    tracing::debug!(%error, "clients of this account may need TLS for their first login");
                    if error.fault() == Fault::Denied {
                        let mut entries = known.lock().unwrap_or_else(PoisonError::into_inner);
                        for account in entries.iter_mut().filter(|known| known.user == user) {
                            account.refused_passwords.insert(text.clone());
                        }
                    }
                }
            }
        });
    }
}
