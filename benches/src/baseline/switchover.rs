//! The switchover baseline: the script stops the old primary gracefully, so the new one has all its writes.

use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use regent_chaos::workload::Session;
use regent_core::EngineKind;
use tokio::time::{sleep, timeout};

use super::servers::Servers;
use super::{POLL_INTERVAL, STEP_TIMEOUT, promote, warm_up, write};

/// Milliseconds from the old primary's last acknowledged write to the first on the new primary that a re-attached replica
/// acknowledged. Afterwards the old primary is a replica.
pub(super) async fn measure(servers: &mut Servers, [primary, candidate, replica]: [usize; 3], first_id: u64) -> Result<f64> {
    let engine = servers.engine;
    let mut writer = servers.session(primary).await?;
    let mut to_candidate = servers.session(candidate).await?;
    let mut to_replica = servers.session(replica).await?;
    let mut client = servers.session(candidate).await?;
    if engine == EngineKind::Postgres {
        // Not measured: an HA manager can checkpoint before it stops writes.
        timeout(STEP_TIMEOUT, writer.execute("CHECKPOINT".to_owned())).await.context("checkpoint")??;
    }
    warm_up(&mut writer, first_id).await?;
    let last_id = first_id + 50;
    write(&mut writer, last_id).await.context("write before the switchover")?;
    let started = Instant::now();
    if engine == EngineKind::Postgres {
        // A fast shutdown sends all WAL to the replicas first.
        servers.stop(primary)?;
        servers.wait_stopped(primary).await?;
    } else {
        let fence = if engine == EngineKind::Mysql { "super_read_only" } else { "read_only" };
        timeout(STEP_TIMEOUT, writer.execute(format!("SET GLOBAL {fence}=ON"))).await.context("stop writes")??;
        wait_applied(&mut to_candidate, last_id).await?;
    }
    let port = servers.server(candidate).port;
    timeout(STEP_TIMEOUT, promote(engine, &mut to_candidate, &mut to_replica, port, replica))
        .await
        .context("promote and follow")??;
    timeout(STEP_TIMEOUT, write(&mut client, last_id + 1)).await.context("write after the switchover")??;
    let ms = started.elapsed().as_secs_f64() * 1000.0;
    if engine == EngineKind::Postgres {
        servers.rejoin(primary, candidate).await?;
    } else {
        let follow = super::mysql::follow(engine, &mut writer, port, true);
        timeout(STEP_TIMEOUT, follow).await.context("rejoin the old primary")??;
    }
    Ok(ms)
}

/// Waits until a server has applied this row.
async fn wait_applied(session: &mut Session, id: u64) -> Result<()> {
    let sql = format!("SELECT CAST(count(*) AS SIGNED) FROM floor_row WHERE id = {id}");
    let deadline = Instant::now() + STEP_TIMEOUT;
    while session.query_number(&sql, STEP_TIMEOUT).await? == 0 {
        ensure!(Instant::now() < deadline, "the candidate lacks the last row");
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
