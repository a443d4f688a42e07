//! The JSON of the proxy's objects.
//!
//! Replacing a proxy pod ends its sessions, so the pod template uses no field that database maintenance changes.

use std::cmp::{max_by_key, min_by_key};

use serde_json::{Value, json};

use super::spec::ProxySpec;
use super::{LABEL, max_lag, name};
use crate::cluster::objects::{Kind, Object};
use crate::cluster::secrets::PROXY_TOKEN;
use crate::cluster::trust::CA_CERT;
use crate::database::connection::fingerprint;
use crate::database::kind::Database;
use crate::database::plan;
use crate::database::platform::metadata::add_to_pod;
use crate::database::template::{self, MANAGER, SPEC_HASH};
use crate::inject::{TLS_SECRET, escape_added, parse_millionths};
use crate::names;

const STATUS_PORT: u16 = 8009;
const CREDENTIALS_DIR: &str = "/etc/regent/proxy";
const NODE_TOPOLOGY_KEY: &str = "kubernetes.io/hostname";
/// A terminating proxy accepts connections for this long, until every node has removed it from the Service.
const PRE_STOP_SECONDS: u32 = 5;
/// Covers `PRE_STOP_SECONDS` and the proxy's drain timeout of 30 s.
const GRACE_SECONDS: u32 = 45;

/// The name and number of each port for clients.
fn client_ports(database: &Database) -> impl Iterator<Item = (&'static str, u16)> {
    [("db", database.spec.engine.port())].into_iter().chain(max_lag(database).map(|_| ("read-only", names::READ_ROUTER_PORT)))
}

/// Admits the same clients as the members' policy.
pub(super) fn network_policy(database: &Database) -> Object {
    let tcp = |port: u16| json!({ "protocol": "TCP", "port": port });
    let ports: Value = client_ports(database).map(|(_, port)| tcp(port)).collect();
    let ingress = json!([{ "from": [{ "podSelector": {} }], "ports": ports }, { "ports": [tcp(STATUS_PORT)] }]);
    let spec = json!({ "podSelector": selector(database), "policyTypes": ["Ingress"], "ingress": ingress });
    object(database, Kind::NetworkPolicy, &spec)
}

pub(in crate::database) fn service(database: &Database) -> Object {
    let port = |(name, port)| json!({ "name": name, "port": port, "targetPort": name, "protocol": "TCP" });
    let spec = json!({
        "selector": selector(database)["matchLabels"],
        "ports": client_ports(database).map(port).collect::<Value>(),
        // Pin each client to one proxy, because a cancel request must reach its session's proxy. One day is Kubernetes' maximum.
        "sessionAffinity": "ClientIP",
        "sessionAffinityConfig": { "clientIP": { "timeoutSeconds": 86_400 } },
    });
    object(database, Kind::Service, &spec)
}

pub(super) fn disruption_budget(database: &Database) -> Object {
    let spec = json!({ "maxUnavailable": 1, "unhealthyPodEvictionPolicy": "AlwaysAllow", "selector": selector(database) });
    object(database, Kind::PodDisruptionBudget, &spec)
}

pub(super) fn deployment(database: &Database, proxy: &ProxySpec, image: &str, is_ipv6: bool) -> Object {
    let mut pod = pod(database, proxy, &container(database, proxy, image, is_ipv6));
    escape_added(&mut pod, &Value::Null);
    let mut metadata = json!({ "labels": labels(database) });
    add_to_pod(database, &mut metadata);
    let spec = json!({
        "replicas": if database.spec.running { proxy.replicas } else { 0 },
        "revisionHistoryLimit": 3,
        "strategy": { "type": "RollingUpdate", "rollingUpdate": { "maxUnavailable": 0, "maxSurge": 1 } },
        "selector": selector(database),
        "template": { "metadata": metadata, "spec": pod },
    });
    object(database, Kind::Deployment, &spec)
}

