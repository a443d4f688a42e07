//! Fills the authentication cache for clients that connect without TLS.
//!
//! `caching_sha2_password` takes a password without TLS only from an account that has logged in with TLS since the server started: what
//! worked until a failover would be refused after it. So the agent logs in once, as those accounts whose passwords it knows, whenever a
//! server opens to clients.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::task::spawn_blocking;

use crate::config::{Config, Secret};
use crate::error::Fault;
use crate::mysql_family::session::{Call, Target};

const LIMIT: Duration = Duration::from_secs(5);

/// The accounts that the agent knows the passwords of.
pub(super) struct Logins {
    port: u16,
    known: Arc<Mutex<Vec<LoginState>>>,
}

#[derive(Clone)]
struct LoginState {
    user: String,
    /// While it is changed, there are two that are good.
    password: Secret,
    /// Those that a server has refused.
    refused: BTreeSet<String>,
}

// === impl Logins ===

impl Logins {
    pub(super) fn new(config: &Config) -> Self {
        let known = |user: &str, password: &Secret| {
            let (user, password) = (user.to_owned(), password.clone());
            LoginState { user, password, refused: BTreeSet::new() }
        };
        let application = config.application.as_ref().map(|application| known(&application.user, &application.password));
        // Known from elsewhere only, it cannot log in from here.
        let root = config.root_password.as_ref().filter(|_| config.root_host == "%").map(|password| known("root", password));
        Self { port: config.port, known: Arc::new(Mutex::new(application.into_iter().chain(root).collect())) }
    }

    /// An account has another password from now on.
    pub(super) fn learn(&self, user: &str, password: &str) {
        let mut all = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(known) = all.iter_mut().find(|known| known.user == user) {
            known.password.prefer(password);
            known.refused.remove(password);
        }
        drop(all);
        self.make();
    }

    /// Logs in, beside whatever else goes on. A password that is refused is not tried again: somebody has changed it, and too many
    /// attempts may lock the account.
    pub(super) fn make(&self) {
        let (port, known) = (self.port, Arc::clone(&self.known));
        tokio::spawn(async move {
            let all = known.lock().unwrap_or_else(PoisonError::into_inner).clone();
            for LoginState { user, password, refused } in all {
                let passwords = spawn_blocking(move || password.known()).await.unwrap_or_default();
                for text in passwords.into_iter().filter(|text| !refused.contains(text)) {
                    let target = Target::new("127.0.0.1", port, &user, &Secret::new(text.clone()));
                    let Err(error) = target.connect(&Call::new("log in for clients without TLS", LIMIT)).await else { continue };
                    tracing::debug!(%error, "clients of this account may need TLS for their first login");
                    if error.fault() == Fault::Denied {
                        let mut all = known.lock().unwrap_or_else(PoisonError::into_inner);
                        for refusing in all.iter_mut().filter(|known| known.user == user) {
                            refusing.refused.insert(text.clone());
                        }
                    }
                }
            }
        });
    }
}
