//! Readers of changes, while one primary after the other is killed.
//!
//! ```text
//!   writers ─► router ─► primary, killed every few seconds ─► router ─► the server's own tool: pg_recvlogical, mysqlbinlog, mariadb-binlog
//!        └───────────────────── what was acknowledged ═ what was read ────────────────────────────────┘
//! ```
//!
//! Or by Debezium's engine (`--debezium`).

mod debezium;
mod progress;
mod reader;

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
use crate::record::{Outcomes, Record};
use crate::suite::change_settings;
use crate::verdict::Verdict;
use crate::workload::{FIRST_TABLE, Load, Session, TABLE, Targets, Workload, prepare_table};
use reader::Reader;

const HEALTH: Duration = Duration::from_secs(120);
/// For all servers to restart, one after the other.
const ROLLED_OUT: Duration = Duration::from_secs(180);
/// For the reader to have everything, once nobody writes any more.
const READ: Duration = Duration::from_secs(90);
const SQL: Duration = Duration::from_secs(10);

/// Options of `regent-chaos capture`.
#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    /// The cluster.
    #[command(flatten)]
    pub cluster: ClusterOptions,
    /// How many primaries are killed.
    #[arg(long, default_value_t = 10)]
    pub rounds: u32,
    /// How long clients write before each kill, s; with PostgreSQL at least 40.
    #[arg(long, default_value_t = 5)]
    pub every: u64,
    /// Debezium's engine reads, not the server's own tool (`make cdc-debezium-demo`; not MariaDB): the directory of its program.
    #[arg(long, value_name = "DIR")]
    pub debezium: Option<PathBuf>,
}

/// Runs the scenario.
///
/// # Errors
/// What went wrong, with the ends of the logs.
pub async fn run(options: &Options) -> Result<Verdict> {
    let can = options.debezium.is_none() || options.cluster.engine != EngineKind::Mariadb;
    ensure!(can, "--debezium reads from PostgreSQL and MySQL");
    let cluster = options.cluster.builder()?.start().await.context("start the cluster")?;
    let played = play(&cluster, options).await;
    cluster.conclude(played).await
}

