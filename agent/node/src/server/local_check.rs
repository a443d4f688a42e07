//! Runs the server's parameter check without a supervisor, for `regent check`.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use async_trait::async_trait;
use regent_engine::{EngineError, Fault, Host};
use regent_supervisor::protocol::{Rpc, RpcReply};

use crate::config::Config;

pub struct LocalCheck<'a>(&'a Config);

impl<'a> LocalCheck<'a> {
    pub fn new(config: &'a Config) -> Self {
        Self(config)
    }

    fn run(&self, args: &[String], env: Vec<(String, String)>, timeout_ms: u64) -> anyhow::Result<RpcReply> {
        let (database, supervisor) = self.0.database.as_ref().zip(self.0.supervisor.as_ref()).context("there is no server")?;
        ensure!(!supervisor.command.is_empty(), "`supervisor.command` does not name its binary");
        ensure!(supervisor.user.is_some() || !regent_sys::fs::is_root(), "`supervisor.user` does not name its user");
        ensure!(supervisor.root.is_none(), "it runs in a chroot, which only the supervisor sets up");
        let mut command = regent_supervisor::command_as(supervisor.user.as_deref(), None, false, Path::new("timeout"))?;
        command.args([&timeout_ms.div_ceil(1000).to_string(), "bash"]).envs(env);
        let output = command
            .args(regent_supervisor::check_arguments(&database.run_dir, &database.data_dir, &supervisor.command, args))
            .output()?;
        let tail = String::from_utf8_lossy(&[output.stderr, output.stdout].concat()).into_owned();
        Ok(RpcReply::JobDone { code: output.status.code().unwrap_or(-1), tail })
    }
}

#[async_trait]
impl Host for LocalCheck<'_> {
    async fn call_supervisor(&self, request: Rpc, _deadline: Duration) -> Result<RpcReply, EngineError> {
        let Rpc::CheckServer { args, env, timeout_ms } = request else { return Ok(RpcReply::Ok) };
        self.run(&args, env, timeout_ms).map_err(|error| EngineError::new("run the server", Fault::Missing, format!("{error:#}")))
    }

    fn report_progress(&self, _fraction: f64, _step: &str) {}
}
