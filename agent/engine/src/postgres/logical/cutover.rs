//! The cutover of a logical migration. A marker is a row inserted on the source: once it has replicated, so have all earlier
//! commits.
//!
//! ```text
//!   a marker arrives in time ─► fence the source ─► same databases and schema, no prepared transactions
//!                            ─► the last marker arrives ─► sequences, roles ─► disable subscriptions ─► record the cutover
//! ```

use std::time::Duration;

use regent_core::logical::{MigrationRecord, Stage};
use tokio::time::Instant;

use super::super::as_owner;
use super::super::session::{Call, SessionGuard, Target, literal};
use super::examine::DATABASES;
use super::fence::{check_system_id, fence_source, migrated_condition};
use super::replicate::copy_sequences;
use super::{CONTROL_DB, DEFAULT_DB, LogicalMigration, POLL_INTERVAL, definitions, query_names, query_once, with_timeout};
use crate::error::{EngineError, Fault};

/// The source is fenced only if a marker row replicates within this time.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);
/// The time limit for a cutover once writes are blocked. If it expires, the cutover fails and the source is unfenced.
const FENCE_TIMEOUT: Duration = Duration::from_secs(5);
/// For finding the highest sequence values in the tables.
const SCAN_TIMEOUT: Duration = Duration::from_secs(3600);

/// Returns one row for each integer column that takes values from an ascending sequence. `sequence` is the sequence's name, and
/// `highest` is the text of a query for the column's highest value.
const SEQUENCE_COLUMNS: &str = "SELECT seqrelid::regclass AS sequence, \
     format('SELECT max(%I)::text FROM %s', attname, attrelid::regclass) AS highest FROM pg_sequence, LATERAL ( \
     SELECT refobjid, refobjsubid FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = seqrelid AND deptype IN ('a', 'i') \
     UNION SELECT adrelid, adnum FROM pg_depend JOIN pg_attrdef d ON d.oid = objid WHERE classid = 'pg_attrdef'::regclass \
     AND refclassid = 'pg_class'::regclass AND refobjid = seqrelid) filled (rel, number) \
     JOIN pg_attribute ON attrelid = rel AND attnum = number WHERE seqincrement > 0 AND atttypid IN (20, 21, 23)";

/// Sessions in the same database on the source and on the local server.
struct SessionPair<'a> {
    name: &'a str,
    source: SessionGuard<'a>,
    local: SessionGuard<'a>,
}

impl LogicalMigration {
    /// Cuts over once all databases are replicating. Returns the new state, and when the source was fenced.
    ///
    /// # Errors
    /// The source may be fenced, or the cutover complete, despite the error. The stored state shows which.
    pub async fn cut_over(&self, state: &MigrationRecord) -> Result<(MigrationRecord, Instant), EngineError> {
        let call = Call::new("catch up with the source server", CATCH_UP_TIMEOUT);
        let targets: Vec<(&str, Target, Target)> =
            state.copies.keys().map(|name| (&**name, self.source(name), self.local(name))).collect();
        let (mut pairs, mut exempt) = (Vec::new(), Vec::new());
        for (name, source, local) in &targets {
            let mut pair = SessionPair { name, source: source.connect(call).await?, local: local.connect(call).await? };
            exempt.extend(pair.source.row("SELECT pg_backend_pid() AS pid").await?.parse::<u32>("pid"));
            pairs.push(pair);
        }
        self.wait_until_applied(&mut pairs).await?;
        let target = self.source(CONTROL_DB);
        let mut control = target.connect(call).await?;
        check_system_id(&mut control, state).await?;

        let fencing = self.swap(state, state.with_stage(Stage::Closing)).await?;
        let (fenced_at, call) = (Instant::now(), Call::new("cut over from the source server", FENCE_TIMEOUT));
        control.set_call(call);
        pairs.iter_mut().flat_map(|pair| [&mut pair.source, &mut pair.local]).for_each(|session| session.set_call(call));
        fence_source(&mut control, state, &exempt).await?;
        self.check_can_cut_over(&mut control, state).await?;
        self.wait_until_applied(&mut pairs).await?;
        for pair in &mut pairs {
            self.finish_database(pair, state).await?;
        }
        self.mirror_accounts(state, None, call).await?;
        let completed = self.swap(&fencing, state.with_stage(Stage::Taken)).await?;
        for pair in &mut pairs {
            // Drop the publication through the open session, because the fenced database accepts no new connections.
            if let Err(error) = pair.source.run(&self.unpublish_sql()).await {
                tracing::warn!(%error, database = pair.name, "the migration's publication and schema remain on the source server");
            }
        }
        Ok((completed, fenced_at))
    }

