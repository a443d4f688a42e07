//! Tells a new Database's first pod what to do if the repository has backups of an earlier one of this name. Only pods can read it.
//!
//! The choice is in the Secret `NAME-bootstrap`, so changing it replaces no pod. That Secret outlives the Database, but not the
//! namespace. Where it names an earlier Database, that one was therefore deleted on purpose, which its protection has allowed.

use std::collections::BTreeMap;

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;
use regent_core::{Reason, Reasons};
use serde_json::json;

use super::{Platform, Progress};
use crate::cluster::objects::Kind;
use crate::database::kind::Database;
use crate::database::observe::secret_value;
use crate::database::problem::Problem;
use crate::inject::{CHOICE_KEY, RESTORE_CONTAINER};

/// The UID of the last Database that has had a primary.
const SERVED_KEY: &str = "served";
const STALL: &str = "Stall";

pub(super) fn is_needed(database: &Database) -> bool {
    database.backup_config().is_some() || database.spec.from.is_some()
}

fn choice<'a>(database: &Database, spec: &'a super::PlatformSpec, served: &str) -> &'a str {
    let was_deleted = !served.is_empty() && Some(served) != database.metadata.uid.as_deref();
    match (&database.spec.from, spec.if_backups_exist.as_deref()) {
        (Some(from), _) if from.store.is_none() => "Clone",
        (Some(_), _) => "Restore",
        // A standby gets its data from the other site.
        _ if spec.site.as_ref().is_some_and(|site| site.bootstrap_as_standby) => "StartEmpty",
        (None, Some(choice)) => choice,
        (None, None) if was_deleted => "StartEmpty",
        (None, None) => STALL,
    }
}

/// Why the pod's restore container has last failed, unless it has succeeded since.
pub(in crate::database) fn failure(pod: &Pod) -> Option<&str> {
    let container = pod.status.as_ref()?.init_container_statuses.as_ref()?.iter().find(|each| each.name == RESTORE_CONTAINER)?;
    let last = [&container.state, &container.last_state].into_iter().flatten().find_map(|state| state.terminated.as_ref())?;
    last.message.as_deref().filter(|_| last.exit_code != 0)?.lines().rev().find_map(|line| line.strip_prefix("regent: "))
}

impl Platform<'_> {
    pub(super) async fn prepare_bootstrap(&self, progress: &mut Progress) -> Result<(), Problem> {
        if !is_needed(self.database) {
            return Ok(());
        }
        let name = self.cluster.bootstrap();
        let found = self.own_secret(&name).await?;
        let has_primary = self.observed.view.as_ref().is_some_and(|view| view.primary.is_some());
        let served =
            if has_primary { self.database.uid() } else { found.as_ref().and_then(|found| secret_value(found, SERVED_KEY)) };
        let served = served.unwrap_or_default();
        let choice = choice(self.database, self.spec, &served);
        let refusal = self.live.pods.iter().filter_map(failure).find(|message| Reasons::parse(message).has(Reason::BackupsFound));
        progress
            .problems
            .extend(refusal.filter(|_| choice == STALL).map(|message| Problem::new("HistoryFound", message.to_owned())));
        let data = BTreeMap::from(
            [(CHOICE_KEY, choice), (SERVED_KEY, &served)].map(|(key, text)| (key.to_owned(), ByteString(text.into()))),
        );
        if found.and_then(|found| found.data).as_ref() != Some(&data) {
            self.objects.apply(&self.object(Kind::Secret, &name, json!({ "type": "Opaque", "data": data })).orphan()).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    fn chosen(mut spec: Value, served: &str) -> String {
        spec["engine"] = json!("postgres");
        let mut database = Database::new("shop", serde_json::from_value(spec.clone()).unwrap());
        database.metadata.uid = Some("own".to_owned());
        choice(&database, &serde_json::from_value(spec).unwrap(), served).to_owned()
    }

    #[test]
    fn only_a_choice_or_a_deliberate_deletion_allows_an_empty_start() {
        assert_eq!(["", "own", "earlier"].map(|served| chosen(json!({}), served)), ["Stall", "Stall", "StartEmpty"]);
        assert_eq!(chosen(json!({ "ifBackupsExist": "Restore" }), "earlier"), "Restore");
        assert_eq!(chosen(json!({ "from": { "store": "s3://b/prod/shop" } }), ""), "Restore");
        assert_eq!(chosen(json!({ "from": { "database": "other" } }), ""), "Clone");
    }
}
