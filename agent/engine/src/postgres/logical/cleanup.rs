//! Removes the migration's objects, either for one database whose copy is abandoned, or for all databases after the cutover.

use regent_core::logical::{MigrationRecord, Stage};

use super::super::as_owner::drop_roles;
use super::super::session::{Call, SessionGuard, identifier, literal};
use super::fence::{check_system_id, end_sessions, fence_source, migrated_condition};
use super::slots::{RESERVE_SUFFIX, drop_slots};
use super::subscription::APPLIER_PREFIX;
use super::{CONTROL_DB, DEFAULT_DB, LogicalMigration, PASS_FILE, SHORT_TIMEOUT, query_names, query_once, settings, write_guard};
use crate::error::EngineError;
use crate::host::Host;
use crate::replication_tls;

impl LogicalMigration {
    /// Drops the database's migration subscriptions, including any restored from another cluster's backup. It does not contact
    /// the source.
    ///
    /// # Errors
    /// The subscription may still be running.
    pub async fn unsubscribe(&self, database: &str) -> Result<(), EngineError> {
        let call = Call::new("end a subscription", SHORT_TIMEOUT);
        let sql = format!(
            "SELECT subname::text AS name FROM pg_subscription JOIN pg_database d ON d.oid = subdbid \
             WHERE subname ~ '^regent_move_in' AND datname = {}",
            literal(database)
        );
        for row in query_once(self.local(DEFAULT_DB), call, &sql).await? {
            let (target, name) = (self.local(database), identifier(row.text("name")));
            let mut session = target.connect(call).await?;
            session.run(&format!("ALTER SUBSCRIPTION {name} DISABLE; ALTER SUBSCRIPTION {name} SET (slot_name = NONE)")).await?;
            session.run(&format!("DROP SUBSCRIPTION {name}")).await?;
        }
        for row in query_once(
            self.local(DEFAULT_DB),
            call,
            &format!("SELECT oid FROM pg_database WHERE datname = {}", literal(database)),
        )
        .await?
        {
            drop_roles(&self.local(DEFAULT_DB), call, &format!("^{APPLIER_PREFIX}{}$", row.text("oid"))).await?;
        }
        Ok(())
    }

    /// Unsubscribes, and drops the database's slots and publication on the source. The copied rows stay.
    pub async fn abandon(&self, database: &str) -> Result<(), EngineError> {
        self.unsubscribe(database).await?;
        let (target, call) = (self.source(CONTROL_DB), Call::new("clean up the source server", SHORT_TIMEOUT));
        let mut control = target.connect(call).await?;
        let condition = format!("datname = {}", literal(database));
        self.release_slots(&mut control, &condition).await?;
        if control.rows(&format!("SELECT FROM pg_database WHERE datallowconn AND {condition}")).await?.is_empty() {
            return Ok(());
        }
        query_once(self.source(database), call, &self.unpublish_sql()).await.map(|_| ())
    }

    /// Terminates the client sessions from before the cutover, which would stay read-only.
    pub async fn end_old_sessions(&self, state: &MigrationRecord) -> Result<MigrationRecord, EngineError> {
        let target = self.local(DEFAULT_DB);
        let mut session = target.connect(Call::new("end the read-only sessions", SHORT_TIMEOUT)).await?;
        let now = literal(session.row("SELECT now()::text").await?.text("now"));
        let older = format!("backend_type = 'client backend' AND usename !~ '^regent(_|$)' AND backend_start < {now}");
        end_sessions(&mut session, &older, &[]).await?;
        self.swap(state, state.with_stage(Stage::Tidying)).await
    }

    /// Removes the migration's local objects while clients write. No client waits longer than 100 ms.
    ///
    /// # Errors
    /// A table is busy, so some objects remain.
    pub async fn clean_up_local(&self, host: &dyn Host, state: &MigrationRecord) -> Result<(), EngineError> {
        let (local, call) = (self.local(DEFAULT_DB), Call::new("remove the migration's triggers", SHORT_TIMEOUT));
        let databases = format!("SELECT datname::text AS name FROM pg_database WHERE {}", migrated_condition(state));
        for database in query_names(&mut local.connect(call).await?, &databases).await? {
            self.unsubscribe(&database).await?;
            // A short `deadlock_timeout` cancels a blocking autovacuum before the lock wait times out.
            let target = self.local(&database).with_setting("deadlock_timeout", "20").with_setting("lock_timeout", "100");
            let mut session = target.connect(call).await?;
            let triggers =
                format!("SELECT tgrelid::regclass::text AS name FROM pg_trigger WHERE tgname = '{}'", write_guard::TRIGGER_NAME);
            let mut result = Ok(());
            for table in query_names(&mut session, &triggers).await? {
                result = result.and(session.run(&format!("DROP TRIGGER {} ON {table}", write_guard::TRIGGER_NAME)).await);
            }
            result?;
            session.run(&format!("DROP SCHEMA IF EXISTS {} CASCADE", self.name)).await?;
        }
        replication_tls::write(host, vec![settings::file(PASS_FILE, String::new())]).await
    }

    /// Drops the cluster's slots on the source. If the cutover was forced without the source, also blocks connections to the
    /// source's migrated databases.
    pub async fn clean_up_source(&self, state: &MigrationRecord) -> Result<(), EngineError> {
        let target = self.source(CONTROL_DB);
        let mut control = target.connect(Call::new("clean up the source server", SHORT_TIMEOUT)).await?;
        check_system_id(&mut control, state).await?;
        if state.lost {
            fence_source(&mut control, state, &[]).await?;
        }
        self.release_slots(&mut control, &migrated_condition(state)).await
    }

    pub(super) fn unpublish_sql(&self) -> String {
        format!("DROP PUBLICATION IF EXISTS {0}; DROP SCHEMA IF EXISTS {0} CASCADE", self.name)
    }

    /// Drops the slots of the databases that meet `condition`. Table sync slots are recognized by the cluster's system identifier.
    async fn release_slots(&self, control: &mut SessionGuard<'_>, condition: &str) -> Result<(), EngineError> {
        let call = control.call();
        let system = self
            .local(DEFAULT_DB)
            .connect(call)
            .await?
            .row("SELECT system_identifier::text AS id FROM pg_control_system()")
            .await?;
        let pattern =
            literal(&format!("^({}_[0-9]+({RESERVE_SUFFIX})?|pg_[0-9]+_sync_[0-9]+_{})$", self.name, system.text("id")));
        drop_slots(control, &format!("slot_name ~ {pattern} AND datoid IN (SELECT oid FROM pg_database WHERE {condition})")).await
    }
}