fn pod(database: &Database, proxy: &ProxySpec, container: &Value) -> Value {
    let cluster = plan::name(database);
    let key_source = |key: &str| json!({ "name": format!("{cluster}-regent"), "items": [{ "key": key, "path": key }] });
    let mut sources = vec![json!({ "configMap": key_source(CA_CERT) }), json!({ "secret": key_source(PROXY_TOKEN) })];
    let items = ["tls.crt", "tls.key"].map(|key| json!({ "key": key, "path": key }));
    sources.extend(tls_secret(database).map(|name| json!({ "secret": { "name": name, "items": items } })));
    let pull_secrets = database.spec.pod.as_ref().and_then(|pod| pod.pointer("/spec/imagePullSecrets"));
    let spread =
        json!({ "weight": 100, "podAffinityTerm": { "topologyKey": NODE_TOPOLOGY_KEY, "labelSelector": selector(database) } });
    json!({
        "automountServiceAccountToken": false,
        // A Service named regent-proxy would inject environment variables that the proxy reads as options.
        "enableServiceLinks": false,
        "imagePullSecrets": pull_secrets.unwrap_or(&json!([])),
        "terminationGracePeriodSeconds": GRACE_SECONDS,
        "securityContext": { "runAsNonRoot": true, "seccompProfile": { "type": "RuntimeDefault" } },
        // Retry DNS queries quickly: a DNS server may be on the node that was lost with the primary.
        "dnsConfig": { "options": [{ "name": "timeout", "value": "1" }, { "name": "attempts", "value": "5" }] },
        "nodeSelector": proxy.node_selector,
        "tolerations": proxy.tolerations,
        "affinity": { "podAntiAffinity": { "preferredDuringSchedulingIgnoredDuringExecution": [spread] } },
        // Prefer nodes without members. Pod anti-affinity would also keep members away from the proxies' nodes, which could push
        // two members onto one node. `maxSkew: 2` gives this preference less weight than keeping the proxies apart.
        "topologySpreadConstraints": [{
            "maxSkew": 2, "topologyKey": NODE_TOPOLOGY_KEY, "whenUnsatisfiable": "ScheduleAnyway",
            "labelSelector": template::selector(cluster),
        }],
        "containers": [container],
        "volumes": [{ "name": "credentials", "projected": { "sources": sources } }],
    })
}

fn container(database: &Database, proxy: &ProxySpec, image: &str, is_ipv6: bool) -> Value {
    let probe = |path: &str, period: u32| {
        let request = json!({ "path": path, "port": "status" });
        json!({ "httpGet": request, "periodSeconds": period, "timeoutSeconds": 5, "failureThreshold": 6 })
    };
    let ports = client_ports(database).chain([("status", STATUS_PORT)]);
    json!({
        "name": "proxy",
        "image": image,
        "command": ["/regent", "proxy"],
        "args": arguments(database, proxy, is_ipv6),
        "ports": ports.map(|(name, port)| json!({ "name": name, "containerPort": port })).collect::<Value>(),
        "readinessProbe": probe("/readyz", 2),
        "livenessProbe": probe("/livez", 10),
        "lifecycle": { "preStop": { "sleep": { "seconds": PRE_STOP_SECONDS } } },
        "resources": resources(database, proxy),
        "securityContext": {
            "allowPrivilegeEscalation": false, "readOnlyRootFilesystem": true, "capabilities": { "drop": ["ALL"] },
        },
        "volumeMounts": [{ "name": "credentials", "mountPath": CREDENTIALS_DIR, "readOnly": true }],
        "terminationMessagePolicy": "FallbackToLogsOnError",
    })
}

