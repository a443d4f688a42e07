//! Directories, addresses and ports of a test cluster. They derive from its slot, a number that each run reserves, so concurrent
//! runs never collide.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;

use regent_core::state::Tags;
use regent_core::{EngineKind, MemberId};

/// First port of slot 0, unless `REGENT_CHAOS_PORT` is set.
pub(crate) const BASE_PORT: u16 = 21_000;
pub(crate) const PORTS_PER_SLOT: u16 = 60;
const PORTS_PER_MEMBER: u16 = 10;
/// A slot has ports for this many members.
pub(crate) const MEMBERS_MAX: usize = 6;
/// The maximum number of members with network namespaces. It is higher because each member has its own address, so members can
/// use the same ports.
pub(crate) const NETNS_MEMBERS_MAX: usize = 30;

/// Network isolation between members.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Isolation {
    /// All on 127.0.0.1, on different ports. Needs no privileges, but allows no partitions.
    #[default]
    Loopback,
    /// Like `Loopback`, but on ::1, as on machines that have IPv6 only.
    Loopback6,
    /// One network namespace per member, on a bridge that this process also uses. Needs root.
    Namespaces,
}

/// One member of a running cluster.
#[derive(Clone, Debug)]
pub struct Member {
    pub id: MemberId,
    /// `m1`, `m2`, …
    pub name: String,
    /// Whether the member only votes in Raft, and has no database.
    pub witness: bool,
    /// The listen address.
    pub host: IpAddr,
    pub ports: Ports,
    /// Restrictions on the member's roles.
    pub tags: Tags,
}

/// Ports of one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ports {
    /// Traffic between agents.
    pub peer: u16,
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

#[derive(Clone, Debug)]
pub(crate) struct Layout {
    pub(crate) engine: EngineKind,
    pub(crate) isolation: Isolation,
    pub(crate) slot: u16,
    pub(crate) base_dir: PathBuf,
    pub(crate) members: Vec<Member>,
}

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
}

impl Ports {
    /// The ports of member `index` (from 0), in the port range that begins at `first_port`.
    #[must_use]
    pub(crate) fn for_member(first_port: u16, index: u16) -> Self {
        let from = first_port + index * PORTS_PER_MEMBER % PORTS_PER_SLOT;
        Self { peer: from + 1, api: from + 2, read_write: from + 3, read_only: from + 4, database: from + 5, admin: from + 6 }
    }
}

impl Layout {
    /// First port of a slot.
    pub(crate) fn first_port(base_port: u16, slot: u16) -> u16 {
        base_port + slot * PORTS_PER_SLOT
    }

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

    pub(crate) fn secret_file(&self, name: &str) -> PathBuf {
        self.base_dir.join("secrets").join(name)
    }

    pub(crate) fn token_file(&self) -> PathBuf {
        self.secret_file("token")
    }

    pub(crate) fn tls_dir(&self) -> PathBuf {
        self.base_dir.join("tls")
    }

    pub(crate) fn log_dir(&self) -> PathBuf {
        self.base_dir.join("logs")
    }

    pub(crate) fn member_dir(&self, member: &Member) -> PathBuf {
        self.base_dir.join(&member.name)
    }

    pub(crate) fn config_file(&self, member: &Member) -> PathBuf {
        self.member_dir(member).join("regent.yaml")
    }

    pub(crate) fn raft_dir(&self, member: &Member) -> PathBuf {
        self.member_dir(member).join("agent")
    }

    pub(crate) fn data_dir(&self, member: &Member) -> PathBuf {
        self.volume_dir(member).join("data")
    }

    /// The parent of the data directory and its sibling directories.
    pub(crate) fn volume_dir(&self, member: &Member) -> PathBuf {
        self.member_dir(member).join("db")
    }

    pub(crate) fn run_dir(&self, member: &Member) -> PathBuf {
        self.member_dir(member).join("run")
    }

    /// The socket is outside the run directory, because the server's user owns that directory and could replace it.
    pub(crate) fn supervisor_socket(&self, member: &Member) -> PathBuf {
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
        let mut used = std::collections::BTreeSet::new();
        for slot in 0..3 {
            for index in 0..u16::try_from(MEMBERS_MAX).expect("small") {
                let p = Ports::for_member(Layout::first_port(BASE_PORT, slot), index);
                for port in [p.peer, p.api, p.read_write, p.read_only, p.database, p.admin] {
                    assert!(used.insert(port), "port {port} twice");
                }
            }
        }
        assert!(used.contains(&21_001));
    }
}
