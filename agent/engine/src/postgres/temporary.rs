//! A temporary PostgreSQL server, which verifies a base backup or replays archived WAL on one.
//!
//! The WAL is placed in `pg_wal`, cut at the recovery target. The server replays it as a standby without a primary and then
//! waits, so the caller can query how far it got.

use std::time::Duration;

use async_trait::async_trait;
use regent_core::Position;
use regent_supervisor::protocol::{Ask, Done, Start};

use super::directory::CopyPurpose;
use super::session::{Call, Lease, identifier};
use super::{Postgres, settings, wal};
use crate::error::{EngineError, Fault};
use crate::host::Host;
use crate::temporary::{Handover, Replayed, TemporaryOps};
use crate::traits::*;
use crate::types::{Donor, SyncRule};

/// The supervisor answers within this.
const ANSWER: Duration = Duration::from_secs(3);

/// Every table whose pages are in the WAL, with the parts of large values, which lie in tables of their own.
///
/// Planning a query would run the functions in a table's index expressions, so `scan` plans none on a user's table. `COPY` does
/// not take a materialized view. `currtid2` reads one of its pages.
const TABLES: &str = "\
    SELECT name, CASE relkind WHEN 't' THEN 'SELECT count(*) FROM ' || name \
        WHEN 'm' THEN format('SELECT count(currtid2(%1$L, concat(''('', page, '',1)'')::tid)) \
            FROM generate_series(0, pg_relation_size(%1$L) / current_setting(''block_size'')::int - 1) page', name) \
        ELSE format('COPY %s %s TO ''/dev/null''', name, (SELECT format('(%I)', attname) FROM pg_attribute WHERE attrelid = c.oid \
            AND attnum > 0 AND NOT attisdropped AND attgenerated = '' ORDER BY attlen < 0, attnum LIMIT 1)) END AS scan \
    FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace, format('%I.%I', n.nspname, c.relname) name \
    WHERE c.relkind IN ('r', 'm', 't') AND c.relpersistence = 'p' AND c.relispopulated ORDER BY c.relpages DESC, c.oid";

/// Each page is read, not an index in its place.
const BY_PAGES: [&str; 3] = ["enable_indexscan", "enable_indexonlyscan", "enable_bitmapscan"];

/// What [`TemporaryOps::try_out`] makes.
const TRIAL: &str = "regent_trial";

const INVALID: &str = "SELECT oid, datname FROM pg_database WHERE datconnlimit = -2";
/// See [`TemporaryOps::hand_over`].
const NOTES: &str = "\
    SELECT format('subscription %I is disabled. Once the original is gone: ALTER SUBSCRIPTION %1$I ENABLE', subname) AS note \
        FROM pg_subscription JOIN pg_database d ON d.oid = subdbid WHERE subenabled AND datname = current_database() \
    UNION ALL SELECT format('prepared transaction %L holds its locks. End it: COMMIT PREPARED %1$L or ROLLBACK PREPARED %1$L', gid) \
        FROM pg_prepared_xacts WHERE database = current_database() \
    UNION ALL SELECT format('%s is unlogged, so its contents are not restored', oid::regclass) FROM pg_class \
        WHERE relpersistence = 'u' AND relkind IN ('r', 'S')";
const HAS_CRON: &str = "SELECT FROM pg_extension WHERE extname = 'pg_cron'";
const CRON_RUNS: &str = "pg_cron runs its jobs once the server starts. --hold-events disables them";
const HOLD_CRON: &str = "UPDATE cron.job SET active = false WHERE active \
    RETURNING format('pg_cron job %s is disabled. To release it: SELECT cron.alter_job(%1$s, active := true)', jobid) AS note";

const STATE: &str = "SELECT pg_get_wal_replay_pause_state() AS pause";

#[async_trait]
impl TemporaryOps for Postgres {
    async fn copy(&self, host: &dyn Host, donor: &Donor) -> Result<(), EngineError> {
        self.copy_now(host, donor, CopyPurpose::Private).await
    }

    async fn read_all(&self, deadline: Duration) -> Result<u64, EngineError> {
        let call = Call::new("read all tables", deadline);
        let mut read = 0;
        for database in self.databases(call).await? {
            let mut target = self.status.target().clone().in_database(&database).with("statement_timeout", "0");
            for setting in BY_PAGES {
                target = target.with(setting, "off");
            }
            let mut session = target.connect(call).await?;
            for table in session.rows(TABLES).await? {
                let name = table.text("name");
                match session.run(table.text("scan")).await {
                    Ok(()) => read += 1,
                    // A transaction that was open during the copy holds its lock here for good.
                    Err(error) if error.fault == Fault::Refused => tracing::warn!(name, database, "A locked table is not read"),
                    Err(error) => return Err(error.about(format!("table {name} of database {database}"))),
                }
            }
        }
        Ok(read)
    }

    async fn try_out(&self, deadline: Duration) -> Result<(), EngineError> {
        self.promote(&SyncRule::none(), deadline).await?;
        let mut session = self.control.lock(Call::new("test the copy", deadline)).await?;
        let sql = format!(
            "DROP SCHEMA IF EXISTS {TRIAL} CASCADE; CREATE SCHEMA {TRIAL}; \
             CREATE TABLE {TRIAL}.t AS SELECT n FROM generate_series(1, 1000) n; CHECKPOINT"
        );
        session.run(&sql).await?;
        let read = session.row(&format!("SELECT sum(n)::text AS sum FROM {TRIAL}.t")).await?;
        if read.text("sum") != "500500" {
            return Err(session.call().error(Fault::Server, format!("the test write was read back as {}", read.text("sum"))));
        }
        session.run(&format!("DROP SCHEMA {TRIAL} CASCADE")).await
    }

