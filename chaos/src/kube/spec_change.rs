//! Changes the spec of a `Database` under write load, and waits for the change to take effect.

use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, Result};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::Fault;
use super::testbed::Testbed;
use crate::ensure_in_time;

/// Time for a change to take effect. It may replace every pod, and replicas return one at a time.
const TIMEOUT: Duration = Duration::from_secs(900);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Version suffix of a fake patch release, which is the same image under another tag.
const PATCH_SUFFIX: &str = ".99";

/// Patches to a `Database`'s spec. `undo` reverts them, and is `None` if they need no reverting.
pub(super) struct SpecChange {
    /// Applied in order, each with the status message to wait for. An empty message waits for the `Settled` condition.
    patches: Vec<(Value, &'static str)>,
    undo: Option<Value>,
}

impl SpecChange {
    /// The change that `fault` makes to the current spec. `None` if the fault is not a spec change.
    pub(super) async fn for_fault(fault: Fault, testbed: &Testbed) -> Result<Option<Self>> {
        if !Fault::SPEC_CHANGES.contains(&fault) {
            return Ok(None);
        }
        let object = testbed.kubectl.get(&["database", &testbed.cluster]).await.context("find the Database")?;
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs();
        Ok(Some(Self::plan(fault, &object, now / 3600 % 24)))
    }

    /// Builds the patches for `fault` from the `Database` in `object`. `hour` is the current hour in UTC, and is used to choose a
    /// maintenance window that has not begun.
    fn plan(fault: Fault, object: &Value, hour: u64) -> Self {
        let spec = &object["spec"];
        let single = |patch: Value| Self { patches: vec![(patch, "")], undo: None };
        // These parameters need a restart.
        let parameter = if spec["engine"] == "postgres" { "max_connections" } else { "back_log" };
        let current = spec["settings"][parameter].as_str().and_then(|value| value.parse::<u32>().ok()).unwrap_or(200);
        let parameters = json!({ parameter: (current + 10).to_string() });
        match fault {
            Fault::MoreMembers => {
                let members = spec["members"].as_u64().unwrap_or(3);
                Self { undo: Some(json!({ "members": members })), ..single(json!({ "members": members + 1 })) }
            }
            Fault::StopAndStart => Self { undo: Some(json!({ "running": true })), ..single(json!({ "running": false })) },
            Fault::ChangeResources => {
                let (cpu, memory) = if spec["memory"] == "1100Mi" { ("500m", "1Gi") } else { ("400m", "1100Mi") };
                single(json!({ "cpu": cpu, "memory": memory }))
            }
            Fault::NewVersion => {
                let version = object["status"]["version"].as_str().unwrap_or_default();
                let other = version.strip_suffix(PATCH_SUFFIX).map_or_else(|| format!("{version}{PATCH_SUFFIX}"), str::to_owned);
                single(json!({ "version": other }))
            }
            Fault::RestartWindow => {
                let later = (hour + 6) % 24;
                let window = format!("{later:02}:00-{later:02}:30");
                let patches = vec![
                    (json!({ "settings": parameters, "restarts": window }), "waiting for the maintenance window"),
                    (json!({ "restarts": null }), ""),
                ];
                Self { patches, undo: None }
            }
            Fault::GrowVolumes => {
                let size = spec["storage"].as_str().unwrap_or("1Gi");
                let larger = size.strip_suffix("Gi").and_then(|size| size.parse::<u32>().ok()).map_or(20, |size| size + 1);
                let patches = vec![(json!({ "storage": format!("{larger}Gi") }), "make volume")];
                Self { patches, undo: Some(json!({ "storage": size })) }
            }
            _ => single(json!({ "settings": parameters })),
        }
    }

    /// Applies each patch, and waits until it takes effect or the status gives the expected reason why it cannot.
    pub(super) async fn apply(&self, testbed: &Testbed) -> Result<()> {
        for (patch, expected) in &self.patches {
            patch_spec(testbed, patch).await?;
            wait_status(testbed, expected).await?;
        }
        Ok(())
    }

    /// Applies the `undo` patch, but does not wait for it to take effect. The test round waits for healthy members afterwards.
    pub(super) async fn revert(&self, testbed: &Testbed) -> Result<()> {
        match &self.undo {
            Some(undo) => patch_spec(testbed, undo).await,
            None => Ok(()),
        }
    }
}

async fn patch_spec(testbed: &Testbed, spec: &Value) -> Result<()> {
    let patch = json!({ "spec": spec }).to_string();
    testbed.kubectl.run(&["patch", "database", &testbed.cluster, "--type=merge", "-p", &patch]).await.map(drop)
}

/// Waits until the status message contains `expected` or, if that is empty, until the `Database` is settled.
async fn wait_status(testbed: &Testbed, expected: &str) -> Result<()> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let message = match testbed.kubectl.get(&["database", &testbed.cluster]).await {
            Ok(object) if expected.is_empty() && is_settled(&object) => return Ok(()),
            Ok(object)
                if !expected.is_empty() && object["status"]["says"].as_str().is_some_and(|text| text.contains(expected)) =>
            {
                return Ok(());
            }
            Ok(object) => object["status"]["says"].as_str().unwrap_or_default().to_owned(),
            Err(error) => format!("{error:#}"),
        };
        ensure_in_time!(Instant::now() < deadline, "Database {} is not as wanted after {TIMEOUT:?}: {message}", testbed.cluster);
        sleep(POLL_INTERVAL).await;
    }
}

/// Whether the `Settled` condition is true for the newest generation of the spec.
fn is_settled(object: &Value) -> bool {
    let conditions = object["status"]["conditions"].as_array().into_iter().flatten();
    object["status"]["observedGeneration"] == object["metadata"]["generation"]
        && conditions.into_iter().any(|one| one["type"] == "Settled" && one["status"] == "True")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settled_condition_of_an_older_generation_is_ignored() {
        let settled = json!([{ "type": "Settled", "status": "True" }]);
        let object = |observed: u32| json!({ "metadata": { "generation": 2 }, "status": { "observedGeneration": observed, "conditions": settled } });
        assert_eq!([1, 2].map(|observed| is_settled(&object(observed))), [false, true]);
    }

    #[test]
    fn patch_differs_from_current_spec_and_undo_restores_it() {
        let spec = json!({ "members": 3, "storage": "1Gi", "memory": "1Gi", "settings": { "back_log": "210" } });
        let object = |version: &str| json!({ "spec": spec, "status": { "version": version } });
        let patch = |fault: Fault, version: &str| SpecChange::plan(fault, &object(version), 20).patches[0].0.clone();
        assert_eq!(patch(Fault::MoreMembers, ""), json!({ "members": 4 }));
        assert_eq!(SpecChange::plan(Fault::MoreMembers, &object(""), 0).undo, Some(json!({ "members": 3 })));
        assert_eq!(patch(Fault::ChangeSettings, ""), json!({ "settings": { "back_log": "220" } }));
        assert_eq!(patch(Fault::ChangeResources, ""), json!({ "cpu": "400m", "memory": "1100Mi" }));
        assert_eq!(
            [patch(Fault::NewVersion, "9.7"), patch(Fault::NewVersion, "9.7.99")],
            ["9.7.99", "9.7"].map(|to| json!({ "version": to }))
        );
        assert_eq!(patch(Fault::RestartWindow, "")["restarts"], "02:00-02:30");
        assert_eq!(patch(Fault::GrowVolumes, ""), json!({ "storage": "2Gi" }));
    }
}
