//! A scene that is played on a cluster of each engine.

use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context as _, Result};
use regent_chaos::cluster::{Builder, Cluster, Source};
use regent_chaos::record::Record;
use regent_chaos::verdict::{Verdict, worst};
use regent_chaos::workload::{check_after_timeout, install_logging};
use regent_core::EngineKind;

use super::common;

/// Plays it on one engine after the other.
pub(crate) fn on_each_engine(name: &str, cluster: fn(EngineKind) -> Builder, scene: impl AsyncFn(&Cluster) -> Result<()>) {
    on(&common::engines(), name, cluster, scene);
}

/// Plays it on these engines. Where it fails, the ends of the logs are told. `REGENT_LIVE_KEEP` keeps the files.
pub(crate) fn on(
    engines: &[EngineKind],
    name: &str,
    cluster: fn(EngineKind) -> Builder,
    scene: impl AsyncFn(&Cluster) -> Result<()>,
) {
    let Some(_turn) = common::turn(name) else { return };
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().expect("a runtime");
    install_logging();
    for &engine in engines {
        if let Err(error) = Source::for_this_machine(engine) {
            regent_testkit::skip(format!("no server of {engine}: {error:#}"));
            continue;
        }
        let began = Instant::now();
        Verdict::of(runtime.block_on(play(cluster(engine), &scene)).context(engine)).assert_passed();
        common::say(&format!("{name} of {engine}: {:.0} s", began.elapsed().as_secs_f64()));
    }
}

/// Gives a scenario a record for its writers, and checks the primary for lost rows if the scenario times out.
#[allow(dead_code, reason = "not every scenario has writers")]
pub(crate) fn recorded(scenario: impl AsyncFn(&Cluster, Arc<Record>) -> Result<()>) -> impl AsyncFn(&Cluster) -> Result<()> {
    async move |cluster: &Cluster| {
        let record = Arc::new(Record::create(cluster.base().join("ack-record"))?);
        check_after_timeout(scenario(cluster, Arc::clone(&record)).await, cluster, &record).await
    }
}

async fn play(cluster: Builder, scene: &impl AsyncFn(&Cluster) -> Result<()>) -> Result<()> {
    let cluster = cluster.keep(std::env::var_os("REGENT_LIVE_KEEP").is_some()).start().await?;
    let outcome = scene(&cluster).await.inspect_err(|_| eprintln!("{}", cluster.tails(25)));
    let ended = cluster.shut_down().await;
    worst(outcome, ended)
}
