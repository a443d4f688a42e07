//! Checks whether the server accepts the PROXY protocol from a router.

use std::net::IpAddr;

use regent_core::server_settings::canonical_name;
use regent_core::{EngineKind, MemberId};

use super::Mariadb;
use crate::config::replication_account;
use crate::error::{EngineError, Fault};
use crate::mysql_family::session::{Call, Target};

const SETTING: &str = "proxy_protocol_networks";
const QUERY: &str = "SELECT SUBSTRING_INDEX(USER(), '@', -1) AS me, @@GLOBAL.proxy_protocol_networks AS networks";

impl Mariadb {
    /// Whether the server of `member` accepts a PROXY protocol header from this host.
    pub(super) async fn accepts_proxy(
        &self,
        member: MemberId,
        (host, port): (&str, u16),
        call: Call,
    ) -> Result<bool, EngineError> {
        let is_setting = |name: &str| canonical_name(name).trim_start_matches("loose_") == SETTING;
        if !self.admin.live.desired().server_settings.iter().any(|(name, value)| is_setting(name) && !value.trim().is_empty()) {
            return Ok(false);
        }
        let account = replication_account(self.config.member);
        let target = Target::new(host, port, &account, &self.config.replication_password);
        let tunnel = self.config.wire.tunnel(EngineKind::Mariadb, member, host, port);
        let row = target.with_tunnel(tunnel).connect(&call).await?.row(&call, QUERY).await?;
        let row = row.ok_or_else(|| call.error(Fault::Server, "no answer"))?;
        Ok(networks_contain(row.text("networks"), row.text("me")))
    }
}

/// Whether `client`, this host's address as the server sees it, is in one of `networks`.
fn networks_contain(networks: &str, client: &str) -> bool {
    let Ok(client) = client.parse::<IpAddr>() else { return false };
    networks.split([',', ' ']).any(|network| network == "*" || in_network(client.to_canonical(), network))
}

fn in_network(ip: IpAddr, network: &str) -> bool {
    let (network, prefix) = network.split_once('/').map_or((network, None), |(network, prefix)| (network, Some(prefix)));
    let (width, ip_bits, network_bits) = match (ip, network.parse()) {
        (IpAddr::V4(ip), Ok(IpAddr::V4(network))) => (32, u128::from(ip.to_bits()), u128::from(network.to_bits())),
        (IpAddr::V6(ip), Ok(IpAddr::V6(network))) => (128, ip.to_bits(), network.to_bits()),
        _ => return false,
    };
    let Ok(prefix) = prefix.map_or(Ok(width), str::parse::<u32>) else { return false };
    let prefix_of = |address: u128| address.checked_shr(width.saturating_sub(prefix)).unwrap_or(0);
    prefix_of(ip_bits) == prefix_of(network_bits)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_listed_networks_may_send_a_proxy_header() {
        let networks = "::1, 10.1.0.0/16 ,localhost 10.2.0.7";
        for (client, allowed) in [("10.1.9.9", true), ("10.2.0.7", true), ("::1", true), ("10.2.0.8", false), ("::2", false)] {
            assert_eq!(networks_contain(networks, client), allowed, "{client}");
        }
        assert!(
            networks_contain("*", "fd00::1") && networks_contain("0.0.0.0/0", "10.9.9.9") && !networks_contain("", "10.9.9.9")
        );
    }
}
