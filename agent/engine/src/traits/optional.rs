//! Capabilities that only some engines have.

use std::time::Duration;

use async_trait::async_trait;
use regent_core::MemberId;

use crate::{Donor, EngineError, Host, postgres};

/// Crash recovery, timelines and `pg_rewind` (PostgreSQL).
#[async_trait]
pub trait WalRecovery: Send + Sync {
    /// Takes the last output of a server that did not start: the next [`crate::traits::Lifecycle::start`] may answer it.
    fn heed(&self, last_words: &str);

    /// Asked again and again while a server that was started answers nobody: it may need more than it holds before it does
    /// (PostgreSQL). Then it receives from `source`, host and port, and acknowledges nothing. Tells whether it has come to the end
    /// of all that it holds, and waits.
    ///
    /// # Errors
    /// [`crate::Fault::Diverged`]: the source has another history, or no longer has what is needed. Any other: ask again.
    async fn assist(&self, host: &dyn Host, source: Option<(&str, u16)>) -> Result<bool, EngineError>;

    /// Where [`crate::traits::WalRecovery::assist`] says that the server waits, and nobody is left to receive from: ends its recovery, closed to all.
    /// Only for the server that wrote its data last. It is stopped when this is called and when it returns.
    ///
    /// # Errors
    /// It did not start, or did not stop cleanly. It can be repeated.
    async fn end_recovery(&self, host: &dyn Host) -> Result<(), EngineError>;

    /// Takes the local data, whose history has parted from the donor's, to the donor's history, by what differs only (PostgreSQL).
    /// The server is stopped when this is called and when it returns.
    ///
    /// # Errors
    /// A refusal ([`crate::Fault::is_refusal`]): nothing was changed. [`crate::Fault::Diverged`]: nor was anything, and only [`crate::traits::Reclone::reclone`] helps.
    /// Any other: until that has, the data directory counts as empty.
    async fn rewind(&self, host: &dyn Host, donor: &Donor) -> Result<(), EngineError>;

    /// PostgreSQL: the next promotion makes the timeline `next`, which is not simply the next one. Other engines have none.
    ///
    /// # Errors
    /// It cannot be promised: do not promote.
    async fn pass_timelines(&self, host: &dyn Host, next: u32, deadline: Duration) -> Result<(), EngineError>;
}

/// The WAL archive and logical replication slots (PostgreSQL).
#[async_trait]
pub trait WalRetention: Send + Sync {
    /// PostgreSQL: has the archive of the WAL complete, so that a restore finds the newest timeline. Asked every second while the
    /// server runs; does one small thing at a time.
    ///
    /// # Errors
    /// Nothing is known: ask again.
    async fn tend_archive(&self, host: &dyn Host, deadline: Duration) -> Result<postgres::Archiving, EngineError>;

    /// PostgreSQL: the next start of the server writes what readers of changes need (change data capture).
    fn want_changes(&self, wanted: bool);

    /// How the server stands with readers of changes; `None` where they read its binary log and leave nothing behind. Gives a reader up for
    /// whom more is kept than there is room.
    ///
    /// # Errors
    /// Nothing is known: ask again.
    async fn changes(&self, deadline: Duration) -> Result<Option<postgres::Changes>, EngineError>;

    /// Tells how many bytes are free on the data volume: a primary that keeps its log for a copy (PostgreSQL) keeps no more than fits.
    fn note_room(&self, free_bytes: u64);

    /// Tells a primary how many bytes are free where the fullest of its replicas has its data; `None` where that is not known. They keep
    /// as much for readers of changes as it does (PostgreSQL).
    fn note_replicas_room(&self, free_bytes: Option<u64>);
}

/// Client authentication rules and the sessions of dead clients (PostgreSQL).
#[async_trait]
pub trait ClientControl: Send + Sync {
    /// PostgreSQL: people's own rules for clients are in force as they are written now ([`crate::Config::client_rules`]). Asked every few seconds
    /// while the server runs. Rules that are wrong change nothing.
    ///
    /// # Errors
    /// Nothing is known: ask again.
    async fn tend_clients(&self, host: &dyn Host, deadline: Duration) -> Result<postgres::Admission, EngineError>;

    /// Ends the sessions of clients whose machine no longer answers (PostgreSQL).
    ///
    /// # Errors
    /// They may still be there: call it again.
    async fn end_dead_clients(&self, deadline: Duration) -> Result<(), EngineError>;
}

/// Upkeep that replication by binlog needs (MySQL, MariaDB).
#[async_trait]
pub trait BinlogReplication: Send + Sync {
    /// Sees that `outside` replicas, which have no stream from this primary, find places among the connections that it allows: clients may
    /// have taken all (MySQL, MariaDB). With 0 the limit is what people have set.
    ///
    /// # Errors
    /// As [`crate::traits::Health::status`]; to be repeated.
    async fn keep_places(&self, outside: usize, deadline: Duration) -> Result<(), EngineError>;

    /// Has each group of commits wait so long before it is written (MySQL, MariaDB). With zero what people have set counts again.
    ///
    /// # Errors
    /// As [`crate::traits::Health::status`]; to be repeated.
    async fn delay_commits(&self, delay: Duration, deadline: Duration) -> Result<(), EngineError>;

    /// On a primary: records which scheduled events are disabled, so that promotions and restores leave them disabled.
    ///
    /// # Errors
    /// As [`crate::traits::Health::status`]. A write that is late goes on.
    async fn record_events(&self, deadline: Duration) -> Result<(), EngineError>;

    /// Leaves nothing in the server that an agent of an older version would not set right by itself: one may come next. A replica goes on
    /// receiving from a member if the server `runs_on`; else it is about to be stopped.
    ///
    /// # Errors
    /// As [`crate::traits::Health::status`].
    async fn hand_on(&self, runs_on: bool, deadline: Duration) -> Result<(), EngineError>;
}

/// Client addresses that the router passes on (MariaDB).
#[async_trait]
pub trait ProxyProtocol: Send + Sync {
    /// Whether the server of `member` at this host and port takes a client's own address from this member's router (MariaDB's
    /// `proxy_protocol_networks`).
    ///
    /// # Errors
    /// As [`crate::traits::Health::status`].
    async fn takes_origins(&self, member: MemberId, at: (&str, u16), deadline: Duration) -> Result<bool, EngineError>;
}
