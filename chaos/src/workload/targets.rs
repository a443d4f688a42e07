//! The addresses and credentials that clients use.

use std::fmt;
use std::net::{Ipv4Addr, SocketAddr};

use anyhow::{Context, Result};
use regent_core::EngineKind;

use crate::cluster::Cluster;

/// The cluster, from a client's point of view.
#[derive(Clone)]
pub struct Targets {
    pub engine: EngineKind,
    pub user: String,
    pub password: String,
    pub database: String,
    /// The members that have a database.
    pub members: Vec<Target>,
    pub identify_by: IdentifyBy,
}

/// How to identify a PostgreSQL server, which has no server ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IdentifyBy {
    /// By its port, for clusters on one machine.
    Port,
    /// By its IP address, for pods. The address replaces the member ID in the write log. A recreated pod has a new address.
    Address,
}

/// The client addresses of one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Target {
    pub member: u64,
    /// The read-write port of the member's router, which forwards to the primary.
    pub router: SocketAddr,
    /// The member's database server. With [`IdentifyBy::Port`] the port must differ from member to member.
    pub database: SocketAddr,
}

impl Targets {
    /// The routers and servers of a running cluster.
    pub fn of(cluster: &Cluster) -> Result<Self> {
        let account = cluster.app_account();
        let mut members = Vec::new();
        for member in cluster.database_members() {
            let parse =
                |text: String| text.parse::<SocketAddr>().with_context(|| format!("use address {text} of {}", member.name));
            members.push(Target {
                member: member.id.0,
                router: parse(member.read_write_address())?,
                database: parse(member.database_address())?,
            });
        }
        Ok(Self {
            engine: cluster.engine(),
            user: account.user.clone(),
            password: account.password.clone(),
            database: account.database.clone(),
            members,
            identify_by: IdentifyBy::Port,
        })
    }

    /// The member whose server listens on this port.
    #[must_use]
    pub fn member_by_port(&self, port: u16) -> Option<u64> {
        self.members.iter().find(|target| target.database.port() == port).map(|target| target.member)
    }
}

/// Encodes an IP address as its last three bytes. They differ between pods, and fit into one bigint together with a PostgreSQL
/// timeline.
#[must_use]
pub fn server_id_from_ip(address: Ipv4Addr) -> u64 {
    u64::from(u32::from(address) & 0xff_ffff)
}

impl fmt::Debug for Targets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Targets").field("engine", &self.engine).field("members", &self.members).finish_non_exhaustive()
    }
}
