//! Supervisor requests other than jobs.

use serde::{Deserialize, Serialize};

use super::{FileContent, Job, Start};

/// What the supervisor can be asked to do: a closed list.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Ask {
    /// The first request of a connection. Answered by [`super::Done::Hello`].
    Hello {
        /// Must be [`super::PROTOCOL_VERSION`].
        version: u32,
        /// In a container: what the file beside the socket says ([`crate::pass_file`]). Older agents show none.
        #[serde(default, skip_serializing_if = "String::is_empty")]
        pass: String,
    },
    /// Starts the server. Refused while one runs or a job that needs the data directory runs.
    Start(Start),
    /// Sends the signal for a clean stop and kills when `kill_after_ms` is over. Replies when the process tree is empty.
    Stop {
        /// How.
        how: StopMode,
        /// Then SIGKILL for all.
        kill_after_ms: u64,
    },
    /// SIGKILL for the whole process tree; replies when it is verified empty. Done also when nothing runs.
    Kill,
    /// Arms the dead-man's switch. Refused if `epoch` is older than the newest that it was armed for, if the nonce is
    /// not this supervisor's, or if the deadline is over on either clock. An earlier deadline for the same epoch is refused
    /// silently (the later one stays).
    Arm {
        /// The supervisor's own incarnation, as the agent knows it.
        nonce: u64,
        /// The epoch.
        epoch: u64,
        /// `CLOCK_BOOTTIME`, nanoseconds.
        boot_ns: u64,
        /// `CLOCK_MONOTONIC_RAW`, nanoseconds.
        raw_ns: u64,
        /// The kill starts this much before the deadline, so that the tree is empty at the deadline, ms.
        kill_budget_ms: u64,
        /// What happens at the deadline. Older supervisors ignore this and kill.
        #[serde(default)]
        expiry: Expiry,
    },
    /// Suspends the server now, as [`Expiry::Suspend`] does at the deadline.
    Suspend {
        /// The epoch that the switch is armed for.
        epoch: u64,
    },
    /// Disarms for this epoch. Only after the server was fenced (read-only) or stopped.
    Disarm {
        /// The epoch.
        epoch: u64,
    },
    /// Runs one job. Replies when it has ended; progress comes as [`super::Event::Progress`].
    Run(Job),
    /// Ends the running job.
    CancelJob,
    /// Writes and syncs a probe file on the data volume; the reply tells how long it took.
    ProbeDisk,
    /// Says whose the data are: refused when they are known to be another cluster's. Nothing to do in an empty directory.
    Claim {
        /// The cluster's random identity.
        cluster: String,
        /// The server follows or serves this cluster: from now on the data are known to be its own, whatever was said before.
        proven: bool,
    },
    /// PostgreSQL: completes WAL segments that came only in part ([`crate::wal`]). The server may run, but must not receive.
    MendWal,
    /// PostgreSQL: has the next promotion make timeline `next` ([`crate::timelines`]).
    PassTimelines {
        /// Its number.
        next: u32,
        /// Whether the server's archiver gets at once what that takes.
        archive: bool,
        /// Files of the WAL that the archiver is to leave out ([`crate::timelines::withdraw`]).
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        withdraw: Vec<String>,
    },
    /// Writes small files into the data directory, beside a server that runs, too.
    Write {
        /// Each is replaced as a whole.
        files: Vec<FileContent>,
    },
    /// Has the server read its settings again (SIGHUP). Refused while none runs.
    Reload,
    /// Asks what the server has said last: [`super::Done::Said`]. Refused while none runs.
    Listen,
    /// Asks whether far more of the server's threads could run than there are processors: [`super::Done::Crowd`]. Refused while none runs.
    Crowd,
    /// Asks for the last 64 KiB that the server and the supervisor logged, also in earlier runs: [`super::Done::Said`].
    Log,
    /// Asks for the CPU and memory use: [`super::Done::Usage`].
    Usage,
    /// Stops the supervisor itself: refused while the server runs.
    Exit,
}

/// How the supervisor fences the server when the lease expires.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Expiry {
    /// SIGKILL for all server processes.
    #[default]
    Kill,
    /// SIGSTOP for all server processes. The next [`Ask::Arm`] of the same epoch resumes them.
    Suspend {
        /// The server is killed after it has been suspended for this long.
        limit_ms: u64,
    },
    /// No fencing. Safe only while no other member can be promoted.
    Ignore,
}

/// How to stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum StopMode {
    /// SIGTERM. Never for a MySQL-family server with waiting commits: it would release them.
    Term,
    /// SIGINT: PostgreSQL's fast stop.
    Fast,
    /// SIGQUIT: PostgreSQL's immediate stop.
    Immediate,
}

// === impl Ask ===

impl Ask {
    /// On a connection that stands: what the supervisor can do, and how its last server ended.
    #[must_use]
    pub fn hello() -> Self {
        Self::Hello { version: super::PROTOCOL_VERSION, pass: String::new() }
    }
}
