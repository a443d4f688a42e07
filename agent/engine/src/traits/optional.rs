//! Capabilities that only some engines have.

use std::time::Duration;

use async_trait::async_trait;
use regent_core::{MemberId, Position};

use crate::{Donor, EngineError, Host, postgres};

/// Crash recovery, timelines and `pg_rewind` (PostgreSQL).
#[regent_compat::released_names]
#[async_trait]
pub trait WalRecovery: Send + Sync {
    /// Records the last output of a failed start, so that the next [`crate::traits::Lifecycle::start_request`] can adapt to it.
    #[released_as(heed)]
    fn record_start_failure(&self, output: &str);

    /// Whether this failed start has only revealed a limit that a standby must share with its primary. That is the one way to
    /// learn it. Ask before [`WalRecovery::record_start_failure`].
    fn reveals_standby_minimum(&self, _output: &str) -> bool {
        false
    }

    /// Whether this running standby has replayed a limit of its primary that is higher than its own. Only a restart ends the pause
    /// that follows.
    ///
    /// # Errors
    /// The server or the supervisor did not answer. Safe to retry.
    async fn lacks_standby_minimum(&self, _host: &dyn Host, _deadline: Duration) -> Result<bool, EngineError> {
        Ok(false)
    }

    /// Helps a starting server that needs more WAL before it accepts connections. Called repeatedly until it does.
    ///
    /// The server streams from `source` (host and port) without acknowledging. Returns whether it has replayed all its WAL and is
    /// waiting.
    ///
    /// # Errors
    /// [`crate::Fault::Diverged`]: the source has diverged, or no longer has the required WAL. Retry on any other error.
    #[released_as(assist)]
    async fn assist_recovery(&self, host: &dyn Host, source: Option<(&str, u16)>) -> Result<bool, EngineError>;

    /// Finishes crash recovery by briefly starting the server as a primary that rejects all clients. Use it only on the last
    /// primary, when [`WalRecovery::assist_recovery`] reports that it waits for WAL and there is no server to stream from. The
    /// server is stopped before and after the call.
    ///
    /// # Errors
    /// The server did not start, or did not stop cleanly. Safe to retry.
    async fn end_recovery(&self, host: &dyn Host) -> Result<(), EngineError>;

    /// Rewinds diverged local data to the donor's history, copying only the differences. The server is stopped before and after
    /// the call.
    ///
    /// # Errors
    /// After a refusal ([`crate::Fault::is_refusal`]) or [`crate::Fault::Diverged`], nothing has changed. The latter requires
    /// [`crate::traits::Reclone::reclone`]. After any other error, the data directory counts as empty until it is recloned.
    async fn rewind(&self, host: &dyn Host, donor: &Donor) -> Result<(), EngineError>;

    /// Skips timeline IDs, so that the next promotion creates timeline `next`.
    ///
    /// # Errors
    /// The timeline cannot be guaranteed. Do not promote.
    #[released_as(pass_timelines)]
    async fn skip_timeline_ids(&self, host: &dyn Host, next: u32, deadline: Duration) -> Result<(), EngineError>;
}

/// The WAL archive and logical replication slots (PostgreSQL).
#[regent_compat::released_names]
#[async_trait]
pub trait WalRetention: Send + Sync {
    /// Keeps the WAL archive complete, so that a restore finds the newest timeline. Called every second while the server runs,
    /// and does one small step per call.
    ///
    /// # Errors
    /// The state is unknown. Retry.
    #[released_as(tend_archive)]
    async fn maintain_wal_archive(&self, host: &dyn Host, deadline: Duration) -> Result<postgres::ArchiveReport, EngineError>;

    /// Where the oldest WAL segment of this server begins.
    ///
    /// # Errors
    /// As [`crate::traits::Health::status`].
    async fn wal_start(&self, _deadline: Duration) -> Result<Option<regent_core::position::Lsn>, EngineError> {
        Ok(None)
    }

    /// Writes a checkpoint if a crash recovery would need more than `wal_bytes`.
    ///
    /// # Errors
    /// As [`crate::traits::Health::status`]. A checkpoint that times out keeps running.
    async fn checkpoint_beyond(&self, _wal_bytes: u64, _deadline: Duration) -> Result<(), EngineError> {
        Ok(())
    }