async fn play(cluster: &Cluster, options: &Options) -> Result<()> {
    let began = Instant::now();
    let say = |text: &str| println!("{:5.1} s  {text}", began.elapsed().as_secs_f64());
    cluster.wait_healthy(HEALTH).await?;
    let targets = Arc::new(Targets::of(cluster)?);
    let record = Arc::new(Record::create(cluster.base().join("ack-record"))?);
    prepare_table(&targets, FIRST_TABLE).await?;
    let writers = Workload::start(&targets, &record, Load::light())?;
    if cluster.engine() == EngineKind::Postgres {
        change_settings(cluster, r#"{"change_data_capture":true}"#).await?;
        let all = |view: &ClusterView| {
            let logical = |view: &regent_core::view::MemberView| view.capture.as_ref().is_some_and(|capture| capture.logical);
            view.members.len() == targets.members.len() && view.members.iter().all(logical)
        };
        cluster.wait_until("servers that write what readers need", ROLLED_OUT, all).await?;
        cluster.wait_healthy(HEALTH).await?;
        say("the setting is in force on all members, while clients write");
    }
    let debezium = options.debezium.as_deref();
    let position = prepare_reader(cluster, &targets, debezium.is_some()).await.context("make an account for the reader")?;
    let reader = Reader::start(cluster, position, debezium)?;
    for round in 1..=options.rounds {
        // A failover ends a slot that no replica has copied yet; one that comes back has it after half a minute.
        let least = if cluster.engine() == EngineKind::Postgres { 40 } else { 0 };
        sleep(Duration::from_secs(options.every.max(least))).await;
        let view = cluster.wait_healthy(HEALTH).await?;
        wait_for_copies(cluster, &targets).await.context("the slot is not on the replicas")?;
        wait_for_reader(&record, &reader).await?;
        cluster.kill_server(view.primary.context("no primary")?)?;
        cluster.wait_served_after(view.epoch, HEALTH).await?;
        if debezium.is_some() && cluster.engine() == EngineKind::Mysql {
            // Only when it starts does it compare its position with the server's.
            reader.come_again();
        }
        say(&format!("primary {round} of {} was killed; {} changes read", options.rounds, reader.count()));
    }
    sleep(Duration::from_secs(2)).await;
    writers.stop().await?;
    judge(cluster, &targets, &record, &reader).await?;
    say("every acknowledged row was read");
    Ok(())
}

/// Regent's own account.
pub(crate) fn admin(cluster: &Cluster, targets: &Targets) -> Result<Targets> {
    let password = std::fs::read_to_string(cluster.token_file().with_file_name("admin"))?;
    Ok(Targets { user: "regent".to_owned(), password: password.trim().to_owned(), ..targets.clone() })
}

/// A failover ends a slot that no replica has copied yet: a new one, or after the last failover.
async fn wait_for_copies(cluster: &Cluster, targets: &Targets) -> Result<()> {
    if cluster.engine() != EngineKind::Postgres {
        return Ok(());
    }
    let (admin, primary, until) = (admin(cluster, targets)?, cluster.primary().await?.0, Instant::now() + READ);
    for replica in targets.members.iter().filter(|target| target.member != primary) {
        let mut session = Session::open(&admin, replica.database, SQL).await?;
        let sql = "SELECT count(*) FROM pg_replication_slots WHERE slot_name = 'reader' AND synced AND NOT temporary";
        while session.number(sql, SQL).await? == 0 {
            ensure_in_time!(Instant::now() < until, "m{} has no copy", replica.member);
            sleep(Duration::from_millis(200)).await;
        }
    }
    Ok(())
}

/// A reader that is not back yet would notice nothing of the next failover.
async fn wait_for_reader(record: &Record, reader: &Reader) -> Result<()> {
    let (newest, until) = (record.newest_id(), Instant::now() + READ);
    while reader.newest() <= newest {
        ensure_in_time!(
            Instant::now() < until,
            "the reader does not go on after row {}: {}",
            reader.newest(),
            reader.last_words()
        );
        sleep(Duration::from_millis(200)).await;
    }
    Ok(())
}

/// Returns where the reader begins (MariaDB).
async fn prepare_reader(cluster: &Cluster, targets: &Targets, by_debezium: bool) -> Result<String> {
    let admin = admin(cluster, targets)?;
    let primary = cluster.primary().await?.0;
    let address = targets.members.iter().find(|target| target.member == primary).context("the primary's address")?.database;
    let mut session = Session::open(&admin, address, SQL).await?;
    let rights = if by_debezium { debezium::rights(cluster.engine()) } else { Vec::new() };
    let slot = "SELECT pg_create_logical_replication_slot('reader', 'test_decoding', false, false, true)";
    let mut lines = match cluster.engine() {
        EngineKind::Postgres if by_debezium => vec!["CREATE ROLE reader LOGIN REPLICATION PASSWORD 'reader'"],
        EngineKind::Postgres => vec!["CREATE ROLE reader LOGIN REPLICATION PASSWORD 'reader'", slot],
        EngineKind::Mysql | EngineKind::Mariadb => vec![
            "CREATE USER reader@'%' IDENTIFIED BY 'reader'",
            "GRANT REPLICATION SLAVE, REPLICATION CLIENT ON *.* TO reader@'%'",
        ],
    };
    lines.extend(rights.iter().map(String::as_str));
    for sql in lines {
        session.execute(sql.to_owned()).await.with_context(|| sql.to_owned())?;
    }
    if cluster.engine() != EngineKind::Mariadb {
        return Ok(String::new());
    }
    let mut parts = Vec::new();
    for part in ["1), '-', -1)", "2), '-', -1)", "3), '-', -1)"] {
        let sql = format!("SELECT CAST(SUBSTRING_INDEX(SUBSTRING_INDEX(@@gtid_binlog_pos, '-', {part} AS SIGNED)");
        parts.push(session.number(&sql, SQL).await?.to_string());
    }
    Ok(parts.join("-"))
}

/// Rows that were written before the reader began are not its business.
async fn judge(cluster: &Cluster, targets: &Targets, record: &Record, reader: &Reader) -> Result<()> {
    let (outcomes, until) = (record.outcomes(), Instant::now() + READ);
    while let Err(error) = ensure_all_read(&outcomes, &reader.seen()) {
        ensure!(Instant::now() < until, "{error}; {}", reader.last_words());
        sleep(Duration::from_millis(200)).await;
    }
    let mut session = Session::open(targets, targets.members[0].router, SQL).await?;
    let rows = session.numbers(&format!("SELECT id FROM {TABLE}"), SQL * 3).await?;
    let rows: BTreeSet<u64> = rows.into_iter().collect();
    let phantoms = reader.seen().difference(&rows).count();
    println!("         {} changes read, {phantoms} of them lost by a failover", reader.count());
    // The others send a change before a replica has it.
    ensure!(phantoms == 0 || cluster.engine() != EngineKind::Postgres, "somebody has read what a failover has lost");
    Ok(())
}

fn ensure_all_read(outcomes: &Outcomes, seen: &BTreeSet<u64>) -> Result<()> {
    let first = *seen.first().context("no change was read")?;
    let missing: Vec<u64> = outcomes.acked_between(first, outcomes.newest()).filter(|id| !seen.contains(id)).collect();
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
        for seen in [[2, 4].into(), [2, 3].into(), BTreeSet::new()] {
            assert!(ensure_all_read(&outcomes, &seen).is_err(), "{seen:?}");
        }
    }
}
