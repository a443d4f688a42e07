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
    /// Injects the faults in turn; the seed selects the first. After each, the source must accept writes and the cluster must
    /// catch up.
    pub(super) async fn run_faults(&mut self, options: &Options, writers: &Writers) -> Result<()> {
        let mut random = StdRng::seed_from_u64(options.seed);
        let faults = FAULTS.iter().cycle().skip(random.random_range(0..FAULTS.len()));
        // Pausing a cutover needs a superuser, so skip the mid-cutover faults for a managed source.
        let applies =
            |fault: &&Fault| !options.managed || !matches!(fault, Fault::PrimaryKilledInCutover | Fault::AgentFrozenInCutover);
        for (round, fault) in (1..=options.rounds).zip(faults.filter(applies)) {
            let view = self.cluster.wait_healthy(HEALTH_TIMEOUT).await?;
            let before = self.subscription_oids().await?;
            self.inject(*fault, &view, Duration::from_millis(random.random_range(0..300)))
                .await
                .with_context(|| format!("{fault:?}"))?;
            writers.wait_progress().await.with_context(|| format!("after {fault:?}"))?;
            let lag = self.wait_caught_up().await.with_context(|| format!("after {fault:?}"))?;
            let recopies = matches!(fault, Fault::ColumnAdded | Fault::SlotAdvanced);
            ensure!((self.subscription_oids().await? != before) == recopies, "after {fault:?}, recloned: {}", !recopies);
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
                let next = cluster.wait_primary_after(view.epoch, HEALTH_TIMEOUT).await?;
                tokio::time::sleep(delay).await;
                cluster.kill_server(next.primary.context("no primary")?)?;
                return cluster.wait_primary_after(next.epoch, HEALTH_TIMEOUT).await.map(drop);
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
            Fault::SlotAdvanced => return self.advance_source_slot().await,
            Fault::TransactionPrepared => return self.check_prepared_transaction().await,
            Fault::PrimaryKilledInCutover => self.inject_during_cutover(|| cluster.kill_server(primary).map(drop)).await?,
            Fault::AgentFrozenInCutover => {
                self.inject_during_cutover(|| cluster.freeze(primary, Component::Agent).map(drop)).await?;
                cluster.wait_primary_after(view.epoch, HEALTH_TIMEOUT).await?;
                cluster.thaw(primary, Component::Agent)?;
            }
        }
        cluster.wait_primary_after(view.epoch, HEALTH_TIMEOUT).await.map(drop)
    }

    /// The OIDs of the cluster's subscriptions. A change means that the data were copied again.
    async fn subscription_oids(&self) -> Result<Vec<String>> {
        Connector::postgres_as(self.router_port(), "shop", self.source_user)
            .query("SELECT oid::text FROM pg_subscription ORDER BY oid")
            .await
    }

    /// Waits until the cluster has all of the source's rows. Call it after each fault: a later full copy would hide a loss.
    async fn check_all_rows(&self) -> Result<()> {
        let [source, target] = [self.source.port(), self.router_port()].map(|port| Connector::application(self.cluster, port));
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
        let replicas: Vec<_> = cluster.database_members().map(|member| member.id).filter(|id| *id != primary).collect();
        replicas.iter().try_for_each(|id| cluster.freeze(*id, Component::Server).map(drop))?;
        let app = &cluster.app_account().database;
        let lsn = self.query_source(app, "SELECT pg_current_wal_lsn() + 4096").await?.concat();
        let confirmed =
            format!("SELECT 1 FROM pg_replication_slots WHERE database = current_database() AND confirmed_flush_lsn > '{lsn}'");
        wait_for("a confirmation", async || Ok(!self.query_source(app, &confirmed).await?.is_empty())).await?;
        cluster.stop_member(primary)?;
        replicas.iter().try_for_each(|id| cluster.kill_server(*id).map(drop))?;
        // Ignore a timeout: if the primary had fallen back to asynchronous commits, the cluster waits for it and does not fail
        // over.
        let _maybe_failover = cluster.wait_primary_after(view.epoch, cluster.settings().quorum_timeout() * 2).await;
        cluster.start_member(primary)?;
        cluster.wait_primary_after(view.epoch, HEALTH_TIMEOUT).await.map(drop)
    }

    /// Advances the source's replication slot while the cluster cannot log in. The source then skips those changes without an
    /// error.
    async fn advance_source_slot(&self) -> Result<()> {
        let app = self.cluster.app_account().database.clone();
        let slot = "FROM pg_replication_slots WHERE database = current_database()";
        let mut session = Connector::postgres(self.source.port(), &app).connect().await?;
        let login = self.source_user;
        session.execute(&format!("ALTER ROLE \"{login}\" NOLOGIN")).await?;
        let skip = format!("SELECT pg_replication_slot_advance(slot_name, pg_current_wal_lsn()) {slot}");
        wait_for("an inactive slot", async || {
            session.execute(&format!("SELECT pg_terminate_backend(active_pid) {slot}")).await?;
            session.execute("INSERT INTO moved VALUES (0, nextval('moved_id_seq')); DELETE FROM moved WHERE writer = 0").await?;
            session.execute(&skip).await.map(|()| true)
        })
        .await?;
        session.execute(&format!("ALTER ROLE \"{login}\" LOGIN")).await?;
        let cutover = regentctl(self.cluster, &["take-over", "--yes"])?;
        ensure!(!cutover.status.success(), "a cutover succeeded although the copy has a gap");
        Ok(())
    }
}