/// A quota refuses a pod without the requests and limits that it counts. So each value has its own default, and the proxies get the
/// servers' CPU limit.
fn resources(database: &Database, proxy: &ProxySpec) -> Value {
    let containers = database.spec.pod.iter().filter_map(|pod| pod["spec"]["containers"].as_array()).flatten();
    let mut servers =
        containers.filter(|container| container["name"] == "database").map(|server| &server["resources"]["limits"]["cpu"]);
    let cpu_limit = servers.next_back().cloned().unwrap_or_default();
    let mut resources = proxy.resources.as_ref().map_or_else(|| json!({ "requests": {}, "limits": {} }), |given| json!(given));
    for (name, request, limit) in [("cpu", json!("100m"), cpu_limit), ("memory", json!("64Mi"), json!("1Gi"))] {
        let [own_request, own_limit] = ["requests", "limits"].map(|bound| resources[bound].get(name).cloned());
        // A default must not put the request above the limit.
        let default_limit = (!limit.is_null()).then(|| max_by_key(limit, json!(own_request), parse_millionths));
        let limit = own_limit.or(default_limit);
        let default_request = limit.iter().cloned().fold(request, |one, other| min_by_key(one, other, parse_millionths));
        resources["requests"][name] = own_request.unwrap_or(default_request);
        limit.into_iter().for_each(|limit| resources["limits"][name] = limit);
    }
    resources
}

fn arguments(database: &Database, proxy: &ProxySpec, is_ipv6: bool) -> Vec<String> {
    let (cluster, service) = (plan::name(database), name(database));
    let namespace = database.metadata.namespace.as_deref().unwrap_or_default();
    let any_address = if is_ipv6 { "[::]" } else { "0.0.0.0" };
    // Always list three agents, whatever the member count: the proxy learns the others from the first that answers.
    let agents = [0, 1, 2].map(|ordinal| format!("{cluster}-{ordinal}.{cluster}-peers.{namespace}.svc:{}", names::API_PORT));
    let hosts = ["", ".svc", ".svc.cluster.local"].map(|suffix| format!("{service}.{namespace}{suffix}"));
    let mut arguments = vec![
        format!("--listen={any_address}:{}", database.spec.engine.port()),
        format!("--status-listen={any_address}:{STATUS_PORT}"),
        format!("--agent={}", agents.join(",")),
        format!("--cacert={CREDENTIALS_DIR}/{CA_CERT}"),
        format!("--token-file={CREDENTIALS_DIR}/{PROXY_TOKEN}"),
    ];
    arguments.extend(match tls_secret(database) {
        Some(_) => vec![format!("--tls-cert={CREDENTIALS_DIR}/tls.crt"), format!("--tls-key={CREDENTIALS_DIR}/tls.key")],
        None => vec![format!("--tls-host={service},{}", hosts.join(","))],
    });
    if let Some(lag) = max_lag(database) {
        arguments.extend([format!("--read-only-listen={any_address}:{}", names::READ_ROUTER_PORT), format!("--max-lag={lag}")]);
    }
    arguments.push("--log-format=json".to_owned());
    arguments.extend(proxy.custom_settings.iter().map(|setting| format!("--custom-setting={setting}")));
    arguments
}

/// The Secret with the servers' certificate, which the proxies show too.
fn tls_secret(database: &Database) -> Option<&str> {
    database.spec.pod.as_ref()?["metadata"]["annotations"][TLS_SECRET].as_str()
}

fn selector(database: &Database) -> Value {
    json!({ "matchLabels": { LABEL: plan::name(database) } })
}

fn labels(database: &Database) -> Value {
    json!({ LABEL: plan::name(database), "app.kubernetes.io/name": "regent-proxy", names::MANAGED_BY: MANAGER })
}

fn object(database: &Database, kind: Kind, spec: &Value) -> Object {
    let name = name(database);
    let metadata = json!({
        "name": name, "namespace": database.metadata.namespace, "labels": labels(database),
        "annotations": { SPEC_HASH: fingerprint(&spec.to_string()) }, "ownerReferences": [template::owner(database)],
    });
    let body = json!({ "apiVersion": kind.api_version(), "kind": kind.as_str(), "metadata": metadata, "spec": spec });
    Object { kind, name, body }
}
