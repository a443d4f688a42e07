//! Request results and the server's exit status.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// Why a request failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refusal {
    /// The error category, which determines the agent's reaction.
    pub kind: RefusalKind,
    /// The error message.
    pub words: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RefusalKind {
    /// The volume, or its quota, is full.
    DiskFull,
    /// The volume fails reads or writes.
    DiskFailed,
    /// The data belong to another cluster or engine.
    Foreign,
    /// A required binary is missing from the server's image.
    Missing,
    Other,
}

/// The reply to a successful request.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RpcReply {
    /// To `Hello`.
    Hello(Hello),
    /// To `Start`.
    Started {
        /// Unique among the runs of this supervisor.
        run: u64,
        pid: u32,
    },
    /// To `Start`: the server was not started. Deciding whether to truncate its binlog needs InnoDB's last commit position,
    /// [`super::FormerPrimary::committed`].
    Undecided,
    /// To `Stop` and `Kill`: how the server ended; `None` when none ran.
    Stopped(Option<Exited>),
    /// To `ProbeDisk`.
    Probed {
        /// How long the write and sync took, microseconds.
        us: u64,
        /// Free space on the volume. The probe itself needs none, because its file already exists.
        free_bytes: u64,
        /// The volume's size. An older supervisor reports 0.
        #[serde(default)]
        size_bytes: u64,
    },
    /// To `Run`.
    JobDone {
        /// Exit code; -1 when killed.
        code: i32,
        /// The last 8 KiB of the tool's standard error, and of its standard output unless that was redirected.
        tail: String,
    },
    /// To `Run(Inspect)`.
    Inspected {
        /// Whether the data directory is missing or empty.
        empty: bool,
        /// Whether a complete `<data>.new` exists.
        has_new: bool,
        /// Free space of its volume, bytes.
        free_bytes: u64,
        /// The size of the data directory, bytes.
        used_bytes: u64,
    },
    /// To `Run(FindScripts)`.
    Found {
        /// The number of user init scripts.
        scripts: usize,
        /// The time zone directory, as the server sees it.
        zones: Option<PathBuf>,
    },
    /// The result of a repair: to `MendWal` and `PassTimelines`.
    Mended {
        /// The number of WAL pages or placeholder files written.
        parts: usize,
    },
    /// To `Listen`, `Log` and `ReadData`.
    Said {
        /// The tail of standard error, or the data in hex.
        words: String,
    },
    /// The CPU saturation check: to `Crowd`.
    Crowd {
        /// Whether the CPUs are saturated right now.
        is_there: bool,
        /// The context switch count, set only while no server thread runs. The same value twice means no progress. Older
        /// supervisors never set it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        idle_mark: Option<u64>,
        /// Writes that the data volume's block device has completed, if it has one.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        disk_writes: Option<u64>,
    },
    /// To `Usage`.
    Usage(Usage),
    /// To `Run(TakeIn)`: there are no data to swap in.
    Absent,
    /// To all others.
    Ok,
}

