//! Reports each pod's node and zone.

use k8s_openapi::api::core::v1::Node;
use kube::{Api, ResourceExt as _};

use super::Platform;
use super::pod::ZONE_LABEL;
use super::status::Placement;
use crate::client::call;

impl Platform<'_> {
    /// Reads a node only when a pod has moved to it. With `watchNamespaces`, the controller may read none.
    pub(super) async fn placement(&self, stored: &[Placement]) -> Vec<Placement> {
        let (nodes, mut all) = (Api::<Node>::all(self.client.clone()), Vec::new());
        for pod in &self.live.pods {
            let Some(node) = pod.spec.as_ref().and_then(|spec| spec.node_name.clone()) else { continue };
            let zone = match stored.iter().find(|known| known.node == node) {
                Some(known) => Some(known.zone.clone()),
                None => call("read a node", nodes.get_metadata(&node))
                    .await
                    .ok()
                    .and_then(|node| node.labels().get(ZONE_LABEL).cloned()),
            };
            all.push(Placement { pod: pod.name_any(), node, zone: zone.unwrap_or_default() });
        }
        all
    }
}
