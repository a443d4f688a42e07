//! Starts, stops and signals a test host's server, and reads its log.

use std::fs;
use std::process::{ExitStatus, Stdio};
use std::time::{Duration, Instant};

use regent_core::EngineKind;
use regent_engine::Host as _;
use regent_engine::traits::DatabaseEngine;
use regent_supervisor::protocol::{Exited, Rpc, RpcReply, Start, StartRepair, StopMode};
use regent_supervisor::{binlog, persisted, relay, timelines, torn_relay, wal};
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};

use super::files::{create_dir, with_suffix, write_private};
use super::{TestHost, wait};

impl TestHost {
    /// Starts the server and waits until it responds.
    pub(crate) async fn start(&self, engine: &dyn DatabaseEngine) {
        self.launch(engine).await;
        self.wait_ready(engine).await;
    }

    /// Starts the server without waiting.
    pub(crate) async fn launch(&self, engine: &dyn DatabaseEngine) {
        engine.prepare_start(self).await.expect("prepare the start");
        self.call_supervisor(Rpc::Start(engine.start_request()), wait::TIMEOUT).await.expect("start the server");
    }

    /// Waits until the server answers; fails with its log when it does not.
    pub(crate) async fn wait_ready(&self, engine: &dyn DatabaseEngine) {
        let started = Instant::now();
        loop {
            match engine.status(Duration::from_secs(2)).await {
                Ok(_) => return,
                Err(error) if self.pid().is_none() => panic!("{} has exited: {error}\n{}", self.name, self.log_tail()),
                Err(error) if started.elapsed() > 2 * wait::TIMEOUT => {
                    regent_testkit::timed_out(format!("{} does not answer: {error}\n{}", self.name, self.log_tail()))
                }
                Err(_) => tokio::time::sleep(Duration::from_millis(20)).await,
            }
        }
    }

    /// The server's process id, if it runs.
    pub(crate) fn pid(&self) -> Option<u32> {
        let mut server = self.server.lock().expect("lock");
        let child = server.as_mut()?;
        child.try_wait().expect("poll the server").is_none().then(|| child.id())
    }

    pub(super) fn signal(&self, signal: Signal) -> Pid {
        let pid = self.pid().and_then(|pid| Pid::from_raw(pid.cast_signed())).expect("a running server");
        kill_process(pid, signal).expect("signal the server");
        pid
    }

    /// Sends SIGSTOP and waits until all threads have stopped, because a running one could still reply.
    pub(crate) fn suspend(&self) {
        let pid = self.signal(Signal::STOP);
        let options = WaitIdOptions::STOPPED | WaitIdOptions::NOWAIT;
        waitid(WaitId::Pid(pid), options).expect("wait until the server is suspended");
    }

    pub(crate) fn resume(&self) {
        self.signal(Signal::CONT);
    }

    /// Sends SIGKILL to the server and waits until it is reaped.
    pub(crate) fn kill9(&self) -> Option<ExitStatus> {
        let mut child = self.server.lock().expect("lock").take()?;
        let _ = child.kill();
        Some(child.wait().expect("reap the server"))
    }

    pub(crate) fn log_tail(&self) -> String {
        let text = fs::read(self.real_path(&self.member_dir().join("server.log"))).unwrap_or_default();
        let text = String::from_utf8_lossy(&text).into_owned();
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(40)..].join("\n")
    }

    /// The end of the server's log since its last start.
    pub(super) fn recent_log(&self) -> String {
        let text = fs::read(self.real_path(&self.member_dir().join("server.log"))).unwrap_or_default();
        let from = *self.log_offset.lock().expect("lock");
        String::from_utf8_lossy(&text[from.max(text.len().saturating_sub(2048))..]).into_owned()
    }

    pub(super) fn start_server(&self, start: &Start) -> Result<RpcReply, String> {
        if self.pid().is_some() {
            return Err("the server is already running".to_owned());
        }
        let data = self.real_path(&self.data_dir());
        for file in &start.remove {
            let path = if file.is_absolute() { self.real_path(file) } else { data.join(file) };
            let _ = fs::remove_file(path);
        }
        for file in &start.files {
            write_private(&data.join(&file.path), &file.text);
        }
        if let Some(position) = &start.successor {
            println!(
                "{}: {} transactions truncated",
                self.name,
                binlog::truncate(&data, position).map_err(|error| error.to_string())?
            );
        }
        if start.cut_relay_log {
            torn_relay::truncate(&data).map_err(|error| error.to_string())?;
        }
        match start.mend {
            Some(StartRepair::Wal) => {
                timelines::remove_unused(&data.join("pg_wal")).map_err(|error| error.to_string())?;
                self.repair_wal()?;
            }
            Some(StartRepair::RelayLogs) => {
                create_dir(&with_suffix(&data, ".tmp"));
                if let Some(replaced) = &start.replaced
                    && binlog::truncate_prepared(&data, replaced).map_err(|error| error.to_string())?.is_none()
                {
                    return Ok(RpcReply::Undecided);
                }
                binlog::record_start(&data).map_err(|error| error.to_string())?;
                relay::repair(&data).map_err(|error| error.to_string())?;
            }
            None => {}
        }
        let binary = self.dir.binary(match self.dir.kind {
            EngineKind::Mysql => "mysqld",
            EngineKind::Mariadb => "mariadbd",
            EngineKind::Postgres => "postgres",
        });
        let log = self.real_path(&self.member_dir().join("server.log"));
        let log = fs::OpenOptions::new().create(true).append(true).open(log).map_err(|e| e.to_string())?;
        *self.log_offset.lock().expect("lock") = log.metadata().map_or(0, |log| log.len() as usize);
        let mut command = self.dir.command(&binary);
        let mut start_args = start.args.clone();
        if !start.owned.is_empty() {
            start_args.extend(persisted::arguments(&data, &start.owned).0);
        }
        command.args(&start_args).envs(start.env.iter().map(|(name, value)| (name, value))).stdin(Stdio::null());
        command.stdout(log.try_clone().map_err(|e| e.to_string())?).stderr(log);
        let child = command.spawn().map_err(|e| e.to_string())?;
        let pid = child.id();
        *self.server.lock().expect("lock") = Some(child);
        let mut runs = self.start_count.lock().expect("lock");
        *runs += 1;
        Ok(RpcReply::Started { run: *runs, pid })
    }

    pub(super) fn repair_wal(&self) -> Result<RpcReply, String> {
        let parts = wal::repair(&self.real_path(&self.data_dir()).join("pg_wal")).map_err(|error| error.to_string())?;
        Ok(RpcReply::Mended { parts })
    }

    pub(super) async fn stop_server(&self, mode: Option<StopMode>, kill_after: Duration) -> RpcReply {
        let signal = match mode {
            None => Signal::KILL,
            Some(StopMode::Term) => Signal::TERM,
            Some(StopMode::Fast) => Signal::INT,
            Some(StopMode::Immediate) => Signal::QUIT,
        };
        if self.pid().is_none() {
            self.server.lock().expect("lock").take();
            return RpcReply::Stopped(None);
        }
        self.signal(signal);
        let started = Instant::now();
        while self.pid().is_some() && started.elapsed() < kill_after {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        let status = self.kill9();
        let run = *self.start_count.lock().expect("lock");
        let code = status.and_then(|status| status.code());
        RpcReply::Stopped(Some(Exited { run, code, signal: None, by_switch: false, epoch: None, tail: self.log_tail() }))
    }
}
