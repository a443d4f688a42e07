//! Who is where: directories, addresses and ports of a cluster. Computed, so that two runs never meet.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;

use regent_core::state::Tags;
use regent_core::{EngineKind, MemberId};

/// First port of slot 0, where `REGENT_CHAOS_PORT` names no other.
pub(crate) const BASE_PORT: u16 = 21_000;
/// Ports of one slot.
pub(crate) const PORTS_PER_SLOT: u16 = 60;
/// Ports of one member.
const PORTS_PER_MEMBER: u16 = 10;
/// Most members that a slot has ports for.
pub(crate) const MEMBERS_MAX: usize = 6;
/// Most members where each has an address of its own, and ports may repeat.
pub(crate) const MEMBERS_APART_MAX: usize = 30;

/// How the members are kept apart.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Isolation {
    /// All on 127.0.0.1, on different ports. Needs no rights; networks cannot be cut.
    #[default]
    Loopback,
    /// The same on ::1, as on machines that have IPv6 only.
    Loopback6,
    /// One network namespace a member, joined by a bridge that this process is on too. Needs root.
    Namespaces,
}

/// One member of a running cluster.
#[derive(Clone, Debug)]
pub struct Member {
    /// Its id.
    pub id: MemberId,
    /// Its name: `m1`, `m2`, …
    pub name: String,
    /// Votes only.
    pub witness: bool,
    /// Address that it listens on.
    pub host: IpAddr,
    /// Its ports.
    pub ports: Ports,
    /// What it may and may not become.
    pub tags: Tags,
}

/// Ports of one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ports {
    /// Agents among themselves.
    pub peer: u16,
    /// API.
    pub api: u16,
    /// Router to the primary.
    pub read_write: u16,
    /// Router to a replica.
    pub read_only: u16,
    /// Database server.
    pub database: u16,
    /// Database server, for its agent only.
    pub admin: u16,
}

/// Directories and members.
#[derive(Clone, Debug)]
pub(crate) struct Layout {
    pub(crate) engine: EngineKind,
    pub(crate) isolation: Isolation,
    pub(crate) slot: u16,
    pub(crate) base: PathBuf,
    pub(crate) members: Vec<Member>,
}

// === impl Member ===

impl Member {
    /// `host:port` of its API.
    #[must_use]
    pub fn api_address(&self) -> String {
        SocketAddr::new(self.host, self.ports.api).to_string()
    }

    /// `host:port` where the other agents reach it.
    #[must_use]
    pub fn peer_address(&self) -> String {
        SocketAddr::new(self.host, self.ports.peer).to_string()
    }

    /// `host:port` of its database server.
    #[must_use]
    pub fn database_address(&self) -> String {
        SocketAddr::new(self.host, self.ports.database).to_string()
    }

    /// `host:port` of its router to the primary.
    #[must_use]
    pub fn read_write_address(&self) -> String {
        SocketAddr::new(self.host, self.ports.read_write).to_string()
    }

    /// `host:port` of its router to a replica.
    #[must_use]
    pub fn read_only_address(&self) -> String {
        SocketAddr::new(self.host, self.ports.read_only).to_string()
    }
}

// === impl Ports ===

impl Ports {
    /// The ports of the member with this index (from 0) in a slot that begins at `first`.
    #[must_use]
    pub(crate) fn of(first: u16, index: u16) -> Self {
        let from = first + index * PORTS_PER_MEMBER % PORTS_PER_SLOT;
        Self { peer: from + 1, api: from + 2, read_write: from + 3, read_only: from + 4, database: from + 5, admin: from + 6 }
    }
}

// === impl Layout ===

impl Layout {
    /// First port of a slot.
    pub(crate) fn first_port(base_port: u16, slot: u16) -> u16 {
        base_port + slot * PORTS_PER_SLOT
    }

    /// Address of a member.
    pub(crate) fn host(isolation: Isolation, slot: u16, id: MemberId) -> IpAddr {
        match isolation {
            Isolation::Loopback => IpAddr::V4(Ipv4Addr::LOCALHOST),
            Isolation::Loopback6 => IpAddr::V6(Ipv6Addr::LOCALHOST),
            Isolation::Namespaces => IpAddr::V4(Ipv4Addr::new(10, 213, octet(u64::from(slot)), octet(id.0))),
        }
    }

    /// This process's address on the bridge.
    pub(crate) fn client_host(slot: u16) -> IpAddr {
        IpAddr::V4(Ipv4Addr::new(10, 213, octet(u64::from(slot)), 254))
    }

    /// Name of a member's network namespace.
    pub(crate) fn namespace(&self, member: &Member) -> String {
        format!("rg{}{}", self.slot, member.name)
    }

    pub(crate) fn secret(&self, name: &str) -> PathBuf {
        self.base.join("secrets").join(name)
    }

    pub(crate) fn token_file(&self) -> PathBuf {
        self.secret("token")
    }

    pub(crate) fn tls_dir(&self) -> PathBuf {
        self.base.join("tls")
    }

    pub(crate) fn log_dir(&self) -> PathBuf {
        self.base.join("logs")
    }

    pub(crate) fn member_dir(&self, member: &Member) -> PathBuf {
        self.base.join(&member.name)
    }

    pub(crate) fn settings_file(&self, member: &Member) -> PathBuf {
        self.member_dir(member).join("regent.yaml")
    }

    pub(crate) fn raft_dir(&self, member: &Member) -> PathBuf {
        self.member_dir(member).join("agent")
    }

    pub(crate) fn data_dir(&self, member: &Member) -> PathBuf {
        self.volume(member).join("data")
    }

    /// Where the data directory and what is made beside it lie.
    pub(crate) fn volume(&self, member: &Member) -> PathBuf {
        self.member_dir(member).join("db")
    }

    pub(crate) fn run_dir(&self, member: &Member) -> PathBuf {
        self.member_dir(member).join("run")
    }

    /// Not in the run directory, whose owner could replace it.
    pub(crate) fn socket(&self, member: &Member) -> PathBuf {
        self.member_dir(member).join("supervisor.sock")
    }
}

fn octet(number: u64) -> u8 {
    u8::try_from(number).expect("slots and members are few")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_two_members_of_neighbouring_slots_share_a_port() {
        let mut seen = std::collections::BTreeSet::new();
        for slot in 0..3 {
            for index in 0..u16::try_from(MEMBERS_MAX).expect("small") {
                let p = Ports::of(Layout::first_port(BASE_PORT, slot), index);
                for port in [p.peer, p.api, p.read_write, p.read_only, p.database, p.admin] {
                    assert!(seen.insert(port), "port {port} twice");
                }
            }
        }
        assert!(seen.contains(&21_001));
    }
}
