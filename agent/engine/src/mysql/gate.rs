//! The instant of a dump: nobody commits while its snapshot is made, so it is known exactly, by GTIDs or a place in the log.
//!
//! ```text
//!   the dump has connected, and waits for a lock that has a name ─► a moment without long statements ─► nobody commits
//!     ─► GTIDs, told to the server that reads the dump ─► the named lock is given away ─► the dump has its snapshot ─► nothing has moved
//! ```
//!
//! Writes wait for some hundredths of a second. The dump program could take the lock by itself, but it does not ask who is there: behind a
//! statement that runs for long everybody would wait.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::log_place::LogPlace;
use super::stillness::{self, UNLOCK};
use crate::error::{EngineError, Fault};
use crate::host::Host;
use crate::my_dump::DOING;
use crate::my_session::{Call, Row, Session, Target, literal};

/// Questions.
const ASKS: Duration = Duration::from_secs(30);
/// The server that reads the dump has to start first.
const COMES: Duration = Duration::from_secs(360);
/// For a moment without long statements.
const QUIET: Duration = Duration::from_secs(3600);
const AGAIN: Duration = Duration::from_millis(500);
/// After an attempt in vain, for which writes may have waited.
const LATER: Duration = Duration::from_secs(30);
/// Nobody commits on the old server for longer.
const SNAPSHOT: Duration = Duration::from_secs(2);
const LOOK_AGAIN: Duration = Duration::from_millis(100);
/// Most dumps have their snapshot within this.
const BEGINS: Duration = Duration::from_millis(20);
/// The server makes its list of transactions anew only when nobody has read it for 100 ms.
const NEW_LIST: Duration = Duration::from_millis(110);

/// A session with the server outside. Whatever happens to it, all that it holds there is free.
pub(super) struct Gate {
    session: Session,
    name: String,
    by_position: bool,
}

// === impl Gate ===

impl Gate {
    /// Nobody comes through from here on.
    pub(super) async fn shut(source: &Target, by_position: bool) -> Result<Self, EngineError> {
        let call = Call::new(DOING, ASKS);
        let mut session = source.connect(&call).await?;
        let own = session.row(&call, "SELECT CONNECTION_ID() AS id").await?.unwrap_or_default();
        let name = format!("regent copy {}", own.text("id"));
        let held = session.row(&call, &format!("SELECT GET_LOCK({}, 0) AS held", literal(&name))).await?;
        if !held.unwrap_or_default().flag("held") {
            return Err(call.error(Fault::Server, format!("it does not give the lock '{name}'")));
        }
        Ok(Self { session, name, by_position })
    }

    /// What the dump says first: it waits there.
    pub(super) fn pass(&self) -> String {
        format!("DO GET_LOCK({}, 86400)", literal(&self.name))
    }

    /// Lets the dump make its snapshot. `reader` reads it, and knows of which GTIDs it is when this returns. Its place, if that counts.
    pub(super) async fn open(mut self, host: &dyn Host, reader: &Target) -> Result<Option<LogPlace>, EngineError> {
        let dump = self.dump().await?;
        let mut reader = reader.connect(&Call::new(DOING, ASKS)).await?;
        self.stop_commits(host).await?;
        let call = Call::new(DOING, SNAPSHOT);
        let (executed, place) = self.instant(&call).await?;
        reader.run(&call, &format!("SET GLOBAL gtid_purged = {}", literal(&executed))).await?;
        self.session.run(&call, &format!("DO RELEASE_LOCK({})", literal(&self.name))).await?;
        // The server's own looks at its dictionary have another isolation.
        let begun = format!(
            "SELECT 1 FROM information_schema.INNODB_TRX WHERE trx_mysql_thread_id = {dump} AND trx_isolation_level = 'REPEATABLE READ'"
        );
        sleep(BEGINS).await;
        while self.session.row(&call, &begun).await?.is_none() {
            if call.left() < NEW_LIST * 2 {
                return Err(call.error(Fault::Timeout, "the dump did not begin in time"));
            }
            sleep(NEW_LIST).await;
        }
        // By the session that took it, so it was held until here.
        let after = self.instant(&call).await?;
        self.session.run(&call, UNLOCK).await?;
        if after != (executed, place) {
            return Err(call.error(Fault::Timeout, "somebody wrote past the locks while the dump began: it begins anew"));
        }
        Ok(after.1)
    }

    async fn instant(&mut self, call: &Call) -> Result<(String, Option<LogPlace>), EngineError> {
        let executed = self.session.row(call, "SELECT @@GLOBAL.gtid_executed AS executed").await?.unwrap_or_default();
        let place = if self.by_position { Some(LogPlace::end_of_log(&mut self.session, call).await?) } else { None };
        Ok((executed.text("executed").to_owned(), place))
    }

    /// The connection of the dump, once it waits.
    async fn dump(&mut self) -> Result<u64, EngineError> {
        let until = Instant::now() + COMES;
        let pass = self.pass();
        let waits = |row: &&Row| row.text("State") == "User lock" && row.text("Info") == pass;
        loop {
            let call = Call::new(DOING, ASKS);
            // The performance schema may be off.
            let all = self.session.rows(&call, "SHOW PROCESSLIST").await?;
            if let Some(id) = all.iter().find(waits).and_then(|row| row.number("Id")) {
                return Ok(id);
            }
            if Instant::now() > until {
                return Err(call.error(Fault::Timeout, "the dump did not connect"));
            }
            sleep(LOOK_AGAIN).await;
        }
    }

    async fn stop_commits(&mut self, host: &dyn Host) -> Result<(), EngineError> {
        let until = Instant::now() + QUIET;
        loop {
            let call = Call::new(DOING, ASKS);
            let (who, pause) = match stillness::busy(&mut self.session, &call).await? {
                Some(who) => (who, AGAIN),
                None => match stillness::lock(&mut self.session, &call).await? {
                    Some(why) => (why.to_owned(), LATER),
                    None => return Ok(()),
                },
            };
            if Instant::now() > until {
                let detail =
                    format!("statements on the server outside run for long without a pause ({who}): a copy begins between them");
                return Err(call.error(Fault::Timeout, detail));
            }
            host.progress(0.0, &format!("waiting for statements on the server outside that run for long ({who})"));
            sleep(pause).await;
        }
    }
}
