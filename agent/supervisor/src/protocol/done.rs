//! Request results and the server's exit status.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// Why a request was not done.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refusal {
    /// What the agent acts on.
    pub kind: RefusalKind,
    /// For people.
    pub words: String,
}

/// What stood in the way.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RefusalKind {
    /// The volume, or its quota, is full.
    DiskFull,
    /// The volume takes no write or gives no data.
    DiskFailed,
    /// The data are another cluster's or another engine's.
    Foreign,
    /// A program that the server's image should have is missing.
    Missing,
    /// Something else.
    Other,
}

/// How a request ended.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Done {
    /// To `Hello`.
    Hello(Hello),
    /// To `Start`.
    Started {
        /// Unique among the runs of this supervisor.
        run: u64,
        /// Its process id.
        pid: u32,
    },
    /// To `Start`: the server was not started, for want of [`super::Replaced::committed`].
    Undecided,
    /// To `Stop` and `Kill`: how the server ended; `None` when none ran.
    Stopped(Option<Exited>),
    /// To `ProbeDisk`.
    Probed {
        /// How long the write and sync took, microseconds.
        us: u64,
        /// Free space of the volume, bytes. The write itself needs none: its file is there already.
        free_bytes: u64,
        /// Its size, bytes; 0 from an older supervisor.
        #[serde(default)]
        size_bytes: u64,
    },
    /// To `Run`.
    JobDone {
        /// Exit code; -1 when killed.
        code: i32,
        /// The last 8 KiB of its standard error (standard output too where it was not redirected).
        tail: String,
    },
    /// To `Run(Inspect)`.
    Inspected {
        /// Whether the data directory is missing or empty.
        empty: bool,
        /// Whether a finished copy lies beside it.
        has_new: bool,
        /// Free space of its volume, bytes.
        free_bytes: u64,
        /// Space that it uses, bytes.
        used_bytes: u64,
    },
    /// To `Run(FindScripts)`.
    Found {
        /// How many of the user's.
        scripts: usize,
        /// The system's time zones, as the server sees them.
        zones: Option<PathBuf>,
    },
    /// To `MendWal` and `PassTimelines`.
    Mended {
        /// Pages that had been missing.
        parts: usize,
    },
    /// To `Listen` and `Log`.
    Said {
        /// The end of its standard error.
        words: String,
    },
    /// To `Crowd`.
    Crowd {
        /// At this instant.
        is_there: bool,
        /// Set while nothing of the server runs. The same number twice: it has made no progress. Older supervisors never set it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        idle_mark: Option<u64>,
        /// Writes that the data volume's block device has completed, if it has one.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        disk_writes: Option<u64>,
    },
    /// To `Usage`.
    Usage(Usage),
    /// To `Run(TakeIn)`: there is nothing to take in.
    Absent,
    /// To all others.
    Ok,
}

/// The supervisor's own state.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Hello {
    /// Drawn at its start.
    pub nonce: u64,
    /// Its version and commit. An older supervisor does not report them.
    #[serde(default)]
    pub build: Option<Box<(String, String)>>,
    /// Whether the running server's binary was replaced or removed on disk.
    #[serde(default)]
    pub server_replaced: bool,
    /// The running server: (run, pid).
    pub running: Option<(u64, u32)>,
    /// The switch: (epoch, boot ns, raw ns).
    pub armed: Option<(u64, u64, u64)>,
    /// The newest epoch that it was ever armed for.
    pub newest_epoch: u64,
    /// How the last server ended, if one did.
    pub last_exit: Option<Exited>,
    /// What the machine refused, said once (`oom_score_adj`, PID namespace).
    pub refused: Vec<String>,
    /// Whether it knows [`super::Job::TakeIn`]; an older one ends the connection over it.
    #[serde(default)]
    pub takes_in: bool,
    /// The same of [`super::Job::ExpectSpaces`].
    #[serde(default)]
    pub expects_spaces: bool,
    /// The same of [`super::Ask::Crowd`].
    #[serde(default)]
    pub sees_crowds: bool,
    /// Whether the mark of another cluster ([`super::Ask::Claim`]) does not stay in data that were copied or rewound; an older one leaves it.
    #[serde(default)]
    pub disowns: bool,
    /// Whether it knows [`super::Ask::Log`] and [`super::Ask::Usage`].
    #[serde(default)]
    pub has_diagnostics: bool,
    /// Whether it can suspend the server. Otherwise [`super::Expiry::Suspend`] kills.
    #[serde(default)]
    pub can_suspend: bool,
    /// Whether the server is suspended.
    #[serde(default)]
    pub suspended: bool,
    /// What the switch does at its deadline.
    #[serde(default)]
    pub expiry: super::Expiry,
}

/// The resources of the server and of the jobs beside it.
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

/// The end of a server process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exited {
    /// Which run.
    pub run: u64,
    /// Exit code, if it exited by itself.
    pub code: Option<i32>,
    /// Signal that ended it.
    pub signal: Option<i32>,
    /// Whether the dead-man's switch killed it.
    pub by_switch: bool,
    /// The epoch that the switch was armed for when it ended.
    pub epoch: Option<u64>,
    /// The last 2 KiB of its standard error.
    pub tail: String,
}
