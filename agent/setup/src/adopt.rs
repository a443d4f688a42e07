//! Runs `regent adopt` for `regent init`.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, ensure};
use regent_sys::fs::File;

use crate::instance::Instance;
use crate::plan::Plan;
use crate::staging::Staging;
use crate::{CONFIG, apply};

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