/// The supervisor's own state.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Hello {
    /// Random, and new for each supervisor process.
    pub nonce: u64,
    /// The supervisor's version and commit. An older supervisor does not report them.
    #[serde(default)]
    pub build: Option<Box<(String, String)>>,
    /// Whether the running server's binary was replaced or removed on disk.
    #[serde(default)]
    pub server_replaced: bool,
    /// The run number and pid of the running server.
    pub running: Option<(u64, u32)>,
    /// The lease deadline at which the dead-man's switch fences the server: (epoch, `CLOCK_BOOTTIME` ns, `CLOCK_MONOTONIC_RAW` ns).
    pub armed: Option<(u64, u64, u64)>,
    /// The newest epoch that the dead-man's switch was ever armed for.
    pub newest_epoch: u64,
    /// How the last server ended, if one did.
    pub last_exit: Option<Exited>,
    /// Optional features that the operating system denied (`oom_score_adj`, PID namespace).
    pub refused: Vec<String>,
    /// Whether the supervisor can swap in restored data, [`super::Job::TakeIn`]. An older supervisor closes the connection on
    /// that request.
    #[serde(default)]
    pub takes_in: bool,
    /// Whether it supports tablespaces, [`super::Job::ExpectSpaces`].
    #[serde(default)]
    pub expects_spaces: bool,
    /// Whether it supports the CPU saturation check, [`super::Rpc::Crowd`].
    #[serde(default)]
    pub sees_crowds: bool,
    /// Whether it removes the file that names another cluster ([`super::Rpc::Claim`]) from cloned or rewound data.
    #[serde(default)]
    pub disowns: bool,
    /// Whether it supports [`super::Rpc::Log`] and [`super::Rpc::Usage`].
    #[serde(default)]
    pub has_diagnostics: bool,
    /// Whether it supports [`super::Rpc::CheckServer`].
    #[serde(default)]
    pub checks_server: bool,
    /// Whether it can suspend the server. Otherwise [`super::Expiry::Suspend`] kills.
    #[serde(default)]
    pub can_suspend: bool,
    /// Whether the server is suspended.
    #[serde(default)]
    pub suspended: bool,
    /// What the dead-man's switch does at its deadline.
    #[serde(default)]
    pub expiry: super::Expiry,
}

/// The resource usage of the server and the jobs.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Usage {
    /// When it was measured, on `CLOCK_BOOTTIME`.
    pub at_ms: u64,
    /// CPU time since the supervisor started, including its own.
    pub cpu_ms: u64,
    /// The cgroup's quota, in cores.
    pub cpu_limit: Option<f64>,
    /// The processors that the server may run on.
    pub host_cpus: u32,
    /// Resident memory. Shared memory counts once.
    pub memory_bytes: u64,
    /// The cgroup's limit.
    pub memory_limit_bytes: Option<u64>,
    /// The machine's memory.
    pub host_memory_bytes: u64,
}

/// The exit status of a server process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exited {
    /// The number of the server run.
    pub run: u64,
    /// Exit code, if it exited by itself.
    pub code: Option<i32>,
    /// Signal that ended it.
    pub signal: Option<i32>,
    /// Whether the dead-man's switch killed it.
    pub by_switch: bool,
    /// The epoch that the dead-man's switch was armed for when the server exited.
    pub epoch: Option<u64>,
    /// The last 2 KiB of its standard error.
    pub tail: String,
}

impl Hello {
    /// Whether the supervisor knows [`super::Rpc::ReadData`], which came with 0.8.
    #[must_use]
    pub fn reads_data(&self) -> bool {
        self.is_at_least([0, 8])
    }

    /// Whether the supervisor knows this request.
    #[must_use]
    pub fn knows(&self, request: &super::DataRead) -> bool {
        match request {
            super::DataRead::Bytes { .. } | super::DataRead::CachedBlocks { .. } => self.reads_data(),
            super::DataRead::SaveRelayLogs => self.is_at_least([0, 11]),
            super::DataRead::OldLogs | super::DataRead::RemoveOldLogs { .. } => self.is_at_least([0, 12]),
        }
    }

    fn is_at_least(&self, version: [u32; 2]) -> bool {
        self.build.as_ref().is_some_and(|build| build.0.split('.').map_while(|number| number.parse::<u32>().ok()).ge(version))
    }
}

/// The binlogs or WAL segments that the server itself no longer needs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct OldLogs {
    /// The oldest few, oldest first.
    pub files: Vec<OldLog>,
    /// The server has everything up to here, and usually more.
    pub held: Option<LogPoint>,
    /// The size of all binlogs or WAL segments.
    pub total_bytes: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct OldLog {
    pub name: String,
    pub bytes: u64,
    pub end: LogPoint,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum LogPoint {
    Lsn(u64),
    /// The first events of the binlog that begins here, in hexadecimal.
    BinlogHead(String),
}
