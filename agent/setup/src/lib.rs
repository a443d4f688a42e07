//! `regent init` and `regent join`: set up a cluster on systemd hosts, with one command on each.
//!
//! ```text
//!   host, server, instance ──► plan (pure) ──► apply ──► cluster (waits)
//!
//!   regent join                               join service (root, until the token expires)
//!     Hello ────────────────────────────────► CA certificate, which must match the token's pin
//!     Describe (verified TLS, secret) ──────► configuration and members
//!     Probe ────────────────────────────────► connects back              a dry run ends here
//!     Admit ────────────────────────────────► member ID, certificate and passwords
//! ```
//!
//! Architecture invariant: every check precedes the first change, and no data directory is deleted or overwritten.

#![cfg_attr(test, allow(clippy::unwrap_used, clippy::disallowed_methods))]

mod adopt;
mod apparmor;
mod apply;
mod cluster;
mod config_text;
mod fencing;
mod host;
pub mod init;
mod instance;
pub mod join;
pub mod join_service;
mod parameter_paths;
mod plan;
mod protocol;
pub mod proxy;
mod rebuild;
pub mod replace_ca;
mod server;
mod staging;
mod token;
pub mod virtual_ip;

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

const ETC: &str = "/etc/regent";
const CONFIG: &str = regent_node::config::source::INSTALLED_FILE;
const CTL_CONFIG: &str = "/etc/regent/ctl.yaml";
const TLS_DIR: &str = "/etc/regent/tls";
const CLIENT_RULES: &str = "/etc/regent/client-rules.conf";
const CLIENT_MAPS: &str = "/etc/regent/client-maps.conf";
/// Holds the CA's private key. It is outside `/etc/regent`, because operators make that directory readable for the agent's group
/// and copy it between hosts.
const CA_DIR: &str = "/var/lib/regent/ca";
const AGENT_DIR: &str = "/var/lib/regent/agent";
const DATA_DIR: &str = "/var/lib/regent/db/data";

// The options shared by `regent init` and `regent join`.
#[derive(clap::Args)]
struct Options {
    /// Use this IP address for members and clients. Needed if the host has several.
    #[arg(long, value_name = "IP")]
    address: Option<IpAddr>,
    /// Run this server binary. By default Regent looks where Debian and RHEL packages install it.
    #[arg(long, value_name = "FILE", value_parser = plain_path)]
    server: Option<PathBuf>,
    /// Set the cache size in MiB. The default is a quarter of the memory for PostgreSQL, and half for MySQL and MariaDB.
    #[arg(long, value_name = "MIB", value_parser = clap::value_parser!(u64).range(32..))]
    cache_mb: Option<u64>,
    /// Wait this long for the member to become ready. The services keep running afterwards.
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = duration)]
    timeout: Duration,
    /// Run all checks and print the plan, without changing anything.
    #[arg(long)]
    dry_run: bool,
    /// Print the result as JSON. Progress and errors go to standard error.
    #[arg(long)]
    json: bool,
}

fn duration(text: &str) -> Result<Duration, &'static str> {
    let in_range = |time: &Duration| (1..=86_400).contains(&time.as_secs());
    regent_sys::duration::parse(text).filter(in_range).ok_or("write a time from 1s to 24h, such as 30m")
}

/// Accepts only simple absolute paths, because they go into systemd units, which expand `%`, `$` and quotes.
fn plain_path(text: &str) -> Result<PathBuf, &'static str> {
    let is_plain = text.starts_with('/') && text.chars().all(|c| c.is_ascii_alphanumeric() || "/._+-".contains(c));
    let path: PathBuf = Path::new(text).components().collect();
    let is_usable = is_plain && !text.contains("..") && path.components().count() > 2;
    is_usable.then_some(path).ok_or("write an absolute path, at least two levels deep, of letters, digits and . _ + -")
}

fn block_on(work: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<()> {
    // The agent and the server must be able to enter the new directories, whatever root's umask is.
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o022));
    let _already_installed = rustls::crypto::ring::default_provider().install_default();
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(work)
}

/// Fails if a flag contradicts the existing configuration. Each pair is a flag and whether it agrees.
fn require_unchanged(flags: &[(&str, bool)]) -> anyhow::Result<()> {
    let Some((flag, _)) = flags.iter().find(|(_, agrees)| !agrees) else { return Ok(()) };
    let message = format!("this host is already set up, and {flag} contradicts {CONFIG}: repeat the original command");
    anyhow::bail!(regent_core::Reason::AlreadyBootstrapped.tag(message))
}
