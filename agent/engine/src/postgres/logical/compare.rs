//! Compares a copy with the source server while the source takes writes.
//!
//! A table that nobody writes to is equal in any two snapshots. For any other, writes are held until the subscription has caught up
//! and both servers have a snapshot. The rows are read after that lock is released.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::Instant;

use super::super::compare::{self, Relation};
use super::super::session::{Call, Lease, Target};
use super::{LOOK, Logical, SHORT, patient};
use crate::error::{EngineError, Fault};

const DOING: &str = "compare the copy with the source server";
/// For reading one table.
const SCAN: Duration = Duration::from_secs(24 * 3600);
/// Writers of a table wait at most this long for its lock to be granted, and as long again for the subscription.
const HELD: Duration = Duration::from_millis(300);
const SNAPSHOT: &str = "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT";

/// How far the comparison of one copy is.
#[derive(Debug, Default)]
pub struct Compared {
    equal: BTreeSet<String>,
    /// Every table and definition was equal.
    pub is_complete: bool,
    /// The first object that differs.
    pub difference: Option<String>,
}

struct Sessions<'a> {
    there: Lease<'a>,
    here: Lease<'a>,
    /// Holds the lock on the source.
    holder: Lease<'a>,
}

impl Logical {
    /// Compares the next tables of a database whose subscription has copied them all. Stops after the table that passes `until`.
    ///
    /// # Errors
    /// A server cannot be asked, or a table was too busy. The next call goes on.
    pub async fn compare(&self, database: &str, compared: &mut Compared, until: Instant) -> Result<(), EngineError> {
        let reading = |target: Target| patient(compare::exact(target), SCAN);
        let (there, here) = (reading(self.there(database)), reading(self.here(database)));
        // The source releases the lock by itself if this agent stalls.
        let holder = patient(self.there(database), HELD).with("idle_in_transaction_session_timeout", "1s");
        let call = Call::new(DOING, SHORT);
        let mut sessions =
            Sessions { there: there.connect(call).await?, here: here.connect(call).await?, holder: holder.connect(call).await? };
        compared.difference = compare::differing_definition(&mut sessions.there, &mut sessions.here).await?;
        for table in compare::relations(&mut sessions.there, "relkind = 'r' AND relpersistence = 'p'").await? {
            if compared.difference.is_some() {
                break;
            } else if compared.equal.contains(&table.name) {
                continue;
            }
            match self.is_equal(&mut sessions, &table).await.map_err(|error| error.about(&table.name))? {
                true => drop(compared.equal.insert(table.name)),
                false => compared.difference = Some(format!("the rows of {}", table.name)),
            }
            if Instant::now() > until {
                return Ok(());
            }
        }
        compared.is_complete = compared.difference.is_none();
        Ok(())
    }

    async fn is_equal(&self, sessions: &mut Sessions<'_>, table: &Relation) -> Result<bool, EngineError> {
        if sessions.have_same_rows(table).await? {
            return Ok(true);
        }
        sessions.allow(SHORT);
        self.catch_up(sessions).await?;
        sessions.allow(HELD * 2);
        let aligned = async {
            sessions.holder.run(&format!("BEGIN; LOCK TABLE ONLY {} IN SHARE MODE", table.name)).await?;
            self.catch_up(sessions).await?;
            tokio::try_join!(sessions.there.run(SNAPSHOT), sessions.here.run(SNAPSHOT))?;
            sessions.holder.run("COMMIT").await
        };
        aligned.await.map_err(|error| {
            EngineError::new(DOING, Fault::Timeout, format!("too busy, and tried again later: {}", error.detail))
        })?;
        sessions.have_same_rows(table).await
    }

    async fn catch_up(&self, Sessions { there, here, .. }: &mut Sessions<'_>) -> Result<(), EngineError> {
        let mark = self.mark(there).await?;
        while here.rows(&format!("SELECT FROM {}.marks WHERE number = {mark}", self.name)).await?.is_empty() {
            here.call().pause(LOOK, "the subscription to catch up").await?;
        }
        Ok(())
    }
}

impl Sessions<'_> {
    fn allow(&mut self, time: Duration) {
        [&mut self.there, &mut self.here, &mut self.holder].into_iter().for_each(|session| session.go_on(Call::new(DOING, time)));
    }

    /// Also ends the transactions that hold the snapshots.
    async fn have_same_rows(&mut self, table: &Relation) -> Result<bool, EngineError> {
        self.allow(SCAN);
        let (theirs, ours) = tokio::try_join!(table.digest(&mut self.there), table.digest(&mut self.here))?;
        Ok(theirs == ours)
    }
}