    /// Cuts over without the source. Changes that it has not sent are lost.
    ///
    /// # Errors
    /// The cutover may have completed despite the error. The stored state shows whether it did.
    pub async fn force_cutover(&self, state: &MigrationRecord) -> Result<MigrationRecord, EngineError> {
        let call = Call::new("cut over without the source server", SCAN_TIMEOUT);
        for database in state.copies.keys() {
            let target = with_timeout(self.local(database), SCAN_TIMEOUT);
            let mut session = target.connect(call).await?;
            self.stop_subscription(&mut session).await?;
            for row in session.rows(SEQUENCE_COLUMNS).await? {
                let Ok(highest) = as_owner::read(&mut session, row.text("highest")).await?.parse::<i64>() else { continue };
                let sequence = row.text("sequence");
                session
                    .run(&format!(
                        "SELECT setval({}, '{highest}') FROM {sequence} WHERE {highest} >= last_value",
                        literal(sequence)
                    ))
                    .await?;
            }
        }
        self.swap(state, MigrationRecord { lost: true, ..state.with_stage(Stage::Taken) }).await
    }

    /// Whether the source replies, even with a refusal, or has sent data in the last five seconds.
    ///
    /// # Errors
    /// The local server cannot be queried.
    pub async fn is_source_alive(&self) -> Result<bool, EngineError> {
        let call = || Call::new("reach the source server", CATCH_UP_TIMEOUT);
        let recent = format!(
            "SELECT FROM pg_stat_subscription WHERE subname = '{}' AND received_lsn IS NOT NULL \
             AND last_msg_receipt_time > now() - interval '5 s'",
            self.name
        );
        Ok(self.source.wait_for_postmaster(&call()).await.is_ok()
            || !query_once(self.local(DEFAULT_DB), call(), &recent).await?.is_empty())
    }

    /// Waits until all earlier commits on the source are applied locally.
    async fn wait_until_applied(&self, pairs: &mut [SessionPair<'_>]) -> Result<(), EngineError> {
        let mut marks = Vec::new();
        for pair in pairs.iter_mut() {
            marks.push(self.insert_marker(&mut pair.source).await?);
        }
        for (SessionPair { name, local, .. }, mark) in pairs.iter_mut().zip(marks) {
            while local.rows(&format!("SELECT FROM {}.marks WHERE number = {mark}", self.name)).await?.is_empty() {
                local.call().pause(POLL_INTERVAL, &format!("the changes of {name}: the cluster is too far behind")).await?;
            }
        }
        Ok(())
    }

    /// Refuses if the source has a new database, or a prepared transaction, which only the source could commit.
    async fn check_can_cut_over(&self, control: &mut SessionGuard<'_>, state: &MigrationRecord) -> Result<(), EngineError> {
        let call = control.call();
        let prepared = format!(
            "SELECT gid AS name FROM pg_prepared_xacts p (xid, gid, at, who, datname) WHERE {}",
            migrated_condition(state)
        );
        if let Some(gid) = query_names(control, &prepared).await?.first() {
            return Err(call.error(
                Fault::Refused,
                format!("the transaction '{gid}' is prepared on the source: commit it or roll it back first"),
            ));
        }
        for name in query_names(control, DATABASES).await?.iter().filter(|name| !state.copies.contains_key(*name)) {
            if name != DEFAULT_DB
                || query_once(self.source(DEFAULT_DB), call, &definitions::has_user_objects_sql())
                    .await?
                    .iter()
                    .any(|row| row.flag("used"))
            {
                return Err(
                    call.error(Fault::Refused, format!("the database {name} is new on the source, and must be copied first"))
                );
            }
        }
        Ok(())
    }

    async fn finish_database(
        &self,
        SessionPair { name, source, local }: &mut SessionPair<'_>,
        state: &MigrationRecord,
    ) -> Result<(), EngineError> {
        let fingerprint = source.row(&definitions::fingerprint_sql(&self.name)).await?;
        let marks = local.row(&format!("SELECT (count(*) = max(number))::text AS whole FROM {}.marks", self.name)).await?;
        if state.copies.get(*name).and_then(Option::as_deref) != fingerprint.optional("print") || !marks.flag("whole") {
            return Err(source
                .call()
                .error(Fault::Refused, format!("{name} has changed since it was copied, and will be copied again")));
        }
        copy_sequences(source, local).await?;
        local.run(&format!("ALTER SUBSCRIPTION {} DISABLE", self.name)).await
    }

    /// Disables the database's subscription, and waits for its workers to exit.
    async fn stop_subscription(&self, local: &mut SessionGuard<'_>) -> Result<(), EngineError> {
        local.run(&format!("ALTER SUBSCRIPTION {} DISABLE", self.name)).await?;
        let workers = format!(
            "SELECT FROM pg_stat_subscription JOIN pg_stat_activity USING (pid) WHERE subname = '{}' AND datname = current_database()",
            self.name
        );
        while !local.rows(&workers).await?.is_empty() {
            local.call().pause(POLL_INTERVAL * 10, "the subscription to stop").await?;
        }
        Ok(())
    }
}
