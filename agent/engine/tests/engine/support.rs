//! Real servers for tests: a [`Host`] that starts them by chroot in a cached root file system, as uid 999, without the
//! supervisor.
//!
//! ```text
//!   <rootfs>/regent/<test>-<pid>/m1/{data,run,server.log}       the real path, outside the chroot
//!           /regent/<test>-<pid>/m1/{data,run}                  what the server, and so `Config`, sees
//! ```
//!
//! If its root file system is unavailable, a test fails instead of being skipped.

pub(crate) mod binlog_retention;
pub(crate) mod checksums;
pub(crate) mod cluster;
pub(crate) mod connection_slots;
pub(crate) mod consistency;
pub(crate) mod failover;
mod files;
mod jobs;
pub(crate) mod lookalike_account;
pub(crate) mod member;
pub(crate) mod password_reset;
pub(crate) mod ports;
pub(crate) mod released;
mod rootfs;
pub(crate) mod routine;
pub(crate) mod scripts;
mod server;
pub(crate) mod sql;
pub(crate) mod switchover;
pub(crate) mod throttle;
pub(crate) mod tls;
mod tools;
pub(crate) mod user_accounts;
pub(crate) mod user_settings;
pub(crate) mod wait;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use regent_core::MemberId;
use regent_engine::{Authority, Config, EngineError, Fault, Host, ReplicationTls, Secret};
use regent_supervisor::protocol::{Hello, Job, Rpc, RpcReply};
use regent_supervisor::timelines;
use rustix::process::{Pid, Signal, kill_process};

use files::{create_dir, remove_tree, with_suffix, write_private};
pub(crate) use rootfs::TestDir;

/// The machine of one member.
pub(crate) struct TestHost {
    dir: Arc<TestDir>,
    name: String,
    server: Mutex<Option<Child>>,
    job_pid: Mutex<Option<u32>>,
    start_count: Mutex<u64>,
    log_offset: Mutex<usize>,
    progress: Mutex<Vec<(f64, String)>>,
}

impl TestHost {
    /// A machine with an empty data volume. `name` ("m1") is unique in the test.
    pub(crate) fn new(dir: &Arc<TestDir>, name: &str) -> Self {
        let host = Self {
            dir: Arc::clone(dir),
            name: name.to_owned(),
            server: Mutex::default(),
            job_pid: Mutex::default(),
            start_count: Mutex::default(),
            log_offset: Mutex::default(),
            progress: Mutex::default(),
        };
        create_dir(&dir.real_path(&host.member_dir()));
        create_dir(&dir.real_path(&host.run_dir()));
        host
    }

    /// A host for another server on the same machine.
    pub(crate) fn sibling(&self, name: &str) -> Self {
        Self::new(&self.dir, name)
    }

    fn member_dir(&self) -> PathBuf {
        self.dir.chroot_dir.join(&self.name)
    }

    /// For `Config::data_dir`.
    pub(crate) fn data_dir(&self) -> PathBuf {
        self.member_dir().join("data")
    }

    /// For `Config::run_dir`.
    pub(crate) fn run_dir(&self) -> PathBuf {
        self.member_dir().join("run")
    }

    /// Maps a path in the server's chroot to the path that the test sees.
    pub(crate) fn real_path(&self, path: &Path) -> PathBuf {
        self.dir.real_path(path)
    }

    /// Expands a setting such as `{volume}/redo` to a directory next to the data directory, and creates it.
    pub(crate) fn expand_dir_setting(&self, value: &str) -> String {
        let Some(name) = value.strip_prefix("{volume}/") else { return value.to_owned() };
        let dir = self.member_dir().join(name);
        create_dir(&self.real_path(&dir));
        dir.display().to_string()
    }

    /// A minimal configuration, without an application account or database parameters.
    pub(crate) fn config(&self, member: MemberId, port: u16, [admin, replication]: [&str; 2]) -> Config {
        let tls = Arc::new(ReplicationTls::default());
        let year = Duration::from_secs(365 * 24 * 3600);
        tls.set_certificate(self.authority().issue(&["127.0.0.1".to_owned()], year).expect("a certificate"));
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
            wire: tls,
        }
    }

    /// The CA of this machine's server.
    pub(crate) fn authority(&self) -> Authority {
        Authority::open(&self.real_path(&self.member_dir()).join("server-ca.pem")).expect("a CA")
    }

    /// Replaces the data directory with `<data>.new`, as the supervisor does.
    pub(crate) async fn swap_in(&self) {
        self.call_supervisor(Rpc::Run(Job::SwapIn), wait::TIMEOUT).await.expect("swap in the copy");
    }

    /// Takes a snapshot of the stopped server's data directory, or restores the last one.
    pub(crate) fn snapshot(&self, restore: bool) {
        assert!(self.pid().is_none(), "the server must be stopped");
        let data = self.real_path(&self.data_dir());
        let saved = with_suffix(&data, ".kept");
        let (from, to) = if restore { (saved, data) } else { (data, saved) };
        remove_tree(&to).expect("remove");
        let copied = Command::new("cp").arg("-a").args([&from, &to]).status().expect("run cp");
        assert!(copied.success(), "cp {}: {copied}", from.display());
    }

    /// A command that runs a binary from the server's image, as the server's user.
    pub(crate) fn command(&self, name: &str) -> Command {
        self.dir.command(&self.dir.binary(name))
    }

    /// All progress reports so far.
    pub(crate) fn progress_log(&self) -> Vec<(f64, String)> {
        self.progress.lock().expect("lock").clone()
    }
}

