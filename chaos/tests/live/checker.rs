//! Tests the data loss check itself on real servers: it must detect an acknowledged row that was deleted on purpose.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use regent_chaos::cluster::{Cluster, Profile};
use regent_chaos::ensure_in_time;
use regent_chaos::record::WriteLog;
use regent_chaos::verdict::{Timeout, Verdict};
use regent_chaos::workload::{Load, Session, TABLE, Targets, Workload, check_after_timeout, prepare_table, verify};

use crate::scenario;

const TIMEOUT: Duration = Duration::from_secs(180);

async fn write_rows(targets: &Arc<Targets>, write_log: &Arc<WriteLog>) -> Result<()> {
    prepare_table(targets, TIMEOUT).await?;
    let (writers, started) = (Workload::start(targets, write_log, Load::light())?, Instant::now());
    while write_log.totals().acked < 20 {
        ensure_in_time!(started.elapsed() < TIMEOUT, "writes are not acknowledged");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    writers.stop().await
}

async fn delete_an_acknowledged_row(cluster: &Cluster) -> Result<()> {
    let primary = cluster.wait_healthy(TIMEOUT).await?.primary.context("find the primary")?;
    let targets = Arc::new(Targets::of(cluster)?);
    let write_log = Arc::new(WriteLog::create(cluster.base_dir().join("ack-record"))?);
    write_rows(&targets, &write_log).await?;
    let after_timeout =
        async || Verdict::of(check_after_timeout(Err(Timeout("staged".into()).into()), cluster, &write_log).await);
    let intact = after_timeout().await;
    ensure!(intact == Verdict::TimedOut("staged".into()), "with every row present: {intact}");

    let id = write_log.outcomes().acked_between(0, write_log.newest_id()).next().context("find an acknowledged row")?;
    let mut session = Session::open(&targets, targets.members[0].router, TIMEOUT).await?;
    session.execute(format!("DELETE FROM {TABLE} WHERE id = {id}")).await?;
    let verified = verify(&targets, &write_log, &[primary.0], 0, Duration::from_secs(1)).await?;
    ensure!(verified[0].presence.lost == 1, "the deleted row was not found: {verified:?}");
    let damaged = after_timeout().await;
    ensure!(matches!(damaged, Verdict::Failed(_)), "with a row deleted: {damaged}");
    Ok(())
}

#[test]
fn a_lost_row_is_found_and_turns_a_timeout_into_a_failure() {
    scenario::on_each_engine(
        "live checker",
        |engine| Cluster::builder(engine).profile(Profile::Default),
        delete_an_acknowledged_row,
    );
}
