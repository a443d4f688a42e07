//! Changes of an object of kind `Database`, while its clients write: what people ask for, and until it is so.

use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, Result};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::Fault;
use super::setting::Setting;
use crate::ensure_in_time;

/// Longest time until a wish is fulfilled: every pod is replaced, and copies come back one by one.
const PATIENCE: Duration = Duration::from_secs(900);
/// Pause between two looks.
const POLL: Duration = Duration::from_millis(500);
/// The setting that is changed: each of the servers has it, and reads it at its start only.
const SETTING: &str = "max_connections";

/// What a patch release ends in that is the same server by another name.
const PATCH: &str = ".99";

/// What is asked for, and what leads back; `None` where it may stay.
pub(super) struct Wish {
    /// One after the other, each with what the Database says when it goes on; empty: that all is so.
    changes: Vec<(Value, &'static str)>,
    back: Option<Value>,
}

// === impl Wish ===

impl Wish {
    /// What `fault` asks of the database as it is now; `None` for what is no change of one.
    pub(super) async fn of(fault: Fault, setting: &Setting) -> Result<Option<Self>> {
        if !Fault::WISHES.contains(&fault) {
            return Ok(None);
        }
        let object = setting.kubectl.get(&["database", &setting.cluster]).await.context("find the Database")?;
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs();
        Ok(Some(Self::on(fault, &object, now / 3600 % 24)))
    }

    /// `hour`: of the day, UTC.
    fn on(fault: Fault, object: &Value, hour: u64) -> Self {
        let spec = &object["spec"];
        let one = |change: Value| Self { changes: vec![(change, "")], back: None };
        let present = spec["settings"][SETTING].as_str().and_then(|value| value.parse::<u32>().ok()).unwrap_or(200);
        let setting = json!({ SETTING: (present + 10).to_string() });
        match fault {
            Fault::MoreMembers => {
                let members = spec["members"].as_u64().unwrap_or(3);
                Self { back: Some(json!({ "members": members })), ..one(json!({ "members": members + 1 })) }
            }
            Fault::Sleep => Self { back: Some(json!({ "running": true })), ..one(json!({ "running": false })) },
            Fault::ChangeResources => {
                let (cpu, memory) = if spec["memory"] == "1100Mi" { ("500m", "1Gi") } else { ("400m", "1100Mi") };
                one(json!({ "cpu": cpu, "memory": memory }))
            }
            Fault::NewVersion => {
                let version = object["status"]["version"].as_str().unwrap_or_default();
                let other = version.strip_suffix(PATCH).map_or_else(|| format!("{version}{PATCH}"), str::to_owned);
                one(json!({ "version": other }))
            }
            Fault::Window => {
                let later = (hour + 6) % 24;
                let closed = format!("{later:02}:00-{later:02}:30");
                let changes = vec![
                    (json!({ "settings": setting, "restarts": closed }), "waiting for the maintenance window"),
                    (json!({ "restarts": null }), ""),
                ];
                Self { changes, back: None }
            }
            Fault::Grow => {
                let size = spec["storage"].as_str().unwrap_or("1Gi");
                let larger = size.strip_suffix("Gi").and_then(|size| size.parse::<u32>().ok()).map_or(20, |size| size + 1);
                let changes = vec![(json!({ "storage": format!("{larger}Gi") }), "make volume")];
                Self { changes, back: Some(json!({ "storage": size })) }
            }
            _ => one(json!({ "settings": setting })),
        }
    }

    /// Asks for it, and waits until it is so, or until the Database says why not.
    pub(super) async fn carry_out(&self, setting: &Setting) -> Result<()> {
        for (change, words) in &self.changes {
            ask(setting, change).await?;
            settled(setting, words).await?;
        }
        Ok(())
    }

    /// Leads back. Whoever looks at the members sees when that is over.
    pub(super) async fn take_back(&self, setting: &Setting) -> Result<()> {
        match &self.back {
            Some(back) => ask(setting, back).await,
            None => Ok(()),
        }
    }
}

async fn ask(setting: &Setting, spec: &Value) -> Result<()> {
    let patch = json!({ "spec": spec }).to_string();
    setting.kubectl.text(&["patch", "database", &setting.cluster, "--type=merge", "-p", &patch]).await.map(drop)
}

/// Waits until the Database says that all is as it was asked for, or `words`.
async fn settled(setting: &Setting, words: &str) -> Result<()> {
    let until = Instant::now() + PATIENCE;
    loop {
        let said = match setting.kubectl.get(&["database", &setting.cluster]).await {
            Ok(object) if words.is_empty() && is_settled(&object) => return Ok(()),
            Ok(object) if !words.is_empty() && object["status"]["says"].as_str().is_some_and(|says| says.contains(words)) => {
                return Ok(());
            }
            Ok(object) => object["status"]["says"].as_str().unwrap_or_default().to_owned(),
            Err(error) => format!("{error:#}"),
        };
        ensure_in_time!(Instant::now() < until, "Database {} is not as wanted after {PATIENCE:?}: {said}", setting.cluster);
        sleep(POLL).await;
    }
}

/// Of the newest generation: an older status says what was.
fn is_settled(object: &Value) -> bool {
    let conditions = object["status"]["conditions"].as_array().into_iter().flatten();
    object["status"]["observedGeneration"] == object["metadata"]["generation"]
        && conditions.into_iter().any(|one| one["type"] == "Settled" && one["status"] == "True")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_settled_before_the_wish_does_not_count() {
        let settled = json!([{ "type": "Settled", "status": "True" }]);
        let object = |seen: u32| json!({ "metadata": { "generation": 2 }, "status": { "observedGeneration": seen, "conditions": settled } });
        assert_eq!([1, 2].map(|seen| is_settled(&object(seen))), [false, true]);
    }

    #[test]
    fn a_wish_is_another_than_what_is_so_and_leads_back() {
        let spec = json!({ "members": 3, "storage": "1Gi", "memory": "1Gi", "settings": { "max_connections": "210" } });
        let object = |version: &str| json!({ "spec": spec, "status": { "version": version } });
        let asks = |fault: Fault, version: &str| Wish::on(fault, &object(version), 20).changes[0].0.clone();
        assert_eq!(asks(Fault::MoreMembers, ""), json!({ "members": 4 }));
        assert_eq!(Wish::on(Fault::MoreMembers, &object(""), 0).back, Some(json!({ "members": 3 })));
        assert_eq!(asks(Fault::ChangeSettings, ""), json!({ "settings": { "max_connections": "220" } }));
        assert_eq!(asks(Fault::ChangeResources, ""), json!({ "cpu": "400m", "memory": "1100Mi" }));
        assert_eq!(
            [asks(Fault::NewVersion, "9.7"), asks(Fault::NewVersion, "9.7.99")],
            ["9.7.99", "9.7"].map(|to| json!({ "version": to }))
        );
        assert_eq!(asks(Fault::Window, "")["restarts"], "02:00-02:30");
        assert_eq!(asks(Fault::Grow, ""), json!({ "storage": "2Gi" }));
    }
}
