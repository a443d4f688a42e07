//! A private mount namespace, so that tmpfs volumes disappear with this process, however it exits.

use std::os::unix::process::CommandExt as _;
use std::process::Command;

use anyhow::{Context as _, Result, bail, ensure};

/// Set when the process runs inside the namespace.
const IN_NAMESPACE_VAR: &str = "REGENT_BENCH_INSIDE";
/// Memory for six servers and their logs.
const REQUIRED_MIB: u64 = 8 * 1024;

/// Re-executes this binary in a new mount namespace. Returns `Ok` only inside it.
pub(super) fn enter_namespace() -> Result<()> {
    if std::env::var_os(IN_NAMESPACE_VAR).is_some() {
        return Ok(());
    }
    ensure!(rustix::process::getuid().is_root(), "volumes in memory need root: leave `--disks memory` out, or run as root");
    let free = available_mib().unwrap_or_default();
    ensure!(
        free >= REQUIRED_MIB,
        "volumes in memory need {REQUIRED_MIB} MiB, and {free} are available: leave `--disks memory` out"
    );
    let program = std::env::current_exe().context("find this program")?;
    let mut command = Command::new("unshare");
    command
        .args(["--mount", "--propagation", "private"])
        .arg(program)
        .args(std::env::args_os().skip(1))
        .env(IN_NAMESPACE_VAR, "1");
    let error = command.exec();
    bail!("start in a mount namespace by `unshare`: {error}")
}

fn available_mib() -> Option<u64> {
    let text = std::fs::read_to_string("/proc/meminfo").ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix("MemAvailable:"))?;
    Some(line.split_whitespace().next()?.parse::<u64>().ok()? / 1024)
}
