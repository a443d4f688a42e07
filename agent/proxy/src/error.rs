//! Why a session ends, or cannot move to the new primary in a switchover.

use std::io;

macro_rules! causes {
    ($($name:ident $label:literal $detail:literal,)+) => {
        /// Why the proxy closes a session.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Cause {
            $(#[doc = $detail] $name,)+
        }

        impl Cause {
            pub(crate) const ALL: &[Self] = &[$(Self::$name),+];

            pub(crate) fn label(self) -> &'static str {
                match self { $(Self::$name => $label,)+ }
            }

            pub(crate) fn detail(self) -> &'static str {
                match self { $(Self::$name => $detail,)+ }
            }
        }
    };
}

causes! {
    Transaction "transaction" "its transaction lasts longer than a switchover waits",
    Lock "lock" "it holds a lock",
    TemporaryTable "temporary_table" "it has a temporary table",
    Listen "listen" "it listens for notifications",
    Cursor "cursor" "it has an open cursor",
    Setting "setting" "it has a setting that cannot be restored",
    ComputedSetting "setting" "it may have a setting with a computed name: see --custom-setting",
    PreparedStatement "prepared_statement" "one of its statements cannot be prepared again",
    Login "login" "the proxy cannot repeat its login, which needs TLS and a supported authentication method",
    Replication "replication" "it is a replication connection",
    PreviousResult "previous_result" "it asked about a statement from before the switchover",
    UnknownState "unknown_state" "the proxy could not read its state",
    RestoreFailed "restore_failed" "the new primary refused its login or its state",
    DataLoss "data_loss" "the change of primary may have lost commits",
    MajorVersion "major_version" "the new primary has another major version",
    Failover "failover" "the primary has changed",
    NoPrimary "no_primary" "no primary is available",
    Shutdown "shutdown" "the proxy is shutting down",
    Protocol "protocol" "a message is malformed or too large",
}

impl Cause {
    /// Whether this cause is session state that applications usually release within a few statements.
    pub(crate) fn is_transient(self) -> bool {
        matches!(self, Self::Lock | Self::TemporaryTable | Self::Cursor)
    }

    pub(crate) fn message(self) -> String {
        self.message_after("")
    }

    pub(crate) fn message_after(self, first_reason: &str) -> String {
        format!("regent proxy closed the session because {first_reason}{} [{}]", self.detail(), self.label())
    }
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("the client closed the connection")]
    ClientGone,
    #[error("the connection to the server ended: {0}")]
    ServerGone(io::Error),
    /// The server rejected one of the proxy's own requests. After a login, the connection is still usable.
    #[error("the server says: {message}")]
    Rejected { code: u16, message: String },
    /// The session can continue, but only on its present connection.
    #[error("{}", .0.detail())]
    Unmovable(Cause),
    #[error("{}", .0.detail())]
    Close(Cause),
    /// The proxy cannot complete a client's login. The client receives this message.
    #[error("{0}")]
    Login(&'static str),
    /// MySQL asks for the password itself, because the account is not in its authentication cache.
    #[error("the server asks for a password that the proxy has not seen")]
    NotCached,
    #[error("no agent can check the password: {0:#}")]
    PasswordCheck(anyhow::Error),
}

impl Error {
    /// The message for a client that has not logged in. Errors from an agent or a server go only to the log.
    pub(crate) fn public_message(&self) -> &'static str {
        match self {
            Self::Login(message) => message,
            Self::PasswordCheck(_) => "no agent can check the password: see the proxy's log",
            Self::ServerGone(_) => "the connection to the server ended: see the proxy's log",
            _ => "the login failed: see the proxy's log",
        }
    }
}

pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;

impl From<Cause> for Error {
    fn from(cause: Cause) -> Self {
        Self::Close(cause)
    }
}

/// Turns any encoding or decoding error into [`Cause::Protocol`]. Pass it to `map_err`.
pub(crate) fn malformed<E>(_: E) -> Cause {
    Cause::Protocol
}
