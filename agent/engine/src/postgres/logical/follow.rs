//! Supplements a subscription: checks that it has caught up, resumes it after an error, copies sequences and refreshes views.

use std::time::Duration;

use regent_core::logical::{Note, Progress};
use regent_supervisor::protocol::{Ask, Done};

use super::super::session::{Call, Lease, literal};
use super::{HOME, Logical, SHORT, definitions, names, once, patient};
use crate::error::{EngineError, Fault};
use crate::error_text::without_values;
use crate::host::Host;

/// Longest filling of all materialized views of a database.
const FILLS: Duration = Duration::from_secs(6 * 3600);
/// What the server says of a subscription that has failed.
const DISABLED: &str = "has been disabled because of an error";

// === impl Logical ===

impl Logical {
    /// None where the database has no subscription.
    ///
    /// # Errors
    /// The own server cannot be asked.
    pub async fn progress(&self, database: &str) -> Result<Option<Progress>, EngineError> {
        let call = Call::new("inspect a copy", SHORT);
        let Some(subscription) = once(self.here(HOME), call, &self.subscription(database)).await?.pop() else { return Ok(None) };
        let sql = format!(
            "SELECT * FROM (SELECT count(*) - 1 AS tables, greatest(count(*) FILTER (WHERE srsubstate = 'r') - 1, 0) AS copied \
             FROM pg_subscription_rel WHERE srsubid = {}) t, (SELECT count(*) AS marks, coalesce(max(number), 0) AS last FROM {}.marks) m",
            literal(subscription.text("oid")),
            self.name
        );
        let row = self.here(database).connect(call).await?.row(&sql).await?;
        let [tables, copied, marks, last_mark] =
            ["tables", "copied", "marks", "last"].map(|column| row.parse(column).unwrap_or(0));
        Ok(Some(Progress { tables, copied, last_mark, has_gap: marks != last_mark, has_stopped: !subscription.flag("enabled") }))
    }

    /// Brings what no subscription brings to all copies of the `note`.
    ///
    /// # Errors
    /// One of the servers cannot be asked, or refuses something.
    pub async fn follow(&self, note: &Note) -> Result<(), EngineError> {
        for database in note.copies.keys() {
            let (there, here, call) =
                (self.there(database), self.here(database), Call::new("replicate from the source server", SHORT));
            let (mut there, mut here) = (there.connect(call).await?, here.connect(call).await?);
            self.mark(&mut there).await?;
            copy_used_sequences(&mut there, &mut here).await?;
        }
        self.mirror_accounts(note, None, Call::new("copy the roles", SHORT)).await
    }

    /// Why a subscription has stopped last, as far as the own server's last words tell.
    pub async fn last_error(&self, host: &dyn Host) -> Option<String> {
        let Ok(Done::Said { words }) = host.ask(Ask::Listen, SHORT).await else { return None };
        error_before_the_end(&words).map(without_values)
    }

    /// Fills the materialized views that are filled there and not here. Call it once the tables have their rows.
    ///
    /// # Errors
    /// One of them cannot be filled.
    pub async fn fill_views(&self, database: &str) -> Result<(), EngineError> {
        let (there, here, call) =
            (self.there(database), patient(self.here(database), FILLS), Call::new("refresh a materialized view", FILLS));
        let wanted = names(&mut there.connect(call).await?, &definitions::named("c.relkind = 'm' AND c.relispopulated")).await?;
        let mut session = here.connect(call).await?;
        let mut left = names(&mut session, &definitions::named("c.relkind = 'm' AND NOT c.relispopulated")).await?;
        left.retain(|view| wanted.contains(view));
        // One may read another.
        loop {
            let (before, mut failed) = (left.len(), Ok(()));
            for view in std::mem::take(&mut left) {
                if let Err(error) = session.run(&format!("SET search_path = public; REFRESH MATERIALIZED VIEW {view}")).await {
                    failed = Err(error);
                    left.push(view);
                }
            }
            if left.len() == before {
                return failed;
            }
        }
    }

    /// A query for the `oid` of the database's subscription, and whether it is `enabled`.
    fn subscription(&self, database: &str) -> String {
        format!(
            "SELECT s.oid::text, subenabled::text AS enabled FROM pg_subscription s JOIN pg_database d ON d.oid = subdbid \
             WHERE subname = '{}' AND datname = {}",
            self.name,
            literal(database)
        )
    }

    /// Writes the next numbered row there. Once that is here, so is all that was committed before.
    pub(super) async fn mark(&self, there: &mut Lease<'_>) -> Result<u64, EngineError> {
        let sql = format!("INSERT INTO {0}.marks SELECT coalesce(max(number), 0) + 1 FROM {0}.marks RETURNING number", self.name);
        Ok(there.row(&sql).await?.parse("number").unwrap_or(u64::MAX))
    }
}

/// Reads them by OID, because a client of the source can put a view under a sequence's name.
async fn copy_used_sequences(there: &mut Lease<'_>, here: &mut Lease<'_>) -> Result<(), EngineError> {
    let steps = format!(
        "SELECT format('SELECT setval(%L, %L);', c.oid::regclass, pg_sequence_last_value(c.oid)) AS name FROM {} AND c.relkind = 'S'",
        definitions::relations()
    );
    here.run(&names(there, &steps).await?.concat()).await
}

/// Only the sequence itself tells a value that was set and never taken. The source must be closed to its clients.
pub(super) async fn copy_sequences(there: &mut Lease<'_>, here: &mut Lease<'_>) -> Result<(), EngineError> {
    let sequences = names(there, &definitions::named("c.relkind = 'S'")).await?;
    if sequences.is_empty() {
        return Ok(());
    }
    let ask = |name: &String| format!("SELECT {} AS name, last_value, is_called FROM {name}", literal(name));
    let mut steps = Vec::new();
    for row in there.rows(&sequences.iter().map(ask).collect::<Vec<_>>().join("; ")).await? {
        let name = row.text("name");
        let value: i64 = row
            .parse("last_value")
            .ok_or_else(|| there.call().error(Fault::Refused, format!("{name} is no longer a sequence")))?;
        steps.push(format!("SELECT setval({}, '{value}', {})", literal(name), row.flag("is_called")));
    }
    here.run(&steps.join("; ")).await
}

/// Of the server's last words.
fn error_before_the_end(words: &str) -> Option<&str> {
    let mut before = words.lines().rev().skip_while(|line| !line.contains(DISABLED));
    before.find_map(|line| Some(line.split_once("ERROR:")?.1.trim()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn people_are_told_the_error_that_has_stopped_a_subscription_and_no_clients() {
        let words = "[7] ERROR:  new row violates check constraint \"c\"\n[7] DETAIL:  Failing row contains (secret).\n\
             [7] LOG:  subscription \"s\" has been disabled because of an error\n[9] ERROR:  syntax error\n";
        assert_eq!(error_before_the_end(words), Some("new row violates check constraint \"c\""));
        assert_eq!(error_before_the_end("[9] ERROR:  syntax error\n"), None);
    }
}
