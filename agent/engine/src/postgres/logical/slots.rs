//! The two replication slots per database on the source server.
//!
//! A subscription applies transactions serially. If each waited for a replica, it would never catch up with a busy source. So it
//! commits asynchronously, and confirms changes to the source before any replica has them. A failover may lose those changes, and
//! the source does not resend what was confirmed. A second slot therefore stays at a position that no failover can lose:
//!
//! ```text
//!   NAME_<oid>        the active slot, read by the subscription; copied from the reserve slot at each start of the local server
//!   NAME_<oid>_kept   the reserve slot, never read; advanced only over changes that the local server's replicas have acknowledged
//! ```
//!
//! The local server cannot log in to the source until the active slot is recreated, because each server start removes the file
//! with the source's password. The agent rewrites that file only after recreating the slot.

use std::path::Path;

use regent_core::MemberId;
use regent_core::logical::MigrationRecord;
use regent_supervisor::protocol::FileContent;

use super::super::session::{Call, SessionGuard, literal};
use super::fence::check_system_id;
use super::{
    CONTROL_DB, DEFAULT_DB, LONG_TIMEOUT, LogicalMigration, PASS_FILE, POLL_INTERVAL, SHORT_TIMEOUT, query_once, settings,
    with_timeout,
};
use crate::error::EngineError;
use crate::host::Host;
use crate::replication_tls;

pub(super) const RESERVE_SUFFIX: &str = "_kept";

impl LogicalMigration {
    /// Resumes replication after a server start: recreates the active slots, then writes the source's password file. Does nothing
    /// if that file is current.
    ///
    /// # Errors
    /// A query failed on either server. Replication then does not resume.
    pub async fn connect(&self, host: &dyn Host, state: &MigrationRecord) -> Result<(), EngineError> {
        let call = Call::new("resume from the cluster's position", SHORT_TIMEOUT);
        let pass_file = self
            .local(DEFAULT_DB)
            .connect(call)
            .await?
            .row(&format!("SELECT pg_read_file('{PASS_FILE}', 0, 65536, true) AS line"))
            .await?;
        let line = settings::pgpass_line(&self.endpoint.login, &self.endpoint.password);
        if pass_file.optional("line") == Some(&line) {
            return Ok(());
        }
        if pass_file.optional("line").is_none() {
            check_system_id(&mut self.source(CONTROL_DB).connect(call).await?, state).await?;
            for (database, fingerprint) in &state.copies {
                if fingerprint.is_some() { self.recreate_slot(database, true).await? } else { self.unsubscribe(database).await? }
            }
        }
        let ca = self.config.wire.anchors(MemberId::SOURCE);
        let ca = ca.map(|text| FileContent { path: replication_tls::anchors_path(Path::new(""), MemberId::SOURCE), text });
        let files = ca.into_iter().chain([settings::file(PASS_FILE, line)]).collect();
        replication_tls::write(host, files)
            .await
            .map_err(|error| EngineError { doing: "write the source server's password", ..error })
    }

    /// Advances the reserve slots past the changes that no failover can lose.
    ///
    /// # Errors
    /// The source retains more WAL until the next call.
    pub async fn confirm(&self) -> Result<(), EngineError> {
        let (target, call) =
            (self.local(DEFAULT_DB), Call::new("confirm the cluster's position to the source server", LONG_TIMEOUT));
        let mut local = target.connect(call).await?;
        let applied = local.rows(&self.applied_lsn_sql()).await?;
        // This commit waits for the synchronous replicas, so afterwards they have all changes up to the `applied` positions.
        local.run("SELECT pg_logical_emit_message(true, 'regent', 'confirm')").await?;
        for (database, lsn) in applied.iter().filter_map(|row| Some((row.text("name"), literal(row.optional("lsn")?)))) {
            let advance = format!(
                "SELECT pg_replication_slot_advance(slot_name, {lsn}) FROM pg_replication_slots WHERE slot_name = {} || '{RESERVE_SUFFIX}' \
                 AND confirmed_flush_lsn < {lsn}",
                self.slot_name_sql()
            );
            query_once(with_timeout(self.source(database), LONG_TIMEOUT), call, &advance).await?;
        }
        Ok(())
    }

    /// Creates both slots, which waits for the source's running transactions. Returns the active slot's name.
    pub(super) async fn create_slots(&self, database: &str) -> Result<String, EngineError> {
        let target = with_timeout(self.source(database), LONG_TIMEOUT);
        let mut source = target.connect(Call::new("wait for running transactions on the source", LONG_TIMEOUT)).await?;
        source
            .run(&format!(
                "SELECT pg_create_logical_replication_slot({} || '{RESERVE_SUFFIX}', 'pgoutput')",
                self.slot_name_sql()
            ))
            .await?;
        Ok(source.row(&self.copy_reserve_sql()).await?.text("name").to_owned())
    }

