//! Memory usage of the agent sidecars, as the kubelets report it.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result};
use serde_json::Value;

use super::testbed::{Pod, Testbed};

/// Name of the injected sidecar.
pub(super) const AGENT_CONTAINER: &str = "regent-agent";

/// The working set of each pod's agent in MiB. Needs permission to read node statistics.
pub(super) async fn agent_usage(testbed: &Testbed, pods: &[Pod]) -> Result<BTreeMap<String, f64>> {
    let mut usage = BTreeMap::new();
    let nodes: BTreeSet<&str> = pods.iter().map(|pod| pod.node.as_str()).filter(|node| !node.is_empty()).collect();
    for node in nodes {
        let text = testbed.kubectl.run(&["get", "--raw", &format!("/api/v1/nodes/{node}/proxy/stats/summary")]).await?;
        let summary: Value = serde_json::from_str(&text).with_context(|| format!("read the statistics of node {node}"))?;
        usage.extend(working_sets(&summary, testbed.kubectl.namespace(), pods));
    }
    Ok(usage)
}

fn working_sets(summary: &Value, namespace: &str, pods: &[Pod]) -> Vec<(String, f64)> {
    let entries = summary["pods"].as_array().into_iter().flatten();
    let usage = entries.filter_map(|entry| {
        let name = entry["podRef"]["name"].as_str()?;
        let known = entry["podRef"]["namespace"] == namespace && pods.iter().any(|pod| pod.name == name);
        let agent = entry["containers"].as_array()?.iter().find(|container| container["name"] == AGENT_CONTAINER)?;
        let bytes = agent["memory"]["workingSetBytes"].as_f64()?;
        known.then(|| (name.to_owned(), bytes / f64::from(1 << 20)))
    });
    usage.collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn memory_usage_includes_only_agent_containers_of_the_tested_pods() {
        let container = |name: &str, bytes: u64| json!({"name": name, "memory": {"workingSetBytes": bytes}});
        let summary = json!({"pods": [
            {"podRef": {"name": "db-0", "namespace": "shop"}, "containers": [container("database", 99), container(AGENT_CONTAINER, 3 << 20)]},
            {"podRef": {"name": "db-0", "namespace": "other"}, "containers": [container(AGENT_CONTAINER, 7 << 20)]},
            {"podRef": {"name": "web", "namespace": "shop"}, "containers": [container(AGENT_CONTAINER, 7 << 20)]},
        ]});
        let pods = [Pod { name: "db-0".into(), ..Pod::default() }];
        assert_eq!(working_sets(&summary, "shop", &pods), [("db-0".to_owned(), 3.0)]);
    }
}
