//! The server of a machine: how it starts and ends, and what it says.

use std::fs;
use std::process::{ExitStatus, Stdio};
use std::time::{Duration, Instant};

use regent_core::EngineKind;
use regent_engine::{Engine, Host as _};
use regent_supervisor::protocol::{Ask, Done, Exited, Mend, Start, StopMode};
use regent_supervisor::{binlog, persisted, relay, timelines, torn_relay, wal};
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};

use super::files::{make_dir, with_suffix, write_private};
use super::{TestHost, wait};

// === impl TestHost ===

impl TestHost {
    /// Starts the server as the engine wants it and waits until it answers.
    pub(crate) async fn start(&self, engine: &dyn Engine) {
        self.launch(engine).await;
        self.ready(engine).await;
    }

    /// Starts the server as the engine wants it; does not wait.
    pub(crate) async fn launch(&self, engine: &dyn Engine) {
        engine.prepare_start(self).await.expect("prepare the start");
        self.ask(Ask::Start(engine.start()), wait::LONG).await.expect("start the server");
    }

    /// Waits until the server answers; fails with its log when it does not.
    pub(crate) async fn ready(&self, engine: &dyn Engine) {
        let begun = Instant::now();
        loop {
            match engine.status(Duration::from_secs(2)).await {
                Ok(_) => return,
                Err(error) if self.pid().is_none() => panic!("{} has exited: {error}\n{}", self.name, self.log_tail()),
                Err(error) if begun.elapsed() > 2 * wait::LONG => {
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
        child.try_wait().expect("look at the server").is_none().then(|| child.id())
    }

    pub(super) fn signal(&self, signal: Signal) -> Pid {
        let pid = self.pid().and_then(|pid| Pid::from_raw(pid.cast_signed())).expect("a running server");
        kill_process(pid, signal).expect("signal the server");
        pid
    }

    /// SIGSTOP to the server; returns when its last thread stands still. Until then one that is on a processor may answer.
    pub(crate) fn stand_still(&self) {
        let pid = self.signal(Signal::STOP);
        let options = WaitIdOptions::STOPPED | WaitIdOptions::NOWAIT;
        waitid(WaitId::Pid(pid), options).expect("wait until the server stands still");
    }

    /// SIGCONT to the server.
    pub(crate) fn go_on(&self) {
        self.signal(Signal::CONT);
    }

    /// SIGKILL; returns when it is reaped.
    pub(crate) fn kill9(&self) -> Option<ExitStatus> {
        let mut child = self.server.lock().expect("lock").take()?;
        let _ = child.kill();
        Some(child.wait().expect("reap the server"))
    }

    /// The end of the server's log.
    pub(crate) fn log_tail(&self) -> String {
        let text = fs::read(self.outside(&self.base().join("server.log"))).unwrap_or_default();
        let text = String::from_utf8_lossy(&text).into_owned();
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(40)..].join("\n")
    }

    /// The end of what the server has said in this run.
    pub(super) fn said(&self) -> String {
        let text = fs::read(self.outside(&self.base().join("server.log"))).unwrap_or_default();
        let from = *self.run_logs_from.lock().expect("lock");
        String::from_utf8_lossy(&text[from.max(text.len().saturating_sub(2048))..]).into_owned()
    }

    pub(super) fn start_server(&self, start: &Start) -> Result<Done, String> {
        if self.pid().is_some() {
            return Err("the server runs already".to_owned());
        }
        let data = self.outside(&self.data_dir());
        for file in &start.remove {
            let path = if file.is_absolute() { self.outside(file) } else { data.join(file) };
            let _ = fs::remove_file(path);
        }
        for file in &start.files {
            write_private(&data.join(&file.path), &file.text);
        }
        if let Some(held) = &start.successor {
            println!("{}: {} transactions given up", self.name, binlog::cut(&data, held).map_err(|error| error.to_string())?);
        }
        if start.cut_relay_log {
            torn_relay::cut(&data).map_err(|error| error.to_string())?;
        }
        match start.mend {
            Some(Mend::Wal) => {
                timelines::forget_unused(&data.join("pg_wal")).map_err(|error| error.to_string())?;
                self.mend_wal()?;
            }
            Some(Mend::RelayLogs) => {
                make_dir(&with_suffix(&data, ".tmp"));
                if let Some(replaced) = &start.replaced
                    && binlog::cut_prepared(&data, replaced).map_err(|error| error.to_string())?.is_none()
                {
                    return Ok(Done::Undecided);
                }
                binlog::note_start(&data).map_err(|error| error.to_string())?;
                relay::mend(&data).map_err(|error| error.to_string())?;
            }
            None => {}
        }
        let program = self.dir.program(match self.dir.kind {
            EngineKind::Mysql => "mysqld",
            EngineKind::Mariadb => "mariadbd",
            EngineKind::Postgres => "postgres",
        });
        let log = self.outside(&self.base().join("server.log"));
        let log = fs::OpenOptions::new().create(true).append(true).open(log).map_err(|e| e.to_string())?;
        *self.run_logs_from.lock().expect("lock") = log.metadata().map_or(0, |log| log.len() as usize);
        let mut command = self.dir.command(&program);
        let mut start_args = start.args.clone();
        if !start.owned.is_empty() {
            start_args.extend(persisted::arguments(&data, &start.owned).0);
        }
        command.args(&start_args).envs(start.env.iter().map(|(name, value)| (name, value))).stdin(Stdio::null());
        command.stdout(log.try_clone().map_err(|e| e.to_string())?).stderr(log);
        let child = command.spawn().map_err(|e| e.to_string())?;
        let pid = child.id();
        *self.server.lock().expect("lock") = Some(child);
        let mut runs = self.runs.lock().expect("lock");
        *runs += 1;
        Ok(Done::Started { run: *runs, pid })
    }

    pub(super) fn mend_wal(&self) -> Result<Done, String> {
        let parts = wal::mend(&self.outside(&self.data_dir()).join("pg_wal")).map_err(|error| error.to_string())?;
        Ok(Done::Mended { parts })
    }

    pub(super) async fn stop_server(&self, how: Option<StopMode>, kill_after: Duration) -> Done {
        let signal = match how {
            None => Signal::KILL,
            Some(StopMode::Term) => Signal::TERM,
            Some(StopMode::Fast) => Signal::INT,
            Some(StopMode::Immediate) => Signal::QUIT,
        };
        if self.pid().is_none() {
            self.server.lock().expect("lock").take();
            return Done::Stopped(None);
        }
        self.signal(signal);
        let begun = Instant::now();
        while self.pid().is_some() && begun.elapsed() < kill_after {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        let status = self.kill9();
        let run = *self.runs.lock().expect("lock");
        let code = status.and_then(|status| status.code());
        Done::Stopped(Some(Exited { run, code, signal: None, by_switch: false, epoch: None, tail: self.log_tail() }))
    }
}
