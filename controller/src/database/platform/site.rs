//! Connects two Databases through their `NAME-site` Secrets, which the user copies between the namespaces or clusters.
//!
//! Accounts replicate, so a standby takes its passwords from the active site's Secret. An active site takes none.

use std::collections::BTreeMap;
use std::net::IpAddr;

use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt as _;
use kube::api::{Api, Patch, PatchParams};
use serde_json::{Value, json};

use super::accounts::SITE_LOGIN;
use super::status::{PlatformStatus, SiteStatus};
use super::{Platform, Progress, promotion};
use crate::client::call;
use crate::cluster::objects::Kind;
use crate::cluster::trust::CA_CERT;
use crate::database::connection::{self, Account, Credentials, fingerprint};
use crate::database::observe::secret_value;
use crate::database::passwords::rotation_request;
use crate::database::problem::Problem;
use crate::names;

pub(super) const ACTIVE: &str = "active";
pub(super) const STANDBY: &str = "standby";
/// The keys that an agent reads when it starts.
const STARTUP_KEYS: [&str; 4] = ["api", "agent-ca.crt", "login", "password"];
/// The passwords of Regent's accounts. They have the same keys in the cluster's Secret.
const SHARED_KEYS: [&str; 2] = ["admin", "replication"];

/// The content of the other site's Secret.
pub(super) struct Peer {
    pub(super) version: String,
    pub(super) checksum: String,
    /// They lead the pods' DNS names to load balancers. Null if there are none.
    pub(super) host_aliases: Value,
    /// Each account's login name and password. Empty if the other site was a standby.
    accounts: BTreeMap<String, (String, String)>,
}

impl Peer {
    pub(super) fn credentials(&self, account: &str, rotation_request: &str) -> Option<Credentials> {
        let (user, password) = self.accounts.get(account)?.clone();
        Some(Credentials { user, password, asked: rotation_request.to_owned(), ..Credentials::default() })
    }
}

