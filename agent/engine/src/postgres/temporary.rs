//! A temporary PostgreSQL server, which verifies a base backup or replays archived WAL on one.
//!
//! The WAL is placed in `pg_wal`, truncated at the recovery target. The server replays it as a standby without a primary and then
//! waits, so Regent can query the replayed position.

use std::time::Duration;

use async_trait::async_trait;
use regent_core::Position;
use regent_supervisor::protocol::{Rpc, RpcReply, Start};

use super::directory::CopyPurpose;
use super::session::{Call, SessionGuard, identifier};
use super::{Postgres, settings, wal};
use crate::error::{EngineError, Fault};
use crate::host::Host;
use crate::temporary::{Handover, ReplayProgress, TemporaryOps};
use crate::traits::*;
use crate::types::{Donor, SyncRule};

const SUPERVISOR_TIMEOUT: Duration = Duration::from_secs(3);

/// Lists every WAL-logged table, including TOAST tables, with a statement (`scan`) that reads it.
///
/// Planning a query would run the functions in a table's index expressions, so users' tables are read with `COPY`. Materialized
/// views, which `COPY` rejects, are read page by page with `currtid2`.
const TABLE_SCANS_SQL: &str = "\
    SELECT name, CASE relkind WHEN 't' THEN 'SELECT count(*) FROM ' || name \
        WHEN 'm' THEN format('SELECT count(currtid2(%1$L, concat(''('', page, '',1)'')::tid)) \
            FROM generate_series(0, pg_relation_size(%1$L) / current_setting(''block_size'')::int - 1) page', name) \
        ELSE format('COPY %s %s TO ''/dev/null''', name, (SELECT format('(%I)', attname) FROM pg_attribute WHERE attrelid = c.oid \
            AND attnum > 0 AND NOT attisdropped AND attgenerated = '' ORDER BY attlen < 0, attnum LIMIT 1)) END AS scan \
    FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace, format('%I.%I', n.nspname, c.relname) name \
    WHERE c.relkind IN ('r', 'm', 't') AND c.relpersistence = 'p' AND c.relispopulated ORDER BY c.relpages DESC, c.oid";

/// The planner settings that are turned off for table scans, so that every heap page is read instead of an index.
const INDEX_SCANS: [&str; 3] = ["enable_indexscan", "enable_indexonlyscan", "enable_bitmapscan"];

/// The schema that [`TemporaryOps::smoke_test`] creates.
const TEST_SCHEMA: &str = "regent_trial";

const INVALID_DATABASES: &str = "SELECT oid, datname FROM pg_database WHERE datconnlimit = -2";
/// Lists what needs an operator's attention in a restored database: see [`TemporaryOps::hand_over`].
const RESTORE_WARNINGS_SQL: &str = "\
    SELECT format('subscription %I is disabled. Once the original is gone: ALTER SUBSCRIPTION %1$I ENABLE', subname) AS note \
        FROM pg_subscription JOIN pg_database d ON d.oid = subdbid WHERE subenabled AND datname = current_database() \
    UNION ALL SELECT format('prepared transaction %L holds its locks. End it: COMMIT PREPARED %1$L or ROLLBACK PREPARED %1$L', gid) \
        FROM pg_prepared_xacts WHERE database = current_database() \
    UNION ALL SELECT format('%s is unlogged, so its contents are not restored', oid::regclass) FROM pg_class \
        WHERE relpersistence = 'u' AND relkind IN ('r', 'S')";
const HAS_CRON: &str = "SELECT FROM pg_extension WHERE extname = 'pg_cron'";
const CRON_WARNING: &str = "pg_cron runs its jobs once the server starts. --hold-events disables them";
const DISABLE_CRON_JOBS: &str = "UPDATE cron.job SET active = false WHERE active \
    RETURNING format('pg_cron job %s is disabled. To enable it: SELECT cron.alter_job(%1$s, active := true)', jobid) AS note";

const PAUSE_STATE: &str = "SELECT pg_get_wal_replay_pause_state() AS pause";

#[async_trait]
impl TemporaryOps for Postgres {
    async fn copy_for_backup(&self, host: &dyn Host, donor: &Donor) -> Result<(), EngineError> {
        self.copy_from_donor(host, donor, CopyPurpose::Temporary).await
    }

