//! The fencing file, which lists the devices that switch each of two hosts off (docs/start/power-fencing.md).
//!
//! It holds passwords, so no error quotes it, and its types do not implement `Debug`.

mod agent;
pub mod ipmitool;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use regent_core::Reason;
use serde::Deserialize;

pub use self::agent::FenceRun;

/// These would make the fence agent do something else than Regent asks for, or log its dialogue with the device.
const RESERVED_OPTIONS: [&str; 6] = ["action", "option", "help", "version", "verbose", "verbose_level"];
const DEVICES_MAX: usize = 4;
/// Root never runs a fence agent itself.
const NOBODY: u32 = 65_534;

/// The default has no devices.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FencingFile {
    #[serde(default = "default_delay_ms")]
    delay_ms: u64,
    /// By the host part of each member's peer address.
    hosts: BTreeMap<String, Vec<FenceDevice>>,
}

#[derive(Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FenceDevice {
    agent: PathBuf,
    #[serde(default)]
    options: BTreeMap<String, String>,
    #[serde(default = "default_timeout_ms")]
    timeout_ms: u64,
}

fn default_delay_ms() -> u64 {
    1500
}

fn default_timeout_ms() -> u64 {
    60_000
}

impl FencingFile {
    pub fn load(path: &Path) -> anyhow::Result<Self> {
        let text = regent_sys::fs::read_to_string(path).map_err(anyhow::Error::from);
        text.and_then(|text| Self::parse(&text))
            .with_context(|| Reason::ConfigInvalid.tag(format!("cannot use {}", path.display())))
    }

    pub fn parse(text: &str) -> anyhow::Result<Self> {
        let file: Self = serde_saphyr::from_str(text).map_err(|error| {
            anyhow!(
                "line {} is invalid or repeats a key: the keys are `delay_ms` and `hosts`, and each host has a list of devices with `agent`, \
                 `options` and `timeout_ms`. Quote a password that contains punctuation",
                error.location().map_or(1, |location| location.line())
            )
        })?;
        ensure!((500..=30_000).contains(&file.delay_ms), "delay_ms must be from 500 to 30000");
        ensure!(file.hosts.len() == 2, "`hosts` must list exactly two hosts");
        for (host, devices) in &file.hosts {
            ensure!(!host.contains(':') || host.parse::<IpAddr>().is_ok(), "write {host} without a port or brackets");
            ensure!((1..=DEVICES_MAX).contains(&devices.len()), "{host} needs from 1 to {DEVICES_MAX} devices");
            devices.iter().try_for_each(FenceDevice::check).with_context(|| host.clone())?;
            let is_shared =
                |other: &FenceDevice| devices.iter().any(|own| (&own.agent, &own.options) == (&other.agent, &other.options));
            ensure!(
                !file.peer_devices(host).any(is_shared),
                "both hosts have the same device: give each its own address or `plug`"
            );
        }
        Ok(file)
    }

    /// Checks that the file lists `host`, and that the fence agents are installed and know their options. It contacts no device.
    pub fn check_on(&self, host: &str) -> anyhow::Result<()> {
        let unlisted =
            format!("the fencing file does not list {host}: write it under `hosts` on each member, and reload their agents");
        ensure!(!self.devices(host).is_empty(), Reason::ConfigInvalid.tag(unlisted));
        let user = regent_sys::fs::is_root().then_some((NOBODY, NOBODY));
        self.hosts.values().flatten().try_for_each(|device| {
            let checked = FenceRun { device, user, is_cancelled: &|| false }.check_options();
            checked.map_err(|error| anyhow!(Reason::ConfigInvalid.tag(format!("{}: {error}", device.name()))))
        })
    }

    pub fn delay(&self) -> Duration {
        Duration::from_millis(self.delay_ms)
    }

    /// The devices that switch `host` off, in the order of preference.
    pub fn devices(&self, host: &str) -> &[FenceDevice] {
        self.hosts.iter().find(|(listed, _)| is_same_host(listed, host)).map_or(&[], |(_, devices)| devices)
    }

    /// The devices that `host` uses.
    pub fn peer_devices(&self, host: &str) -> impl Iterator<Item = &FenceDevice> {
        self.hosts.iter().filter(move |(listed, _)| !is_same_host(listed, host)).flat_map(|(_, devices)| devices)
    }
}

fn is_same_host(left: &str, right: &str) -> bool {
    left.eq_ignore_ascii_case(right) || left.parse::<IpAddr>().is_ok_and(|address| right.parse() == Ok(address))
}

impl FenceDevice {
    /// Identifies the device in messages.
    pub fn name(&self) -> String {
        let option =
            |label: &str, keys: &[&str]| keys.iter().find_map(|key| Some(format!(" {label} {}", self.options.get(*key)?)));
        let details: String = [option("at", &["ip", "ipaddr"]), option("port", &["ipport"]), option("plug", &["plug", "port"])]
            .into_iter()
            .flatten()
            .collect();
        format!("{}{details}", self.agent.display())
    }

    fn check(&self) -> anyhow::Result<()> {
        let is_standard = self.agent.to_str().is_some_and(|name| name.starts_with("fence_") && !name.contains(['/', ' ']));
        ensure!(is_standard || self.agent.is_absolute(), "`agent` must be a name such as fence_ipmilan, or an absolute path");
        ensure!((1000..=600_000).contains(&self.timeout_ms), "timeout_ms must be from 1000 to 600000");
        for (name, value) in &self.options {
            let is_plain = name.chars().all(|c| c.is_ascii_alphanumeric() || "_-".contains(c));
            ensure!(is_plain, "an option's name may have only letters, digits, `_` and `-`");
            ensure!(!RESERVED_OPTIONS.contains(&name.as_str()), "remove the option `{name}`, which Regent does not pass on");
            ensure!(!value.contains(char::is_control), "the option `{name}` must be one line");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(options: &str) -> anyhow::Result<FencingFile> {
        FencingFile::parse(&format!(
            "hosts:\n  'fd00:0::1':\n    - {{ agent: fence_a, options: {{ {options} }} }}\n  db2: [{{ agent: fence_a }}]"
        ))
    }

    #[test]
    fn options_stay_text_and_addresses_match_in_any_spelling() {
        let file = parse("password: 007, lanplus: true, plug: 1e3").unwrap();
        assert_eq!(Vec::from_iter(file.devices("fd00::1")[0].options.values()), ["true", "007", "1e3"]);
    }

    #[test]
    fn bad_files_are_refused_without_quoting_a_password() {
        for options in [
            "password: [hunter2]",
            "password: *hunter2",
            r#"password: "hunter2\naction=off""#,
            "password=hunter2: x",
            "action: reboot",
            "",
        ] {
            assert!(!format!("{:#}", parse(options).err().expect(options)).contains("hunter2"));
        }
    }
}
