//! Ends commits that would wait for a replica forever.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::sleep;

use super::{Mysql, xa};
use crate::EngineError;
use crate::mysql_family::clients::{self, IS_CLIENT};
use crate::mysql_family::session::{Call, Session};

/// It has a row of its own, because the ordinary marker may be among the commits that wait.
const SECOND_MARKER: &str = "INSERT INTO regent.marker (id, at) VALUES (2, NOW(6)) ON DUPLICATE KEY UPDATE at = NOW(6)";

const SESSIONS: &str = "SELECT id FROM performance_schema.processlist WHERE";
const WAITS_FOR_ACK: &str = "state LIKE 'Waiting for semi-sync ACK%'";
const WAITS_FOR_LOCK: &str = "user = 'regent' AND info LIKE 'FLUSH NO_WRITE_TO_BINLOG TABLES%'";
/// Whether a clone runs, and no member replicates.
const ONLY_CLONES: &str = concat!(
    "SELECT 1 FROM performance_schema.processlist HAVING SUM(command = 'clone') > 0 AND SUM(command LIKE 'Binlog Dump%' AND ",
    crate::mysql_family::is_member_account!(),
    ") = 0"
);

/// One statement, so that it cannot stop halfway.
const RELEASE: &str = "SET GLOBAL rpl_semi_sync_source_enabled = OFF, GLOBAL rpl_semi_sync_source_enabled = ON";

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The server ends the locking session this soon after the agent has stopped polling in it.
const LOCK_IDLE_S: u64 = 30;

impl Mysql {
    /// Writes one more transaction. Its acknowledgement covers all earlier ones.
    pub(super) async fn write_second_marker(&self, call: &Call) -> Result<(), EngineError> {
        let mut session = self.admin_port.connect(call).await?;
        if session.row(call, &format!("{SESSIONS} {WAITS_FOR_ACK}")).await?.is_some() {
            session.run(call, SECOND_MARKER).await?;
        }
        Ok(())
    }

    /// `CLONE` waits for every prepared transaction, and only disabling semi-sync ends the wait for an acknowledgement. No client
    /// may hear of that, so all are disconnected first, behind a global read lock that keeps new ones from writing. The lock is
    /// held until a replica exists, because no commit could return before that anyway.
    pub(super) async fn abandon_commits(&self, call: &Call) -> Result<usize, EngineError> {
        let mut sql = self.admin_port.connect(call).await?;
        if sql.row(call, ONLY_CLONES).await?.is_none() || sql.row(call, &format!("{SESSIONS} {WAITS_FOR_ACK}")).await?.is_none() {
            return Ok(0);
        }
        let mut locker = self.admin_port.connect(call).await?;
        let lock = format!(
            "SET SESSION wait_timeout = {LOCK_IDLE_S}, lock_wait_timeout = 3600; FLUSH NO_WRITE_TO_BINLOG TABLES WITH READ LOCK"
        );
        let mut closed = 0;
        self.may_reject_clients.store(false, Ordering::Relaxed);
        let locked = tokio::select! {
            locked = locker.run(call, &lock) => locked.map_err(EngineError::from),
            Err(error) = release_behind_lock(&mut sql, call, &mut closed) => Err(error),
        };
        self.may_reject_clients.store(true, Ordering::Relaxed);
        locked?;
        tokio::spawn(hold_while_cloning(locker));
        Ok(closed)
    }

    /// Admits clients again after [`Self::abandon_commits`]. It needs the `control` connection, so that it undoes no demotion.
    pub(super) async fn readmit_clients(&self, control: &mut Session, call: &Call) -> Result<(), EngineError> {
        if self.may_reject_clients.load(Ordering::Relaxed) {
            if control.row(call, "SELECT 1 FROM DUAL WHERE NOT @@GLOBAL.read_only").await?.is_some() {
                control.run(call, &xa::admit_clients_sql(&self.admin.live.started())).await?;
            }
            self.may_reject_clients.store(false, Ordering::Relaxed);
        }
        Ok(())
    }
}

/// Runs until it is dropped.
async fn release_behind_lock(sql: &mut Session, call: &Call, closed: &mut usize) -> Result<(), EngineError> {
    loop {
        sleep(POLL_INTERVAL).await;
        if sql.row(call, &format!("{SESSIONS} {WAITS_FOR_LOCK} AND state LIKE 'Waiting for%'")).await?.is_none() {
            continue;
        }
        // The lock does not stop an XA COMMIT while it is only pending, so no new session may begin.
        sql.run(call, &xa::reject_clients_sql()).await?;
        // The marker's session too, or its return would confirm a sync set.
        let listed = format!("{SESSIONS} ({IS_CLIENT}) OR (user = 'regent' AND state REGEXP 'handler commit|semi-sync')");
        for id in sql.rows(call, &listed).await?.iter().filter_map(|row| row.number("id")) {
            clients::run_kill(sql, call, &format!("KILL {id}")).await?;
            *closed += 1;
        }
        sql.run(call, RELEASE).await?;
    }
}

async fn hold_while_cloning(mut locker: Session) {
    let call = || Call::new("block writes during a clone", Duration::from_secs(LOCK_IDLE_S));
    while locker.row(&call(), ONLY_CLONES).await.is_ok_and(|row| row.is_some()) {
        sleep(POLL_INTERVAL * 5).await;
    }
}