    async fn scan_all_tables(&self, deadline: Duration) -> Result<u64, EngineError> {
        let call = Call::new("read all tables", deadline);
        let mut count = 0;
        for database in self.databases(call).await? {
            let mut target = self.status.target().clone().in_database(&database).with_setting("statement_timeout", "0");
            for setting in INDEX_SCANS {
                target = target.with_setting(setting, "off");
            }
            let mut session = target.connect(call).await?;
            for table in session.rows(TABLE_SCANS_SQL).await? {
                let name = table.text("name");
                match session.run(table.text("scan")).await {
                    Ok(()) => count += 1,
                    // Skip a locked table: a transaction that was open during the copy holds its lock forever on this server.
                    Err(error) if error.fault == Fault::Refused => tracing::warn!(name, database, "A locked table is not read"),
                    Err(error) => return Err(error.with_object(format!("table {name} of database {database}"))),
                }
            }
        }
        Ok(count)
    }

    async fn smoke_test(&self, deadline: Duration) -> Result<(), EngineError> {
        self.promote(&SyncRule::none(), deadline).await?;
        let mut session = self.control.lock(Call::new("test the copy", deadline)).await?;
        let sql = format!(
            "DROP SCHEMA IF EXISTS {TEST_SCHEMA} CASCADE; CREATE SCHEMA {TEST_SCHEMA}; \
             CREATE TABLE {TEST_SCHEMA}.t AS SELECT n FROM generate_series(1, 1000) n; CHECKPOINT"
        );
        session.run(&sql).await?;
        let row = session.row(&format!("SELECT sum(n)::text AS sum FROM {TEST_SCHEMA}.t")).await?;
        if row.text("sum") != "500500" {
            return Err(session.call().error(Fault::Server, format!("the test write was read back as {}", row.text("sum"))));
        }
        session.run(&format!("DROP SCHEMA {TEST_SCHEMA} CASCADE")).await
    }

    fn configure_replay(&self, mut start: Start, end: &Position) -> Start {
        let mut set = |name: &str, value: &str| start.args.extend(["-c".to_owned(), format!("{name}={value}")]);
        // A later argument overrides the value that Regent normally forces.
        if let Some(timeline) = end.timeline() {
            // Name the timeline, because `latest` probes timeline IDs in order and stops at the first missing one.
            set("recovery_target_timeline", &timeline.to_string());
        }
        // This server has no clients, and must not affect external systems.
        set("max_standby_streaming_delay", "0");
        set("max_standby_archive_delay", "0");
        set("max_logical_replication_workers", "0");
        set("archive_mode", "off");
        set("max_wal_size", "4GB");
        start
    }

    async fn replay_progress(&self, host: &dyn Host, deadline: Duration) -> Result<ReplayProgress, EngineError> {
        let call = Call::new("replay the WAL", deadline);
        super::session::retry_on_conflict(|| async {
            let mut session = self.status.lock(call).await?;
            if session.row(PAUSE_STATE).await?.text("pause") == "paused" {
                return Err(self.pause_error(host, &call).await);
            }
            let progress = wal::progress(&mut session).await?;
            let position = wal::replayed_position(&mut session, &progress).await?;
            Ok(ReplayProgress { position: Position::Postgres(position), is_over: progress.is_wal_exhausted, work: 0 })
        })
        .await
    }

    async fn finish_replay(&self, host: &dyn Host, end: &Position, deadline: Duration) -> Result<(), EngineError> {
        if let Some(timeline) = end.timeline() {
            self.skip_timeline_ids(host, timeline + 1, deadline).await?;
        }
        self.promote(&SyncRule::none(), deadline).await?;
        let call = Call::new("end the previous data incarnation", deadline);
        let mut session = self.control.lock(call).await?;
        session.run("ALTER ROLE regent RESET \"regent.archived\"").await?;
        session.run("SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE NOT active").await?;
        Ok(())
    }

    async fn invalid_databases(&self, deadline: Duration) -> Result<Vec<u32>, EngineError> {
        let rows = self.status.lock(Call::new("list the databases", deadline)).await?.rows(INVALID_DATABASES).await?;
        Ok(rows.iter().filter_map(|row| row.parse("oid")).collect())
    }

