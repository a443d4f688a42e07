//! Transitions into and out of the primary role.

use std::sync::Arc;
use std::time::Duration;

use super::{Mariadb, hold, launch, write};
use crate::error::{EngineError, Fault};
use crate::mysql_family::session::{Call, Session};
use crate::types::{Demoted, SyncRule};

/// For what comes after a promotion, off the critical path.
const CLEAN_UP: Duration = Duration::from_secs(10);

// === impl Mariadb ===

impl Mariadb {
    /// See [`crate::traits::Replication::promote`].
    pub(super) async fn become_writable(&self, rule: &SyncRule, deadline: Duration) -> Result<(), EngineError> {
        let call = Call::new("promote", deadline);
        {
            let mut sql = self.control(&call).await?;
            self.release(&mut sql, &call, true).await?;
            write::promote(&mut sql, &call, rule).await?;
        }
        self.events.resume_later();
        self.settle();
        Ok(())
    }

    /// See [`crate::traits::Replication::demote`].
    pub(super) async fn stop_writes(&self, deadline: Duration) -> Result<Demoted, EngineError> {
        let call = Call::new("demote", deadline);
        // Refused, not late: a demotion of which nothing is known ends with a killed server.
        let _turn = tokio::time::timeout(deadline / 2, self.logged_write.lock())
            .await
            .map_err(|_| call.error(Fault::Refused, "an agent write is waiting for a replica"))?;
        let mut sql = self.control(&call).await?;
        let events = launch::wants_events(&self.config);
        match write::demote(&mut sql, &call, &self.logged, events).await {
            Ok((demoted, lock)) => {
                *self.held.lock().await = lock;
                Ok(demoted)
            }
            Err(error) => {
                // Where writes go on, events do, too.
                self.settle();
                Err(error)
            }
        }
    }

    /// See [`crate::traits::Replication::soft_fence`].
    pub(super) async fn fence(&self, deadline: Duration) -> Result<(), EngineError> {
        let call = Call::new("fence", deadline);
        let mut sql = self.control(&call).await?;
        let lock = write::soft_fence(&mut sql, &call, &self.logged, launch::wants_events(&self.config)).await?;
        *self.held.lock().await = lock;
        Ok(())
    }

    /// What comes after a promotion, beside whatever else goes on.
    fn settle(&self) {
        let (control, events) = (Arc::clone(&self.control), launch::wants_events(&self.config));
        tokio::spawn(async move {
            let call = Call::new("finish the promotion", CLEAN_UP);
            let settled = match control.lock(&call).await {
                Ok(mut sql) => write::settle(&mut sql, &call, events).await,
                Err(error) => Err(error),
            };
            if let Err(error) = settled {
                tracing::warn!(%error, events, "the old replication channel may still be configured, but stopped; scheduled events may not run");
            }
        });
    }

    /// Lets writes go on that a demotion or a fence holds up.
    pub(super) async fn release(&self, sql: &mut Session, call: &Call, still_primary: bool) -> Result<(), EngineError> {
        match self.held.lock().await.take() {
            Some(lock) => hold::release(lock, sql, call, still_primary).await,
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
    async fn a_demotion_waits_for_a_write_of_the_agents_own_and_is_refused_when_it_hangs() {
        let server = Mariadb::new(Config { admin_port: 1, ..config(&[]) }).expect("an engine");
        let _writes = server.logged_write.lock().await;
        let refused = server.demote(Duration::from_millis(50)).await.expect_err("a write is under way");
        assert_eq!(refused.fault, Fault::Refused, "{refused}");
    }
}
