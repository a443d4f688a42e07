//! Reads the observed state of the proxy.

use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt as _;
use serde_json::json;

use super::{Observer, secret_value};
use crate::client::ApiError;
use crate::cluster::api::Objects;
use crate::cluster::secrets::PROXY_TOKEN;
use crate::database::connection::{Account, PROXY_HOST};
use crate::database::proxy::{self, KINDS, LABEL, ObservedProxy};
use crate::names;

impl Observer<'_> {
    pub(super) async fn proxy(
        &self,
        cluster_secret: Option<&Secret>,
        accounts: &[(Account, Secret)],
    ) -> Result<ObservedProxy, ApiError> {
        let cluster_secret =
            cluster_secret.filter(|secret| secret.labels().get(names::MANAGED_BY).is_some_and(|by| by == names::REGENT));
        let mut observed = ObservedProxy {
            published: accounts
                .iter()
                .filter_map(|(account, secret)| secret_value(secret, PROXY_HOST).and(Some(*account)))
                .collect(),
            lacks_token: cluster_secret.is_some_and(|secret| secret_value(secret, PROXY_TOKEN).is_none()),
            ..ObservedProxy::default()
        };
        let (api, name) = (Objects::new(self.client.clone(), &self.namespace), proxy::name(self.database));
        let was_enabled = self.database.status.as_ref().is_some_and(|status| status.proxy.is_some());
        for kind in KINDS {
            match api.get(kind, &name).await? {
                Some(found) if self.is_ours(&found.metadata) && found.labels().contains_key(LABEL) => {
                    observed.objects.insert(kind, json!(found));
                }
                // Stop early, so that a database without a proxy costs only one API request.
                _ if self.database.spec.proxy.is_none() && !was_enabled && observed.objects.is_empty() => break,
                Some(_) => observed.foreign = Some(kind),
                None => {}
            }
        }
        Ok(observed)
    }
}
