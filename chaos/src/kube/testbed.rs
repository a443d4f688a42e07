//! The StatefulSet under test: its pods, their agents' views, and its client addresses.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail};
use futures_util::future::join_all;
use regent_core::settings::InitialSettings;
use regent_core::view::ClusterView;
use regent_core::{EngineKind, MemberId, Settings};
use serde_json::Value;
use tokio::time::{sleep, timeout};

use super::Options;
use super::kubectl::Kubectl;
use super::login::Login;
use super::proxy::Proxy;
use crate::cluster::{http_get, view_problem};
use crate::ensure_in_time;
use crate::workload::{IdentifyBy, Target, Targets};

/// Port of the agents' API in every pod.
const API_PORT: u16 = 8008;
const AGENT_TIMEOUT: Duration = Duration::from_millis(500);
const AGENT_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Pods are polled less often than agents, because each poll costs the API server a request.
const POD_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Largest reported lag of a healthy replica: one second of writes.
const MAX_LAG_WRITES: u64 = 500;

/// One pod of the StatefulSet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Pod {
    pub(super) name: String,
    pub(super) uid: String,
    pub(super) node: String,
    pub(super) address: Option<IpAddr>,
    pub(super) ready: bool,
    /// Total restarts of all its containers.
    pub(super) restarts: u64,
}

/// The StatefulSet under test.
pub(super) struct Testbed {
    pub(super) kubectl: Kubectl,
    proxy: Proxy,
    pub(super) engine: EngineKind,
    pub(super) cluster: String,
    replicas: usize,
    pub(super) settings: Settings,
    /// The primary's Service.
    pub(super) service: SocketAddr,
    /// Name of the database's container.
    pub(super) container: String,
    user: String,
    password: String,
    database: String,
}

impl Pod {
    fn from_json(object: &Value) -> Self {
        let text = |path: &str| object.pointer(path).and_then(Value::as_str).unwrap_or_default().to_owned();
        let conditions = object.pointer("/status/conditions").and_then(Value::as_array);
        let ready = conditions.is_some_and(|all| all.iter().any(|one| one["type"] == "Ready" && one["status"] == "True"));
        let statuses = ["/status/initContainerStatuses", "/status/containerStatuses"];
        let statuses = statuses.iter().filter_map(|path| object.pointer(path)?.as_array()).flatten();
        let restarts = statuses.filter_map(|status| status["restartCount"].as_u64()).sum();
        let is_terminating = object.pointer("/metadata/deletionTimestamp").is_some();
        Self {
            name: text("/metadata/name"),
            uid: text("/metadata/uid"),
            node: text("/spec/nodeName"),
            address: text("/status/podIP").parse().ok(),
            ready: ready && !is_terminating,
            restarts,
        }
    }
}

impl Testbed {
    /// Finds the StatefulSet, and reads the properties that stay constant during a run.
    pub(super) async fn find(kubectl: Kubectl, options: &Options) -> Result<Self> {
        let cluster = &options.cluster;
        let set = kubectl.get(&["statefulset", cluster]).await.context("find the StatefulSet")?;
        let replicas = set["spec"]["replicas"].as_u64().context("read its replicas")?;
        let annotation = set.pointer("/spec/template/metadata/annotations/regent.dev~1settings").and_then(Value::as_str);
        let configured: InitialSettings =
            serde_json::from_str(annotation.unwrap_or("{}")).context("read the annotation regent.dev/settings")?;
        let settings = configured.at_bootstrap(options.engine);
        let service = kubectl.get(&["service", &format!("{cluster}-primary")]).await.context("find the primary's Service")?;
        let address: IpAddr = service["spec"]["clusterIP"].as_str().unwrap_or_default().parse().context("read its ClusterIP")?;
        let port = service["spec"]["ports"][0]["port"].as_u64().and_then(|port| u16::try_from(port).ok());
        let Login { user, password, database } = Login::find(&kubectl, &set, options).await?;
        let annotated = set.pointer("/spec/template/metadata/annotations/regent.dev~1container");
        let first = set.pointer("/spec/template/spec/containers/0/name");
        let container = annotated.or(first).and_then(Value::as_str).context("find the database's container")?.to_owned();
        Ok(Self {
            proxy: Proxy::start()?,
            kubectl,
            container,
            engine: options.engine,
            cluster: cluster.clone(),
            replicas: usize::try_from(replicas)?,
            settings,
            service: SocketAddr::new(address, port.context("read its port")?),
            user,
            password,
            database,
        })
    }

