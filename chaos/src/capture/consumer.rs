//! A typical CDC consumer: the server's own tool, restarted against the next router when its connection breaks.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context as _, Result};
use regent_core::EngineKind;
use rustix::process::{Pid, Signal, kill_process};

use super::debezium;
use super::progress::Progress;
use crate::cluster::Cluster;
use crate::workload::Targets;

const RECONNECT_DELAY: Duration = Duration::from_millis(200);

/// Consumes changes in a background thread until it is dropped.
pub(super) struct Consumer {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Default)]
struct Shared {
    row_ids: Mutex<BTreeSet<u64>>,
    stopped: AtomicBool,
    tool_pid: AtomicI32,
    last_error: Mutex<String>,
    /// Collects the standard error of all runs of the tool.
    log: PathBuf,
}

impl Consumer {
    pub(super) fn start(cluster: &Cluster, start_gtid: String, debezium: Option<&Path>) -> Result<Self> {
        let engine = cluster.engine();
        let tool = match engine {
            EngineKind::Postgres => "pg_recvlogical",
            EngineKind::Mysql => "mysqlbinlog",
            EngineKind::Mariadb => "mariadb-binlog",
        };
        let command = match debezium {
            Some(home) => debezium::command(cluster, home),
            None => cluster.tool_command(tool)?,
        };
        let argv: Vec<OsString> = [command.get_program()].into_iter().chain(command.get_args()).map(OsString::from).collect();
        let routers: Vec<SocketAddr> = Targets::of(cluster)?.members.iter().map(|target| target.router).collect();
        let shared = Arc::new(Shared { log: cluster.log_file("reader"), ..Shared::default() });
        let mut progress = Progress::new(engine, start_gtid, debezium.is_some());
        let worker = Arc::clone(&shared);
        let work = move || {
            for router in routers.iter().cycle() {
                if worker.stopped.load(Ordering::Relaxed) {
                    break;
                }
                if let Err(error) = worker.run_tool(&argv, *router, &mut progress) {
                    *lock(&worker.last_error) = format!("{error:#}");
                }
                std::thread::sleep(RECONNECT_DELAY);
            }
        };
        let thread = std::thread::Builder::new().name("reader".into()).spawn(work).context("start the reader")?;
        Ok(Self { shared, thread: Some(thread) })
    }

    pub(super) fn row_ids(&self) -> BTreeSet<u64> {
        lock(&self.shared.row_ids).clone()
    }

    pub(super) fn row_count(&self) -> usize {
        lock(&self.shared.row_ids).len()
    }

    /// The highest row ID read, or 0.
    pub(super) fn newest_id(&self) -> u64 {
        lock(&self.shared.row_ids).last().copied().unwrap_or_default()
    }

    pub(super) fn last_error(&self) -> String {
        lock(&self.shared.last_error).clone()
    }

    /// Terminates the tool. The worker thread starts it again.
    pub(super) fn restart(&self) {
        self.shared.signal(Signal::TERM);
    }
}

impl Drop for Consumer {
    fn drop(&mut self) {
        self.shared.stopped.store(true, Ordering::Relaxed);
        self.shared.signal(Signal::KILL);
        let _joined = self.thread.take().map(JoinHandle::join);
    }
}

impl Shared {
    fn signal(&self, signal: Signal) {
        if let Some(pid) = Pid::from_raw(self.tool_pid.load(Ordering::Relaxed)) {
            let _may_have_exited = kill_process(pid, signal);
        }
    }

    /// Runs the tool against one router until it exits.
    fn run_tool(&self, argv: &[OsString], router: SocketAddr, progress: &mut Progress) -> Result<()> {
        let mut command = Command::new(&argv[0]);
        command.args(&argv[1..]).args(progress.resume_arguments(router)).env("PGPASSWORD", "reader");
        let log = File::options().create(true).append(true).open(&self.log).context("its log")?;
        let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(log).spawn()?;
        self.tool_pid.store(i32::try_from(child.id())?, Ordering::Relaxed);
        if self.stopped.load(Ordering::Relaxed) {
            child.kill()?;
        }
        let lines = BufReader::new(child.stdout.take().context("its output")?).lines();
        for id in lines.map_while(Result::ok).filter_map(|line| progress.parse_line(&line)) {
            lock(&self.row_ids).insert(id);
        }
        self.tool_pid.store(0, Ordering::Relaxed);
        child.wait()?;
        let stderr = std::fs::read(&self.log)?;
        *lock(&self.last_error) = String::from_utf8_lossy(&stderr).lines().last().unwrap_or_default().to_owned();
        Ok(())
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
