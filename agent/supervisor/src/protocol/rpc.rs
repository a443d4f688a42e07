//! Supervisor requests other than jobs.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::{FileContent, Job, Start};

/// The complete list of operations that the agent can request.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Rpc {
    /// The first request of a connection. Answered by [`super::RpcReply::Hello`].
    Hello {
        /// Must be [`super::PROTOCOL_VERSION`].
        version: u32,
        /// In a container: the token from [`crate::token_file`]. Older agents send none.
        #[serde(default, skip_serializing_if = "String::is_empty")]
        pass: String,
    },
    /// Starts the server. Refused while a server, or a job that needs the data directory, is running.
    Start(Start),
    /// Sends the signal for a clean stop and kills when `kill_after_ms` is over. Replies when the process tree is empty.
    Stop {
        how: StopMode,
        /// The timeout after which all processes get SIGKILL.
        kill_after_ms: u64,
    },
    /// Sends SIGKILL to the whole process tree, and replies when it is verified empty. Also succeeds if nothing runs.
    Kill,
    /// Arms the dead-man's switch, which fences the server at the lease deadline. Refused if it was already armed for a newer
    /// epoch, if the nonce is not this supervisor's, or if the deadline has passed on either clock. An earlier deadline for the
    /// same epoch is ignored.
    Arm {
        /// The nonce of the supervisor process that the agent expects.
        nonce: u64,
        epoch: u64,
        /// The deadline on `CLOCK_BOOTTIME`, nanoseconds.
        boot_ns: u64,
        /// The deadline on `CLOCK_MONOTONIC_RAW`, nanoseconds.
        raw_ns: u64,
        /// The kill starts this long before the deadline, so that all server processes are gone by then.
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
    /// Disarms the dead-man's switch for this epoch. Send it only after the server was made read-only or stopped.
    Disarm { epoch: u64 },
    /// Runs one job. Replies when it has ended; progress comes as [`super::Event::Progress`].
    Run(Job),
    /// Ends the running job.
    CancelJob,
    /// Writes and syncs a probe file on the data volume; the reply tells how long it took.
    ProbeDisk,
    /// Checks or writes the marker file that names the data's cluster. Refused if it names another cluster. A no-op for an empty
    /// directory.
    Claim {
        /// The cluster's random identity.
        cluster: String,
        /// The server is known to be this cluster's replica or primary, so the marker is written regardless of its previous
        /// content.
        proven: bool,
    },
    /// PostgreSQL: repairs partly received WAL segments ([`crate::wal`]). The server may run, but must not be receiving WAL.
    MendWal,
    /// PostgreSQL: skips timeline IDs, so that the next promotion creates timeline `next` ([`crate::timelines`]).
    PassTimelines {
        next: u32,
        /// Whether to mark the placeholder history files as ready for archiving.
        archive: bool,
        /// WAL files that the archiver must skip ([`crate::timelines::skip_archiving`]).
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        withdraw: Vec<String>,
    },
    /// Writes small files into the data directory, even while the server runs.
    Write {
        /// Each is replaced atomically.
        files: Vec<FileContent>,
    },
    /// Makes the server reload its configuration (SIGHUP). Refused if it is not running.
    Reload,
    /// Requests the tail of the server's output: [`super::RpcReply::Said`]. Refused if it is not running.
    Listen,
    /// Checks for CPU saturation, meaning far more runnable server threads than CPUs: [`super::RpcReply::Crowd`]. Refused if the
    /// server is not running.
    Crowd,
    /// Asks for the last 64 KiB that the server and the supervisor logged, also in earlier runs: [`super::RpcReply::Said`].
    Log,
    /// Asks for the CPU and memory use: [`super::RpcReply::Usage`].
    Usage,
    /// Stops the supervisor itself: refused while the server runs.
    Exit,
    /// Has the server's binary validate its options without touching the data. It runs as a job.
    CheckServer {
        /// The engine, then the server's options.
        args: Vec<String>,
        env: Vec<(String, String)>,
        timeout_ms: u64,
    },
    /// Reads from a file of the running server: [`super::RpcReply::Said`]. See [`super::Hello::knows`].
    ReadData(DataRead),
}

/// Each path is relative to the data directory.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum DataRead {
    /// A part of an InnoDB tablespace, or of the buffer pool dump.
    Bytes { path: PathBuf, offset: u64, length: u64 },
    /// A bitmap of the file's blocks in the page cache. The first block has the highest bit.
    CachedBlocks { path: PathBuf, block_size: usize },
    /// All relay logs, as hard links in a new directory beside the data directory. The reply names it.
    SaveRelayLogs,
    /// The reply is [`super::OldLogs`] as JSON. The server need not run.
    OldLogs,
    /// Deletes the files that [`Self::OldLogs`] lists, up to and including this one.
    RemoveOldLogs { last: String },
}

impl DataRead {
    /// InnoDB's largest page size.
    pub const LENGTH_MAX: u64 = 64 << 10;
}

/// How the supervisor fences the server when the lease expires.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Expiry {
    /// SIGKILL for all server processes.
    #[default]
    Kill,
    /// SIGSTOP for all server processes. The next [`Rpc::Arm`] of the same epoch resumes them.
    Suspend {
        /// The server is killed after it has been suspended for this long.
        limit_ms: u64,
    },
    /// No fencing. Safe only while no other member can be promoted.
    Ignore,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum StopMode {
    /// SIGTERM. Never use it on MySQL or MariaDB while commits await a semi-sync ACK. The server would report those commits as
    /// successful, although no replica has acknowledged them.
    Term,
    /// SIGINT: PostgreSQL's fast stop.
    Fast,
    /// SIGQUIT: PostgreSQL's immediate stop.
    Immediate,
}

impl Rpc {
    /// A hello for an established connection, to query the supervisor's capabilities and the last server exit.
    #[must_use]
    pub fn hello() -> Self {
        Self::Hello { version: super::PROTOCOL_VERSION, pass: String::new() }
    }
}
