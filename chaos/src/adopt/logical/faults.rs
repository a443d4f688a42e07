//! Faults during logical replication and in the middle of a cutover.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use regent_core::view::ClusterView;

use super::super::migration::{HEALTH_TIMEOUT, Options, Writers, regentctl};
use super::super::snapshot::Connector;
use super::{Scenario, wait_for};
use crate::cluster::Component;

#[derive(Clone, Copy, Debug)]
enum Fault {
    PrimaryKilled,
    PrimaryKilledTwice,
    PrimaryFrozen,
    PrimaryLostAheadOfItsReplicas,
    SourceKilled,
    ColumnAdded,
    SlotAdvanced,
    TransactionPrepared,
    PrimaryKilledInCutover,
    AgentFrozenInCutover,
}

const FAULTS: [Fault; 10] = [
    Fault::PrimaryLostAheadOfItsReplicas,
    Fault::PrimaryKilled,
    Fault::PrimaryKilledInCutover,
    Fault::ColumnAdded,
    Fault::TransactionPrepared,
    Fault::SourceKilled,
    Fault::SlotAdvanced,
    Fault::PrimaryKilledTwice,
    Fault::AgentFrozenInCutover,
    Fault::PrimaryFrozen,
];

impl Scenario<'_> {
    /// Injects the faults in turn, starting where the seed selects. After each, the source must accept writes and the cluster
    /// replicate.
    pub(super) async fn run_faults(&mut self, options: &Options, writers: &Writers) -> Result<()> {
        let mut random = StdRng::seed_from_u64(options.seed);
        let faults = FAULTS.iter().cycle().skip(random.random_range(0..FAULTS.len()));
        // Blocking a cutover needs a superuser.
        let applies =
            |fault: &&Fault| !options.managed || !matches!(fault, Fault::PrimaryKilledInCutover | Fault::AgentFrozenInCutover);
        for (round, fault) in (1..=options.rounds).zip(faults.filter(applies)) {
            let view = self.cluster.wait_healthy(HEALTH_TIMEOUT).await?;
            let before = self.subscriptions().await?;
            self.inject(*fault, &view, Duration::from_millis(random.random_range(0..300)))
                .await
                .with_context(|| format!("{fault:?}"))?;
            writers.wait_progress().await.with_context(|| format!("after {fault:?}"))?;
            let lag = self.wait_caught_up().await.with_context(|| format!("after {fault:?}"))?;
            let recopies = matches!(fault, Fault::ColumnAdded | Fault::SlotAdvanced);
            ensure!((self.subscriptions().await? != before) == recopies, "after {fault:?}, recloned: {}", !recopies);
            self.check_all_rows().await.with_context(|| format!("after {fault:?}"))?;
            self.log(&format!("{round}: {fault:?}; {lag}"));
        }
        Ok(())
    }

    async fn inject(&mut self, fault: Fault, view: &ClusterView, delay: Duration) -> Result<()> {
        let (cluster, primary) = (self.cluster, view.primary.context("no primary")?);
        match fault {
            Fault::PrimaryKilled => drop(cluster.kill_server(primary)?),
            Fault::PrimaryKilledTwice => {
                cluster.kill_server(primary)?;
                let next = cluster.wait_served_after(view.epoch, HEALTH_TIMEOUT).await?;
                tokio::time::sleep(delay).await;
                cluster.kill_server(next.primary.context("no primary")?)?;
                return cluster.wait_served_after(next.epoch, HEALTH_TIMEOUT).await.map(drop);
            }
            Fault::PrimaryFrozen => drop(cluster.freeze(primary, Component::Server)?),
            Fault::PrimaryLostAheadOfItsReplicas => return self.lose_unreplicated_rows(view).await,
            Fault::SourceKilled => return self.restart_source().await,
            Fault::ColumnAdded => {
                return self
                    .query_source("shop", &format!("ALTER TABLE log ADD c{} int DEFAULT 1", self.started.elapsed().as_millis()))
                    .await
                    .map(drop);
            }
            Fault::SlotAdvanced => return self.skip_changes().await,
            Fault::TransactionPrepared => return self.check_prepared_blocks().await,
            Fault::PrimaryKilledInCutover => self.while_fenced(|| cluster.kill_server(primary).map(drop)).await?,
            Fault::AgentFrozenInCutover => {
                self.while_fenced(|| cluster.freeze(primary, Component::Agent).map(drop)).await?;
                cluster.wait_served_after(view.epoch, HEALTH_TIMEOUT).await?;
                cluster.thaw(primary, Component::Agent)?;
            }
        }
        cluster.wait_served_after(view.epoch, HEALTH_TIMEOUT).await.map(drop)
    }

    /// The OIDs change whenever the data are copied again.
    async fn subscriptions(&self) -> Result<Vec<String>> {
        Connector::postgres_as(self.router(), "shop", self.login)
            .query("SELECT oid::text FROM pg_subscription ORDER BY oid")
            .await
    }

    /// Runs after each fault, because a later full copy would hide missing rows.
    async fn check_all_rows(&self) -> Result<()> {
        let [source, target] = [self.old.port(), self.router()].map(|port| Connector::application(self.cluster, port));
        let count =
            format!("SELECT count(*) FROM moved WHERE id <= {}", source.query("SELECT max(id) FROM moved").await?.concat());
        wait_for("the old server's rows, or some are lost", async || {
            Ok(target.query(&count).await? == source.query(&count).await?)
        })
        .await
    }

    /// Stops the primary after it has confirmed rows to the source that no replica has received.
    async fn lose_unreplicated_rows(&self, view: &ClusterView) -> Result<()> {
        let (cluster, primary) = (self.cluster, view.primary.context("no primary")?);
        let replicas: Vec<_> = cluster.databases().map(|member| member.id).filter(|id| *id != primary).collect();
        replicas.iter().try_for_each(|id| cluster.freeze(*id, Component::Server).map(drop))?;
        let app = &cluster.application().database;
        let lsn = self.query_source(app, "SELECT pg_current_wal_lsn() + 4096").await?.concat();
        let confirmed =
            format!("SELECT 1 FROM pg_replication_slots WHERE database = current_database() AND confirmed_flush_lsn > '{lsn}'");
        wait_for("a confirmation", async || Ok(!self.query_source(app, &confirmed).await?.is_empty())).await?;
        cluster.stop_member(primary)?;
        replicas.iter().try_for_each(|id| cluster.kill_server(*id).map(drop))?;
        // There is no failover if the primary had already degraded. The cluster then waits for it.
        let _maybe_failover = cluster.wait_served_after(view.epoch, cluster.settings().quorum_timeout() * 2).await;
        cluster.start_member(primary)?;
        cluster.wait_served_after(view.epoch, HEALTH_TIMEOUT).await.map(drop)
    }

    /// Advances the slot while the cluster cannot log in. The source then skips those changes without an error.
    async fn skip_changes(&self) -> Result<()> {
        let app = self.cluster.application().database.clone();
        let slot = "FROM pg_replication_slots WHERE database = current_database()";
        let mut session = Connector::postgres(self.old.port(), &app).open().await?;
        let login = self.login;
        session.run(&format!("ALTER ROLE \"{login}\" NOLOGIN")).await?;
        let skip = format!("SELECT pg_replication_slot_advance(slot_name, pg_current_wal_lsn()) {slot}");
        wait_for("an inactive slot", async || {
            session.run(&format!("SELECT pg_terminate_backend(active_pid) {slot}")).await?;
            session.run("INSERT INTO moved VALUES (0, nextval('moved_id_seq')); DELETE FROM moved WHERE writer = 0").await?;
            session.run(&skip).await.map(|()| true)
        })
        .await?;
        session.run(&format!("ALTER ROLE \"{login}\" LOGIN")).await?;
        let cutover = regentctl(self.cluster, &["take-over", "--yes"])?;
        ensure!(!cutover.status.success(), "a cutover succeeded although the copy has a gap");
        Ok(())
    }
}