    fn replay(&self, mut start: Start, all: &Position) -> Start {
        let mut set = |name: &str, value: &str| start.args.extend(["-c".to_owned(), format!("{name}={value}")]);
        // A later one wins over those by which Regent keeps people's from counting.
        if let Some(timeline) = all.timeline() {
            // The newest is looked for number by number, and ends where one is missing.
            set("recovery_target_timeline", &timeline.to_string());
        }
        // Nobody reads here, and nobody outside hears of it.
        set("max_standby_streaming_delay", "0");
        set("max_standby_archive_delay", "0");
        set("max_logical_replication_workers", "0");
        set("archive_mode", "off");
        set("max_wal_size", "4GB");
        start
    }

    async fn replayed(&self, host: &dyn Host, deadline: Duration) -> Result<Replayed, EngineError> {
        let call = Call::new("replay the WAL", deadline);
        super::session::despite_replay(|| async {
            let mut session = self.status.lock(call).await?;
            if session.row(STATE).await?.text("pause") == "paused" {
                return Err(self.why_it_stands(host, &call).await);
            }
            let progress = wal::progress(&mut session).await?;
            let position = wal::held(&mut session, &progress).await?;
            Ok(Replayed { position: Position::Postgres(position), is_over: progress.exhausted, work: 0 })
        })
        .await
    }

    async fn finish(&self, host: &dyn Host, all: &Position, deadline: Duration) -> Result<(), EngineError> {
        if let Some(timeline) = all.timeline() {
            self.pass_timelines(host, timeline + 1, deadline).await?;
        }
        self.promote(&SyncRule::none(), deadline).await?;
        let call = Call::new("end the previous data incarnation", deadline);
        let mut session = self.control.lock(call).await?;
        session.run("ALTER ROLE regent RESET \"regent.archived\"").await?;
        session.run("SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE NOT active").await?;
        Ok(())
    }

    async fn invalid_databases(&self, deadline: Duration) -> Result<Vec<u32>, EngineError> {
        let rows = self.status.lock(Call::new("list the databases", deadline)).await?.rows(INVALID).await?;
        Ok(rows.iter().filter_map(|row| row.parse("oid")).collect())
    }

    async fn hand_over(&self, handover: &Handover, deadline: Duration) -> Result<Vec<String>, EngineError> {
        let call = Call::new("examine the restored data", deadline);
        let mut notes = undo_unfinished_drops(&mut self.control.lock(call).await?, handover).await?;
        for database in self.databases(call).await? {
            let target = self.control.target().clone().in_database(&database).with("session_replication_role", "replica");
            let mut session = target.connect(call).await?;
            notes.extend(session.rows(NOTES).await?.iter().map(|row| format!("database {database}: {}", row.text("note"))));
            match (session.rows(HAS_CRON).await?.is_empty(), handover.hold_events) {
                (true, _) => {}
                (false, false) => notes.push(format!("database {database}: {CRON_RUNS}")),
                (false, true) => notes.extend(session.rows(HOLD_CRON).await?.iter().map(|row| row.text("note").to_owned())),
            }
            // The database that it was a copy of may live, and receives by the same names.
            disable_subscriptions(&mut session).await?;
        }
        Ok(notes)
    }
}

// === impl Postgres ===

impl Postgres {
    pub(super) async fn databases(&self, call: Call) -> Result<Vec<String>, EngineError> {
        let mut session = self.status.lock(call).await?;
        let rows = session
            .rows("SELECT datname::text AS name FROM pg_database WHERE datallowconn AND datconnlimit <> -2 ORDER BY datname")
            .await?;
        Ok(rows.iter().map(|row| row.text("name").to_owned()).collect())
    }

    /// A server whose settings are lower than its primary's were pauses, and would end if it went on. The next start has them.
    async fn why_it_stands(&self, host: &dyn Host, call: &Call) -> EngineError {
        let words = match host.ask(Ask::Listen, ANSWER).await {
            Ok(Done::Said { words }) => words,
            _ => String::new(),
        };
        self.heed(&words);
        let names: Vec<String> = settings::too_low(&words).iter().map(|(name, least)| format!("{name} = {least}")).collect();
        call.error(Fault::Refused, format!("replay is paused: the WAL was written with {}", names.join(", ")))
    }
}

/// `DROP DATABASE` marks a database invalid before it commits. Its files are whole if that happened in the replayed WAL.
async fn undo_unfinished_drops(session: &mut Lease<'_>, handover: &Handover) -> Result<Vec<String>, EngineError> {
    let mut notes = Vec::new();
    for row in session.rows(INVALID).await? {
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

async fn disable_subscriptions(session: &mut Lease<'_>) -> Result<(), EngineError> {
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
    fn the_timeline_that_the_log_ends_on_is_named() {
        let server = Postgres::new(config(&[])).expect("an engine");
        let all = Position::Postgres(WalPosition { timeline: 12, ..WalPosition::default() });
        let args = server.replay(server.start(), &all).args;
        let counts = args.iter().rfind(|arg| arg.starts_with("recovery_target_timeline="));
        assert_eq!(counts.map(String::as_str), Some("recovery_target_timeline=12"), "a later one wins over Regent's own");
    }
}
