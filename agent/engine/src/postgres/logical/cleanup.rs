//! Removes the migration's objects, for one abandoned copy or for all databases after the cutover.

use regent_core::logical::{Note, Stage};

use super::super::as_owner::drop_roles;
use super::super::session::{Call, Lease, identifier, literal};
use super::shut::{end_sessions, moved, see_same, shut};
use super::slots::{KEPT, drop_slots};
use super::subscription::APPLIER;
use super::{CONTROL, HOME, Logical, PASS_FILE, SHORT, guard, names, once, settings};
use crate::error::EngineError;
use crate::host::Host;
use crate::replication_tls;

// === impl Logical ===

impl Logical {
    /// Ends what follows into this database, also for the cluster of whose backup it is. Says nothing to the old server.
    ///
    /// # Errors
    /// It may go on.
    pub async fn unsubscribe(&self, database: &str) -> Result<(), EngineError> {
        let call = Call::new("end a subscription", SHORT);
        let ours = format!(
            "SELECT subname::text AS name FROM pg_subscription JOIN pg_database d ON d.oid = subdbid \
             WHERE subname ~ '^regent_move_in' AND datname = {}",
            literal(database)
        );
        for row in once(self.here(HOME), call, &ours).await? {
            let (target, name) = (self.here(database), identifier(row.text("name")));
            let mut session = target.connect(call).await?;
            session.run(&format!("ALTER SUBSCRIPTION {name} DISABLE; ALTER SUBSCRIPTION {name} SET (slot_name = NONE)")).await?;
            session.run(&format!("DROP SUBSCRIPTION {name}")).await?;
        }
        for row in
            once(self.here(HOME), call, &format!("SELECT oid FROM pg_database WHERE datname = {}", literal(database))).await?
        {
            drop_roles(&self.here(HOME), call, &format!("^{APPLIER}{}$", row.text("oid"))).await?;
        }
        Ok(())
    }

    /// The same, and the old server keeps and publishes nothing for it any more. Its rows stay.
    ///
    /// # Errors
    /// Something is left.
    pub async fn give_up(&self, database: &str) -> Result<(), EngineError> {
        self.unsubscribe(database).await?;
        let (target, call) = (self.there(CONTROL), Call::new("clean up the source server", SHORT));
        let mut control = target.connect(call).await?;
        let which = format!("datname = {}", literal(database));
        self.release(&mut control, &which).await?;
        if control.rows(&format!("SELECT FROM pg_database WHERE datallowconn AND {which}")).await?.is_empty() {
            return Ok(());
        }
        once(self.there(database), call, &self.unpublish()).await.map(|_| ())
    }

    /// Right after the take-over: sessions from before would stay read-only.
    ///
    /// # Errors
    /// Some may be left.
    pub async fn renew_sessions(&self, note: &Note) -> Result<Note, EngineError> {
        let target = self.here(HOME);
        let mut session = target.connect(Call::new("end the read-only sessions", SHORT)).await?;
        let now = literal(session.row("SELECT now()::text").await?.text("now"));
        let older = format!("backend_type = 'client backend' AND usename !~ '^regent(_|$)' AND backend_start < {now}");
        end_sessions(&mut session, &older, &[]).await?;
        self.swap(note, note.at(Stage::Tidying)).await
    }

    /// Here, while clients write: none of them waits for longer than a tenth of a second.
    ///
    /// # Errors
    /// Something is left, for a table is busy.
    pub async fn tidy_here(&self, host: &dyn Host, note: &Note) -> Result<(), EngineError> {
        let (home, call) = (self.here(HOME), Call::new("remove the migration's triggers", SHORT));
        let left = format!("SELECT datname::text AS name FROM pg_database WHERE {}", moved(note));
        for database in names(&mut home.connect(call).await?, &left).await? {
            self.unsubscribe(&database).await?;
            // An autovacuum gives way after the first of these.
            let target = self.here(&database).with("deadlock_timeout", "20").with("lock_timeout", "100");
            let mut session = target.connect(call).await?;
            let triggers = format!("SELECT tgrelid::regclass::text AS name FROM pg_trigger WHERE tgname = '{}'", guard::NAME);
            let mut all = Ok(());
            for table in names(&mut session, &triggers).await? {
                all = all.and(session.run(&format!("DROP TRIGGER {} ON {table}", guard::NAME)).await);
            }
            all?;
            session.run(&format!("DROP SCHEMA IF EXISTS {} CASCADE", self.name)).await?;
        }
        replication_tls::write(host, vec![settings::file(PASS_FILE, String::new())]).await
    }

    /// There: a server that was given up for lost is closed, and no log is kept for the cluster any more.
    ///
    /// # Errors
    /// It cannot be reached.
    pub async fn tidy_there(&self, note: &Note) -> Result<(), EngineError> {
        let target = self.there(CONTROL);
        let mut control = target.connect(Call::new("clean up the source server", SHORT)).await?;
        see_same(&mut control, note).await?;
        if note.lost {
            shut(&mut control, note, &[]).await?;
        }
        self.release(&mut control, &moved(note)).await
    }

    pub(super) fn unpublish(&self) -> String {
        format!("DROP PUBLICATION IF EXISTS {0}; DROP SCHEMA IF EXISTS {0} CASCADE", self.name)
    }

    /// Drops the slots of the databases that fulfil `which`. Those by which tables were being copied are named after the cluster's system.
    async fn release(&self, control: &mut Lease<'_>, which: &str) -> Result<(), EngineError> {
        let call = control.call();
        let own =
            self.here(HOME).connect(call).await?.row("SELECT system_identifier::text AS id FROM pg_control_system()").await?;
        let ours = literal(&format!("^({}_[0-9]+({KEPT})?|pg_[0-9]+_sync_[0-9]+_{})$", self.name, own.text("id")));
        drop_slots(control, &format!("slot_name ~ {ours} AND datoid IN (SELECT oid FROM pg_database WHERE {which})")).await
    }
}
