//! What happens to a cluster while it follows, and in the middle of its take-over.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use regent_core::view::ClusterView;

use super::super::move_in::{Options, WHOLE, Writers, regentctl};
use super::super::snapshot::Way;
use super::{Scene, until};
use crate::cluster::Part;

#[derive(Clone, Copy, Debug)]
enum Fault {
    PrimaryKilled,
    PrimaryKilledTwice,
    PrimaryFrozen,
    PrimaryLostAheadOfItsReplicas,
    OldServerKilled,
    ColumnAdded,
    SlotReadByAnother,
    TransactionPrepared,
    PrimaryKilledWhileClosed,
    AgentFrozenWhileClosed,
}

const FAULTS: [Fault; 10] = [
    Fault::PrimaryLostAheadOfItsReplicas,
    Fault::PrimaryKilled,
    Fault::PrimaryKilledWhileClosed,
    Fault::ColumnAdded,
    Fault::TransactionPrepared,
    Fault::OldServerKilled,
    Fault::SlotReadByAnother,
    Fault::PrimaryKilledTwice,
    Fault::AgentFrozenWhileClosed,
    Fault::PrimaryFrozen,
];

// === impl Scene ===

impl Scene<'_> {
    /// In turns, from where the seed says. After each the old server takes writes, and the cluster follows.
    pub(super) async fn faults(&mut self, options: &Options, writers: &Writers) -> Result<()> {
        let mut random = StdRng::seed_from_u64(options.seed);
        let all = FAULTS.iter().cycle().skip(random.random_range(0..FAULTS.len()));
        // Only a superuser can hold a take-over up.
        let can = |fault: &&Fault| {
            !options.managed || !matches!(fault, Fault::PrimaryKilledWhileClosed | Fault::AgentFrozenWhileClosed)
        };
        for (round, fault) in (1..=options.rounds).zip(all.filter(can)) {
            let view = self.cluster.wait_healthy(WHOLE).await?;
            let before = self.copies().await?;
            self.inflict(*fault, &view, Duration::from_millis(random.random_range(0..300)))
                .await
                .with_context(|| format!("{fault:?}"))?;
            writers.go_on().await.with_context(|| format!("after {fault:?}"))?;
            let follows = self.follows().await.with_context(|| format!("after {fault:?}"))?;
            let is_copied_anew = matches!(fault, Fault::ColumnAdded | Fault::SlotReadByAnother);
            ensure!((self.copies().await? != before) == is_copied_anew, "after {fault:?}, copied anew: {}", !is_copied_anew);
            self.see_all_rows().await.with_context(|| format!("after {fault:?}"))?;
            self.say(&format!("{round}: {fault:?}; {follows}"));
        }
        Ok(())
    }

    async fn inflict(&mut self, fault: Fault, view: &ClusterView, moment: Duration) -> Result<()> {
        let (cluster, primary) = (self.cluster, view.primary.context("no primary")?);
        match fault {
            Fault::PrimaryKilled => drop(cluster.kill_server(primary)?),
            Fault::PrimaryKilledTwice => {
                cluster.kill_server(primary)?;
                let next = cluster.wait_served_after(view.epoch, WHOLE).await?;
                tokio::time::sleep(moment).await;
                cluster.kill_server(next.primary.context("no primary")?)?;
                return cluster.wait_served_after(next.epoch, WHOLE).await.map(drop);
            }
            Fault::PrimaryFrozen => drop(cluster.freeze(primary, Part::Server)?),
            Fault::PrimaryLostAheadOfItsReplicas => return self.lose_the_last_rows(view).await,
            Fault::OldServerKilled => return self.restart_old().await,
            Fault::ColumnAdded => {
                return self
                    .there("shop", &format!("ALTER TABLE log ADD c{} int DEFAULT 1", self.began.elapsed().as_millis()))
                    .await
                    .map(drop);
            }
            Fault::SlotReadByAnother => return self.skip_changes().await,
            Fault::TransactionPrepared => return self.refuse_prepared().await,
            Fault::PrimaryKilledWhileClosed => self.while_closed(|| cluster.kill_server(primary).map(drop)).await?,
            Fault::AgentFrozenWhileClosed => {
                self.while_closed(|| cluster.freeze(primary, Part::Agent).map(drop)).await?;
                cluster.wait_served_after(view.epoch, WHOLE).await?;
                cluster.thaw(primary, Part::Agent)?;
            }
        }
        cluster.wait_served_after(view.epoch, WHOLE).await.map(drop)
    }

    /// Each copy has a subscription of its own.
    async fn copies(&self) -> Result<Vec<String>> {
        Way::postgres_as(self.router(), "shop", self.login).texts("SELECT oid::text FROM pg_subscription ORDER BY oid").await
    }

    /// A later copy would hide a gap.
    async fn see_all_rows(&self) -> Result<()> {
        let [there, here] = [self.old.port()?, self.router()].map(|port| Way::application(self.cluster, port));
        let count =
            format!("SELECT count(*) FROM moved WHERE id <= {}", there.texts("SELECT max(id) FROM moved").await?.concat());
        until("the old server's rows, or some are lost", async || Ok(here.texts(&count).await? == there.texts(&count).await?))
            .await
    }

    /// The primary has confirmed to the old server what no replica ever gets.
    async fn lose_the_last_rows(&self, view: &ClusterView) -> Result<()> {
        let (cluster, primary) = (self.cluster, view.primary.context("no primary")?);
        let replicas: Vec<_> = cluster.databases().map(|member| member.id).filter(|id| *id != primary).collect();
        replicas.iter().try_for_each(|id| cluster.freeze(*id, Part::Server).map(drop))?;
        let app = &cluster.application().database;
        let now = self.there(app, "SELECT pg_current_wal_lsn() + 4096").await?.concat();
        let confirmed =
            format!("SELECT 1 FROM pg_replication_slots WHERE database = current_database() AND confirmed_flush_lsn > '{now}'");
        until("a confirmation", async || Ok(!self.there(app, &confirmed).await?.is_empty())).await?;
        cluster.stop_member(primary)?;
        replicas.iter().try_for_each(|id| cluster.kill_server(*id).map(drop))?;
        // Unless it had found itself alone by then, and is waited for.
        let _another = cluster.wait_served_after(view.epoch, cluster.settings().quorum_timeout() * 2).await;
        cluster.start_member(primary)?;
        cluster.wait_served_after(view.epoch, WHOLE).await.map(drop)
    }

    /// Somebody takes from the slot while the cluster cannot: the old server passes over that without a word.
    async fn skip_changes(&self) -> Result<()> {
        let app = self.cluster.application().database.clone();
        let slot = "FROM pg_replication_slots WHERE database = current_database()";
        let mut session = Way::postgres(self.old.port()?, &app).open().await?;
        let login = self.login;
        session.run(&format!("ALTER ROLE \"{login}\" NOLOGIN")).await?;
        let skip = format!("SELECT pg_replication_slot_advance(slot_name, pg_current_wal_lsn()) {slot}");
        until("a slot that nobody reads", async || {
            session.run(&format!("SELECT pg_terminate_backend(active_pid) {slot}")).await?;
            session.run("INSERT INTO moved VALUES (0, nextval('moved_id_seq')); DELETE FROM moved WHERE writer = 0").await?;
            session.run(&skip).await.map(|()| true)
        })
        .await?;
        session.run(&format!("ALTER ROLE \"{login}\" LOGIN")).await?;
        let taken = regentctl(self.cluster, &["take-over", "--yes"])?;
        ensure!(!taken.status.success(), "a copy with a gap has taken over");
        Ok(())
    }
}
