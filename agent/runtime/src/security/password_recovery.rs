//! Password recovery for a pod whose volume outlived the cluster's Secret. The controller generates new passwords, which the
//! server does not know. No other account could change them, so the server is started once to reset them.
//!
//! This applies only to pods. Elsewhere, a wrong password is a mistake in one member's file.

use std::sync::atomic::{AtomicBool, Ordering};

use regent_engine::traits::DatabaseEngine;
use regent_engine::{Renewal, Secret};
use regent_node::config::{Config, read_given};

/// Whether lost passwords are replaced, and when.
#[derive(Debug, Default)]
pub(crate) struct PasswordRecovery {
    /// The one that was made for the application of this cluster; none outside of pods.
    made: Option<Secret>,
    found: AtomicBool,
}

// === impl PasswordRecovery ===

impl PasswordRecovery {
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
                "The server rejects the passwords in the cluster's recreated Secret; starting it with a password reset. Clients must use the passwords in the Secret"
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
