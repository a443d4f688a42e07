//! Reads and writes of the objects of a cluster.

use kube::Client;
use kube::api::{Api, DeleteParams, DynamicObject, Patch, PatchParams, PostParams};
use kube::core::{ApiResource, GroupVersionKind};
use serde_json::Value;

use super::inherited::InheritedMetadata;
use super::objects::{Kind, Object};
use crate::client::{ApiError, call};
use crate::names::FIELD_MANAGER;

/// API access to the objects of one namespace.
#[derive(Clone)]
pub struct Objects {
    client: Client,
    namespace: String,
    /// The field manager of all writes.
    manager: &'static str,
    inherited: InheritedMetadata,
}

impl Objects {
    /// Writes with the cluster controller's field manager.
    #[must_use]
    pub fn new(client: Client, namespace: &str) -> Self {
        Self::with_manager(FIELD_MANAGER, client, namespace)
    }

    /// Writes with the field manager `manager`. Fields that other managers set stay theirs.
    #[must_use]
    pub fn with_manager(manager: &'static str, client: Client, namespace: &str) -> Self {
        Self { client, namespace: namespace.to_owned(), manager, inherited: InheritedMetadata::default() }
    }

    /// Adds `inherited` to each object that it applies or creates.
    pub(crate) fn inheriting(self, inherited: InheritedMetadata) -> Self {
        Self { inherited, ..self }
    }

    pub(crate) async fn merge(&self, kind: Kind, name: &str, patch: &Value) -> Result<(), ApiError> {
        let (api, params) = (self.api(kind), PatchParams::default());
        call(self.action("patch", kind, name), api.patch(name, &params, &Patch::Merge(patch))).await.map(drop)
    }

    pub async fn get(&self, kind: Kind, name: &str) -> Result<Option<DynamicObject>, ApiError> {
        call(self.action("read", kind, name), self.api(kind).get_opt(name)).await
    }

    /// Writes `object` with a server-side apply, which keeps the fields of other managers. If the API server refuses to set the
    /// owner references, applies the object without them.
    pub async fn apply(&self, object: &Object) -> Result<DynamicObject, ApiError> {
        match self.apply_body(object).await {
            Err(error) if error.is_owner_ref_denied() => self.apply_body(&object.orphan()).await,
            applied => applied,
        }
    }

    async fn apply_body(&self, object: &Object) -> Result<DynamicObject, ApiError> {
        // Force the apply: Regent manages the objects that have its label, even if another tool last wrote one of their fields.
        let params = PatchParams::apply(self.manager).force();
        let action = self.action("apply", object.kind, &object.name);
        call(action, self.api(object.kind).patch(&object.name, &params, &Patch::Apply(self.inherited.decorate(object)))).await
    }

    /// Creates an object unless it exists. Returns whether it was created.
    pub async fn create(&self, object: &Object) -> Result<bool, ApiError> {
        match self.post(object, false).await {
            Err(error) if error.is_owner_ref_denied() => self.post(&object.orphan(), false).await,
            result => result,
        }
    }

    /// Whether no object has this name. It uses a dry-run create, so it needs no read permission.
    pub async fn is_missing(&self, object: &Object) -> Result<bool, ApiError> {
        self.post(object, true).await
    }

    /// Writes changed owner references. Does nothing if that is denied for lack of the delete permission. Fails on a concurrent
    /// write.
    pub async fn set_owners(&self, kind: Kind, object: &DynamicObject) -> Result<(), ApiError> {
        self.replace(kind, object).await.or_else(|error| if error.is_owner_ref_denied() { Ok(()) } else { Err(error) })
    }

    /// Writes back an object that was read and modified. A concurrent write is a conflict.
    pub async fn replace(&self, kind: Kind, object: &DynamicObject) -> Result<(), ApiError> {
        let name = object.metadata.name.as_deref().unwrap_or_default();
        let params = PostParams { field_manager: Some(self.manager.to_owned()), ..PostParams::default() };
        call(self.action("write", kind, name), self.api(kind).replace(name, &params, object)).await.map(drop)
    }

    /// Deletes an object and its dependents, if it exists.
    pub(crate) async fn delete(&self, kind: Kind, name: &str) -> Result<(), ApiError> {
        let deleted = call(self.action("delete", kind, name), self.api(kind).delete(name, &DeleteParams::background())).await;
        deleted.map(drop).or_else(|error| if error.code() == Some(404) { Ok(()) } else { Err(error) })
    }

    async fn post(&self, object: &Object, dry_run: bool) -> Result<bool, ApiError> {
        let action = self.action("create", object.kind, &object.name);
        let body: DynamicObject = serde_json::from_value(self.inherited.decorate(object))
            .map_err(|error| ApiError::Kube { what: action.clone(), source: Box::new(kube::Error::SerdeError(error)) })?;
        let params = PostParams { field_manager: Some(self.manager.to_owned()), dry_run };
        match call(action, self.api(object.kind).create(&params, &body)).await {
            Ok(_) => Ok(true),
            Err(error) if error.is_conflict() => Ok(false),
            Err(error) => Err(error),
        }
    }

    fn action(&self, verb: &str, kind: Kind, name: &str) -> String {
        format!("{verb} {} {}/{name}", kind.as_str(), self.namespace)
    }

    fn api(&self, kind: Kind) -> Api<DynamicObject> {
        let version = kind.api_version();
        let (group, version) = version.split_once('/').unwrap_or(("", version));
        let resource = ApiResource::from_gvk(&GroupVersionKind::gvk(group, version, kind.as_str()));
        match kind {
            Kind::VolumeSnapshotContent => Api::all_with(self.client.clone(), &resource),
            _ => Api::namespaced_with(self.client.clone(), &self.namespace, &resource),
        }
    }
}