#[async_trait]
impl Host for TestHost {
    async fn call_supervisor(&self, request: Rpc, deadline: Duration) -> Result<RpcReply, EngineError> {
        let work = async {
            match request {
                Rpc::Start(start) => self.start_server(&start),
                Rpc::Stop { how, kill_after_ms } => Ok(self.stop_server(Some(how), Duration::from_millis(kill_after_ms)).await),
                Rpc::Kill => Ok(self.stop_server(None, Duration::from_secs(5)).await),
                Rpc::Run(job) => self.run_job(job).await,
                Rpc::CancelJob => {
                    if let Some(pid) = self.job_pid.lock().expect("lock").and_then(|pid| Pid::from_raw(pid.cast_signed())) {
                        let _ = kill_process(pid, Signal::KILL);
                    }
                    Ok(RpcReply::Ok)
                }
                Rpc::ProbeDisk => Ok(RpcReply::Probed { us: 100, free_bytes: 1 << 30, size_bytes: 0 }),
                Rpc::Log | Rpc::Usage => unreachable!("no engine asks for diagnostics"),
                Rpc::CheckServer { .. } | Rpc::ReadData(_) => {
                    unreachable!("the scenarios `operations` and `warming` test these, with a real supervisor")
                }
                Rpc::Crowd => Ok(RpcReply::Crowd { is_there: false, idle_mark: None, disk_writes: None }),
                Rpc::Claim { .. } => Ok(RpcReply::Ok),
                Rpc::MendWal => self.repair_wal(),
                Rpc::PassTimelines { next, archive, withdraw } => {
                    let dir = self.real_path(&self.data_dir()).join("pg_wal");
                    let done = timelines::skip_archiving(&dir, &withdraw).and_then(|()| timelines::skip_to(&dir, next, archive));
                    done.map(|parts| RpcReply::Mended { parts }).map_err(|error| error.to_string())
                }
                Rpc::Write { files } => {
                    for file in &files {
                        write_private(&self.real_path(&self.data_dir()).join(&file.path), &file.text);
                    }
                    Ok(RpcReply::Ok)
                }
                Rpc::Reload => {
                    self.signal(Signal::HUP);
                    Ok(RpcReply::Ok)
                }
                Rpc::Listen => Ok(RpcReply::Said { words: self.recent_log() }),
                Rpc::Hello { .. } => Ok(RpcReply::Hello(Hello {
                    build: None,
                    server_replaced: false,
                    nonce: 1,
                    running: self.pid().map(|pid| (*self.start_count.lock().expect("lock"), pid)),
                    armed: None,
                    newest_epoch: 0,
                    last_exit: None,
                    refused: Vec::new(),
                    takes_in: true,
                    disowns: true,
                    expects_spaces: true,
                    sees_crowds: true,
                    has_diagnostics: false,
                    checks_server: false,
                    can_suspend: false,
                    suspended: false,
                    expiry: Default::default(),
                })),
                Rpc::Arm { .. } | Rpc::Suspend { .. } | Rpc::Disarm { .. } | Rpc::Exit => Ok(RpcReply::Ok),
            }
        };
        match tokio::time::timeout(deadline, work).await {
            Err(_) => Err(EngineError::new("ask the host", Fault::Timeout, "no reply in time")),
            Ok(result) => result.map_err(|text| EngineError::new("ask the host", Fault::Tool, text)),
        }
    }

    fn report_progress(&self, fraction: f64, step: &str) {
        self.progress.lock().expect("lock").push((fraction, step.to_owned()));
    }
}

impl Drop for TestHost {
    fn drop(&mut self) {
        self.kill9();
        if let Some(pid) = self.job_pid.lock().expect("lock").and_then(|pid| Pid::from_raw(pid.cast_signed())) {
            let _ = kill_process(pid, Signal::KILL);
        }
    }
}

/// Simulates a kill during a relay log write, by appending only 40 bytes of a 5000-byte event.
pub(crate) fn tear_last_relay_log(data: &Path) {
    use std::io::Write as _;
    const EVENT: [u8; 19] = [0, 0, 0, 0, 23, 1, 0, 0, 0, 0x88, 0x13, 0, 0, 0, 0, 0, 0, 0, 0];
    let index = fs::read_to_string(data.join("relay.index")).expect("the index");
    let last = data.join(index.lines().last().expect("a relay log"));
    let mut log = fs::OpenOptions::new().append(true).open(last).expect("open the relay log");
    log.write_all(&EVENT).and_then(|()| log.write_all(&[0; 21])).expect("write half an event");
}
