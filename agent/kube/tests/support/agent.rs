//! A member's publisher, driven by hand.

use std::sync::Arc;
use std::time::Duration;

use prometheus::Registry;
use regent_core::{Clocks, Epoch};
use regent_kube::{Access, Happening, KubeMetrics, Pod, Published, Publisher, PublisherOptions, Recorder, Repoint, Standing};
use regent_testkit::InTime as _;
use rustix::time::{ClockId, clock_gettime};
use tokio::sync::watch;

use super::{access, until};

/// The agent of one pod.
pub(crate) struct Agent {
    pub(crate) pod: Pod,
    standing: watch::Sender<Standing>,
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

/// Both clocks of the lease.
pub(crate) fn now() -> Clocks {
    let read = |clock| {
        let time = clock_gettime(clock);
        Duration::new(u64::try_from(time.tv_sec).unwrap_or(0), u32::try_from(time.tv_nsec).unwrap_or(0))
    };
    Clocks { boot: read(ClockId::Boottime), raw: read(ClockId::MonotonicRaw) }
}

// === impl Agent ===

impl Agent {
    pub(crate) fn start(config: &kube::Config, pod: Pod, repoint: Repoint) -> Self {
        let registry = Registry::new();
        let metrics = KubeMetrics::register(&registry).expect("registered");
        let recorder = Recorder::start(Arc::new(access(config)), pod.clone(), metrics.clone());
        let (standing, receiver) = watch::channel(Standing::Other);
        let options = PublisherOptions { cluster: "db".into(), pod: pod.clone(), repoint, port: 3306, clock: now };
        let service: Arc<Access> = Arc::new(access(config));
        let publisher = Publisher::start(options, service, &receiver, metrics, recorder.clone());
        Self { pod, standing, publisher, recorder, registry }
    }

    pub(crate) fn stands(&self, standing: Standing) {
        self.standing.send_replace(standing);
    }

    /// Writable in `epoch`, under a lease of `lease`.
    pub(crate) fn serves(&self, epoch: u64, lease: Duration) {
        let now = now();
        self.stands(Standing::Primary { epoch: Epoch(epoch), until: now.deadline(lease), since: now });
    }

    pub(crate) async fn published(&self, epoch: u64) -> Published {
        let mut published = self.publisher.published();
        let wanted = |now: &Option<Published>| now.is_some_and(|now| now.epoch == Epoch(epoch));
        let seen = tokio::time::timeout(super::LIMIT, published.wait_for(wanted)).await.in_time("published");
        seen.expect("the publisher runs").expect("an epoch")
    }

    pub(crate) fn record(&self, happening: Happening) {
        self.recorder.record(happening);
    }

    /// A figure: the sum over its series whose label is `label`, or over all.
    pub(crate) fn figure(&self, name: &str, label: Option<&str>) -> Option<f64> {
        let families = self.registry.gather();
        let family = families.iter().find(|family| family.name() == name)?;
        let labelled = |metric: &&prometheus::proto::Metric| {
            label.is_none_or(|label| metric.get_label().iter().any(|pair| pair.value() == label))
        };
        let values = family.get_metric().iter().filter(labelled);
        Some(values.map(|metric| metric.get_counter().get_value() + metric.get_gauge().get_value()).sum())
    }

    pub(crate) async fn figure_reaches(&self, name: &str, label: Option<&str>, least: f64) {
        let what = format!("{name} {label:?} of at least {least}");
        until(&what, || async { self.figure(name, label).filter(|value| *value >= least) }).await;
    }
}
