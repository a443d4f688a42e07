//! PostgreSQL checkpoints, which determine where the next recovery starts.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use regent_core::MemberId;
use sqlx::postgres::{PgConnectOptions, PgConnection, PgSslMode};
use sqlx::{ConnectOptions as _, Row as _, raw_sql};
use tokio::time::sleep;

use super::Cluster;
use crate::ensure_in_time;

/// Time for a replica to replay the primary's checkpoint.
const REPLAY_TIMEOUT: Duration = Duration::from_secs(20);

impl Cluster {
    /// Runs a checkpoint on `primary`, and waits until every replica would start its next recovery there.
    pub async fn checkpoint(&self, primary: MemberId) -> Result<()> {
        let redo_lsn = checkpoint(&mut self.connect_admin(primary).await?).await?;
        for replica in self.database_members().filter(|member| member.id != primary) {
            let mut session = self.connect_admin(replica.id).await?;
            let deadline = Instant::now() + REPLAY_TIMEOUT;
            while checkpoint(&mut session).await? < redo_lsn {
                ensure_in_time!(Instant::now() < deadline, "{} did not replay the checkpoint of {primary}", replica.id);
                sleep(Duration::from_millis(10)).await;
            }
        }
        Ok(())
    }

    /// Connects as Regent's admin account, which may log in only over the Unix socket.
    async fn connect_admin(&self, id: MemberId) -> Result<PgConnection> {
        let member = self.member(id)?;
        let password = std::fs::read_to_string(self.layout.secret_file("admin")).context("read the password")?;
        let options = PgConnectOptions::new_without_pgpass().socket(self.layout.run_dir(member)).port(member.ports.database);
        let options = options.username("regent").password(&password).database("postgres").ssl_mode(PgSslMode::Disable);
        options.disable_statement_logging().connect().await.with_context(|| format!("connect to the server of {id}"))
    }
}

/// Runs a checkpoint, and returns its redo LSN in bytes of WAL.
async fn checkpoint(session: &mut PgConnection) -> Result<i64> {
    raw_sql("CHECKPOINT").execute(&mut *session).await.context("checkpoint")?;
    let redo = "SELECT (redo_lsn - '0/0')::bigint FROM pg_control_checkpoint()";
    Ok(raw_sql(redo).fetch_one(session).await.context("read the control file")?.try_get(0)?)
}
