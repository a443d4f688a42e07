//! Point-in-time recovery of the active site while both sites run. The standby must discard the later writes automatically.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use jiff::Timestamp;
use tokio::time::sleep;

use super::{
    Connector, HEALTH_TIMEOUT, count_clones, insert_row, is_replicating_standby, output_text, regentctl, retry_regentctl,
    router_ports, wait_same_rows,
};
use crate::cluster::Cluster;
use crate::ensure_in_time;
use crate::restore::archivers::{Archivers, Repository};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub(super) async fn restore_active_site(active: &Cluster, standby: &Cluster, log: &impl Fn(&str)) -> Result<()> {
    let _archivers = Archivers::start(active, &Repository::new(active, None)?, 1)?;
    let deadline = Instant::now() + HEALTH_TIMEOUT;
    loop {
        let plan = output_text(&regentctl(active, &["restore", "--latest", "--dry-run"])?);
        if plan.contains("MiB, verified") {
            break;
        }
        ensure_in_time!(Instant::now() < deadline, "the primary site has no verified backup: {plan}");
        sleep(POLL_INTERVAL).await;
    }
    log("the primary site has a backup");
    insert_row(active, 2001).await?;
    // Round the recovery target up to a whole second, so that timestamps without fractions compare correctly with it.
    let target = Timestamp::from_second(Timestamp::now().as_second() + 1)?;
    sleep(Duration::from_secs(2)).await;
    insert_row(active, 2002).await?;
    wait_same_rows(active, standby).await.context("before the restore")?;

    let clones = count_clones(standby);
    retry_regentctl(active, "restore", &["restore", &format!("--at={target}"), "--yes"]).await?;
    active.wait_healthy(HEALTH_TIMEOUT).await.context("the restored site")?;
    insert_row(active, 2003).await?;
    wait_same_rows(active, standby).await.context("after the restore")?;
    standby
        .wait_until("the other site keeps replicating", HEALTH_TIMEOUT, |view| {
            is_replicating_standby(view, standby.database_members().count())
        })
        .await?;
    let db = Connector::application(active, router_ports(active)[0]);
    let rows = db.query("SELECT DISTINCT writer FROM moved WHERE writer > 2000 ORDER BY writer").await?;
    ensure!(rows == ["2001", "2003"], "the restored site has {rows:?}");
    ensure!(count_clones(standby) >= clones + standby.database_members().count(), "a member of the other site was not recloned");
    log("the primary site was restored to an earlier time, and the standby recloned");
    Ok(())
}
