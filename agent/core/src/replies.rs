//! Reply bodies of the agent API that programs act on. The status replies are in [`crate::view`] and [`crate::backup`].

use std::ops::Not;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::Reason;

/// The body of every error.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErrorReply {
    /// The human-readable message.
    pub error: String,
    /// The [`Reason`] code. Older agents send none.
    #[serde(default)]
    pub code: String,
    /// Nothing was changed, and the same request may succeed later.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub retry: bool,
}

/// The reply to `POST /passwords`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PasswordChanged {
    /// The name to log in with. PostgreSQL alternates between two roles.
    pub user: Option<String>,
    /// When the old password expires, in Unix seconds.
    pub old_until: Option<i64>,
    /// `false` if the account already had this password.
    pub changed: Option<bool>,
    /// The configured file that holds the account's initial password.
    pub settings_file: Option<PathBuf>,
}

impl ErrorReply {
    /// Takes the code from `message`, or else from the HTTP status.
    #[must_use]
    pub fn new(status: u16, message: &str) -> Self {
        let reason = Reason::of(message).unwrap_or_else(|| Reason::of_http_status(status));
        Self { error: message.to_owned(), code: reason.code().to_owned(), retry: false }
    }
}