impl Platform<'_> {
    pub(super) fn site_status(&self, stored: &PlatformStatus) -> Option<SiteStatus> {
        let mut status =
            stored.site.clone().or_else(|| self.spec.site.as_ref().map(|_| promotion::initial_status(self.database)))?;
        if self.observed.view.as_ref().is_some_and(|view| view.primary.is_some()) {
            (if self.is_standby() { STANDBY } else { ACTIVE }).clone_into(&mut status.role);
        }
        Some(status)
    }

    fn pod_host(&self, ordinal: i32) -> String {
        format!("{}-{ordinal}.{}.{}.svc", self.cluster, self.cluster.peers(), self.database.namespace().unwrap_or_default())
    }

    fn parse_peer(&self, secret: &Secret) -> Result<Peer, String> {
        let text = |key: &str| secret_value(secret, key).unwrap_or_default();
        let mut required = STARTUP_KEYS.iter().chain(&SHARED_KEYS).chain(&["token", "engine", "version"]);
        if let Some(key) = required.find(|key| text(key).is_empty()) {
            return Err(format!("lacks the key {key}: copy all data of the other Database's Secret NAME-site"));
        }
        if text("engine") != self.database.spec.engine.as_str() {
            return Err("belongs to a Database with another engine".to_owned());
        }
        if text("api").starts_with(&self.pod_host(0)) {
            return Err("names this Database's own pods: the two sites must differ in name or namespace".to_owned());
        }
        if !text("version").bytes().all(|byte| byte.is_ascii_digit() || byte == b'.') {
            return Err("has an invalid version".to_owned());
        }
        let hosts = text("hosts");
        let aliases =
            hosts.lines().filter_map(|line| line.split_once(' ')).map(|(ip, host)| json!({ "ip": ip, "hostnames": [host] }));
        Ok(Peer {
            version: text("version"),
            checksum: fingerprint(&STARTUP_KEYS.map(text).concat()),
            host_aliases: if hosts.is_empty() { Value::Null } else { aliases.collect() },
            accounts: serde_json::from_str(&text("accounts")).unwrap_or_default(),
        })
    }

    pub(super) async fn prepare_site(&self, progress: &mut Progress) -> Result<(), Problem> {
        let (Some(site), Some(status)) = (&self.spec.site, &mut progress.status.site) else { return Ok(()) };
        let bootstraps = site.bootstrap_as_standby && self.is_new();
        progress.is_held = bootstraps;
        let Some(name) = &site.peer_secret else { return Ok(()) };
        let secret = self.users_secret(name, "site.peerSecret").await?;
        let unusable = |cause: &str| Problem::bad_secret(format!("site.peerSecret: Secret {name} {cause}"));
        let peer = progress.peer.insert(self.parse_peer(&secret).map_err(|cause| unusable(&cause))?);
        let version = secret.resource_version().unwrap_or_default();
        if status.peer_secret_version == version {
            progress.is_held = false;
        } else if bootstraps && peer.accounts.is_empty() {
            return Err(unusable("comes from a standby: copy that of the active site"));
        } else if peer.accounts.is_empty() || (status.role == ACTIVE && !bootstraps) {
            status.peer_secret_version = version;
        } else if (bootstraps || self.is_standby()) && self.live.cluster_secret.is_some() {
            progress.has_imported = true;
            self.import_passwords(&secret, peer).await?;
            status.peer_secret_version = version;
        }
        Ok(())
    }

    async fn import_passwords(&self, secret: &Secret, peer: &Peer) -> Result<(), Problem> {
        let of = |account: Account| peer.credentials(account.user(), rotation_request(self.database));
        let mut data: Value = SHARED_KEYS.into_iter().map(|key| (key, secret_value(secret, key))).collect();
        let application = of(Account::Application).map(|found| found.password).or_else(|| self.observed.password.clone());
        data["application"] = json!(application);
        let api: Api<Secret> = Api::namespaced(self.client.clone(), &secret.namespace().unwrap_or_default());
        let (name, params, patch) = (self.cluster.shared(), PatchParams::default(), Patch::Merge(json!({ "stringData": data })));
        call(format!("write the passwords of Secret {name}"), api.patch(&name, &params, &patch)).await?;
        let began = fingerprint(&application.unwrap_or_default());
        for account in Account::ALL.into_iter().filter(|account| !self.observed.untold.contains(account)) {
            let Some(credentials) = of(account).map(|found| Credentials { began: began.clone(), ..found }) else { continue };
            self.objects.apply(&connection::secret(self.database, self.cluster, account, &credentials)).await?;
        }
        Ok(())
    }

    /// Writes the Secret `NAME-site`, or deletes it once `site` has left the spec.
    pub(super) async fn publish_site(&self, progress: &mut Progress) -> Result<(), Problem> {
        let Some(status) = &progress.status.site else { return Ok(()) };
        let name = format!("{}-site", self.cluster);
        if self.spec.site.is_none() {
            self.ensure(Kind::Secret, &name, None).await?;
            progress.status.site = None;
        } else if let Some(data) = self.site_data(progress, status.role == ACTIVE).filter(|_| !status.role.is_empty()) {
            self.write_secret(&name, data).await?;
        }
        Ok(())
    }

    fn site_data(&self, progress: &Progress, is_active: bool) -> Option<BTreeMap<&'static str, String>> {
        let built_in = self.observed.told.iter().map(|(account, credentials)| (account.user(), credentials));
        let declared = progress.published_logins().map(|login| (login.account.spec.name.as_str(), &login.published));
        let accounts = built_in.chain(declared).filter(|(_, each)| !each.is_edited());
        let accounts: BTreeMap<_, _> = accounts.map(|(name, each)| (name, (&each.user, &each.password))).collect();
        let alias = |ordinal| {
            let address: IpAddr = progress.status.services.get(&self.member_service(ordinal))?.parse().ok()?;
            Some(format!("{address} {}\n", self.pod_host(ordinal)))
        };
        let (secret, ordinals) = (self.live.cluster_secret.as_ref()?, 0..self.database.spec.members);
        let mut data = BTreeMap::from([
            ("engine", self.database.spec.engine.as_str().to_owned()),
            ("version", self.observed.set.as_ref()?.version.clone()),
            ("api", ordinals.clone().map(|ordinal| format!("{}:{}\n", self.pod_host(ordinal), names::API_PORT)).collect()),
            ("hosts", ordinals.filter_map(alias).collect()),
            ("agent-ca.crt", secret_value(secret, CA_CERT)?),
            ("token", secret_value(secret, "token")?),
            ("login", SITE_LOGIN.to_owned()),
            ("password", accounts.get(SITE_LOGIN)?.1.clone()),
            ("accounts", if is_active { json!(accounts) } else { json!({}) }.to_string()),
        ]);
        data.extend(SHARED_KEYS.into_iter().filter_map(|key| Some((key, secret_value(secret, key)?))));
        Some(data)
    }
}
