//! Runs `regent adopt` for `regent init`.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use regent_node::config::Config;
use regent_sys::fs::File;

use crate::instance::Instance;
use crate::plan::Plan;
use crate::staging::Staging;
use crate::{CONFIG, apply, cluster, host};

#[derive(clap::Args)]
pub(crate) struct AdoptOptions {
    /// Adopt the server that runs on this data directory. By default Regent adopts the only one that holds data.
    #[arg(long, value_name = "DIR")]
    pub(crate) from: Option<PathBuf>,
    /// Log in to the adopted server with this account, if root cannot log in over its socket.
    #[arg(long, value_name = "NAME", requires = "password_file")]
    login: Option<String>,
    /// Read the password for --login from this file.
    #[arg(long, value_name = "FILE", requires = "login")]
    password_file: Option<PathBuf>,
}

/// Runs the adoption's checks against a temporary copy of the planned files. Prints the report.
pub(crate) fn dry_run(plan: &Plan, old: &Instance, options: &AdoptOptions) -> anyhow::Result<()> {
    let staging = Staging::of(plan)?;
    execute(command(&staging.path("regent.yaml"), old, options)?.arg("--dry-run"), true)
}

pub(crate) fn run(plan: &Plan, old: &Instance, options: &AdoptOptions, lock: &File) -> anyhow::Result<()> {
    // Pass the setup lock to `regent adopt` as its stdin, because that process keeps running if this one is killed.
    execute(command(Path::new(CONFIG), old, options)?.stdin(lock.try_clone()?), false)?;
    apply::disable(old)?;
    // Rewrite the files with the right group, because the agent cannot yet read those that the adoption added.
    apply::shared_files(&plan.config, false)?.iter().try_for_each(apply::write)
}

/// Waits until the adopted server is the primary. If it is not in time, the old server ends the outage.
pub(crate) async fn await_server(plan: &Plan, config: &Config, timeout: Duration) -> anyhow::Result<()> {
    let Some(unit) = plan.adopt.as_ref().and_then(|old| old.unit.as_ref()) else { return Ok(()) };
    let Err(error) = cluster::wait_until_ready(config, timeout).await else { return Ok(()) };
    let undo = || {
        apply::systemctl(&["disable", "--now"], plan)?;
        // No other member can exist, because the join service has not started.
        host::run(&std::env::current_exe()?.to_string_lossy(), &["adopt", "--config", CONFIG, "--undo", "--only-primary"])?;
        host::run("systemctl", &["enable", "--now", unit])
    };
    let cause = error.to_string();
    let cause = cause.split(cluster::STILL_RUNNING).next().unwrap_or_default();
    match undo() {
        Ok(_) => bail!("the adoption is undone, and {unit} runs again: {cause}. Read `journalctl -u regent-supervisor`"),
        Err(also) => bail!("{unit} is down ({also:#}): run `regent adopt --undo --only-primary`, and start it: {cause}"),
    }
}

fn command(config: &Path, old: &Instance, options: &AdoptOptions) -> anyhow::Result<Command> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["adopt", "--config"]).arg(config).arg("--from").arg(&old.directory);
    command.arg(old.unit.as_ref().map_or_else(|| "--stop".to_owned(), |unit| format!("--stop-unit={unit}")));
    if let (Some(login), Some(file)) = (&options.login, &options.password_file) {
        command.arg(format!("--login={login}")).arg("--password-file").arg(file);
    }
    Ok(command)
}

fn execute(command: &mut Command, verbose: bool) -> anyhow::Result<()> {
    let output = command.output().context("cannot run `regent adopt`")?;
    if verbose || !output.status.success() {
        eprint!("{}", String::from_utf8_lossy(&output.stdout));
    }
    let error = String::from_utf8_lossy(&output.stderr);
    let error = error.trim().trim_start_matches("regent: ");
    ensure!(output.status.success(), "cannot adopt the existing data. Resolve this, and repeat `regent init`: {error}");
    Ok(())
}
