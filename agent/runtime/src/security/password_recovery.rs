//! Password recovery for a pod whose volume outlived the cluster's Secret. The controller generates new passwords, which the
//! server does not know. No other account could change them, so the server is started once to reset them.
//!
//! This applies only to pods. Elsewhere, a rejected password means that one member's password file is wrong.

use std::sync::atomic::{AtomicBool, Ordering};

use regent_engine::traits::DatabaseEngine;
use regent_engine::{PasswordReset, Secret};
use regent_node::config::{Config, read_user_password};

#[derive(Debug, Default)]
pub(crate) struct PasswordRecovery {
    /// The generated application password. `None` outside a pod.
    password: Option<Secret>,
    needs_reset: AtomicBool,
}

impl PasswordRecovery {
    /// Enables recovery for a member in a pod, whose Secret has all passwords.
    pub(crate) fn in_pod(config: &Config) -> Self {
        let path = config.database.as_ref().map(|database| database.admin_password_file.with_file_name("application"));
        let password = path.map(|path| read_user_password(&path).unwrap_or_else(|_| Secret::new("")));
        Self { password, needs_reset: AtomicBool::new(false) }
    }

    /// Records that the server rejected the agent's password. Returns whether the next start resets the passwords.
    pub(crate) fn request_reset(&self) -> bool {
        if self.password.is_some() && !self.needs_reset.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                "The server rejects the passwords in the cluster's recreated Secret; starting it with a password reset. Clients must use the passwords in the Secret"
            );
        }
        self.password.is_some()
    }

    /// The start options that reset the passwords, if a reset was requested.
    pub(crate) fn take_reset(&self, engine: &dyn DatabaseEngine) -> Option<PasswordReset> {
        let password = self.password.as_ref().filter(|_| self.needs_reset.swap(false, Ordering::Relaxed))?;
        Some(engine.password_reset_start(password))
    }
}