    /// Sets whether the server writes the WAL that CDC consumers need, from its next start.
    #[released_as(want_changes)]
    fn set_cdc_enabled(&self, wanted: bool);

    /// Reads the status of CDC consumers, and drops the slot of any that retains more WAL than disk space allows. `None` if
    /// consumers read the binlog and leave no state on the server.
    ///
    /// # Errors
    /// The state is unknown. Retry.
    #[released_as(changes)]
    async fn check_cdc_consumers(&self, deadline: Duration) -> Result<Option<postgres::CdcHealth>, EngineError>;

    /// Records the free bytes on the data volume, which limit the WAL that a primary retains for a clone.
    #[released_as(note_room)]
    fn set_free_space(&self, free_bytes: u64);

    /// Records on a primary the free bytes of the replica with the least free space, or `None` if unknown. This matters because
    /// replicas retain as much WAL for CDC consumers as the primary does.
    #[released_as(note_replicas_room)]
    fn set_replica_free_space(&self, free_bytes: Option<u64>);
}

/// Client authentication rules and the sessions of dead clients (PostgreSQL).
#[regent_compat::released_names]
#[async_trait]
pub trait ClientControl: Send + Sync {
    /// Applies the user's current client authentication rules ([`crate::Config::client_rules`]). Called every few seconds while
    /// the server runs. Invalid rules change nothing.
    ///
    /// # Errors
    /// The state is unknown. Retry.
    #[released_as(tend_clients)]
    async fn apply_client_rules(&self, host: &dyn Host, deadline: Duration) -> Result<postgres::ClientRulesStatus, EngineError>;

    /// Ends the sessions of clients whose host is unreachable.
    ///
    /// # Errors
    /// The sessions may remain. Retry.
    async fn end_dead_clients(&self, deadline: Duration) -> Result<(), EngineError>;
}

/// Maintenance for binlog replication (MySQL, MariaDB).
#[regent_compat::released_names]
#[async_trait]
pub trait BinlogReplication: Send + Sync {
    /// The interface that repairs errant transactions. With `None`, an errant transaction requires a reclone. The method has a
    /// default so that implementations written for an earlier release of this trait still compile.
    fn errant_transactions(&self) -> Option<&dyn ErrantTransactions> {
        None
    }

    /// The transaction that has stopped the applier. `None` if the applier runs, or if the server itself was at fault.
    ///
    /// # Errors
    /// As [`crate::traits::Health::status`].
    async fn failed_transaction(&self, _deadline: Duration) -> Result<Option<crate::FailedTransaction>, EngineError> {
        Ok(None)
    }

    /// The applied position and the error, if both replication threads have stopped and an error keeps the applier from finishing.
    ///
    /// # Errors
    /// As [`crate::traits::Health::status`].
    async fn failed_applier(&self, _deadline: Duration) -> Result<Option<crate::FrozenState>, EngineError> {
        Ok(None)
    }

    /// Lets the applier continue after `gtid`, without its changes. The receiver must be stopped.
    ///
    /// # Errors
    /// [`crate::Fault::Refused`]: the applier has not stopped at that transaction, and nothing was changed.
    async fn skip_failed_transaction(&self, _gtid: &str, _deadline: Duration) -> Result<(), EngineError> {
        Err(EngineError::unsupported("skip a transaction"))
    }

    /// Deletes the replication channel with its relay logs. They may hold the last copy of acknowledged transactions.
    ///
    /// # Errors
    /// As [`crate::traits::Health::status`]. Retry.
    async fn discard_relay_logs(&self, _deadline: Duration) -> Result<(), EngineError> {
        Ok(())
    }

