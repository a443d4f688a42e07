//! Change data capture (CDC) across repeated failovers.
//!
//! ```text
//!   writers ─► router ─► primary, killed every few seconds ─► router ─► consumer: pg_recvlogical, mysqlbinlog, mariadb-binlog
//!        └───────────────────── every acknowledged write must be read ─────┘
//! ```
//!
//! With `--debezium`, the consumer is the Debezium engine.

mod consumer;
mod debezium;
mod progress;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use regent_core::EngineKind;
use regent_core::view::ClusterView;
use tokio::time::sleep;

use crate::cluster::Cluster;
use crate::ensure_in_time;
use crate::options::ClusterOptions;
use crate::record::{Outcomes, WriteLog};
use crate::suite::change_settings;
use crate::verdict::Verdict;
use crate::workload::{Load, Session, TABLE, TABLE_TIMEOUT, Targets, Workload, prepare_table};
use consumer::Consumer;

const HEALTH_TIMEOUT: Duration = Duration::from_secs(120);
/// Time for a rolling restart of all servers.
const ROLLOUT_TIMEOUT: Duration = Duration::from_secs(180);
/// Time for the consumer to catch up.
const READ_TIMEOUT: Duration = Duration::from_secs(90);
const SQL_TIMEOUT: Duration = Duration::from_secs(10);

/// Options of `regent-chaos capture`.
#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    #[command(flatten)]
    pub cluster: ClusterOptions,
    /// Number of times to kill the primary.
    #[arg(long, default_value_t = 10)]
    pub rounds: u32,
    /// Seconds of writes before each kill. PostgreSQL uses at least 40.
    #[arg(long, default_value_t = 5)]
    pub every: u64,
    /// Consume with the Debezium engine in this directory instead of the server's tool (`make cdc-debezium-demo`; not MariaDB).
    #[arg(long, value_name = "DIR")]
    pub debezium: Option<PathBuf>,
}

pub async fn run(options: &Options) -> Result<Verdict> {
    let is_supported = options.debezium.is_none() || options.cluster.engine != EngineKind::Mariadb;
    ensure!(is_supported, "--debezium reads from PostgreSQL and MySQL");
    let cluster = options.cluster.builder()?.start().await.context("start the cluster")?;
    let result = run_steps(&cluster, options).await;
    cluster.finish_scenario(result).await
}

