//! Reads and writes of the objects of a cluster.

use kube::Client;
use kube::api::{Api, DeleteParams, DynamicObject, Patch, PatchParams, PostParams};
use kube::core::{ApiResource, GroupVersionKind};
use serde_json::Value;

use super::objects::{Kind, Object};
use crate::client::{ApiError, call};
use crate::names::FIELD_MANAGER;

/// Objects of one namespace.
#[derive(Clone)]
pub struct Objects {
    client: Client,
    namespace: String,
    /// Who writes them.
    manager: &'static str,
}

// === impl Objects ===

impl Objects {
    /// Objects of `namespace`, as the controller of clusters writes them.
    #[must_use]
    pub fn new(client: Client, namespace: &str) -> Self {
        Self::by(FIELD_MANAGER, client, namespace)
    }

    /// The same, as `manager` writes them: fields that another one set stay its own.
    #[must_use]
    pub fn by(manager: &'static str, client: Client, namespace: &str) -> Self {
        Self { client, namespace: namespace.to_owned(), manager }
    }

    /// What is there under a name.
    ///
    /// # Errors
    /// When it cannot be read.
    pub async fn get(&self, kind: Kind, name: &str) -> Result<Option<DynamicObject>, ApiError> {
        call(self.what("read", kind, name), self.api(kind).get_opt(name)).await
    }

    /// Applies an object: our fields are as we say, others' stay.
    ///
    /// # Errors
    /// When it is not taken. A conflict means that somebody else claims a field of ours.
    pub async fn apply(&self, object: &Object) -> Result<DynamicObject, ApiError> {
        match self.apply_body(object, &object.body).await {
            Err(error) if error.is_about_owners() => self.apply_body(object, &object.orphan().body).await,
            applied => applied,
        }
    }

    async fn apply_body(&self, object: &Object, body: &Value) -> Result<DynamicObject, ApiError> {
        // Objects that carry our label are ours, whichever tool touched a field of theirs last.
        let params = PatchParams::apply(self.manager).force();
        let what = self.what("apply", object.kind, &object.name);
        call(what, self.api(object.kind).patch(&object.name, &params, &Patch::Apply(body))).await
    }

    /// Makes an object, unless there is one. Returns whether it was made.
    ///
    /// # Errors
    /// When it is not taken.
    pub async fn create(&self, object: &Object) -> Result<bool, ApiError> {
        match self.post(object, false).await {
            Err(error) if error.is_about_owners() => self.post(&object.orphan(), false).await,
            made => made,
        }
    }

    /// Whether there is no object of this name. Needs no right to read it.
    ///
    /// # Errors
    /// When the API server does not tell.
    pub async fn is_missing(&self, object: &Object) -> Result<bool, ApiError> {
        self.post(object, true).await
    }

    /// Writes an object that was read, but for its owners. Where only who may delete it may do that, they stay.
    ///
    /// # Errors
    /// When it is not taken: a conflict if somebody wrote it meanwhile.
    pub async fn give(&self, kind: Kind, object: &DynamicObject) -> Result<(), ApiError> {
        self.replace(kind, object).await.or_else(|error| if error.is_about_owners() { Ok(()) } else { Err(error) })
    }

    /// Writes an object as it was read, but for what was changed in it.
    ///
    /// # Errors
    /// When it is not taken: a conflict if somebody wrote it meanwhile.
    pub async fn replace(&self, kind: Kind, object: &DynamicObject) -> Result<(), ApiError> {
        let name = object.metadata.name.as_deref().unwrap_or_default();
        let params = PostParams { field_manager: Some(self.manager.to_owned()), ..PostParams::default() };
        call(self.what("write", kind, name), self.api(kind).replace(name, &params, object)).await.map(drop)
    }

    /// Deletes an object and its dependents, if it exists.
    pub(crate) async fn delete(&self, kind: Kind, name: &str) -> Result<(), ApiError> {
        let deleted = call(self.what("delete", kind, name), self.api(kind).delete(name, &DeleteParams::background())).await;
        deleted.map(drop).or_else(|error| if error.code() == Some(404) { Ok(()) } else { Err(error) })
    }

    async fn post(&self, object: &Object, dry_run: bool) -> Result<bool, ApiError> {
        let what = self.what("create", object.kind, &object.name);
        let body: DynamicObject = serde_json::from_value(object.body.clone())
            .map_err(|error| ApiError::Kube { what: what.clone(), source: Box::new(kube::Error::SerdeError(error)) })?;
        let params = PostParams { field_manager: Some(self.manager.to_owned()), dry_run };
        match call(what, self.api(object.kind).create(&params, &body)).await {
            Ok(_) => Ok(true),
            Err(error) if error.is_conflict() => Ok(false),
            Err(error) => Err(error),
        }
    }

    fn what(&self, doing: &str, kind: Kind, name: &str) -> String {
        format!("{doing} {} {}/{name}", kind.as_str(), self.namespace)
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
