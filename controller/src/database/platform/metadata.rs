//! Brings `spec.inheritedMetadata` to the objects that exist already. New ones get it when they are written.

use kube::ResourceExt as _;
use serde_json::{Value, json};

use super::spec::PlatformSpec;
use super::status::PlatformStatus;
use super::{Platform, Progress, certificate, claims};
use crate::cluster::inherited::InheritedMetadata;
use crate::cluster::objects::Kind;
use crate::database::connection::Account;
use crate::database::kind::Database;
use crate::database::problem::Problem;
use crate::database::proxy;
use crate::names;

/// These carry values to the plan in memory, because the released `DatabaseSpec` cannot gain a field. They are no valid annotations.
const PODS_KEY: &str = "pod metadata";
const CLAIMS_KEY: &str = "claim metadata";

pub(in crate::database) fn effective<'a>(spec: &'a PlatformSpec, status: &'a PlatformStatus) -> &'a InheritedMetadata {
    spec.inherited_metadata.or_if_invalid(&status.inherited_metadata)
}

fn carried(database: &Database, key: &str) -> InheritedMetadata {
    database.annotations().get(key).and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
}

pub(in crate::database) fn add_to_pod(database: &Database, metadata: &mut Value) {
    carried(database, PODS_KEY).add_to(metadata);
}

pub(in crate::database) fn add_to_claim(database: &Database, metadata: &mut Value) {
    carried(database, CLAIMS_KEY).without_reserved().add_to(metadata);
}

impl Platform<'_> {
    /// A StatefulSet's claim template is immutable, so an existing one keeps what it has.
    pub(super) fn carry_metadata(&self, desired: &mut Database, status: &PlatformStatus) {
        let inherited = json!(effective(self.spec, status));
        let claims = self.live.claim_template().map_or_else(|| inherited.clone(), |claim| claim["metadata"].clone());
        desired
            .annotations_mut()
            .extend([(PODS_KEY, inherited), (CLAIMS_KEY, claims)].map(|(key, value)| (key.to_owned(), value.to_string())));
    }

    pub(super) async fn update_metadata(&self, progress: &mut Progress) -> Result<(), Problem> {
        let (new, old) = (&self.spec.inherited_metadata, &progress.status.inherited_metadata);
        new.check().map_err(|error| Problem::invalid(format!("inheritedMetadata: {error}")))?;
        let mut patch = new.patch(old, Kind::PersistentVolumeClaim);
        for (key, _) in claims::ANNOTATIONS {
            patch["metadata"]["annotations"].as_object_mut().and_then(|annotations| annotations.remove(key));
        }
        for claim in &self.live.claims {
            let before = json!({ "metadata": claim.metadata });
            let is_current = |field: &str| {
                let wanted = patch["metadata"][field].as_object().into_iter().flatten();
                wanted.into_iter().all(|(key, value)| before["metadata"][field][key] == *value)
            };
            if !is_current("labels") || !is_current("annotations") {
                self.objects.merge(Kind::PersistentVolumeClaim, &claim.name_any(), &patch).await?;
            }
        }
        for (kind, name) in self.own_objects(progress).into_iter().filter(|_| new != old) {
            if self.objects.get(kind, &name).await?.is_some_and(|found| self.observer.is_ours(&found.metadata)) {
                self.objects.merge(kind, &name, &new.patch(old, kind)).await?;
            }
        }
        progress.status.inherited_metadata = new.clone();
        Ok(())
    }

    /// The objects that are written only when their contents change.
    fn own_objects(&self, progress: &Progress) -> Vec<(Kind, String)> {
        let name = self.cluster.as_str();
        let secrets = Account::ALL.map(|account| account.secret(name)).into_iter();
        let secrets = secrets.chain(progress.logins.iter().map(|login| login.account.secret.clone()));
        let secrets =
            secrets.chain([format!("{name}-site"), format!("{name}-bootstrap"), certificate::secret_name(self.database)]);
        let members = [Kind::ServiceAccount, Kind::NetworkPolicy, Kind::StatefulSet].map(|kind| (kind, name.to_owned()));
        let others = proxy::KINDS.map(|kind| (kind, proxy::name(self.database))).into_iter().chain(members);
        secrets
            .map(|secret| (Kind::Secret, secret))
            .chain(others)
            .chain([(Kind::StatefulSet, names::witness_set_name(name))])
            .collect()
    }
}
