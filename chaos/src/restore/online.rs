//! Online restore: the cluster is restored without an operator stopping or starting anything.

use std::process::Command;
use std::time::Instant;

use anyhow::{Context as _, Result, bail, ensure};
use tokio::time::sleep;

use super::{BACKUP_TIMEOUT, HEALTH_TIMEOUT, Outage, POLL_INTERVAL, Scenario, WRITE_PERIOD, log_step};
use crate::cluster::run_verbose;
use crate::ensure_in_time;
use crate::workload::{Load, Workload};

const DRY_RUN_MAX_S: f64 = 3.0;

impl Scenario {
    /// Restores to before the table was dropped, and kills the primary meanwhile. Then writes, and undoes or confirms the restore.
    pub(super) async fn restore_online(&self, target: &str, target_ns: u64) -> Result<()> {
        let started = Instant::now();
        let plan = self.run_regentctl(&["restore", target, "--dry-run"]).await?;
        ensure!(plan.contains("dry run"), "{plan}");
        ensure_in_time!(started.elapsed().as_secs_f64() < DRY_RUN_MAX_S, "the dry run took {:?}", started.elapsed());
        log_step("planned the restore", started);
        let requested_at = Instant::now();
        if let Some(outage) = self.options.lose {
            let (restorer, name) = self.pick_restorer().await?;
            self.run_regentctl(&["restore", target, "--yes", "--no-wait", "--member", &name]).await?;
            self.kill_during_swap(restorer, outage).await?;
            if outage == Outage::Long {
                self.check_cancelled().await?;
                log_step("cancelled: the data is unchanged", requested_at);
                return Ok(());
            }
        } else {
            self.run_regentctl(&["restore", target, "--yes", "--no-wait"]).await?;
        }
        if !self.options.no_kill && self.options.lose.is_none() {
            let epoch = self.cluster.view().await?.epoch;
            self.cluster.kill_server(self.cluster.primary().await?)?;
            self.cluster.wait_primary_after(epoch, HEALTH_TIMEOUT).await?;
            log_step("the primary was killed, another one serves", requested_at);
        }
        self.wait_restored().await?;
        log_step("restored", requested_at);
        self.cluster.wait_healthy(HEALTH_TIMEOUT).await?;
        log_step("all members healthy again", requested_at);
        self.check_restored(target_ns).await?;
        ensure!(self.run_regentctl(&["restore", "--latest", "--yes"]).await.is_err(), "the pre-restore data was overwritten");

        let writers = Workload::start(&self.targets, &self.write_log, Load::light())?;
        sleep(WRITE_PERIOD).await;
        writers.stop().await?;
        let started = Instant::now();
        if self.options.undo {
            println!("{}", self.run_regentctl(&["restore", "--undo", "--yes"]).await?);
            self.cluster.wait_healthy(HEALTH_TIMEOUT).await?;
            self.check_copy_readable().await?;
            log_step("undone: the pre-restore data is back", started);
        }
        println!("{}", self.run_regentctl(&["restore", "--done", "--yes"]).await?);
        // A restore starts a new backup history, so wait until the restored cluster has a backup of its own.
        let started = Instant::now();
        while !self.run_regentctl(&["backup", "status"]).await.is_ok_and(|output| output.contains("restorable")) {
            ensure_in_time!(started.elapsed() < BACKUP_TIMEOUT, "no backup of the restored cluster");
            sleep(POLL_INTERVAL).await;
        }
        log_step("restorable again", started);
        Ok(())
    }

    /// Polls the restore status until the restore has finished.
    pub(super) async fn wait_restored(&self) -> Result<()> {
        let deadline = Instant::now() + HEALTH_TIMEOUT;
        loop {
            let output = self.run_regentctl(&["restore", "--status", "-o", "json"]).await.unwrap_or_default();
            let status: serde_json::Value = serde_json::from_str(&output).unwrap_or_default();
            match (status["over"].as_bool(), status["error"].as_str()) {
                (Some(true), Some("")) => return Ok(()),
                (Some(true), error) => bail!("the restore has failed: {error:?}: {}", status["said"]),
                _ => ensure_in_time!(Instant::now() < deadline, "the restore has not ended: {output}"),
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn run_regentctl(&self, args: &[&str]) -> Result<String> {
        let addresses: Vec<String> = self.cluster.members().iter().map(|member| member.api_address()).collect();
        let mut command = Command::new(crate::cluster::regentctl_binary()?);
        command.arg("--token-without-tls");
        command.arg("--address").arg(addresses.join(",")).arg("--token-file").arg(self.cluster.token_file()).args(args);
        tokio::task::spawn_blocking(move || run_verbose(command)).await.context("wait for regentctl")?
    }
}
