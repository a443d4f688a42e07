//! The TLS identity by which other members verify a member's database server.

use serde::{Deserialize, Serialize};

/// A server's TLS configuration, as its agent reports it to the other agents. Older agents do not report it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServerTls {
    /// Whether the server has been probed. Until then, the other fields are meaningless and the previous report applies.
    pub known: bool,
    /// Whether TLS is enabled.
    pub speaks: bool,
    /// The trust anchors for its certificate, as PEM. There are several before a rotation, and none if it cannot be verified.
    pub anchors: String,
    /// MySQL, MariaDB: the server's certificate as PEM, which agents pin if replicas could not verify it.
    pub pin: String,
    /// Whether its certificate names the address by which members reach it.
    pub named: bool,
    /// Whether its certificate also names its IP address, which members use while DNS is down (MariaDB).
    pub numbered: bool,
    /// Whether its certificate supports SCRAM channel binding (PostgreSQL).
    pub binds: bool,
    /// The cluster's database CA, PEM, if clients can verify this server with it.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub database_ca: String,
    /// Why other members cannot verify the certificate, with the remedy. Empty if they can.
    pub trouble: String,
}
