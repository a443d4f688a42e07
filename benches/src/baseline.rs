//! The baseline: a scripted failover without agents, with the same servers and durability as the Regent cluster. The script knows
//! the failing server and its successor in advance, and has its connections open. Its downtime is the lower bound; any extra time
//! is the cost of consensus and safety.
//!
//! ```text
//!   kill the primary ──► writer's connection breaks ──► promote replica A    ─┐
//!                                                       point replica B at A ─┴─► first write on A that B acknowledged
//! ```

mod mysql;
mod postgres;
mod servers;
mod switchover;

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use regent_chaos::report::Quantiles;
use regent_chaos::workload::Session;
use regent_core::EngineKind;
use tokio::time::{sleep, timeout};

use crate::Options;
pub(crate) use postgres::tool as postgres_tool;
use servers::Server;
pub(crate) use servers::{Servers, Setup};

const STEP_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_micros(500);

/// Write downtime of the scripted baseline, in milliseconds.
#[derive(Debug, Default)]
pub(crate) struct Baselines {
    /// From the kill to the first write on another server that a re-attached replica acknowledged.
    pub(crate) failover: Quantiles,
    /// From the old primary's last acknowledged write to the new primary's first.
    pub(crate) switchover: Quantiles,
}

/// Alternates between killing the primary and switching over.
pub(crate) async fn measure(options: &Options) -> Result<Baselines> {
    let mut servers = Servers::prepare(options.engine, Setup::default()).await?;
    let mut baselines = Baselines::default();
    let mut roles = [0, 1, 2];
    for round in 0..options.floor_rounds {
        let first_id = u64::from(round) * 2000;
        servers.wait_streaming(roles[0], 2).await?;
        let ms = time_failover(&servers, roles, first_id).await;
        let ms = ms.with_context(|| format!("baseline, round {}", round + 1))?;
        println!("{:>4}  {:<32} {ms:>8.1} ms", round + 1, "baseline: killed");
        baselines.failover.add(ms);
        servers.rejoin(roles[0], roles[1]).await.context("rejoin the killed server")?;
        roles.rotate_left(1);
        servers.wait_streaming(roles[0], 2).await?;
        let ms = switchover::measure(&mut servers, roles, first_id + 1000).await;
        let ms = ms.with_context(|| format!("baseline of a switchover, round {}", round + 1))?;
        println!("{:>4}  {:<32} {ms:>8.1} ms", round + 1, "baseline: switchover");
        baselines.switchover.add(ms);
        roles.rotate_left(1);
    }
    Ok(baselines)
}

async fn time_failover(servers: &Servers, [primary, candidate, replica]: [usize; 3], first_id: u64) -> Result<f64> {
    let engine = servers.engine;
    let mut writer = servers.session(primary).await?;
    let mut to_candidate = servers.session(candidate).await?;
    let mut to_replica = servers.session(replica).await?;
    let mut client = servers.session(candidate).await?;
    warm_up(&mut writer, first_id).await?;
    let upstream = servers.server(candidate).port;
    let started = Instant::now();
    servers.kill(primary)?;
    // The script detects the failure as a client does: its connection breaks.
    let mut id = first_id + 50;
    while write(&mut writer, id).await.is_ok() {
        id += 1;
        ensure!(started.elapsed() < STEP_TIMEOUT, "the killed server still writes");
    }
    let promotion = promote(engine, &mut to_candidate, &mut to_replica, upstream, replica);
    timeout(STEP_TIMEOUT, promotion).await.context("promote and follow")??;
    timeout(STEP_TIMEOUT, write(&mut client, first_id + 999)).await.context("write after the change")??;
    Ok(started.elapsed().as_secs_f64() * 1000.0)
}

/// Promotes one server and concurrently points another at it.
async fn promote(engine: EngineKind, candidate: &mut Session, other: &mut Session, upstream: u16, index: usize) -> Result<()> {
    if engine == EngineKind::Postgres {
        let promote = postgres::promote(candidate);
        return tokio::try_join!(promote, postgres::follow(other, upstream, index)).map(drop);
    }
    let promote = mysql::promote(engine, candidate);
    tokio::try_join!(promote, mysql::follow(engine, other, upstream, false)).map(drop)
}

