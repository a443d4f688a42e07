//! PostgreSQL: where a server's next recovery begins.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use regent_core::MemberId;
use sqlx::postgres::{PgConnectOptions, PgConnection, PgSslMode};
use sqlx::{ConnectOptions as _, Row as _, raw_sql};
use tokio::time::sleep;

use super::Cluster;
use crate::ensure_in_time;

/// For a replica to replay its primary's checkpoint.
const REPLAYED: Duration = Duration::from_secs(20);

// === impl Cluster ===

impl Cluster {
    /// Has all servers begin their next recovery at a checkpoint that `primary` makes now.
    ///
    /// # Errors
    /// If a server does not answer, or a replica does not replay that checkpoint.
    pub async fn checkpoint(&self, primary: MemberId) -> Result<()> {
        let wanted = checkpoint(&mut self.superuser(primary).await?).await?;
        for replica in self.databases().filter(|member| member.id != primary) {
            let mut session = self.superuser(replica.id).await?;
            let deadline = Instant::now() + REPLAYED;
            while checkpoint(&mut session).await? < wanted {
                ensure_in_time!(Instant::now() < deadline, "{} did not replay the checkpoint of {primary}", replica.id);
                sleep(Duration::from_millis(10)).await;
            }
        }
        Ok(())
    }

    /// By the socket: nobody else may log in with that account.
    async fn superuser(&self, id: MemberId) -> Result<PgConnection> {
        let member = self.member(id)?;
        let password = std::fs::read_to_string(self.layout.secret("admin")).context("read the password")?;
        let options = PgConnectOptions::new_without_pgpass().socket(self.layout.run_dir(member)).port(member.ports.database);
        let options = options.username("regent").password(&password).database("postgres").ssl_mode(PgSslMode::Disable);
        options.disable_statement_logging().connect().await.with_context(|| format!("connect to the server of {id}"))
    }
}

/// Checkpoints; returns where the next recovery begins, bytes of WAL.
async fn checkpoint(session: &mut PgConnection) -> Result<i64> {
    raw_sql("CHECKPOINT").execute(&mut *session).await.context("checkpoint")?;
    let redo = "SELECT (redo_lsn - '0/0')::bigint FROM pg_control_checkpoint()";
    Ok(raw_sql(redo).fetch_one(session).await.context("read the control file")?.try_get(0)?)
}
