//! Stable reason codes.
//!
//! A message carries its code in brackets: `silent for 9000 ms [MemberUnreachable]`. So the code survives every place that holds only
//! text, including Raft entries that older agents read. Programs act on the code, never on the words. A released code keeps its name.

use std::fmt;

use crate::Reasons;

macro_rules! reasons {
    ($($code:ident: $meaning:literal, $next_step:literal;)+) => {
        /// Why a request failed, or why a member needs attention.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum Reason {
            $(#[doc = $meaning] $code,)+
        }

        impl Reason {
            /// Every reason with its meaning and the operator's next step. A test checks the manual's list against it.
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
    ServerSuspended: "The primary could not renew its lease, so its server is suspended. Its sessions wait.",
        "Restore the connection between a majority of the agents. The server resumes by itself, and is killed after 40 s.";
    ServerUnhealthy: "Health probes failed for too long, so the agent stopped the server.",
        "Read the server's output in the supervisor log.";
    ServerStalled: "The server made no progress at all, so the agent stopped it.",
        "Look for a frozen process or a hung disk.";
    MemberUnreachable: "The Raft leader has no recent report from this agent.",
        "Check the agent and its peer port.";
    QuorumLost: "The agent reaches no majority of the voters, so no lease can be renewed.",
        "Start the missing members, or repair the network. If they are permanently lost, see `regentctl recover --help`.";
    FencingFailed: "The other of two members is unreachable, and no fence device confirms that it is off. Nothing is promoted.",
        "Repair the network. Or power that host off yourself, and run `regentctl fencing confirm MEMBER`.";
    TakeoverUnsafe: "The other of two members is unreachable, and this one may lack acknowledged writes or cannot serve.",
        "Start the other host, or repair the network.";
    FencingNotReady: "This member would not continue if the other of two members were lost.",
        "Remove the cause that `regentctl fencing` shows. A returning replica only needs time to catch up.";
    FenceDeviceFailed: "A fence device does not answer, or reports a wrong power state.",
        "Check the device and its entry in the fencing file. After a change, run `systemctl reload regent-agent`.";
    NoPrimary: "No member runs a writable server.",
        "Wait for the promotion. If none follows, `regentctl list` shows what prevents it.";
    LeaseExpired: "The primary could not renew its lease.",
        "Check the health of its server, and its connection to the other agents.";
    CommitsWaiting: "Too few replicas acknowledge commits.",
        "Start or repair a replica. With `strict` durability, `regentctl config set durability=sync` allows commits without one.";
    ProbeFailing: "The primary fails a health probe, such as the test write.",
        "Check its disk, its load and the server log.";
    ReplicaDisconnected: "A replica is not connected to the primary's server.",
        "Check the database port and the replication password, and read the replica's server log.";
    AgentAborted: "The agent exited with status 70, because it could not continue safely.",
        "Read the logged reason. systemd or the kubelet restarts the agent.";
    ClusterStopped: "The cluster was stopped with `regentctl stop`.",
        "Run `regentctl start`.";
    RestartPending: "A changed parameter takes effect only when the server restarts.",
        "Run `regentctl restart`.";
    RollingRestart: "`regentctl restart` restarted the primary in place.",
        "No action is needed.";
    ConfigNotApplied: "A member cannot use the newest configuration, and keeps its previous values.",
        "Remove the cause that the message names, or run `regentctl config rollback`.";
    HostAccessNeeded: "The request could run commands or reach files on the hosts, which an API token alone must not allow.",
        "Run the command as root on a database member, or pass `--admin-password-file`.";
    DataTooNew: "A newer server version has changed the data directory.",
        "Run the newer version again, or reclone the member.";
    DataMismatch: "A table on this replica differs from the primary's.",
        "Run `regentctl verify`, then `regentctl reclone` if the replica does not reclone itself.";
    PasswordRotationPending: "A rotation of Regent's own passwords has not finished.",
        "Copy the password files to every member.";
    SiteSuperseded: "The other site was promoted after this one.",
        "Wait for it to fence this site, or stop either site.";
    SiteForeign: "Another cluster answers at the address of the other site.",
        "Correct `source.site`.";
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
    TablesNotCrashSafe: "Tables that are not InnoDB can lose rows in a crash, a clone or a failover.",
        "Convert them to InnoDB.";
    SystemTablesOutdated: "MariaDB's system tables are older than the server.",
        "Run `mariadb-upgrade` on the member.";
    WalArchiveFailing: "The WAL archive does not accept every file.",
        "Check `archive_command` and the server log.";
    CdcConsumerInactive: "The replication slot of an inactive CDC consumer retains WAL.",
        "Start the consumer, or drop its slot.";
    ClientRulesInvalid: "The client authentication rules are invalid or unreadable. The previous rules stay in force.",
        "Correct the rules.";
    AddressUnreachable: "The server runs, but other members cannot connect to its advertised address.",
        "Check `member.database` and the firewall. After an address change, restart the supervisor too.";
    VolumeNotMounted: "The volume that held the data directory is not mounted. The member neither starts nor clones.",
        "Mount it and restart the supervisor. After a deliberate move, first delete `data-mount.json` in the agent's directory.";
    RetryLimitReached: "Regent stopped repeating an automatic action that did not help.",
        "Remove the cause, then run the command that the message names.";
    ProgramMissing: "A program of the database server is not installed.",
        "Install it, or correct `supervisor.command`.";
    ConfigInvalid: "The configuration, or a file that it names, is missing or invalid.",
        "Correct what the message names, and run `regent check`.";
    AddressInUse: "Another process listens on an address that Regent needs.",
        "Stop that process, or configure another port.";
    AgentStateInvalid: "The agent's state file is damaged, has an unknown version, or belongs to another member.",
        "Check `directory` and the version of Regent.";
    RepositoryUnreachable: "The backup repository does not answer, or its directory is missing.",
        "Check the network, the mount and `backup.store`, then retry.";
    RepositoryRefused: "The backup repository rejects the request, or another cluster writes to the same path.",
        "Check the bucket, the credentials and their permissions.";
    RepositoryFull: "The backup repository has no space left.",
        "Add space, or shorten the retention in `backup.keep`.";
    BackupKeyInvalid: "The backup encryption key is missing, malformed or wrong.",
        "Give the secret key in `backup.key_file` or `--key`.";
    BackupDamaged: "An object in the backup repository is missing or unreadable.",
        "Put the object back and run `regent repository scrub`, or accept the loss with its `--acknowledge`.";
    BackupOffline: "An object in the backup repository is in an offline storage class, such as Glacier or Archive.",
        "Retrieve it with the provider's tools, and exempt recent backups from the lifecycle rule.";
    BackupForked: "Two copies of the cluster, such as a cloned VM, have written to one backup repository.",
        "Stop the backups of the copy, then run `regent repository resolve-fork`.";
    BackupIncompatible: "The backup is from another engine or database, or needs other database parameters.",
        "Match the configuration to the backup, or restore into a new cluster.";
    NoBaseBackup: "The repository has no usable base backup for this cluster.",
        "Check the repository and the cluster name, or run `regentctl backup now`.";
    TargetOutOfRange: "The backups do not cover the recovery target.",
        "Choose a target within the range that `regentctl backup list` shows.";
    TargetAmbiguous: "The recovery target matches several backup histories, or a time that occurred twice.",
        "Select the backup history, or name a transaction with `--before`.";
    ArchiveGap: "The WAL or binlog needed for the recovery target was never archived, has expired, or cannot be replayed.",
        "Choose a target before or after the gap, or use `--skip-transaction` for a transaction that the message names.";
    NotEnoughSpace: "A local volume has too little free space for the operation.",
        "Free space, or enlarge the volume.";
    DataDirectoryNotEmpty: "The target directory or volume already holds data.",
        "Move the data away, or use the option that the message names.";
    AlreadyBootstrapped: "The operation creates a cluster, but this member or name already belongs to one.",
        "Check that this is the right member before you remove anything.";
    SourceNotEligible: "The source server cannot be adopted or migrated in its present state.",
        "Resolve the findings that the command prints, and repeat it.";
    VersionMismatch: "The version of the server binaries does not fit the data or the backup.",
        "Install the version that the message names.";
    WrongMember: "The command cannot run on this member, for example a witness.",
        "Run it on the member that the message describes.";
    StillRunning: "An agent or a server that must be stopped is running.",
        "Stop it, and repeat the command.";
    OperationPending: "An earlier restore, upgrade or adoption is unfinished or unconfirmed.",
        "Finish it, or roll it back with `--undo`.";
    NoRollbackData: "This member has nothing to confirm or roll back.",
        "Check whether `--done` or `--undo` has already run.";
    AgentFailed: "The agent could not start, continue or restart, and no more specific code applies.",
        "Read the message and the agent log.";
    SupervisorFailed: "The supervisor could not start or continue.",
        "Read the supervisor log.";
    BackupFailed: "`regent backup` or `regent archive` failed, and no more specific code applies.",
        "Remove the cause that the message names, and retry.";
    RestoreFailed: "A restore or a snapshot verification failed, and no more specific code applies.",
        "Remove the cause that the message names, and retry.";
    MigrationFailed: "`regent adopt` or `regent migrate` failed, and no more specific code applies.",
        "Remove the cause that the message names, and retry.";
    UpgradeFailed: "`regent upgrade` failed, and no more specific code applies.",
        "Remove the cause that the message names, and retry.";
    ProxyFailed: "`regent proxy` could not start.",
        "Correct the option, file or address that the message names.";
    SetupFailed: "Creating certificates or preparing a pod failed, and no more specific code applies.",
        "Check the paths and permissions that the message names.";
    Preparing: "A switchover is warming its target, or saving the proxies' idle sessions, or a restore is being planned. \
         Writes continue.",
        "Repeat the request within 15 s. `regentctl` does that by itself.";
    SessionsWouldClose: "A switchover that must keep all sessions was aborted. The primary is unchanged.",
        "End the sessions that `regentctl switchover --dry-run` lists, or raise `--drain-timeout`.";
    MembersSplitBrain: "Both of two members have continued alone. Regent does not merge them, and stops the writes on both.",
        "Stop Regent on the one whose writes you give up. Save its rows, remove it, and join it again.";
    ResourceExhausted: "Clients have used up the server's connections, locks, memory, files or temporary space. Regent does not restart it.",
        "End the sessions that the message names, or raise the server's limit.";
    ApplierStopped: "A replica does not apply what it has received. Regent restarts the applier, or reclones the replica.",
        "If it persists, remove the cause that the message names, such as a full disk.";
    RecloneNeeded: "A replica's data must be replaced, or are being replaced.",
        "Wait for the clone. It starts when a primary serves and the replica has left the sync set.";
    ServerCrashing: "The server has crashed repeatedly, so it gets no readers, and other replicas are preferred for promotion.",
        "Read the server's output in the supervisor log. `regentctl reclone` replaces damaged data.";
    ServerNotRunning: "The member's server is stopped, starting or does not answer.",
        "Wait for its start, or read the supervisor log.";
    NotReplicating: "The member is the primary or a witness, or does not follow the current primary yet.",
        "If a replica stays so, read why in `regentctl list`.";
    NotAdmitted: "A replica that has restarted or was the primary refuses clients until it streams from the primary.",
        "If it lasts, restore its connection to the primary.";
    NotInSyncSet: "No commit waits for this replica, so it may lack acknowledged writes.",
        "Wait until it has caught up.";
    NotACandidate: "The replica is tagged `nofailover`, is delayed, or is being removed.",
        "Remove the tag if it should be promoted.";
    TablesWithoutKey: "Large tables have no primary key. A replica may scan them once for each changed row, which delays a failover.",
        "Add primary keys: see docs/operate/schema-changes.md.";
    SubscriptionAsynchronous: "A PostgreSQL subscription confirms rows before a replica has them, and Regent cannot alter it.",
        "Run `ALTER SUBSCRIPTION … SET (synchronous_commit = on)`.";
    StartFailing: "The server has failed to start several times.", "Read the cause in `regentctl audit`.";
    ApplierFailing: "A replica's applier has stopped several times.", "Read the errors in `regentctl audit`, and correct the statements.";
    RecloneRepeated: "A member was recloned several times.", "Read the causes in `regentctl audit`.";
    NoCandidate: "No replica can take over.", "Repair the replicas that `regentctl list` names, or add one.";
    CertificateExpiring: "A member's certificate or its CA expires soon.", "Run `regentctl certs rotate`.";
    SourceStillUp: "A forced cutover is refused, because the source or the active site still runs.", "Ask for a planned cutover, or stop it permanently first.";
    TransactionSkipped: "An operator has skipped a transaction on a replica. Members that may have it are recloned after that replica's promotion.", "Repeat the transaction's changes by hand.";
    LogsKept: "The volume is filling with binlogs or WAL that a consumer has not read.", "Start the consumer, or enlarge the volume. To give it up, set `binlog_expire_logs_seconds` below its time away.";
    OperationRunning: "Another long operation is running, with which this one must not overlap. Nothing was changed.",
        "Wait for it with `regentctl operations follow`, or cancel it.";
    BackupsFound: "A new Database would start empty, but its repository has backups of an earlier one of that name.",
        "Set `ifBackupsExist` to `Restore` or to `StartEmpty`.";
    ArchiveCatchingUp: "A new primary lacks the WAL or binlog that follows the archive, so a replica uploads it.",
        "Wait. If no replica has it, a gap is reported and a base backup follows.";
    LossUnknown: "A failover may have lost writes, and the former primary's last position is unknown.",
        "Compare the data with the applications' records.";
    NeverFollowedSite: "A standby member has not replicated since its site was active.",
        "Save its own writes, and reclone it.";
    SiteNotReplicating: "No member of the standby site replicates.",
        "Repair that site, or remove `source`.";
}

impl Reason {
    /// Appends the code to `message`.
    #[must_use]
    pub fn tag(self, message: impl fmt::Display) -> String {
        format!("{message} [{}]", self.code())
    }

    /// Makes the codes in a server's or a user's `text` mere words. A table may be called `[ServerCrashing]`.
    #[must_use]
    pub fn escape(text: &str) -> String {
        let codes = bracketed_codes(text).filter(|code| Self::from_code(code).is_some());
        codes.fold(text.to_owned(), |text, code| text.replace(&format!("[{code}]"), &format!("({code})")))
    }

    /// The reason with this stable name, if this release knows it.
    #[must_use]
    pub(crate) fn from_code(code: &str) -> Option<Self> {
        Self::CATALOG.iter().map(|(reason, ..)| *reason).find(|reason| reason.code() == code)
    }

    /// What the reason means, and the operator's next step.
    #[must_use]
    pub fn explanation(self) -> (&'static str, &'static str) {
        let (_, meaning, next_step) = Self::CATALOG[self as usize];
        (meaning, next_step)
    }

    /// Whether `message` has this reason; it may have several. A message from a release without codes is matched by its wording.
    #[must_use]
    pub fn is_in(self, message: &str) -> bool {
        Reasons::parse(message).has(self)
    }

    /// The first reason whose code `message` carries.
    #[must_use]
    pub fn of(message: &str) -> Option<Self> {
        bracketed_codes(message).find_map(Self::from_code)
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

pub(crate) fn bracketed_codes(message: &str) -> impl Iterator<Item = &str> {
    message.split('[').skip(1).filter_map(|rest| Some(rest.split_once(']')?.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reason_is_found_by_code_regardless_of_wording() {
        for (reason, ..) in Reason::CATALOG {
            let message = format!("[::1]:8008: {} (signal 9)", reason.tag("any words"));
            assert_eq!(Reason::of(&message), Some(*reason));
            assert!(Reason::CATALOG.iter().all(|(other, ..)| other.is_in(&message) == (other == reason)));
        }
    }

    #[test]
    fn foreign_text_carries_no_reason() {
        let text = Reason::escape("Table 'a.[[ServerCrashing]] [x] [DiskFull]' doesn't exist");
        assert_eq!(text, "Table 'a.[(ServerCrashing)] [x] (DiskFull)' doesn't exist");
    }

    #[test]
    fn messages_of_older_agents_without_codes_are_matched_by_wording() {
        assert!(Reason::ServerUnhealthy.is_in("unhealthy: kept probe fails"));
        assert!(Reason::ServerStalled.is_in("unhealthy: no progress: kept probe fails"));
        assert!(Reason::MemberUnreachable.is_in("silent since m2 leads"));
        assert!(Reason::PasswordRotationPending.is_in("new passwords are not in force yet: timeout"));
    }
}
