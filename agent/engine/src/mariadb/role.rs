//! Transitions into and out of the primary role.

use std::sync::Arc;
use std::time::Duration;

use super::{Mariadb, launch, write, write_lock};
use crate::error::{EngineError, Fault};
use crate::mysql_family::session::{Call, Session};
use crate::types::{Demoted, SyncRule};

/// For the cleanup after a promotion, off the critical path.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(10);

impl Mariadb {
    /// See [`crate::traits::Replication::promote`].
    pub(super) async fn become_writable(&self, rule: &SyncRule, deadline: Duration) -> Result<(), EngineError> {
        let call = Call::new("promote", deadline);
        {
            let mut sql = self.control(&call).await?;
            self.unlock_writes(&mut sql, &call, true).await?;
            write::promote(&mut sql, &call, rule).await?;
        }
        self.events.spawn_restore_statuses();
        self.spawn_finish_promotion();
        Ok(())
    }

    /// See [`crate::traits::Replication::demote`].
    pub(super) async fn stop_writes(&self, deadline: Duration) -> Result<Demoted, EngineError> {
        let call = Call::new("demote", deadline);
        // Reports a refusal instead of a timeout, because a demotion with an unknown outcome gets the server killed.
        let _guard = tokio::time::timeout(deadline / 2, self.binlog_write_mutex.lock())
            .await
            .map_err(|_| call.error(Fault::Refused, "an agent write is waiting for a replica"))?;
        let mut sql = self.control(&call).await?;
        let events = launch::wants_events(&self.admin.live.started());
        match write::demote(&mut sql, &call, &self.binlog_target, events).await {
            Ok((demoted, lock)) => {
                *self.write_lock.lock().await = lock;
                Ok(demoted)
            }
            Err(error) => {
                // The server may still be writable, so run the promotion cleanup, which restarts the event scheduler.
                self.spawn_finish_promotion();
                Err(error)
            }
        }
    }

    /// See [`crate::traits::Replication::soft_fence`].
    pub(super) async fn fence(&self, deadline: Duration) -> Result<(), EngineError> {
        let call = Call::new("fence", deadline);
        let mut sql = self.control(&call).await?;
        let lock =
            write::soft_fence(&mut sql, &call, &self.binlog_target, launch::wants_events(&self.admin.live.started())).await?;
        *self.write_lock.lock().await = lock;
        Ok(())
    }

    /// Finishes a promotion in the background.
    fn spawn_finish_promotion(&self) {
        let (control, events) = (Arc::clone(&self.control), launch::wants_events(&self.admin.live.started()));
        tokio::spawn(async move {
            let call = Call::new("finish the promotion", CLEANUP_TIMEOUT);
            let result = match control.lock(&call).await {
                Ok(mut sql) => write::finish_promotion(&mut sql, &call, events).await,
                Err(error) => Err(error),
            };
            if let Err(error) = result {
                tracing::warn!(%error, events, "the old replication channel may still be configured, but stopped; scheduled events may not run");
            }
        });
    }

    /// Releases the lock with which a demotion or a fence blocks writes.
    pub(super) async fn unlock_writes(&self, sql: &mut Session, call: &Call, still_primary: bool) -> Result<(), EngineError> {
        match self.write_lock.lock().await.take() {
            Some(lock) => write_lock::release(lock, sql, call, still_primary).await,
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;
    use crate::config::tests::config;
    use crate::traits::*;

    #[tokio::test]
    async fn demotion_is_refused_while_an_agent_write_hangs() {
        let server = Mariadb::new(Config { admin_port: 1, ..config(&[]) }).expect("an engine");
        let _guard = server.binlog_write_mutex.lock().await;
        let refused = server.demote(Duration::from_millis(50)).await.expect_err("demote during a write");
        assert_eq!(refused.fault, Fault::Refused, "{refused}");
    }
}
