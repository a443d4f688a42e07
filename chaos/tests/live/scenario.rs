//! Runs a scenario on a cluster of each engine.

use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context as _, Result};
use regent_chaos::cluster::{Binaries, Builder, Cluster};
use regent_chaos::record::WriteLog;
use regent_chaos::verdict::{Verdict, worst_result};
use regent_chaos::workload::{check_after_timeout, install_logging};
use regent_core::EngineKind;

use super::common;

/// Runs the scenario on each selected engine in turn.
pub(crate) fn on_each_engine(name: &str, cluster: fn(EngineKind) -> Builder, scenario: impl AsyncFn(&Cluster) -> Result<()>) {
    on_engines(&common::engines(), name, cluster, scenario);
}

/// Runs the scenario on these engines and prints the log tails on failure. `REGENT_LIVE_KEEP` keeps the files.
pub(crate) fn on_engines(
    engines: &[EngineKind],
    name: &str,
    cluster: fn(EngineKind) -> Builder,
    scenario: impl AsyncFn(&Cluster) -> Result<()>,
) {
    let Some(_lock) = common::lock_and_build(name) else { return };
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().expect("a runtime");
    install_logging();
    for &engine in engines {
        if let Err(error) = Binaries::for_this_machine(engine) {
            regent_testkit::skip(format!("no server of {engine}: {error:#}"));
            continue;
        }
        let started = Instant::now();
        Verdict::of(runtime.block_on(run(cluster(engine), &scenario)).context(engine)).assert_passed();
        common::log(&format!("{name} of {engine}: {:.0} s", started.elapsed().as_secs_f64()));
    }
}

/// Gives a scenario a log for its clients' writes, and checks the primary for lost rows if the scenario times out.
pub(crate) fn with_write_log(
    scenario: impl AsyncFn(&Cluster, Arc<WriteLog>) -> Result<()>,
) -> impl AsyncFn(&Cluster) -> Result<()> {
    async move |cluster: &Cluster| {
        let write_log = Arc::new(WriteLog::create(cluster.base_dir().join("ack-record"))?);
        check_after_timeout(scenario(cluster, Arc::clone(&write_log)).await, cluster, &write_log).await
    }
}

async fn run(cluster: Builder, scenario: &impl AsyncFn(&Cluster) -> Result<()>) -> Result<()> {
    let cluster = cluster.keep_files(std::env::var_os("REGENT_LIVE_KEEP").is_some()).start().await?;
    let outcome = scenario(&cluster).await.inspect_err(|_| eprintln!("{}", cluster.log_tails(25)));
    let shutdown = cluster.shut_down().await;
    worst_result(outcome, shutdown)
}