    pub(super) fn replicas(&self) -> usize {
        self.replicas
    }

    pub(super) async fn pods(&self) -> Result<Vec<Pod>> {
        let (namespace, cluster) = (self.kubectl.namespace(), &self.cluster);
        let path = format!("/api/v1/namespaces/{namespace}/pods?labelSelector=regent.dev%2Fcluster%3D{cluster}");
        let list = self.proxy.get(&path).await?;
        Ok(list["items"].as_array().into_iter().flatten().map(Pod::from_json).collect())
    }

    /// The newest cluster view among these pods' agents. The Raft leader's view is preferred, because only the leader receives
    /// the status reports of all members.
    pub(super) async fn view(&self, pods: &[Pod]) -> Result<ClusterView> {
        let fetch = |pod: &Pod, address: IpAddr| {
            let name = pod.name.clone();
            async move {
                let (status, body) = timeout(AGENT_TIMEOUT, http_get(SocketAddr::new(address, API_PORT), "/cluster")).await??;
                if status != 200 {
                    bail!("the agent at {address} answers {status}");
                }
                anyhow::Ok((name, serde_json::from_slice::<ClusterView>(&body)?))
            }
        };
        let replies = join_all(pods.iter().filter_map(|pod| Some(fetch(pod, pod.address?)))).await;
        newest_view(replies.into_iter().filter_map(Result::ok).collect()).ok_or_else(|| anyhow!("no agent answers"))
    }

    /// Waits until `problem` returns `None` for the agents' view. It does not use the Kubernetes API.
    pub(super) async fn wait_view(
        &self,
        pods: &[Pod],
        (what, deadline): (&str, Duration),
        problem: impl Fn(&ClusterView) -> Option<String>,
    ) -> Result<ClusterView> {
        let until = Instant::now() + deadline;
        loop {
            let last = match self.view(pods).await {
                Ok(view) => match problem(&view) {
                    None => return Ok(view),
                    Some(reason) => format!("{reason}; {}", view.status),
                },
                Err(error) => format!("{error:#}"),
            };
            ensure_in_time!(Instant::now() < until, "timed out after {deadline:?} waiting for {what}: {last}");
            sleep(AGENT_POLL_INTERVAL).await;
        }
    }

    /// Waits until all pods are ready, `problem` returns `None` for them, and all members are healthy.
    pub(super) async fn wait_healthy(
        &self,
        deadline: Duration,
        problem: impl Fn(&[Pod]) -> Option<String>,
    ) -> Result<(Vec<Pod>, ClusterView)> {
        let until = Instant::now() + deadline;
        loop {
            let fetch = async {
                let pods = self.pods().await?;
                let view = self.view(&pods).await?;
                anyhow::Ok((pods, view))
            };
            let last = match fetch.await {
                Ok((pods, view)) => match problem(&pods).or_else(|| self.health_problem(&pods, &view)) {
                    None => return Ok((pods, view)),
                    Some(reason) => format!("{reason}; {}", view.status),
                },
                Err(error) => format!("{error:#}"),
            };
            ensure_in_time!(Instant::now() < until, "timed out after {deadline:?} waiting for health: {last}");
            sleep(POD_POLL_INTERVAL).await;
        }
    }

    fn health_problem(&self, pods: &[Pod], view: &ClusterView) -> Option<String> {
        let ready = pods.iter().filter(|pod| pod.ready).count();
        if ready < self.replicas || view.members.len() != self.replicas {
            let members = view.members.len();
            return Some(format!("{ready} of {} pods are ready, the cluster has {members} members", self.replicas));
        }
        // Wait until a surplus pod is deleted, or the next round would expect it to come back.
        if let Some(surplus) = pods.get(self.replicas) {
            return Some(format!("{} is still there", surplus.name));
        }
        // A member that has just rejoined has the right role, but may still be catching up.
        if let Some(lagging) =
            view.members.iter().find(|member| member.lag.is_some_and(|lag| lag > MAX_LAG_WRITES * self.lag_per_write()))
        {
            return Some(format!("{} lacks {} of the primary's history", lagging.name, lagging.lag.unwrap_or(0)));
        }
        let expected: Vec<(MemberId, bool)> = view.members.iter().map(|member| (member.id, false)).collect();
        view_problem(view, self.engine, self.settings.durability, &expected)
    }

