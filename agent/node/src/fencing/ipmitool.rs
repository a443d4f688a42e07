//! Keeps the IPMI password off ipmitool's command line.
//!
//! `fence_ipmilan` passes it as `-P PASSWORD`, which every local user can read until ipmitool overwrites it. So the fence agent
//! gets no password, and runs this binary in place of ipmitool. That adds `-E`, which reads the password from the environment.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, ExitCode};

/// The names under which distributions install `fence_ipmilan`.
const IPMI_AGENTS: [&str; 7] =
    ["fence_ipmilan", "fence_ipmilanplus", "fence_idrac", "fence_ilo3", "fence_ilo4", "fence_ilo5", "fence_imm"];
/// Holds the path of the real ipmitool.
const VARIABLE: &str = "REGENT_EXEC_IPMITOOL";

pub(super) fn hide_password(command: &mut Command, options: &mut BTreeMap<String, String>) -> io::Result<()> {
    if IPMI_AGENTS.iter().any(|name| Path::new(command.get_program()).ends_with(name))
        && let Some(password) = options.remove("password").or_else(|| options.remove("passwd"))
    {
        // After a package upgrade, the kernel marks the running binary as deleted.
        let own_path = std::env::current_exe()?.to_string_lossy().trim_end_matches(" (deleted)").to_owned();
        let ipmitool = options.insert("ipmitool_path".to_owned(), own_path).unwrap_or_else(|| "/usr/bin/ipmitool".to_owned());
        if !Path::new(&ipmitool).exists() {
            return Err(io::Error::other(format!("{ipmitool} is missing: install the package ipmitool")));
        }
        command.env(VARIABLE, ipmitool).env("IPMI_PASSWORD", password);
    }
    Ok(())
}

/// Becomes ipmitool if a fence agent has started this process.
pub fn exec_if_requested() -> Option<ExitCode> {
    let error = Command::new(std::env::var_os(VARIABLE)?).args(std::env::args_os().skip(1)).arg("-E").env_remove(VARIABLE).exec();
    eprintln!("cannot run ipmitool: {error}");
    Some(ExitCode::FAILURE)
}