    /// The bytes that the subscription has not confirmed, or `None` unless both slots are valid.
    pub(super) async fn lag_bytes(&self, source: &mut SessionGuard<'_>) -> Result<Option<u64>, EngineError> {
        let sql = format!(
            "SELECT greatest(pg_current_wal_flush_lsn() - max(confirmed_flush_lsn), 0)::text AS behind FROM pg_replication_slots \
             WHERE slot_name IN ({0}, {0} || '{RESERVE_SUFFIX}') AND wal_status <> 'lost' HAVING count(*) = 2",
            self.slot_name_sql()
        );
        Ok(source.rows(&sql).await?.first().and_then(|row| row.parse("behind")))
    }

    /// Re-enables a stopped subscription. Its slot is recreated, because another client may have consumed from it.
    pub async fn resume(&self, database: &str) -> Result<(), EngineError> {
        self.recreate_slot(database, false).await?;
        let enable = format!("ALTER SUBSCRIPTION {} ENABLE", self.name);
        query_once(self.local(database), Call::new("resume a subscription", SHORT_TIMEOUT), &enable).await.map(|_| ())
    }

    /// Recreates the active slot from the reserve slot. If that is impossible, the slot stays dropped and the copy is abandoned.
    async fn recreate_slot(&self, database: &str, after_restart: bool) -> Result<(), EngineError> {
        let call = Call::new("resume from the cluster's position", SHORT_TIMEOUT);
        let exists = format!("SELECT FROM pg_database WHERE datname = {}", literal(database));
        if query_once(self.source(CONTROL_DB), call, &exists).await?.is_empty() {
            return Ok(());
        }
        let target = self.source(database);
        let mut source = target.connect(call).await?;
        drop_slots(&mut source, &format!("slot_name = {}", self.slot_name_sql())).await?;
        let applied = query_once(self.local(DEFAULT_DB), call, &self.applied_lsn_sql()).await?;
        let Some(applied) = applied.iter().find(|row| row.text("name") == database) else { return Ok(()) };
        // Leave the slot dropped if a table is still catching up after its initial copy. That table reads from its own sync slot,
        // which has no reserve slot to be recreated from.
        let catching_up = "SELECT FROM pg_subscription_rel WHERE srsubstate = 'f'";
        if after_restart && !query_once(self.local(database), call, catching_up).await?.is_empty() {
            return Ok(());
        }
        // Do not use a reserve slot that is ahead of the applied position: an operator may have advanced it to free disk space.
        let not_ahead =
            applied.optional("lsn").map(|lsn| format!("AND confirmed_flush_lsn <= {}", literal(lsn))).unwrap_or_default();
        source.run(&format!("{} {not_ahead}", self.copy_reserve_sql())).await
    }

    /// A query for the source `lsn` up to which each database (`name`) has applied changes. It is NULL before the first change.
    fn applied_lsn_sql(&self) -> String {
        format!(
            "SELECT datname::text AS name, pg_replication_origin_progress('pg_' || s.oid, false)::text AS lsn FROM pg_subscription s \
             JOIN pg_database d ON d.oid = subdbid WHERE subname = '{}'",
            self.name
        )
    }

    fn copy_reserve_sql(&self) -> String {
        format!(
            "SELECT (pg_copy_logical_replication_slot(slot_name, {0})).slot_name::text AS name FROM pg_replication_slots \
             WHERE slot_name = {0} || '{RESERVE_SUFFIX}' AND wal_status <> 'lost'",
            self.slot_name_sql()
        )
    }

    /// An SQL expression for the active slot's name, in a session of its database.
    fn slot_name_sql(&self) -> String {
        format!("(SELECT '{}_' || oid FROM pg_database WHERE datname = current_database())", self.name)
    }
}

/// Drops the slots that meet `condition`, after terminating their consumers.
pub(super) async fn drop_slots(source: &mut SessionGuard<'_>, condition: &str) -> Result<(), EngineError> {
    let from = format!("FROM pg_replication_slots WHERE {condition}");
    while !source.rows(&format!("SELECT pg_terminate_backend(active_pid) {from} AND active")).await?.is_empty() {
        source.call().pause(POLL_INTERVAL, "the cluster's replication streams to end").await?;
    }
    source.run(&format!("SELECT pg_drop_replication_slot(slot_name) {from}")).await
}
