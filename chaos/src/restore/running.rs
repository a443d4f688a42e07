//! The cluster is brought back while it runs: no person stops or starts anything.

use std::process::Command;
use std::time::Instant;

use anyhow::{Context as _, Result, bail, ensure};
use tokio::time::sleep;

use super::{AGAIN, HEALTH, Lost, STORED, Scene, WRITES, judge, say};
use crate::cluster::run_shown;
use crate::ensure_in_time;
use crate::workload::{Load, Workload};

/// A wish is answered within this, s.
const ANSWERED: f64 = 3.0;

// === impl Scene ===

impl Scene {
    /// To before the accident, with the primary killed once while the backup is brought back; then written to, and taken back or kept.
    pub(super) async fn bring_back_running(&self, wish: &str, last: u64) -> Result<()> {
        let began = Instant::now();
        let plan = self.ctl(&["restore", wish, "--dry-run"]).await?;
        ensure!(plan.contains("dry run"), "{plan}");
        ensure_in_time!(began.elapsed().as_secs_f64() < ANSWERED, "the dry run took {:?}", began.elapsed());
        say("answered what would be restored", began);
        let whole = Instant::now();
        if let Some(lost) = self.options.lose {
            let (by, name) = self.restorer().await?;
            self.ctl(&["restore", wish, "--yes", "--no-wait", "--member", &name]).await?;
            self.lose(by, lost).await?;
            if lost == Lost::Long {
                self.see_called_off().await?;
                say("called off: the data are those of before", whole);
                return Ok(());
            }
        } else {
            self.ctl(&["restore", wish, "--yes", "--no-wait"]).await?;
        }
        if !self.options.no_kill && self.options.lose.is_none() {
            let epoch = self.cluster.view().await?.epoch;
            self.cluster.kill_server(self.cluster.primary().await?)?;
            self.cluster.wait_served_after(epoch, HEALTH).await?;
            say("the primary was killed, another one serves", whole);
        }
        self.restored().await?;
        say("restored", whole);
        self.cluster.wait_healthy(HEALTH).await?;
        say("all members whole again", whole);
        judge::judge(&self.targets, &self.record, last).await?;
        ensure!(self.ctl(&["restore", "--latest", "--yes"]).await.is_err(), "what is kept was written over");

        let writers = Workload::start(&self.targets, &self.record, Load::light())?;
        sleep(WRITES).await;
        writers.stop().await?;
        let began = Instant::now();
        if self.options.undo {
            println!("{}", self.ctl(&["restore", "--undo", "--yes"]).await?);
            self.cluster.wait_healthy(HEALTH).await?;
            self.see_the_copy().await?;
            say("taken back: the data are those of before", began);
        }
        println!("{}", self.ctl(&["restore", "--done", "--yes"]).await?);
        // The new life has backups of its own.
        let began = Instant::now();
        while !self.ctl(&["backup", "status"]).await.is_ok_and(|said| said.contains("restorable")) {
            ensure_in_time!(began.elapsed() < STORED, "no backup of the restored cluster");
            sleep(AGAIN).await;
        }
        say("restorable again", began);
        Ok(())
    }

    /// Follows it as a person does who looks now and then.
    pub(super) async fn restored(&self) -> Result<()> {
        let until = Instant::now() + HEALTH;
        loop {
            let said = self.ctl(&["restore", "--status", "-o", "json"]).await.unwrap_or_default();
            let status: serde_json::Value = serde_json::from_str(&said).unwrap_or_default();
            match (status["over"].as_bool(), status["error"].as_str()) {
                (Some(true), Some("")) => return Ok(()),
                (Some(true), error) => bail!("the restore has failed: {error:?}: {}", status["said"]),
                _ => ensure_in_time!(Instant::now() < until, "the restore has not ended: {said}"),
            }
            sleep(AGAIN).await;
        }
    }

    async fn ctl(&self, args: &[&str]) -> Result<String> {
        let addresses: Vec<String> = self.cluster.members().iter().map(|member| member.api_address()).collect();
        let mut command = Command::new(std::env::current_exe()?.with_file_name("regentctl"));
        command.arg("--token-without-tls");
        command.arg("--address").arg(addresses.join(",")).arg("--token-file").arg(self.cluster.token_file()).args(args);
        tokio::task::spawn_blocking(move || run_shown(command)).await.context("wait for regentctl")?
    }
}
