//! Real servers for tests: a [`Host`] that starts them by chroot in a cached root file system, as uid 999, without the
//! supervisor.
//!
//! ```text
//!   <rootfs>/regent/<test>-<pid>/m1/{data,run,server.log}       outside
//!           /regent/<test>-<pid>/m1/{data,run}                  what the server, and so `Config`, sees
//! ```
//!
//! Nothing is skipped: a root file system that cannot be had fails the test.
#![allow(dead_code)]

pub(crate) mod brake;
pub(crate) mod cluster;
pub(crate) mod compared;
pub(crate) mod contents;
pub(crate) mod everyday;
mod files;
pub(crate) mod habits;
mod jobs;
pub(crate) mod kept_log;
pub(crate) mod people;
pub(crate) mod places;
pub(crate) mod ports;
pub(crate) mod released;
pub(crate) mod renewed;
mod rootfs;
pub(crate) mod scripts;
mod server;
pub(crate) mod sql;
pub(crate) mod switchover;
mod tools;
pub(crate) mod wait;
pub(crate) mod wired;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use regent_core::MemberId;
use regent_engine::{Authority, Config, EngineError, Fault, Host, Secret, Wire};
use regent_supervisor::protocol::{Ask, Done, Hello, Job};
use regent_supervisor::timelines;
use rustix::process::{Pid, Signal, kill_process};

use files::{make_dir, remove_tree, with_suffix, write_private};
pub(crate) use rootfs::TestDir;

/// The machine of one member.
pub(crate) struct TestHost {
    dir: Arc<TestDir>,
    name: String,
    server: Mutex<Option<Child>>,
    job: Mutex<Option<u32>>,
    runs: Mutex<u64>,
    run_logs_from: Mutex<usize>,
    progress: Mutex<Vec<(f64, String)>>,
}

// === impl TestHost ===

impl TestHost {
    /// A machine with an empty data volume. `name` ("m1") is unique in the test.
    pub(crate) fn new(dir: &Arc<TestDir>, name: &str) -> Self {
        let host = Self {
            dir: Arc::clone(dir),
            name: name.to_owned(),
            server: Mutex::default(),
            job: Mutex::default(),
            runs: Mutex::default(),
            run_logs_from: Mutex::default(),
            progress: Mutex::default(),
        };
        make_dir(&dir.outside(&host.base()));
        make_dir(&dir.outside(&host.run_dir()));
        host
    }

    /// Another server's place on the same machine.
    pub(crate) fn beside(&self, name: &str) -> Self {
        Self::new(&self.dir, name)
    }

    fn base(&self) -> PathBuf {
        self.dir.inside.join(&self.name)
    }

    /// For `Config::data_dir`.
    pub(crate) fn data_dir(&self) -> PathBuf {
        self.base().join("data")
    }

    /// For `Config::run_dir`.
    pub(crate) fn run_dir(&self) -> PathBuf {
        self.base().join("run")
    }

    /// Where a path that the server sees lies for us.
    pub(crate) fn outside(&self, inside: &Path) -> PathBuf {
        self.dir.outside(inside)
    }

    /// The value of a setting. `{elsewhere}/redo`: a directory of this machine's beside its data, which is made.
    pub(crate) fn elsewhere(&self, value: &str) -> String {
        let Some(name) = value.strip_prefix("{elsewhere}/") else { return value.to_owned() };
        let dir = self.base().join(name);
        make_dir(&self.outside(&dir));
        dir.display().to_string()
    }

    /// A small server of this machine: no application, no settings of its own. The passwords are the agent's and the replicas'.
    pub(crate) fn config(&self, member: MemberId, port: u16, [admin, replication]: [&str; 2]) -> Config {
        let wire = Arc::new(Wire::default());
        let year = Duration::from_secs(365 * 24 * 3600);
        wire.certify(self.authority().issue(&["127.0.0.1".to_owned()], year).expect("a certificate"));
        Config {
            member,
            cluster: "test".to_owned(),
            data_dir: self.data_dir(),
            run_dir: self.run_dir(),
            listen: "127.0.0.1".to_owned(),
            port,
            admin_port: 0,
            admin_password: Secret::new(admin),
            replication_password: Secret::new(replication),
            application: None,
            root_password: None,
            root_host: "%".to_owned(),
            database: None,
            initdb_args: Vec::new(),
            init_scripts: None,
            cache_mb: 32,
            server_settings: Vec::new(),
            client_rules: None,
            wire,
        }
    }

    /// The CA of this machine's server.
    pub(crate) fn authority(&self) -> Authority {
        Authority::open(&self.outside(&self.base()).join("server-ca.pem")).expect("a CA")
    }

    /// Puts `<data>.new` in place, as the supervisor's job does.
    pub(crate) async fn swap_in(&self) {
        self.ask(Ask::Run(Job::SwapIn), wait::LONG).await.expect("swap in the copy");
    }

