//! The `virtual_ip` section.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};
use std::num::NonZeroU8;

use rustls::pki_types::DnsName;
use serde::Deserialize;

use super::Config;
use crate::external::split_address;

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct VirtualIp {
    /// An unused address in a subnet that the members share. Required.
    pub address: IpAddr,
    /// A DNS name of that address, which the servers' certificates also cover. Default: none.
    #[serde(default)]
    pub name: Option<String>,
    /// This host's network interface for the address. Default: the one whose subnet contains it.
    #[serde(default)]
    pub interface: Option<String>,
    /// The VRRP router ID, from 1 to 255. It must be unique in the network segment. Default: the last byte of the address.
    #[serde(default)]
    pub router_id: Option<NonZeroU8>,
}

impl VirtualIp {
    /// The names by which clients may connect.
    pub fn hosts(&self) -> impl Iterator<Item = String> {
        self.name.clone().into_iter().chain([self.address.to_string()])
    }

    /// Whether this host has the address now. The kernel then chooses it as the source of a route to itself. Nothing is sent.
    pub fn is_held(&self) -> bool {
        let any: IpAddr = if self.address.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        let source =
            UdpSocket::bind((any, 0)).and_then(|socket| socket.connect((self.address, 9)).and_then(|()| socket.local_addr()));
        source.is_ok_and(|source| source.ip() == self.address)
    }

    pub(super) fn check(&self, config: &Config) -> Result<(), String> {
        let address = self.address;
        let is_same = |peer: &str| split_address(peer).is_ok_and(|(host, _)| host.parse() == Ok(address));
        let is_plain =
            |name: &str| (1..16).contains(&name.len()) && name.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c));
        if address.is_unspecified() || address.is_loopback() || address.is_multicast() {
            Err(format!("virtual_ip.address: {address} cannot be a host's address"))
        } else if address == config.listen.host || config.members.iter().any(|member| is_same(&member.peer)) {
            Err(format!("virtual_ip.address: {address} belongs to a member: choose an unused address"))
        } else if self.name.as_deref().is_some_and(|name| DnsName::try_from(name).is_err()) {
            Err("virtual_ip.name: write a DNS name, such as db.example.org".to_owned())
        } else if !self.interface.as_deref().is_none_or(is_plain) {
            Err("virtual_ip.interface: write an interface's name, such as eth0".to_owned())
        } else {
            Ok(())
        }
    }
}
