//! Stores the CA and serving certificate in a Secret. Controller replicas write by compare-and-swap: the first wins.

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use kube::api::{Api, ObjectMeta, PostParams};
use kube::{Client, ResourceExt};

use super::certificates::{self, CertificateError, Lifetimes, Material, SecretData};
use crate::client::{ApiError, call};
use crate::cluster::secrets::generate_key;
use crate::names;

/// The entry with the key from which the clusters' API tokens are derived.
const TOKEN_KEY: &str = "token.key";
/// The limit of compare-and-swap attempts. After that, the next refresh tries again.
const MAX_ATTEMPTS: usize = 5;

/// Access to the Secret that holds the CA, the serving certificate and the key for API tokens.
pub struct Store {
    api: Api<Secret>,
    name: String,
    hosts: Vec<String>,
    lifetimes: Lifetimes,
}

#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    #[error(transparent)]
    Api(#[from] ApiError),
    #[error(transparent)]
    Certificate(#[from] CertificateError),
    #[error("Secret {0} changed {MAX_ATTEMPTS} times while it was being written")]
    Contended(String),
}

impl Store {
    /// The Secret `name` in `namespace`, for a server with these host names.
    #[must_use]
    pub fn new(client: Client, namespace: &str, name: &str, hosts: Vec<String>, lifetimes: Lifetimes) -> Self {
        Self { api: Api::namespaced(client, namespace), name: name.to_owned(), hosts, lifetimes }
    }

    /// Creates or rotates the certificates as needed at `now`, and returns the current ones.
    pub async fn refresh(&self, now: Timestamp) -> Result<Material, StoreError> {
        for _ in 0..MAX_ATTEMPTS {
            let found = call(format!("read Secret {}", self.name), self.api.get_opt(&self.name)).await?;
            let stored = secret_data(found.as_ref());
            let Some(wanted) = certificates::next(&stored, &self.hosts, &self.lifetimes, now)? else {
                return Ok(Material::of(&stored).ok_or(CertificateError::Unreadable)?);
            };
            match self.write(found, &wanted).await {
                Ok(()) => {
                    tracing::info!(secret = self.name, "webhook certificates changed");
                    return Ok(Material::of(&wanted).ok_or(CertificateError::Unreadable)?);
                }
                Err(error) if error.is_conflict() => {}
                Err(error) => return Err(error.into()),
            }
        }
        Err(StoreError::Contended(self.name.clone()))
    }

    /// The key from which the clusters' API tokens are derived. The first replica to ask creates it.
    pub async fn token_key(&self) -> Result<Vec<u8>, StoreError> {
        for _ in 0..MAX_ATTEMPTS {
            let found = call(format!("read Secret {}", self.name), self.api.get_opt(&self.name)).await?;
            let mut stored = secret_data(found.as_ref());
            if let Some(key) = stored.get(TOKEN_KEY) {
                return Ok(key.clone());
            }
            let key = generate_key();
            stored.insert(TOKEN_KEY.to_owned(), key.clone());
            match self.write(found, &stored).await {
                Ok(()) => return Ok(key),
                Err(error) if error.is_conflict() => {}
                Err(error) => return Err(error.into()),
            }
        }
        Err(StoreError::Contended(self.name.clone()))
    }

    async fn write(&self, found: Option<Secret>, wanted: &SecretData) -> Result<(), ApiError> {
        let data: BTreeMap<String, ByteString> =
            wanted.iter().map(|(key, value)| (key.clone(), ByteString(value.clone()))).collect();
        let params = PostParams { field_manager: Some(names::FIELD_MANAGER.to_owned()), ..PostParams::default() };
        match found {
            // The Secret still has the resourceVersion that was read, which makes the replace a compare-and-swap.
            Some(mut secret) => {
                let action = format!("write Secret {}", secret.name_any());
                secret.data = Some(data);
                call(action, self.api.replace(&self.name, &params, &secret)).await?;
            }
            None => {
                let labels = BTreeMap::from([(names::MANAGED_BY.to_owned(), names::REGENT.to_owned())]);
                let metadata = ObjectMeta { name: Some(self.name.clone()), labels: Some(labels), ..ObjectMeta::default() };
                let secret = Secret { metadata, data: Some(data), ..Secret::default() };
                call(format!("create Secret {}", self.name), self.api.create(&params, &secret)).await?;
            }
        }
        Ok(())
    }
}

fn secret_data(secret: Option<&Secret>) -> SecretData {
    let data = secret.and_then(|secret| secret.data.clone()).unwrap_or_default();
    data.into_iter().map(|(key, value)| (key, value.0)).collect()
}
