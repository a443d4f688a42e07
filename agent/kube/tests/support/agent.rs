//! Runs a member's publisher, which points the primary Service to its pod, under the test's control.

use std::sync::Arc;
use std::time::Duration;

use prometheus::Registry;
use regent_core::{Clocks, Epoch};
use regent_kube::{
    KubeClient, KubeMetrics, Pod, PodEvent, PublishState, Published, Publisher, PublisherOptions, Recorder, Repoint,
};
use regent_testkit::InTime as _;
use rustix::time::{ClockId, clock_gettime};
use tokio::sync::watch;

use super::{kube_client, wait_for};

/// The agent of one pod.
pub(crate) struct Agent {
    pub(crate) pod: Pod,
    state: watch::Sender<PublishState>,
    publisher: Publisher,
    pub(crate) recorder: Recorder,
    registry: Registry,
}

/// Pod `db-N` of a namespace.
pub(crate) fn pod(namespace: &str, number: u8) -> Pod {
    let addresses = vec![format!("10.0.0.{}", number + 1).parse().expect("an address")];
    Pod {
        name: format!("db-{number}"),
        namespace: namespace.to_owned(),
        uid: format!("uid-{number}"),
        node: "n1".into(),
        addresses,
    }
}

/// Reads `CLOCK_BOOTTIME` and `CLOCK_MONOTONIC_RAW`, which time the lease.
pub(crate) fn now() -> Clocks {
    let read = |clock| {
        let time = clock_gettime(clock);
        Duration::new(u64::try_from(time.tv_sec).unwrap_or(0), u32::try_from(time.tv_nsec).unwrap_or(0))
    };
    Clocks { boot: read(ClockId::Boottime), raw: read(ClockId::MonotonicRaw) }
}

impl Agent {
    pub(crate) fn start(config: &kube::Config, pod: Pod, repoint: Repoint) -> Self {
        let registry = Registry::new();
        let metrics = KubeMetrics::register(&registry).expect("registered");
        let recorder = Recorder::start(Arc::new(kube_client(config)), pod.clone(), metrics.clone());
        let (state, receiver) = watch::channel(PublishState::Other);
        let options = PublisherOptions { cluster: "db".into(), pod: pod.clone(), repoint, port: 3306, clock: now };
        let client: Arc<KubeClient> = Arc::new(kube_client(config));
        let publisher = Publisher::start(options, client, &receiver, metrics, recorder.clone());
        Self { pod, state, publisher, recorder, registry }
    }

    pub(crate) fn set_state(&self, state: PublishState) {
        self.state.send_replace(state);
    }

    /// Marks the member writable in `epoch`, with a lease of this duration.
    pub(crate) fn promote(&self, epoch: u64, lease: Duration) {
        let now = now();
        self.set_state(PublishState::Primary { epoch: Epoch(epoch), until: now.deadline(lease), since: now });
    }

    pub(crate) async fn wait_published(&self, epoch: u64) -> Published {
        let mut published = self.publisher.published();
        let has_epoch = |value: &Option<Published>| value.is_some_and(|value| value.epoch == Epoch(epoch));
        let result = tokio::time::timeout(super::TIMEOUT, published.wait_for(has_epoch)).await.in_time("published");
        result.expect("the publisher runs").expect("an epoch")
    }

    pub(crate) fn record(&self, event: PodEvent) {
        self.recorder.record(event);
    }

    /// Sums the metric's series that have the value `label`, or all of them.
    pub(crate) fn metric(&self, name: &str, label: Option<&str>) -> Option<f64> {
        let families = self.registry.gather();
        let family = families.iter().find(|family| family.name() == name)?;
        let labelled = |metric: &&prometheus::proto::Metric| {
            label.is_none_or(|label| metric.get_label().iter().any(|pair| pair.value() == label))
        };
        let values = family.get_metric().iter().filter(labelled);
        Some(values.map(|metric| metric.get_counter().get_value() + metric.get_gauge().get_value()).sum())
    }

    pub(crate) async fn wait_metric(&self, name: &str, label: Option<&str>, minimum: f64) {
        let condition = format!("{name} {label:?} of at least {minimum}");
        wait_for(&condition, || async { self.metric(name, label).filter(|value| *value >= minimum) }).await;
    }
}
