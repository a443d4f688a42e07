//! Inspects this host: privileges, addresses, memory and ports.

use std::io::ErrorKind;
use std::net::{IpAddr, TcpListener};
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, bail, ensure};
use regent_core::Reason;
use regent_sys::cgroup;
use regent_sys::fs::{self, File, OpenOptions};

/// Checks the prerequisites of `regent init` and `regent join`, and locks out other runs until the file is dropped.
pub(crate) fn lock() -> anyhow::Result<File> {
    ensure!(rustix::process::geteuid().is_root(), Reason::AccessDenied.tag("this command sets up services: run it as root"));
    ensure!(Path::new("/run/systemd/system").exists(), "systemd is not running: write a configuration, and use `regent run`");
    ensure!(has_unit("regent-agent.service"), "regent-agent.service is not installed: install Regent's package");
    group_id("regent-archive")?;
    let file = OpenOptions::new().append(true).create(true).mode(0o600).open("/run/regent-setup.lock")?;
    let busy = "another `regent init` or `regent join` is running on this host: wait until it has finished";
    ensure!(file.try_lock().is_ok(), Reason::OperationPending.tag(busy));
    Ok(file)
}

/// Runs a program and returns its stdout. The 300 s timeout leaves time for a systemd unit's own stop timeout.
pub(crate) fn run(program: &str, arguments: &[&str]) -> anyhow::Result<String> {
    run_with(Command::new("timeout"), program, arguments)
}

/// Runs `binary --version`. If a non-root user owns the binary or a directory above it, it runs as that user.
pub(crate) fn version(binary: &Path) -> anyhow::Result<String> {
    let (real, mut timeout) = (fs::canonicalize(binary)?, Command::new("timeout"));
    let mut owners = real.ancestors().filter_map(|ancestor| fs::symlink_metadata(ancestor).ok());
    if let Some(owner) = owners.find(|metadata| metadata.uid() != 0) {
        timeout.uid(owner.uid()).gid(owner.gid());
    }
    run_with(timeout, &real.to_string_lossy(), &["--version"])
}

fn run_with(mut timeout: Command, program: &str, arguments: &[&str]) -> anyhow::Result<String> {
    let output = timeout.args(["--foreground", "--verbose", "300", program]).args(arguments).output()?;
    let text = |bytes| String::from_utf8_lossy(bytes).trim().to_owned();
    ensure!(output.status.success(), "`{program} {}` failed: {}", arguments.join(" "), text(&output.stderr));
    Ok(text(&output.stdout))
}

/// Whether systemd has loaded `unit`. False for an alias, which disappears when its unit is disabled.
pub(crate) fn has_unit(unit: &str) -> bool {
    let output = run("systemctl", &["show", "--value", "--property=Id,LoadState", unit]);
    output.is_ok_and(|output| output.lines().eq([unit, "loaded"]))
}

pub(crate) fn group_id(name: &str) -> anyhow::Result<u32> {
    let id = run("getent", &["group", name]).ok().and_then(|entry| entry.split(':').nth(2)?.parse().ok());
    id.with_context(|| format!("the group {name} does not exist: run `systemd-sysusers`"))
}

pub(crate) fn glob_paths(pattern: &str) -> impl Iterator<Item = PathBuf> + use<> {
    glob::glob(pattern).into_iter().flatten().flatten()
}

pub(crate) fn has_entries(directory: &Path) -> bool {
    let is_relevant = |name: &str| name != "lost+found" && !name.ends_with(".supervisor.lock");
    fs::read_dir(directory).is_ok_and(|entries| entries.flatten().any(|entry| is_relevant(&entry.file_name().to_string_lossy())))
}

pub(crate) fn require_empty(directory: impl AsRef<Path>, remedy: &str) -> anyhow::Result<()> {
    let message = format!("{} is not empty: {remedy}", directory.as_ref().display());
    ensure!(!has_entries(directory.as_ref()), Reason::DataDirectoryNotEmpty.tag(message));
    Ok(())
}

/// The host's memory, or the limit of its container.
pub(crate) fn memory_mb() -> u64 {
    let system = rustix::system::sysinfo();
    // Read the cgroup limit of PID 1. This command runs in a login session, whose limits will not apply to the service.
    let limit = cgroup::memory_limit(&cgroup::of_init());
    (system.totalram * u64::from(system.mem_unit)).min(limit.unwrap_or(u64::MAX)) >> 20
}

pub(crate) fn address() -> anyhow::Result<IpAddr> {
    let interfaces =
        if_addrs::get_if_addrs()?.into_iter().filter(|interface| !interface.is_loopback() && !interface.is_link_local());
    choose_address(interfaces.map(|interface| (interface.ip(), interface.name)).collect())
}

/// Returns the only usable address. With several it fails rather than follow the default route, which is often public.
fn choose_address(mut found: Vec<(IpAddr, String)>) -> anyhow::Result<IpAddr> {
    found.retain(|(_, interface)| !["docker", "podman", "virbr"].iter().any(|bridge| interface.starts_with(bridge)));
    if found.iter().any(|(address, _)| address.is_ipv4()) {
        found.retain(|(address, _)| address.is_ipv4());
    }
    let listed: Vec<String> = found.iter().map(|(address, interface)| format!("{address} on {interface}")).collect();
    match found[..] {
        [(address, _)] => Ok(address),
        [] => bail!("this host has no network address: connect it, or specify --address"),
        _ => bail!("this host has several addresses ({}): choose one with --address", listed.join(", ")),
    }
}

/// Listens on the port, which proves that it is free. While the listener exists, another host can connect to test the firewall.
pub(crate) fn listen(address: IpAddr, port: u16) -> anyhow::Result<TcpListener> {
    match TcpListener::bind((address, port)) {
        Ok(listener) if !address.is_unspecified() => Ok(listener),
        Err(error) if error.kind() == ErrorKind::AddrInUse => {
            bail!(Reason::AddressInUse.tag(format!("port {port} is in use on {address}: stop the program that `ss -ltnp` shows")))
        }
        _ => bail!("cannot listen on {address}: specify an address of this host with --address"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_address_is_detected_only_if_it_is_unambiguous() {
        let choose = |all: &[(&str, &str)]| {
            let found = all.iter().map(|(address, name)| (address.parse().unwrap(), (*name).to_owned())).collect();
            choose_address(found).map_or_else(|error| error.to_string(), |address| address.to_string())
        };
        assert_eq!(choose(&[("172.17.0.1", "docker0"), ("fd00::1", "eth0"), ("10.0.0.1", "eth0")]), "10.0.0.1");
        assert_eq!(choose(&[("fd00::1", "eth0")]), "fd00::1");
        assert!(choose(&[("192.0.2.1", "eth0"), ("10.0.0.1", "eth1")]).ends_with("--address"));
    }
}
