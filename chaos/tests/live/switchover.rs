//! A switchover as seen by clients that never reconnect by themselves.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::process::{Command, Output};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use futures_util::future::try_join_all;
use regent_chaos::cluster::{Cluster, Profile};
use regent_chaos::suite::switch_over;
use regent_chaos::workload::{Session, Target, Targets};
use regent_core::EngineKind;
use tokio::time::{sleep, timeout};

use crate::scenario;

const QUERY_TIMEOUT: Duration = Duration::from_secs(20);
const HEALTH_TIMEOUT: Duration = Duration::from_secs(90);

struct Clients<'c> {
    cluster: &'c Cluster,
    targets: Targets,
    primary: Target,
    replicas: Vec<Target>,
}

impl<'c> Clients<'c> {
    async fn of(cluster: &'c Cluster) -> Result<Self> {
        let id = cluster.wait_healthy(HEALTH_TIMEOUT).await?.primary.context("a primary")?;
        let targets = Targets::of(cluster)?;
        let (primary, replicas): (Vec<Target>, _) = targets.members.iter().partition(|target| target.member == id.0);
        Ok(Self { cluster, targets, primary: primary[0], replicas })
    }

    async fn connect_and_execute(&self, address: SocketAddr, sql: &str) -> Result<Session> {
        let mut session = Session::open(&self.targets, address, QUERY_TIMEOUT).await?;
        execute(&mut session, sql).await?;
        Ok(session)
    }

    fn regentctl(&self, args: &[&str]) -> Result<Output> {
        let mut command = Command::new(crate::common::regentctl());
        command.arg("--address").arg(self.cluster.members()[0].api_address()).arg("--token-file").arg(self.cluster.token_file());
        command.arg("--token-without-tls").args(args).output().context("run regentctl")
    }

    /// Checks that a switchover and its dry run are refused with a message that contains `blocker`, and close no session.
    async fn ensure_refused(&self, blocker: &str) -> Result<()> {
        let addresses = self.targets.members.iter().map(|target| target.router).chain([self.primary.database]);
        let sessions = try_join_all(addresses.map(|address| self.connect_and_execute(address, "SELECT 1"))).await?;
        for mode in ["--dry-run", "--yes"] {
            let refused = self.regentctl(&["switchover", mode, "--wait", "1s"])?;
            let stderr = String::from_utf8_lossy(&refused.stderr);
            ensure!(
                refused.status.code() == Some(1) && stderr.contains(blocker) && !stderr.contains("data-loss"),
                "{mode}: {stderr}"
            );
        }
        for mut session in sessions {
            execute(&mut session, "DELETE FROM orders").await.context("a session after the refusal")?;
        }
        Ok(())
    }

    async fn check_blocked_switchover(&self) -> Result<()> {
        let tables = "CREATE TABLE orders (id BIGINT PRIMARY KEY); CREATE TABLE report (id INT PRIMARY KEY)";
        let mut owner = self.connect_and_execute(self.primary.database, tables).await?;
        ensure!(self.regentctl(&["switchover", "--dry-run"])?.status.success(), "a dry run fails without a blocker");
        let mut report = self.connect_and_execute(self.replicas[0].database, "BEGIN; SELECT * FROM report").await?;
        execute(&mut owner, "ALTER TABLE report ADD COLUMN total INT").await?;
        self.ensure_refused("replay is blocked, probably by session").await?;
        execute(&mut report, "COMMIT").await.context("the report after the refusal")?;
        if self.targets.engine != EngineKind::Postgres {
            execute(&mut owner, "LOCK TABLES report WRITE").await?;
            self.ensure_refused("holds a write lock on table").await?;
        }
        Ok(())
    }

    async fn check_clean_disconnects(&self) -> Result<()> {
        let mut idle = self.connect_and_execute(self.primary.database, "SELECT 1").await?;
        let mut readers =
            try_join_all(self.replicas.iter().map(|replica| self.connect_and_execute(replica.database, "SELECT 1"))).await?;
        let addresses = [self.primary.database, self.primary.router, self.replicas[0].router].repeat(2);
        let writers = try_join_all(addresses.into_iter().map(|address| self.connect_and_execute(address, "SELECT 1"))).await?;
        let writers =
            try_join_all(writers.into_iter().zip(1..).map(|(session, number)| write_until_error(session, number << 32)));
        let (acknowledged, ()) = tokio::try_join!(writers, switch_over(self.cluster, None))?;

        let late = self.keep_connecting_to_former_primary().await;
        let after = Self::of(self.cluster).await?;
        ensure!(after.primary != self.primary, "the primary has not changed");
        ensure!(execute(&mut idle, "SELECT 1").await.is_err(), "a session outlived the demotion");
        if let Some(mut late) = late {
            ensure!(execute(&mut late, "SELECT 1").await.is_err(), "a late connection stays on the former primary");
        }
        try_join_all(readers.iter_mut().map(|reader| execute(reader, "SELECT 1"))).await.context("a reader of a replica")?;

        let stored = self
            .connect_and_execute(after.primary.database, "SELECT 1")
            .await?
            .query_numbers("SELECT id FROM orders", QUERY_TIMEOUT)
            .await?;
        let (stored, acknowledged) = (BTreeSet::from_iter(stored), BTreeSet::from_iter(acknowledged.concat()));
        ensure!(acknowledged.is_subset(&stored), "acknowledged rows are lost");
        ensure!(stored == acknowledged, "{} commits were reported as failed", stored.len() - acknowledged.len());
        Ok(())
    }

    /// Keeps connecting to the former primary for two seconds, like a load balancer with a stale health check. Returns the last
    /// session.
    async fn keep_connecting_to_former_primary(&self) -> Option<Session> {
        let (started, mut last) = (Instant::now(), None);
        while started.elapsed() < Duration::from_secs(2) {
            last = self.connect_and_execute(self.primary.database, "SELECT 1").await.ok().or(last);
            sleep(Duration::from_millis(100)).await;
        }
        last
    }
}

async fn execute(session: &mut Session, sql: &str) -> Result<()> {
    Ok(timeout(QUERY_TIMEOUT, session.execute(sql.to_owned())).await??)
}

/// Inserts rows with consecutive IDs from `first` until an insert fails. Returns the IDs of the acknowledged rows.
async fn write_until_error(mut session: Session, first: u64) -> Result<Vec<u64>> {
    let write = async {
        let mut id = first;
        while session.execute(format!("INSERT INTO orders VALUES ({id})")).await.is_ok() {
            id += 1;
        }
        (first..id).collect()
    };
    Ok(timeout(HEALTH_TIMEOUT, write).await?)
}

#[test]
fn blocked_switchover_has_no_side_effects_and_successful_one_closes_sessions_cleanly() {
    let cluster = |engine| match engine {
        EngineKind::Postgres => {
            Cluster::builder(engine).profile(Profile::Default).server_setting("max_standby_streaming_delay", "5min")
        }
        _ => Cluster::builder(engine).profile(Profile::Default),
    };
    scenario::on_each_engine("live switchover", cluster, async |cluster: &Cluster| {
        let clients = Clients::of(cluster).await?;
        clients.check_blocked_switchover().await?;
        clients.check_clean_disconnects().await
    });
}
