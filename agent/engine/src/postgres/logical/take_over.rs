//! The cutover of a logical migration.
//!
//! ```text
//!   a mark arrives in time ─► Closing ─► closed ─► the same databases and definitions, nothing prepared ─► the last mark arrives
//!                          ─► sequences, roles ─► subscriptions stop ─► Taken
//! ```

use std::time::Duration;

use regent_core::logical::{Note, Stage};
use tokio::time::Instant;

use super::super::as_owner;
use super::super::session::{Call, Lease, Target, literal};
use super::examine::DATABASES;
use super::follow::copy_sequences;
use super::shut::{moved, see_same, shut};
use super::{CONTROL, HOME, LOOK, Logical, definitions, names, once, patient};
use crate::error::{EngineError, Fault};

/// What is written there arrives within this, or nothing is closed.
const CATCHES_UP: Duration = Duration::from_secs(3);
/// Nobody writes for longer; then the old server is opened again.
const CLOSED: Duration = Duration::from_secs(5);
/// Longest search for the highest numbers that tables hold.
const COUNTS: Duration = Duration::from_secs(3600);

/// For each `sequence` that counts upwards, and each column that it fills: a query for the `highest` value of that column.
const FILLED: &str = "SELECT seqrelid::regclass AS sequence, \
     format('SELECT max(%I)::text FROM %s', attname, attrelid::regclass) AS highest FROM pg_sequence, LATERAL ( \
     SELECT refobjid, refobjsubid FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = seqrelid AND deptype IN ('a', 'i') \
     UNION SELECT adrelid, adnum FROM pg_depend JOIN pg_attrdef d ON d.oid = objid WHERE classid = 'pg_attrdef'::regclass \
     AND refclassid = 'pg_class'::regclass AND refobjid = seqrelid) filled (rel, number) \
     JOIN pg_attribute ON attrelid = rel AND attnum = number WHERE seqincrement > 0 AND atttypid IN (20, 21, 23)";

/// One database on both servers.
struct Pair<'a> {
    name: &'a str,
    there: Lease<'a>,
    here: Lease<'a>,
}

// === impl Logical ===

impl Logical {
    /// From a `note` whose copies all follow. Returns the one that says so, and when the old server was closed.
    ///
    /// # Errors
    /// The old server may be closed all the same, or the cluster have taken over: the note tells.
    pub async fn take_over(&self, note: &Note) -> Result<(Note, Instant), EngineError> {
        let call = Call::new("catch up with the source server", CATCHES_UP);
        let targets: Vec<(&str, Target, Target)> =
            note.copies.keys().map(|name| (&**name, self.there(name), self.here(name))).collect();
        let (mut pairs, mut spared) = (Vec::new(), Vec::new());
        for (name, there, here) in &targets {
            let mut pair = Pair { name, there: there.connect(call).await?, here: here.connect(call).await? };
            spared.extend(pair.there.row("SELECT pg_backend_pid() AS pid").await?.parse::<u32>("pid"));
            pairs.push(pair);
        }
        self.drain(&mut pairs).await?;
        let target = self.there(CONTROL);
        let mut control = target.connect(call).await?;
        see_same(&mut control, note).await?;

        let closing = self.swap(note, note.at(Stage::Closing)).await?;
        let (closed, call) = (Instant::now(), Call::new("cut over from the source server", CLOSED));
        control.go_on(call);
        pairs.iter_mut().flat_map(|pair| [&mut pair.there, &mut pair.here]).for_each(|session| session.go_on(call));
        shut(&mut control, note, &spared).await?;
        self.see_nothing_left(&mut control, note).await?;
        self.drain(&mut pairs).await?;
        for pair in &mut pairs {
            self.finish(pair, note).await?;
        }
        self.mirror_accounts(note, None, call).await?;
        let taken = self.swap(&closing, note.at(Stage::Taken)).await?;
        for pair in &mut pairs {
            // Nobody gets in there again.
            if let Err(error) = pair.there.run(&self.unpublish()).await {
                tracing::warn!(%error, database = pair.name, "the migration's publication and schema remain on the source server");
            }
        }
        Ok((taken, closed))
    }

