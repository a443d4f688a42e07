//! Stable reason codes.
//!
//! A message carries its code in brackets: `silent for 9000 ms [MemberUnreachable]`. So the code survives every place that holds only
//! text, including Raft entries that older agents read. Programs act on the code, never on the words. A released code keeps its name.

use std::fmt;

use crate::compat;

macro_rules! reasons {
    ($($code:ident: $meaning:literal, $next_step:literal;)+) => {
        /// Why a request failed, or why a member needs attention.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum Reason {
            $(#[doc = $meaning] $code,)+
        }

        impl Reason {
            /// Every reason with its meaning and the operator's next step. A test holds the manual's list to it.
            pub const CATALOG: &[(Self, &str, &str)] = &[$((Self::$code, $meaning, $next_step)),+];

            /// The stable name.
            #[must_use]
            pub fn code(self) -> &'static str {
                match self {
                    $(Self::$code => stringify!($code),)+
                }
            }
        }
    };
}

reasons! {
    InvalidRequest: "The request is malformed, or names something that does not exist. Nothing was changed.",
        "Correct the request.";
    AccessDenied: "The API token or the client certificate is missing or wrong.",
        "Pass `--token-file`, or `--cert` and `--key`.";
    RequestRefused: "The state of the cluster does not allow the request.",
        "Remove the cause that the message names, and repeat the request.";
    NotReady: "A replica lags or a session holds a lock. Writes continue.",
        "Repeat the request later, or pass a longer `--wait`.";
    Unavailable: "No agent could take the request, or there is no Raft leader. Nothing was changed.",
        "Check that a majority of the agents runs.";
    OutcomeUnknown: "The request was sent, and no answer came in time.",
        "Run `regentctl list` before you repeat it.";
    NotAStandby: "A cutover was requested, but the cluster replicates from no source server.",
        "Check `regentctl history`: the cutover may be done already.";
    ServerUnhealthy: "Health probes failed for too long, so the agent stopped the server.",
        "Read the server's output in the supervisor log.";
    ServerStalled: "The server made no progress at all, so the agent stopped it.",
        "Look for a frozen process or a hung disk.";
    MemberUnreachable: "The Raft leader has no recent report from this agent.",
        "Check the agent and its peer port.";
    DataTooNew: "A newer server version has changed the data directory.",
        "Run the newer version again, or reclone the member.";
    DataMismatch: "A table on this replica differs from the primary's.",
        "Run `regentctl verify`, then `regentctl reinit` if the replica does not reclone itself.";
    PasswordRotationPending: "A rotation of Regent's own passwords has not finished.",
        "Copy the password files to every member.";
    SiteSuperseded: "The other site was promoted after this one.",
        "Wait for it to fence this site, or stop this site.";
    SiteForeign: "Another cluster answers at the address of the other site.",
        "Correct `move_in.site`.";
    SiteSteppedDown: "The other site had a primary while this one was down, so this one stops taking writes.",
        "Save the rows that only this site holds before you reclone it.";
    SiteSplitBrain: "Both sites accept writes. Regent does not merge them.",
        "Choose the site to keep, and stop the other.";
    TooManyConnections: "The server has no free connection slot.",
        "End connections, or raise `max_connections`.";
    LoginFailed: "The server refuses Regent's account.",
        "Check the password files, and that the data belong to this cluster.";
    DiskFull: "The data volume is full.",
        "Free space, or enlarge the volume.";
    DiskFailed: "The data volume returns I/O errors or is read-only.",
        "Read the kernel log.";
    ServerLocked: "A session holds a global lock, such as `FLUSH TABLES WITH READ LOCK`.",
        "Let the session finish, or end it.";
    XidWraparound: "PostgreSQL has run out of transaction IDs.",
        "End old prepared transactions and replication slots, then run `VACUUM`.";
    CollationChanged: "The collation version differs from the one that built the indexes.",
        "Run `REINDEX DATABASE`, and refresh the collation version.";
    ServerConfigInvalid: "PostgreSQL could not read `postgresql.conf`.",
        "Correct the line that the server log names, and restart the member.";
    TablesNotCrashSafe: "Some MariaDB tables can diverge from the replicas after a crash.",
        "Convert them to InnoDB.";
    SystemTablesOutdated: "MariaDB's system tables are older than the server.",
        "Run `mariadb-upgrade` on the member.";
    WalArchiveFailing: "The WAL archive does not take every file.",
        "Check `archive_command` and the server log.";
    CdcConsumerInactive: "The replication slot of an inactive CDC consumer retains WAL.",
        "Start the consumer, or drop its slot.";
    ClientRulesInvalid: "The client authentication rules are invalid or unreadable. The previous rules stay in force.",
        "Correct the rules.";
    ProgramMissing: "A program of the database server is not installed.",
        "Install it, or correct `supervisor.command`.";
}

impl Reason {
    /// Appends the code to `message`.
    #[must_use]
    pub fn tag(self, message: impl fmt::Display) -> String {
        format!("{message} [{}]", self.code())
    }

    /// Whether `message` has this reason. A message may have several, and one from a release without codes has its wording only.
    #[must_use]
    pub fn is_in(self, message: &str) -> bool {
        codes(message).any(|code| code == self.code()) || compat::has_released_wording(self, message)
    }

    /// The first reason whose code `message` carries.
    #[must_use]
    pub fn of(message: &str) -> Option<Self> {
        codes(message).find_map(|code| Self::CATALOG.iter().map(|(reason, ..)| *reason).find(|reason| reason.code() == code))
    }

    /// The reason of an API error that has no more specific one.
    #[must_use]
    pub fn of_http_status(status: u16) -> Self {
        match status {
            401 | 403 => Self::AccessDenied,
            409 => Self::RequestRefused,
            429 | 503 => Self::Unavailable,
            400..500 => Self::InvalidRequest,
            _ => Self::OutcomeUnknown,
        }
    }
}

fn codes(message: &str) -> impl Iterator<Item = &str> {
    message.split('[').skip(1).filter_map(|rest| Some(rest.split_once(']')?.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reason_is_found_whatever_the_words_are() {
        for (reason, ..) in Reason::CATALOG {
            let message = format!("[::1]:8008: {} (signal 9)", reason.tag("any words"));
            assert_eq!(Reason::of(&message), Some(*reason));
            assert!(Reason::CATALOG.iter().all(|(other, ..)| other.is_in(&message) == (other == reason)));
        }
    }

    #[test]
    fn the_messages_of_released_agents_are_understood() {
        assert!(Reason::ServerUnhealthy.is_in("unhealthy: kept probe fails"));
        assert!(Reason::ServerStalled.is_in("unhealthy: no progress: kept probe fails"));
        assert!(Reason::MemberUnreachable.is_in("silent since m2 leads"));
        assert!(Reason::PasswordRotationPending.is_in("new passwords are not in force yet: timeout"));
    }
}