    async fn hand_over(&self, handover: &Handover, deadline: Duration) -> Result<Vec<String>, EngineError> {
        let call = Call::new("examine the restored data", deadline);
        let mut notes = undo_unfinished_drops(&mut self.control.lock(call).await?, handover).await?;
        notes.extend(self.review_second_roles(&mut self.control.lock(call).await?).await?);
        for database in self.databases(call).await? {
            let target = self.control.target().clone().in_database(&database).with_setting("session_replication_role", "replica");
            let mut session = target.connect(call).await?;
            notes.extend(
                session.rows(RESTORE_WARNINGS_SQL).await?.iter().map(|row| format!("database {database}: {}", row.text("note"))),
            );
            match (session.rows(HAS_CRON).await?.is_empty(), handover.hold_events) {
                (true, _) => {}
                (false, false) => notes.push(format!("database {database}: {CRON_WARNING}")),
                (false, true) => {
                    notes.extend(session.rows(DISABLE_CRON_JOBS).await?.iter().map(|row| row.text("note").to_owned()))
                }
            }
            // Disable subscriptions, because the original database may still be running with subscriptions of the same names.
            disable_subscriptions(&mut session).await?;
        }
        Ok(notes)
    }
}

impl Postgres {
    pub(super) async fn databases(&self, call: Call) -> Result<Vec<String>, EngineError> {
        let mut session = self.status.lock(call).await?;
        let rows = session
            .rows("SELECT datname::text AS name FROM pg_database WHERE datallowconn AND datconnlimit <> -2 ORDER BY datname")
            .await?;
        Ok(rows.iter().map(|row| row.text("name").to_owned()).collect())
    }

    /// Explains a replay that paused because parameters are lower than the primary's were, and records them for the next start.
    /// The server would exit if resumed.
    async fn pause_error(&self, host: &dyn Host, call: &Call) -> EngineError {
        let log_tail = match host.call_supervisor(Rpc::Listen, SUPERVISOR_TIMEOUT).await {
            Ok(RpcReply::Said { words: log_tail }) => log_tail,
            _ => String::new(),
        };
        self.record_start_failure(&log_tail);
        let names: Vec<String> =
            settings::parse_required_minimums(&log_tail).iter().map(|(name, minimum)| format!("{name} = {minimum}")).collect();
        call.error(Fault::Refused, format!("replay is paused: the WAL was written with {}", names.join(", ")))
    }
}

/// Makes a database valid again if its `DROP DATABASE` had not committed. That statement marks the database invalid before it
/// deletes any file. The files are known to be intact only if the database was still valid in the base backup.
async fn undo_unfinished_drops(session: &mut SessionGuard<'_>, handover: &Handover) -> Result<Vec<String>, EngineError> {
    let mut notes = Vec::new();
    for row in session.rows(INVALID_DATABASES).await? {
        let (oid, name) = (row.parse::<u32>("oid").unwrap_or_default(), row.text("datname"));
        let has_files = session.row(&format!("SELECT pg_database_size({oid}::oid) > 0 AS has")).await?.flag("has");
        if has_files && handover.invalid_in_base.as_ref().is_some_and(|invalid| !invalid.contains(&oid)) {
            session.run(&format!("UPDATE pg_database SET datconnlimit = -1 WHERE oid = {oid}")).await?;
            notes.push(format!(
                "database {name}: its DROP DATABASE had not committed, so it is restored, without a connection limit"
            ));
        } else {
            notes.push(format!("database {name} is invalid after an interrupted DROP DATABASE. Drop it again"));
        }
    }
    Ok(notes)
}

async fn disable_subscriptions(session: &mut SessionGuard<'_>) -> Result<(), EngineError> {
    let sql = "SELECT subname::text AS name FROM pg_subscription WHERE subenabled \
               AND subdbid = (SELECT oid FROM pg_database WHERE datname = current_database())";
    for subscription in session.rows(sql).await? {
        let name = subscription.text("name");

        session.run(&format!("ALTER SUBSCRIPTION {} DISABLE", identifier(name))).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use regent_core::position::WalPosition;

    use super::*;
    use crate::config::tests::config;

    #[test]
    fn replay_targets_the_final_timeline() {
        let server = Postgres::new(config(&[])).expect("an engine");
        let end = Position::Postgres(WalPosition { timeline: 12, ..WalPosition::default() });
        let args = server.configure_replay(server.start_request(), &end).args;
        let effective = args.iter().rfind(|arg| arg.starts_with("recovery_target_timeline="));
        assert_eq!(
            effective.map(String::as_str),
            Some("recovery_target_timeline=12"),
            "the later argument overrides Regent's default"
        );
    }
}
