//! Checks the fence devices for `regent init` and `regent join`. It only reads their power state.

use std::net::IpAddr;

use anyhow::ensure;
use regent_core::Reason;
use regent_core::power_fencing::Power;
use regent_node::fencing::{FenceRun, FencingFile};

use crate::host;

pub(crate) const FILE: &str = "/etc/regent/fencing.yaml";

/// Checks the devices with which this host switches its peer off. It skips its own, because many hosts cannot reach their own
/// management controller.
pub(crate) fn check_devices(file: &FencingFile, address: IpAddr, peer_is_running: bool) -> anyhow::Result<()> {
    let address = address.to_string();
    file.check_on(&address)?;
    let user = Some((host::run("id", &["-u", "regent"])?.parse()?, host::group_id("regent")?));
    let mut problems = Vec::new();
    for device in file.peer_devices(&address) {
        eprintln!("Checking {}.", device.name());
        match (FenceRun { device, user, is_cancelled: &|| false }).status() {
            Ok(Power::Off) if peer_is_running => problems.push(format!("{} reports the running host as off", device.name())),
            Ok(_) => {}
            Err(error) => problems.push(format!("{}: {error}", device.name())),
        }
    }
    let message = format!("{}: check the address, user and password in the fencing file", problems.join("; "));
    ensure!(problems.is_empty(), Reason::FenceDeviceFailed.tag(message));
    Ok(())
}