/// Writes a light load before the fault.
async fn warm_up(writer: &mut Session, first_id: u64) -> Result<()> {
    for id in first_id..first_id + 50 {
        write(writer, id).await.context("write before the change")?;
        sleep(Duration::from_millis(2)).await;
    }
    Ok(())
}

async fn write(session: &mut Session, id: u64) -> Result<()> {
    let sql = format!("INSERT INTO floor_row (id) VALUES ({id})");
    timeout(STEP_TIMEOUT, session.execute(sql)).await.context("insert a row")?.context("insert a row")
}

impl Servers {
    /// Starts three servers with synchronous replication. The first is the primary.
    pub(crate) async fn prepare(engine: EngineKind, setup: Setup) -> Result<Self> {
        let mut servers = Self::new(engine, setup)?;
        match engine {
            EngineKind::Postgres => {
                postgres::initialise(&servers)?;
                servers.start(0, &postgres::arguments(&servers, 0, None))?;
                servers.wait_ready(0).await?;
                for index in [1, 2] {
                    servers.rejoin(index, 0).await?;
                }
            }
            _ => {
                mysql::initialise(&servers)?;
                for index in 0..3 {
                    servers.start(index, &mysql::arguments(&servers, index))?;
                    servers.wait_ready(index).await?;
                }
                for index in [1, 2] {
                    mysql::follow(engine, &mut servers.session(index).await?, servers.server(0).port, true).await?;
                }
                mysql::promote(engine, &mut servers.session(0).await?).await?;
            }
        }
        let mut session = servers.session(0).await?;
        let table = "CREATE TABLE floor_row (id bigint NOT NULL PRIMARY KEY)".to_owned();
        timeout(STEP_TIMEOUT, session.execute(table)).await.context("create the table")??;
        Ok(servers)
    }

    /// Starts server `index`, which is not running, as a replica of `primary`.
    async fn rejoin(&mut self, index: usize, primary: usize) -> Result<()> {
        self.reap(index)?;
        let upstream = self.server(primary).port;
        if self.engine == EngineKind::Postgres {
            postgres::reclone(self, index, upstream)?;
            self.start(index, &postgres::arguments(self, index, Some(upstream)))?;
            return self.wait_ready(index).await;
        }
        self.start(index, &mysql::arguments(self, index))?;
        self.wait_ready(index).await?;
        let mut session = self.session(index).await?;
        timeout(STEP_TIMEOUT, mysql::follow(self.engine, &mut session, upstream, true)).await.context("follow")?
    }

    /// Waits until `replicas` replicas stream from the primary, so that every round starts from the same state.
    async fn wait_streaming(&self, primary: usize, replicas: u64) -> Result<()> {
        let mut session = self.session(primary).await?;
        let sql = match self.engine {
            EngineKind::Postgres => "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming'",
            EngineKind::Mysql => {
                "SELECT CAST(VARIABLE_VALUE AS SIGNED) FROM performance_schema.global_status \
                 WHERE VARIABLE_NAME = 'Rpl_semi_sync_source_clients'"
            }
            EngineKind::Mariadb => {
                "SELECT CAST(VARIABLE_VALUE AS SIGNED) FROM information_schema.global_status \
                 WHERE VARIABLE_NAME = 'Rpl_semi_sync_master_clients'"
            }
        };
        let deadline = Instant::now() + STEP_TIMEOUT;
        loop {
            let streaming = session.query_number(sql, STEP_TIMEOUT).await?;
            if streaming >= replicas {
                // Give the replicas time to apply the writes that they missed while they were down.
                sleep(Duration::from_millis(500)).await;
                return Ok(());
            }
            ensure!(Instant::now() < deadline, "only {streaming} of {replicas} replicas stream");
            sleep(Duration::from_millis(20)).await;
        }
    }

    /// Waits until a server accepts connections.
    async fn wait_ready(&self, index: usize) -> Result<()> {
        let deadline = Instant::now() + STEP_TIMEOUT;
        loop {
            match self.session(index).await {
                Ok(_) => return Ok(()),
                Err(error) if Instant::now() > deadline => {
                    bail!("server {index} does not answer: {error:#}\n{}", Server::log_tail(self.server(index)));
                }
                Err(_) => sleep(Duration::from_millis(50)).await,
            }
        }
    }
}
