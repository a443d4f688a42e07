//! Sets of IP networks, and the allow list of a router or proxy.

use std::net::IpAddr;
use std::str::FromStr;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use serde::{Deserialize, Serialize};

const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// The length of `::ffff:0:0/96`.
const IPV4_MAPPED_PREFIX_LEN: u8 = 96;

/// A network in CIDR notation, or one address. An IPv4-mapped IPv6 address counts as IPv4.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Network(IpNet);

impl Network {
    /// All of IPv4 and IPv6.
    #[must_use]
    pub fn all_addresses() -> Vec<Self> {
        vec![Self(Ipv4Net::default().into()), Self(Ipv6Net::default().into())]
    }

    /// Parses a network as written in a database's access rules, which ignore host bits and allow `ADDRESS/NETMASK`.
    #[must_use]
    pub fn from_rule(text: &str) -> Option<Self> {
        let Some((address, mask)) = text.split_once('/') else { return text.parse().ok() };
        let prefix = mask.parse().ok().or_else(|| ipnet::ip_mask_to_prefix(mask.parse().ok()?).ok())?;
        Some(Self::canonical(IpNet::new(address.parse().ok()?, prefix).ok()?.trunc()))
    }

    fn canonical(network: IpNet) -> Self {
        match (network.addr().to_canonical(), network.prefix_len().checked_sub(IPV4_MAPPED_PREFIX_LEN)) {
            (address @ IpAddr::V4(_), Some(prefix)) => Self(IpNet::new_assert(address, prefix)),
            _ => Self(network),
        }
    }

    pub(crate) fn contains(self, address: IpAddr) -> bool {
        self.0.contains(&address.to_canonical())
    }

    pub(crate) fn overlaps(self, other: Self) -> bool {
        self.0.contains(&other.0) || other.0.contains(&self.0)
    }

    pub(crate) fn is_within(self, others: &[Self]) -> bool {
        IpNet::aggregate(&others.iter().map(|other| other.0).collect()).iter().any(|other| other.contains(&self.0))
    }

    pub(crate) fn is_loopback(self) -> bool {
        self.0.addr().is_loopback()
    }

    pub(crate) fn covers_all_ipv4_or_ipv6(self) -> bool {
        self.0.prefix_len() == 0
    }
}

impl FromStr for Network {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim();
        let invalid = || format!("'{text}' is not an IP address or a network such as 10.1.0.0/16");
        // `ipnet` alone would accept leading zeros, which other programs read as octal.
        let address: IpAddr = text.split('/').next().unwrap_or(text).parse().map_err(|_| invalid())?;
        let network = if text.contains('/') { text.parse().map_err(|_| invalid())? } else { IpNet::from(address) };
        if network != network.trunc() {
            return Err(format!("'{text}' has host bits: write {} for the network, or {address} for one host", network.trunc()));
        }
        Ok(Self::canonical(network))
    }
}

impl TryFrom<String> for Network {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<Network> for String {
    fn from(network: Network) -> Self {
        network.0.to_string()
    }
}

/// Admits clients by their address, and logs at most one refusal per minute.
#[derive(Debug)]
pub struct AllowList {
    networks: Vec<Network>,
    logged_at: Mutex<Option<Instant>>,
}

impl AllowList {
    /// Admits only these networks.
    #[must_use]
    pub fn new(networks: Vec<Network>) -> Self {
        Self { networks, logged_at: Mutex::default() }
    }

    /// Whether `client` may connect.
    pub fn admits(&self, client: IpAddr) -> bool {
        if self.networks.iter().any(|network| network.contains(client)) {
            return true;
        }
        let mut logged_at = self.logged_at.lock().unwrap_or_else(PoisonError::into_inner);
        if logged_at.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
            *logged_at = Some(Instant::now());
            tracing::warn!(client = %client.to_canonical(), "Refused a client outside the allow list (logged once per minute)");
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ipv4_mapped_ipv6_addresses_count_as_ipv4() {
        for (network, client, admitted) in [
            ("10.1.0.0/16", "::ffff:10.1.2.3", true),
            ("::ffff:10.1.0.0/112", "10.1.2.3", true),
            ("::ffff:10.1.0.0/112", "10.2.0.0", false),
            ("::/0", "::ffff:10.1.2.3", false),
            ("0.0.0.0/0", "::1", false),
            ("fd00::1", "fd00::1", true),
            ("10.0.0.1", "127.0.0.1", false),
        ] {
            let list = AllowList::new(vec![network.parse().unwrap()]);
            assert_eq!(list.admits(client.parse().unwrap()), admitted, "{network} {client}");
        }
    }

    #[test]
    fn malformed_or_ambiguous_cidr_ranges_are_rejected() {
        for text in ["", "db1", "10.1.2.3/8", "10.0.0.0/33", "010.0.0.0/8", "10.1/16", "10.0.0.0/", "::ffff:10.0.0.0/8"] {
            assert!(text.parse::<Network>().is_err(), "{text}");
        }
    }
}