    /// Takes a snapshot of the data volume, or puts the last one back, while the server does not run.
    pub(crate) fn snapshot(&self, back: bool) {
        assert!(self.pid().is_none(), "the server runs");
        let data = self.outside(&self.data_dir());
        let kept = with_suffix(&data, ".kept");
        let (from, to) = if back { (kept, data) } else { (data, kept) };
        remove_tree(&to).expect("remove");
        let copied = Command::new("cp").arg("-a").args([&from, &to]).status().expect("run cp");
        assert!(copied.success(), "cp {}: {copied}", from.display());
    }

    /// A program of the server's image, as its user.
    pub(crate) fn program(&self, name: &str) -> Command {
        self.dir.command(&self.dir.program(name))
    }

    /// What `progress` was told so far.
    pub(crate) fn progress_seen(&self) -> Vec<(f64, String)> {
        self.progress.lock().expect("lock").clone()
    }
}

#[async_trait]
impl Host for TestHost {
    async fn ask(&self, what: Ask, deadline: Duration) -> Result<Done, EngineError> {
        let work = async {
            match what {
                Ask::Start(start) => self.start_server(&start),
                Ask::Stop { how, kill_after_ms } => Ok(self.stop_server(Some(how), Duration::from_millis(kill_after_ms)).await),
                Ask::Kill => Ok(self.stop_server(None, Duration::from_secs(5)).await),
                Ask::Run(job) => self.run_job(job).await,
                Ask::CancelJob => {
                    if let Some(pid) = self.job.lock().expect("lock").and_then(|pid| Pid::from_raw(pid.cast_signed())) {
                        let _ = kill_process(pid, Signal::KILL);
                    }
                    Ok(Done::Ok)
                }
                Ask::ProbeDisk => Ok(Done::Probed { us: 100, free_bytes: 1 << 30, size_bytes: 0 }),
                Ask::Log | Ask::Usage => unreachable!("no engine asks for diagnostics"),
                Ask::Crowd => Ok(Done::Crowd { is_there: false, idle_mark: None, disk_writes: None }),
                Ask::Claim { .. } => Ok(Done::Ok),
                Ask::MendWal => self.mend_wal(),
                Ask::PassTimelines { next, archive, withdraw } => {
                    let folder = self.outside(&self.data_dir()).join("pg_wal");
                    let done = timelines::withdraw(&folder, &withdraw).and_then(|()| timelines::pass(&folder, next, archive));
                    done.map(|parts| Done::Mended { parts }).map_err(|error| error.to_string())
                }
                Ask::Write { files } => {
                    for file in &files {
                        write_private(&self.outside(&self.data_dir()).join(&file.path), &file.text);
                    }
                    Ok(Done::Ok)
                }
                Ask::Reload => {
                    self.signal(Signal::HUP);
                    Ok(Done::Ok)
                }
                Ask::Listen => Ok(Done::Said { words: self.said() }),
                Ask::Hello { .. } => Ok(Done::Hello(Hello {
                    build: None,
                    server_replaced: false,
                    nonce: 1,
                    running: self.pid().map(|pid| (*self.runs.lock().expect("lock"), pid)),
                    armed: None,
                    newest_epoch: 0,
                    last_exit: None,
                    refused: Vec::new(),
                    takes_in: true,
                    disowns: true,
                    expects_spaces: true,
                    sees_crowds: true,
                    has_diagnostics: false,
                    can_suspend: false,
                    suspended: false,
                    expiry: Default::default(),
                })),
                Ask::Arm { .. } | Ask::Suspend { .. } | Ask::Disarm { .. } | Ask::Exit => Ok(Done::Ok),
            }
        };
        match tokio::time::timeout(deadline, work).await {
            Err(_) => Err(EngineError::new("ask the host", Fault::Timeout, "no reply in time")),
            Ok(result) => result.map_err(|text| EngineError::new("ask the host", Fault::Tool, text)),
        }
    }

    fn progress(&self, share: f64, what: &str) {
        self.progress.lock().expect("lock").push((share, what.to_owned()));
    }
}

impl Drop for TestHost {
    fn drop(&mut self) {
        self.kill9();
        if let Some(pid) = self.job.lock().expect("lock").and_then(|pid| Pid::from_raw(pid.cast_signed())) {
            let _ = kill_process(pid, Signal::KILL);
        }
    }
}

/// The server was killed as it wrote an event: of 5000 bytes, 40 are there.
pub(crate) fn tear_last_relay_log(data: &Path) {
    use std::io::Write as _;
    const EVENT: [u8; 19] = [0, 0, 0, 0, 23, 1, 0, 0, 0, 0x88, 0x13, 0, 0, 0, 0, 0, 0, 0, 0];
    let index = fs::read_to_string(data.join("relay.index")).expect("the index");
    let last = data.join(index.lines().last().expect("a relay log"));
    let mut log = fs::OpenOptions::new().append(true).open(last).expect("open the relay log");
    log.write_all(&EVENT).and_then(|()| log.write_all(&[0; 21])).expect("write half an event");
}

/// A member's number as used in file names.
pub(crate) fn member_name(member: MemberId) -> String {
    format!("m{}", member.0)
}