    /// Purges the oldest binlogs until `bytes` are freed, and returns how many were. `is_spare` says whether the transactions up to
    /// a position are no longer needed.
    ///
    /// # Errors
    /// As [`crate::traits::Health::status`]. Retry.
    async fn purge_binlogs(
        &self,
        _bytes: u64,
        _is_spare: &(dyn for<'p> Fn(&'p Position) -> bool + Sync),
        _deadline: Duration,
    ) -> Result<u64, EngineError> {
        Ok(0)
    }

    /// Where this server's binlogs begin. Earlier transactions came with a clone, or were purged or reset.
    ///
    /// # Errors
    /// As [`crate::traits::Health::status`].
    async fn binlog_start(&self, _deadline: Duration) -> Result<Option<Position>, EngineError> {
        Ok(None)
    }

    /// Makes connection slots available on this primary for `replicas` disconnected replicas, because clients may have taken them
    /// all. 0 restores the user's connection limit.
    ///
    /// # Errors
    /// As [`crate::traits::Health::status`]. Retry.
    #[released_as(keep_places)]
    async fn reserve_replica_connections(&self, replicas: usize, deadline: Duration) -> Result<(), EngineError>;

    /// Lets the waiting commits return that a synchronous replica has `received` without acknowledging them.
    ///
    /// # Errors
    /// As [`crate::traits::Health::status`]. Retry.
    async fn repeat_acknowledgement(&self, _received: &Position, _deadline: Duration) -> Result<(), EngineError> {
        Ok(())
    }

    /// Disconnects the clients whose commits block a clone of this primary while no replica can acknowledge them. Returns their
    /// number. Their transactions are committed, but not acknowledged.
    ///
    /// # Errors
    /// As [`crate::traits::Health::status`]. Retry.
    async fn abandon_commits_that_block_clone(&self, _deadline: Duration) -> Result<usize, EngineError> {
        Ok(0)
    }

    /// Ends a clone of this replica if it and the applier wait for each other. Returns whether there was one.
    ///
    /// # Errors
    /// As [`crate::traits::Health::status`]. Retry.
    async fn abort_clone_that_blocks_applier(&self, _deadline: Duration) -> Result<bool, EngineError> {
        Ok(false)
    }

    /// Delays each group commit by `delay`. Zero restores the user's setting.
    ///
    /// # Errors
    /// As [`crate::traits::Health::status`]. Retry.
    async fn delay_commits(&self, delay: Duration, deadline: Duration) -> Result<(), EngineError>;

    /// On a primary: records which scheduled events are disabled, so that promotions and restores leave them disabled.
    ///
    /// # Errors
    /// As [`crate::traits::Health::status`]. A write that times out keeps running.
    #[released_as(record_events)]
    async fn record_disabled_events(&self, deadline: Duration) -> Result<(), EngineError>;

    /// Reverts the agent's temporary changes to the server, such as the commit delay. After a downgrade, the older agent would
    /// not revert them. If `keeps_running`, a replica keeps replicating from a member. Otherwise the server is about to be
    /// stopped.
    #[released_as(hand_on)]
    async fn prepare_agent_handover(&self, keeps_running: bool, deadline: Duration) -> Result<(), EngineError>;
}

/// Reconciles errant transactions that changed no data ([`regent_core::errant_transactions`]).
#[async_trait]
pub trait ErrantTransactions: Send + Sync {
    /// Reads from the binlog what this replica has logged beyond `primary`, apart from transactions whose GTIDs have the
    /// primary's server UUID or server ID (`origin`). Returns the argument for [`Self::repair`], or `None` if there is nothing to
    /// repair. Changes nothing.
    ///
    /// # Errors
    /// [`crate::Fault::Diverged`]: a transaction may have changed data, or is no longer in the binlog.
    async fn inspect(&self, primary: &Position, origin: &str, deadline: Duration) -> Result<Option<Position>, EngineError>;

    /// MySQL, on the primary: commits an empty transaction for each GTID that was `found`. MariaDB, on the replica: removes the
    /// `found` transactions by resetting the binlog, keeping the replica's own GTIDs up to `primary`.
    ///
    /// # Errors
    /// [`crate::Fault::Refused`]: inspect again, and retry. [`crate::Fault::Diverged`]: only a reclone helps.
    async fn repair(&self, found: &Position, primary: &Position, deadline: Duration) -> Result<(), EngineError>;
}

/// The PROXY protocol, with which the router tells the server each client's address (MariaDB).
#[regent_compat::released_names]
#[async_trait]
pub trait ProxyProtocol: Send + Sync {
    /// Checks whether the server of `member` at this host and port accepts the PROXY protocol from this member's router
    /// (`proxy_protocol_networks`).
    #[released_as(takes_origins)]
    async fn accepts_proxy_protocol(
        &self,
        member: MemberId,
        address: (&str, u16),
        deadline: Duration,
    ) -> Result<bool, EngineError>;
}
