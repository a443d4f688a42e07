//! The user's labels and annotations for all objects of a Database.

use std::collections::BTreeMap;

use k8s_openapi::api::apps::v1::StatefulSet;
use kube::api::{Api, DynamicObject};
use kube::core::{ApiResource, GroupVersionKind};
use kube::{Client, ResourceExt as _};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::objects::{Kind, Object};
use crate::client::{ApiError, call};

/// This annotation of a StatefulSet makes the cluster controller read them from the Database, at first and after each change.
const ANNOTATION: &str = "regent.dev/inherited-metadata";
/// Keys in these domains select pods, bind volumes and configure load balancers.
const RESERVED_DOMAINS: [&str; 3] = ["k8s.io", "kubernetes.io", "regent.dev"];
const DESCRIPTIVE_KEYS: [&str; 2] = ["app.kubernetes.io/part-of", "app.kubernetes.io/version"];
const MAX_BYTES: usize = 16 << 10;

/// Labels and annotations. Keys under kubernetes.io, k8s.io and regent.dev are reserved, except app.kubernetes.io/part-of and /version.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct InheritedMetadata {
    /// Labels.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    labels: BTreeMap<String, String>,
    /// Annotations.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    annotations: BTreeMap<String, String>,
}

fn is_label_value(text: &str) -> bool {
    let is_edge = |c: char| c.is_ascii_alphanumeric();
    text.len() <= 63 && text.chars().all(|c| is_edge(c) || "-_.".contains(c)) && text.trim_matches(|c| !is_edge(c)) == text
}

fn check_key(key: &str) -> Result<(), String> {
    let (domain, name) = key.split_once('/').unwrap_or(("x", key));
    let is_part = |part: &str| !part.is_empty() && is_label_value(part) && !part.contains(|c: char| c == '_' || c.is_uppercase());
    if name.is_empty() || !is_label_value(name) || domain.len() > 253 || !domain.split('.').all(is_part) {
        return Err(format!("{key:?} is not a valid key"));
    }
    let is_reserved = RESERVED_DOMAINS.iter().any(|reserved| format!(".{domain}").ends_with(&format!(".{reserved}")));
    if is_reserved && !DESCRIPTIVE_KEYS.contains(&key) { Err(format!("the key {key} is reserved")) } else { Ok(()) }
}

impl InheritedMetadata {
    /// The annotation's value is not used: who may edit a StatefulSet may not annotate a Service or a Secret.
    pub(crate) async fn of(client: &Client, set: &StatefulSet) -> Result<Self, ApiError> {
        if !set.annotations().contains_key(ANNOTATION) {
            return Ok(Self::default());
        }
        let (namespace, name) = (set.namespace().unwrap_or_default(), set.name_any());
        let resource = ApiResource::from_gvk(&GroupVersionKind::gvk("regent.dev", "v1alpha1", "Database"));
        let api = Api::<DynamicObject>::namespaced_with(client.clone(), &namespace, &resource);
        let database = call(format!("read Database {namespace}/{name}"), api.get_opt(&name)).await?;
        let data = database.map(|database| database.data).unwrap_or_default();
        let field = |part: &str| Self::deserialize(&data[part]["inheritedMetadata"]).unwrap_or_default();
        Ok(field("spec").or_if_invalid(&field("status")).clone())
    }

    /// The value in force: an invalid one changes nothing.
    pub(crate) fn or_if_invalid<'a>(&'a self, previous: &'a Self) -> &'a Self {
        if self.check().is_ok() { self } else { previous }
    }

    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub(crate) fn without_reserved(mut self) -> Self {
        self.labels.retain(|key, _| check_key(key).is_ok());
        self.annotations.retain(|key, _| check_key(key).is_ok());
        self
    }

    /// One that the API server refuses would block every write.
    pub(crate) fn check(&self) -> Result<(), String> {
        self.labels.keys().chain(self.annotations.keys()).try_for_each(|key| check_key(key))?;
        match self.labels.iter().find(|(_, value)| !is_label_value(value)) {
            Some((key, value)) => Err(format!("{value:?} is not a valid value of the label {key}")),
            None if json!(self).to_string().len() > MAX_BYTES => Err(format!("it has more than {} KiB", MAX_BYTES >> 10)),
            None => Ok(()),
        }
    }

    /// Keys that `metadata` has already keep their values.
    pub(crate) fn add_to(&self, metadata: &mut Value) {
        for (field, entries) in [("labels", &self.labels), ("annotations", &self.annotations)] {
            for (key, value) in entries {
                if metadata[field][key].is_null() {
                    metadata[field][key] = json!(value);
                }
            }
        }
    }

    /// The other pod templates have them from the start, because they decide about rollouts.
    pub(crate) fn decorate(&self, object: &Object) -> Value {
        let mut body = object.body.clone();
        let templates: &[&str] = match object.kind {
            Kind::Job => &["", "/spec/template"],
            Kind::CronJob => &["", "/spec/jobTemplate", "/spec/jobTemplate/spec/template"],
            _ => &[""],
        };
        for template in templates.iter().filter(|_| !self.is_empty()) {
            body.pointer_mut(template).into_iter().for_each(|template| self.add_to(&mut template["metadata"]));
        }
        if object.kind == Kind::StatefulSet && !self.is_empty() {
            body["metadata"]["annotations"][ANNOTATION] = json!(json!(self).to_string());
        }
        body
    }

    /// The merge patch for an object that has inherited `previous`.
    pub(crate) fn patch(&self, previous: &Self, kind: Kind) -> Value {
        let change = |old: &BTreeMap<String, String>, new: &BTreeMap<String, String>| -> serde_json::Map<_, _> {
            old.keys().chain(new.keys()).map(|key| (key.clone(), json!(new.get(key)))).collect()
        };
        let mut annotations = change(&previous.annotations, &self.annotations);
        if kind == Kind::StatefulSet {
            annotations.insert(ANNOTATION.to_owned(), json!((!self.is_empty()).then(|| json!(self).to_string())));
        }
        json!({ "metadata": { "labels": change(&previous.labels, &self.labels), "annotations": annotations } })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserved_and_malformed_keys_are_refused() {
        let keys = "team example.org/cost app.kubernetes.io/part-of regent.dev/cluster app.kubernetes.io/name x.k8s.io/y a/ /b -a A/b a/b/c";
        let accepted: Vec<_> = keys.split(' ').filter(|key| check_key(key).is_ok()).collect();
        assert_eq!(accepted, ["team", "example.org/cost", "app.kubernetes.io/part-of"]);
    }
}