    /// Approximate lag that one write adds, in transactions or bytes of WAL.
    fn lag_per_write(&self) -> u64 {
        if self.engine == EngineKind::Postgres { 256 } else { 1 }
    }

    /// Connection targets that contain only the Service, for use before the members are known.
    pub(super) fn service_targets(&self) -> Targets {
        self.targets_with_login(vec![Target { member: 0, router: self.service, database: self.service }])
    }

    /// Connection targets for all members. Each has the Service as its router address, and the pod as its database address.
    pub(super) fn targets(&self, pods: &[Pod], view: &ClusterView) -> Targets {
        let addresses: BTreeMap<&str, IpAddr> = pods.iter().filter_map(|pod| Some((pod.name.as_str(), pod.address?))).collect();
        let target = |member: &regent_core::view::MemberView| {
            let database = SocketAddr::new(*addresses.get(member.name.as_str())?, self.service.port());
            Some(Target { member: member.id.0, router: self.service, database })
        };
        self.targets_with_login(view.members.iter().filter_map(target).collect())
    }

    fn targets_with_login(&self, members: Vec<Target>) -> Targets {
        Targets {
            engine: self.engine,
            user: self.user.clone(),
            password: self.password.clone(),
            database: self.database.clone(),
            members,
            identify_by: IdentifyBy::Address,
        }
    }
}

/// Whether the pod was recreated or one of its containers restarted since `old`.
pub(super) fn has_restarted(old: &Pod, now: &[Pod]) -> bool {
    now.iter().any(|pod| pod.name == old.name && (pod.uid != old.uid || pod.restarts > old.restarts))
}

/// Picks the newest view from pairs of member name and view. The Raft leader's wins a tie.
fn newest_view(views: Vec<(String, ClusterView)>) -> Option<ClusterView> {
    let rank = |(name, view): &(String, ClusterView)| {
        let is_leader = view.members.iter().any(|member| member.name == *name && Some(member.id) == view.leader);
        (view.generation, view.epoch.0, is_leader)
    };
    views.into_iter().max_by_key(rank).map(|(_, view)| view)
}

#[cfg(test)]
mod tests {
    use regent_core::Epoch;
    use regent_core::view::MemberView;

    use super::*;

    fn view(epoch: u64, status: &str) -> ClusterView {
        let member = |id: u64| MemberView { id: MemberId(id), name: format!("db-{id}"), ..MemberView::default() };
        ClusterView {
            epoch: Epoch(epoch),
            leader: Some(MemberId(1)),
            members: vec![member(1), member(2)],
            status: status.into(),
            ..ClusterView::default()
        }
    }

    #[test]
    fn raft_leaders_view_is_preferred_unless_a_followers_is_newer() {
        let views = |second| vec![("db-1".to_owned(), view(4, "of the leader")), ("db-2".to_owned(), second)];
        assert_eq!(newest_view(views(view(4, "of a follower"))).map(|view| view.status), Some("of the leader".into()));
        assert_eq!(newest_view(views(view(5, "newer"))).map(|view| view.status), Some("newer".into()));
        assert_eq!(newest_view(Vec::new()), None);
    }

    #[test]
    fn terminating_pod_is_not_ready_and_restarts_are_summed() {
        let mut object = serde_json::json!({
            "metadata": {"name": "db-0", "uid": "u"}, "spec": {"nodeName": "n1"},
            "status": {
                "podIP": "198.18.8.3", "conditions": [{"type": "Ready", "status": "True"}],
                "initContainerStatuses": [{"restartCount": 2}], "containerStatuses": [{"restartCount": 1}],
            },
        });
        let pod = Pod::from_json(&object);
        assert!(pod.ready && pod.restarts == 3, "{pod:?}");
        object["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
        assert!(!Pod::from_json(&object).ready);
    }
}