    /// The same without the old server: what it has not sent is lost.
    ///
    /// # Errors
    /// It is not known whether the cluster has taken over: the note tells.
    pub async fn take_over_lost(&self, note: &Note) -> Result<Note, EngineError> {
        let call = Call::new("cut over without the source server", COUNTS);
        for database in note.copies.keys() {
            let target = patient(self.here(database), COUNTS);
            let mut session = target.connect(call).await?;
            self.stop(&mut session).await?;
            for row in session.rows(FILLED).await? {
                let Ok(top) = as_owner::read(&mut session, row.text("highest")).await?.parse::<i64>() else { continue };
                let sequence = row.text("sequence");
                session
                    .run(&format!("SELECT setval({}, '{top}') FROM {sequence} WHERE {top} >= last_value", literal(sequence)))
                    .await?;
            }
        }
        self.swap(note, Note { lost: true, ..note.at(Stage::Taken) }).await
    }

    /// Whether anything is left of the old server: it answers, be it with a refusal, or has sent something within five seconds.
    ///
    /// # Errors
    /// The own server cannot be asked.
    pub async fn is_there(&self) -> Result<bool, EngineError> {
        let call = || Call::new("reach the source server", CATCHES_UP);
        let heard = format!(
            "SELECT FROM pg_stat_subscription WHERE subname = '{}' AND received_lsn IS NOT NULL \
             AND last_msg_receipt_time > now() - interval '5 s'",
            self.name
        );
        Ok(self.there.barrier(&call()).await.is_ok() || !once(self.here(HOME), call(), &heard).await?.is_empty())
    }

    /// Returns when all is here that was committed there before.
    async fn drain(&self, pairs: &mut [Pair<'_>]) -> Result<(), EngineError> {
        let mut marks = Vec::new();
        for pair in pairs.iter_mut() {
            marks.push(self.mark(&mut pair.there).await?);
        }
        for (Pair { name, here, .. }, mark) in pairs.iter_mut().zip(marks) {
            while here.rows(&format!("SELECT FROM {}.marks WHERE number = {mark}", self.name)).await?.is_empty() {
                here.call().pause(LOOK, &format!("the changes of {name}: the cluster is too far behind")).await?;
            }
        }
        Ok(())
    }

    /// What was made since the last look, and promises that only the old server could keep.
    async fn see_nothing_left(&self, control: &mut Lease<'_>, note: &Note) -> Result<(), EngineError> {
        let call = control.call();
        let prepared = format!("SELECT gid AS name FROM pg_prepared_xacts p (xid, gid, at, who, datname) WHERE {}", moved(note));
        if let Some(gid) = names(control, &prepared).await?.first() {
            return Err(call.error(
                Fault::Refused,
                format!("the transaction '{gid}' is prepared on the source: commit it or roll it back first"),
            ));
        }
        for name in names(control, DATABASES).await?.iter().filter(|name| !note.copies.contains_key(*name)) {
            if name != HOME || once(self.there(HOME), call, &definitions::used()).await?.iter().any(|row| row.flag("used")) {
                return Err(
                    call.error(Fault::Refused, format!("the database {name} is new on the source, and must be copied first"))
                );
            }
        }
        Ok(())
    }

    async fn finish(&self, Pair { name, there, here }: &mut Pair<'_>, note: &Note) -> Result<(), EngineError> {
        let print = there.row(&definitions::print(&self.name)).await?;
        let whole = here.row(&format!("SELECT (count(*) = max(number))::text AS whole FROM {}.marks", self.name)).await?;
        if note.copies.get(*name).and_then(Option::as_deref) != print.optional("print") || !whole.flag("whole") {
            return Err(there
                .call()
                .error(Fault::Refused, format!("{name} has changed since it was copied, and will be copied again")));
        }
        copy_sequences(there, here).await?;
        here.run(&format!("ALTER SUBSCRIPTION {} DISABLE", self.name)).await
    }

    /// Returns when the database's subscription applies nothing any more.
    async fn stop(&self, here: &mut Lease<'_>) -> Result<(), EngineError> {
        here.run(&format!("ALTER SUBSCRIPTION {} DISABLE", self.name)).await?;
        let workers = format!(
            "SELECT FROM pg_stat_subscription JOIN pg_stat_activity USING (pid) WHERE subname = '{}' AND datname = current_database()",
            self.name
        );
        while !here.rows(&workers).await?.is_empty() {
            here.call().pause(LOOK * 10, "the subscription to stop").await?;
        }
        Ok(())
    }
}
