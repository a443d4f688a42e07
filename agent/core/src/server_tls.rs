//! The TLS identity by which other members verify a member's database server.

use serde::{Deserialize, Serialize};

/// What a member tells of its server's TLS, over the connections between agents. An older agent tells nothing of it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServerTls {
    /// Whether the server was asked yet. Until then the rest says nothing, and what was told before counts.
    pub known: bool,
    /// Whether it speaks TLS.
    pub speaks: bool,
    /// Certificates by which its own is verified, PEM: more than one where it is about to change. Empty: nothing verifies it.
    pub anchors: String,
    /// Its certificate itself, PEM, where no receiver could verify it: the agents know the server by that one alone (MySQL, MariaDB).
    pub pin: String,
    /// Whether its certificate names the address by which members reach it.
    pub named: bool,
    /// Whether it also names the numbers of that address, by which members reach it while no name server answers (MariaDB).
    pub numbered: bool,
    /// Whether the proof of a password can be bound to its certificate (PostgreSQL).
    pub binds: bool,
    /// The cluster's database CA, PEM, if clients can verify this server with it.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub database_ca: String,
    /// Why others cannot verify it, with the remedy; empty when they can.
    pub trouble: String,
}
