//! Checks whether the server accepts the PROXY protocol from a router.

use std::net::IpAddr;

use regent_core::server_settings::plain_name;
use regent_core::{EngineKind, MemberId};

use super::Mariadb;
use crate::config::replication_account;
use crate::error::{EngineError, Fault};
use crate::mysql_family::session::{Call, Target};

const SETTING: &str = "proxy_protocol_networks";
const LOOK: &str = "SELECT SUBSTRING_INDEX(USER(), '@', -1) AS me, @@GLOBAL.proxy_protocol_networks AS networks";

// === impl Mariadb ===

impl Mariadb {
    /// See [`crate::traits::ProxyProtocol::takes_origins`].
    pub(super) async fn takes_ours(&self, member: MemberId, (host, port): (&str, u16), call: Call) -> Result<bool, EngineError> {
        let is_it = |name: &str| plain_name(name).trim_start_matches("loose_") == SETTING;
        if !self.config.server_settings.iter().any(|(name, value)| is_it(name) && !value.trim().is_empty()) {
            return Ok(false);
        }
        let account = replication_account(self.config.member);
        let target = Target::new(host, port, &account, &self.config.replication_password);
        let way = self.config.wire.way(EngineKind::Mariadb, member, host, port);
        let row = target.by(way).connect(&call).await?.row(&call, LOOK).await?;
        let row = row.ok_or_else(|| call.error(Fault::Server, "no answer"))?;
        Ok(allows(row.text("networks"), row.text("me")))
    }
}

/// Whether `me`, as the server sees this machine, is in one of its `networks`.
fn allows(networks: &str, me: &str) -> bool {
    let Ok(me) = me.parse::<IpAddr>() else { return false };
    networks.split([',', ' ']).any(|network| network == "*" || is_in(me.to_canonical(), network))
}

fn is_in(ip: IpAddr, network: &str) -> bool {
    let (network, prefix) = network.split_once('/').map_or((network, None), |(network, prefix)| (network, Some(prefix)));
    let (all, ours, theirs) = match (ip, network.parse()) {
        (IpAddr::V4(ip), Ok(IpAddr::V4(network))) => (32, u128::from(ip.to_bits()), u128::from(network.to_bits())),
        (IpAddr::V6(ip), Ok(IpAddr::V6(network))) => (128, ip.to_bits(), network.to_bits()),
        _ => return false,
    };
    let Ok(prefix) = prefix.map_or(Ok(all), str::parse::<u32>) else { return false };
    let part = |address: u128| address.checked_shr(all.saturating_sub(prefix)).unwrap_or(0);
    part(ours) == part(theirs)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_who_is_in_the_servers_networks_may_tell() {
        let networks = "::1, 10.1.0.0/16 ,localhost 10.2.0.7";
        for (me, allowed) in [("10.1.9.9", true), ("10.2.0.7", true), ("::1", true), ("10.2.0.8", false), ("::2", false)] {
            assert_eq!(allows(networks, me), allowed, "{me}");
        }
        assert!(allows("*", "fd00::1") && allows("0.0.0.0/0", "10.9.9.9") && !allows("", "10.9.9.9"));
    }
}
