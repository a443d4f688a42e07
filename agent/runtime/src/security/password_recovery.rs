//! A pod whose volume was kept and whose cluster's Secret was deleted: the controller makes a new one, and the server knows other
//! passwords. Nobody else has an account there that could change them, so the server is started once to take the new ones.
//!
//! Only in pods: elsewhere a wrong password is a person's mistake in one member's file.

use std::sync::atomic::{AtomicBool, Ordering};

use regent_engine::traits::DatabaseEngine;
use regent_engine::{Renewal, Secret};
use regent_node::config::{Config, read_given};

/// Whether lost passwords are replaced, and when.
#[derive(Debug, Default)]
pub(crate) struct Lost {
    /// The one that was made for the application of this cluster; none outside of pods.
    made: Option<Secret>,
    found: AtomicBool,
}

// === impl Lost ===

impl Lost {
    /// For a member in a pod, whose Secret has all passwords.
    pub(crate) fn in_pod(config: &Config) -> Self {
        let beside = config.database.as_ref().map(|database| database.admin_password_file.with_file_name("application"));
        let made = beside.map(|path| read_given(&path).unwrap_or_else(|_| Secret::new("")));
        Self { made, found: AtomicBool::new(false) }
    }

    /// The server has refused the agent. Whether the next start replaces the passwords.
    pub(crate) fn note(&self) -> bool {
        if self.made.is_some() && !self.found.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                "The server does not know the passwords of the cluster's Secret, which was made anew: it is started with them, and clients find theirs in the Secret"
            );
        }
        self.made.is_some()
    }

    /// The start that replaces them, if they are lost.
    pub(crate) fn take(&self, engine: &dyn DatabaseEngine) -> Option<Renewal> {
        let made = self.made.as_ref().filter(|_| self.found.swap(false, Ordering::Relaxed))?;
        Some(engine.renew(made))
    }
}