async fn run_steps(cluster: &Cluster, options: &Options) -> Result<()> {
    let started = Instant::now();
    let log = |text: &str| println!("{:5.1} s  {text}", started.elapsed().as_secs_f64());
    cluster.wait_healthy(HEALTH_TIMEOUT).await?;
    let targets = Arc::new(Targets::of(cluster)?);
    let write_log = Arc::new(WriteLog::create(cluster.base_dir().join("ack-record"))?);
    prepare_table(&targets, TABLE_TIMEOUT).await?;
    let writers = Workload::start(&targets, &write_log, Load::light())?;
    if cluster.engine() == EngineKind::Postgres {
        change_settings(cluster, r#"{"change_data_capture":true}"#).await?;
        let all_logical = |view: &ClusterView| {
            let logical = |view: &regent_core::view::MemberView| view.capture.as_ref().is_some_and(|capture| capture.logical);
            view.members.len() == targets.members.len() && view.members.iter().all(logical)
        };
        cluster.wait_until("servers that are configured for CDC", ROLLOUT_TIMEOUT, all_logical).await?;
        cluster.wait_healthy(HEALTH_TIMEOUT).await?;
        log("the setting is in force on all members, while clients write");
    }
    let debezium = options.debezium.as_deref();
    let position = prepare_consumer(cluster, &targets, debezium.is_some()).await.context("create an account for the reader")?;
    let consumer = Consumer::start(cluster, position, debezium)?;
    for round in 1..=options.rounds {
        // On PostgreSQL, wait at least 40 s: a rejoined replica needs 30 s to synchronize the slot, or a failover loses it.
        let min_pause_s = if cluster.engine() == EngineKind::Postgres { 40 } else { 0 };
        sleep(Duration::from_secs(options.every.max(min_pause_s))).await;
        let view = cluster.wait_healthy(HEALTH_TIMEOUT).await?;
        wait_for_slot_sync(cluster, &targets).await.context("the slot is not on the replicas")?;
        wait_for_consumer(&write_log, &consumer).await?;
        cluster.kill_server(view.primary.context("no primary")?)?;
        cluster.wait_primary_after(view.epoch, HEALTH_TIMEOUT).await?;
        if debezium.is_some() && cluster.engine() == EngineKind::Mysql {
            // Restart Debezium, because it compares its position with the server's only at startup.
            consumer.restart();
        }
        log(&format!("primary {round} of {} was killed; {} changes read", options.rounds, consumer.row_count()));
    }
    sleep(Duration::from_secs(2)).await;
    writers.stop().await?;
    check_consumed(cluster, &targets, &write_log, &consumer).await?;
    log("every acknowledged row was read");
    Ok(())
}

/// Returns `targets` with Regent's admin account.
pub(crate) fn admin_targets(cluster: &Cluster, targets: &Targets) -> Result<Targets> {
    let password = std::fs::read_to_string(cluster.token_file().with_file_name("admin"))?;
    Ok(Targets { user: "regent".to_owned(), password: password.trim().to_owned(), ..targets.clone() })
}

/// Waits until every PostgreSQL replica has synchronized the consumer's slot, which a failover would otherwise lose.
async fn wait_for_slot_sync(cluster: &Cluster, targets: &Targets) -> Result<()> {
    if cluster.engine() != EngineKind::Postgres {
        return Ok(());
    }
    let (admin, primary, deadline) =
        (admin_targets(cluster, targets)?, cluster.primary().await?.0, Instant::now() + READ_TIMEOUT);
    for replica in targets.members.iter().filter(|target| target.member != primary) {
        let mut session = Session::open(&admin, replica.database, SQL_TIMEOUT).await?;
        let sql = "SELECT count(*) FROM pg_replication_slots WHERE slot_name = 'reader' AND synced AND NOT temporary";
        while session.query_number(sql, SQL_TIMEOUT).await? == 0 {
            ensure_in_time!(Instant::now() < deadline, "m{} has no copy", replica.member);
            sleep(Duration::from_millis(200)).await;
        }
    }
    Ok(())
}

/// Waits until the consumer reads a new row, which proves that it has reconnected. The next failover tests the consumer only if
/// it is connected.
async fn wait_for_consumer(write_log: &WriteLog, consumer: &Consumer) -> Result<()> {
    let (newest, deadline) = (write_log.newest_id(), Instant::now() + READ_TIMEOUT);
    while consumer.newest_id() <= newest {
        ensure_in_time!(
            Instant::now() < deadline,
            "the CDC consumer is stuck after row {}: {}",
            consumer.newest_id(),
            consumer.last_error()
        );
        sleep(Duration::from_millis(200)).await;
    }
    Ok(())
}

/// Creates the consumer's account and slot. Returns its start GTID on MariaDB, and an empty string otherwise.
async fn prepare_consumer(cluster: &Cluster, targets: &Targets, use_debezium: bool) -> Result<String> {
    let admin = admin_targets(cluster, targets)?;
    let primary = cluster.primary().await?.0;
    let address = targets.members.iter().find(|target| target.member == primary).context("the primary's address")?.database;
    let mut session = Session::open(&admin, address, SQL_TIMEOUT).await?;
    let grants = if use_debezium { debezium::grants(cluster.engine()) } else { Vec::new() };
    let slot = "SELECT pg_create_logical_replication_slot('reader', 'test_decoding', false, false, true)";
    let mut statements = match cluster.engine() {
        EngineKind::Postgres if use_debezium => vec!["CREATE ROLE reader LOGIN REPLICATION PASSWORD 'reader'"],
        EngineKind::Postgres => vec!["CREATE ROLE reader LOGIN REPLICATION PASSWORD 'reader'", slot],
        EngineKind::Mysql | EngineKind::Mariadb => vec![
            "CREATE USER reader@'%' IDENTIFIED BY 'reader'",
            "GRANT REPLICATION SLAVE, REPLICATION CLIENT ON *.* TO reader@'%'",
        ],
    };
    statements.extend(grants.iter().map(String::as_str));
    for sql in statements {
        session.execute(sql.to_owned()).await.with_context(|| sql.to_owned())?;
    }
    if cluster.engine() != EngineKind::Mariadb {
        return Ok(String::new());
    }
    let mut parts = Vec::new();
    for part in ["1), '-', -1)", "2), '-', -1)", "3), '-', -1)"] {
        let sql = format!("SELECT CAST(SUBSTRING_INDEX(SUBSTRING_INDEX(@@gtid_binlog_pos, '-', {part} AS SIGNED)");
        parts.push(session.query_number(&sql, SQL_TIMEOUT).await?.to_string());
    }
    Ok(parts.join("-"))
}

/// Checks that the consumer read every acknowledged row, except those written before it started.
async fn check_consumed(cluster: &Cluster, targets: &Targets, write_log: &WriteLog, consumer: &Consumer) -> Result<()> {
    let (outcomes, deadline) = (write_log.outcomes(), Instant::now() + READ_TIMEOUT);
    while let Err(error) = ensure_all_read(&outcomes, &consumer.row_ids()) {
        ensure!(Instant::now() < deadline, "{error}; {}", consumer.last_error());
        sleep(Duration::from_millis(200)).await;
    }
    let mut session = Session::open(targets, targets.members[0].router, SQL_TIMEOUT).await?;
    let rows = session.query_numbers(&format!("SELECT id FROM {TABLE}"), SQL_TIMEOUT * 3).await?;
    let rows: BTreeSet<u64> = rows.into_iter().collect();
    let phantoms = consumer.row_ids().difference(&rows).count();
    println!("         {} changes read, {phantoms} of them lost by a failover", consumer.row_count());
    // A phantom is a change that the consumer read and a failover then lost. Only PostgreSQL must have none: MySQL and MariaDB
    // send a change to consumers before a replica has it.
    ensure!(phantoms == 0 || cluster.engine() != EngineKind::Postgres, "the CDC consumer read changes that a failover lost");
    Ok(())
}

fn ensure_all_read(outcomes: &Outcomes, consumed: &BTreeSet<u64>) -> Result<()> {
    let first = *consumed.first().context("no change was read")?;
    let missing: Vec<u64> = outcomes.acked_between(first, outcomes.max_id()).filter(|id| !consumed.contains(id)).collect();
    ensure!(missing.is_empty(), "{} acknowledged rows were not read, first {:?}", missing.len(), missing.first());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::Outcome;

    #[test]
    fn a_consumer_that_misses_a_change_is_caught() {
        let mut outcomes = Outcomes::default();
        (1..=4).for_each(|id| outcomes.set(id, Outcome::Acked));
        assert!(ensure_all_read(&outcomes, &[2, 3, 4].into()).is_ok());
        for consumed in [[2, 4].into(), [2, 3].into(), BTreeSet::new()] {
            assert!(ensure_all_read(&outcomes, &consumed).is_err(), "{consumed:?}");
        }
    }
}
