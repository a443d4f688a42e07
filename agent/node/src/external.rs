//! Connects a member to the source that its cluster replicates from: an external primary, or another Regent cluster (a "site"). A
//! lineage identifies the history of the source's data, so that divergence can be detected.

pub mod lineage;
pub mod site;

use std::path::Path;
use std::sync::{PoisonError, RwLock};
use std::time::Duration;

use lineage::LineageFile;
use regent_core::lineage::{Lineage, LineageRelation};
use regent_core::state::BranchPoints;
use regent_core::{ClusterState, EngineKind, MemberId, ServerTls};
use regent_engine::traits::DatabaseEngine;
use regent_engine::{EngineError, Fault, SourceEndpoint};
use site::{Site, SiteUpstream};

use crate::config::MoveIn;

pub struct ExternalPrimary {
    endpoint: SourceEndpoint,
    address: String,
    pub site: Option<Site>,
    /// `source.ca_file` is set. Otherwise another site's servers are verified with certificates from its agents.
    has_ca: bool,
    lineage: LineageFile,
    /// Shown to operators once this cluster accepts writes.
    warning: RwLock<Option<String>>,
}

/// Splits `host:port`, and removes the brackets of an IPv6 address.
pub fn split_address(address: &str) -> Result<(String, u16), EngineError> {
    let plain = |host: &str| host.trim_start_matches('[').trim_end_matches(']').to_owned();
    let parsed = address.rsplit_once(':').and_then(|(host, port)| Some((plain(host), port.parse().ok()?)));
    parsed.ok_or_else(|| EngineError::new("find the primary's address", Fault::Refused, format!("'{address}' is not host:port")))
}

impl ExternalPrimary {
    fn read(move_in: &MoveIn, directory: &Path) -> Result<Self, String> {
        let has_ca = move_in.trust_anchors()?.is_some_and(|anchors| !anchors.trim().is_empty());
        let site = move_in.site.as_ref().map(Site::new).transpose().map_err(|error| format!("source.site: {error:#}"))?;
        let (endpoint, address, lineage) = (move_in.endpoint()?, move_in.from.clone(), LineageFile::open(directory));
        Ok(Self { endpoint, address, site, has_ca, lineage, warning: RwLock::default() })
    }

    /// Reads the configuration, and looks up the other site's primary and certificates.
    pub async fn discover(move_in: &MoveIn, directory: &Path) -> Result<Self, String> {
        let external = Self::read(move_in, directory)?;
        if let Some(site) = &external.site {
            site.poll().await.map_err(|error| format!("{error:#}"))?;
            site.refresh_trust().await;
        }
        Ok(external)
    }

    /// Returns `None` if the files that `source` names are unreadable. Deleting them after the cutover must not stop the database.
    pub fn new(move_in: &MoveIn, directory: &Path) -> Option<Self> {
        let warn = |why: &String| {
            tracing::warn!(
                why,
                "Cannot connect to the source server: correct this, or remove `source` from the configuration after the cutover"
            );
        };
        Self::read(move_in, directory).inspect_err(warn).ok()
    }

    /// The external primary's `host:port`. Empty while the other site has no writable primary.
    pub fn address(&self) -> String {
        self.site.as_ref().map_or_else(|| self.address.clone(), |site| site.primary().unwrap_or_default())
    }

    /// The external primary's address, with the administrative login.
    pub fn endpoint(&self) -> Option<SourceEndpoint> {
        if self.site.is_none() { Some(self.endpoint.clone()) } else { self.endpoint_at(&self.address()) }
    }

    fn endpoint_at(&self, address: &str) -> Option<SourceEndpoint> {
        let (host, port) = split_address(address).ok()?;
        Some(SourceEndpoint { host, port, ..self.endpoint.clone() })
    }

    /// The endpoint to connect to. Also gives the engine the certificates that verify that server.
    ///
    /// # Errors
    /// The other site has no writable primary, or has published no certificate for it.
    pub fn trusted_endpoint(&self, engine: &dyn DatabaseEngine) -> Result<SourceEndpoint, EngineError> {
        self.trusted_endpoint_at(engine, &self.address())
    }

    /// Like [`Self::trusted_endpoint`], for any server of the other site.
    pub fn trusted_endpoint_at(&self, engine: &dyn DatabaseEngine, address: &str) -> Result<SourceEndpoint, EngineError> {
        let no_primary = || {
            let reason = "the other site has no writable primary: run `regentctl list` there";
            EngineError::new("find the source server", Fault::Refused, reason)
        };
        let found = if self.site.is_none() { self.endpoint() } else { self.endpoint_at(address) };
        let endpoint = found.ok_or_else(no_primary)?;
        self.trust_server(engine, address)?;
        Ok(endpoint)
    }

    /// Gives the engine the certificates that verify the server at `address`.
    fn trust_server(&self, engine: &dyn DatabaseEngine, address: &str) -> Result<(), EngineError> {
        let Some(site) = self.site.as_ref().filter(|_| !self.has_ca) else { return Ok(()) };
        let refused = |reason: String| EngineError::new("verify the other site's server", Fault::Refused, reason);
        engine.replication_tls().set_site(site.trust(address).map_err(refused)?);
        Ok(())
    }

    /// Supplies the certificates that verify the upstream server, both for the agent's own SQL sessions and for the local
    /// server's replication connection.
    pub fn trust_upstream(&self, engine: &dyn DatabaseEngine) -> Result<(), EngineError> {
        let Some(source) = self.source() else { return Ok(()) };
        self.trust_server(engine, &source)?;
        let Some(site) = self.site.as_ref().filter(|_| !self.has_ca) else { return Ok(()) };
        let refused = |reason: String| EngineError::new("verify the other site's server", Fault::Refused, reason);
        let tls = match engine.kind() {
            EngineKind::Mysql => site.server_anchors(&source),
            EngineKind::Mariadb | EngineKind::Postgres => site.trust(&source),
        };
        engine.replication_tls().set_peer(MemberId::SOURCE, Some(tls.map_err(refused)?));
        Ok(())
    }

    /// Whether the user has configured a CA for the source's servers.
    pub fn has_ca(&self) -> bool {
        self.has_ca
    }

    /// Whether the source is another Regent cluster rather than a single server.
    pub fn is_site(&self) -> bool {
        self.site.is_some()
    }

    /// Why the other site would refuse a cutover now. `successor` is this cluster's ID.
    pub async fn cutover_refusal(&self, successor: &str) -> Option<String> {
        self.site.as_ref()?.demote_refusal(successor).await
    }

    /// The `host:port` that members replicate from.
    pub fn source(&self) -> Option<String> {
        match &self.site {
            Some(site) => site.source(),
            None => Some(self.address.clone()),
        }
    }

    /// Whether the local server must switch its upstream, or be checked again for divergence from it.
    pub fn upstream_changed(&self) -> bool {
        self.site.as_ref().is_some_and(Site::upstream_changed)
    }

    /// Whether the local server replicates from the current upstream.
    pub fn is_followed(&self) -> bool {
        self.site.as_ref().is_none_or(Site::is_followed)
    }

    /// Whether this agent has observed every primary of the other site since it configured replication.
    pub fn is_continuous(&self) -> bool {
        self.site.as_ref().is_none_or(Site::is_continuous)
    }

    /// The position of each of the other site's primaries at its promotion.
    pub async fn branch_points(&self) -> Option<BranchPoints> {
        self.site.as_ref()?.branch_points().await
    }

    pub fn upstream(&self) -> SiteUpstream {
        self.site.as_ref().map(Site::upstream).unwrap_or_default()
    }

    /// Records that the local server now replicates from `upstream`. `own` is this cluster's state.
    pub async fn set_followed(&self, upstream: SiteUpstream, own: &ClusterState) {
        let Some(site) = &self.site else { return };
        if let Some(lineage) = upstream.lineage() {
            self.lineage.save(Some(lineage.in_cluster(own))).await;
        }
        site.set_followed(upstream);
    }

    /// The lineage of the data that this member has replicated from the other site, if known.
    pub fn lineage(&self) -> Option<Lineage> {
        self.lineage.get()
    }

    /// The lineage of the other site's current data.
    pub fn remote_lineage(&self, own: &ClusterState) -> Option<Lineage> {
        self.site.as_ref()?.lineage().map(|lineage| lineage.in_cluster(own))
    }

    /// How the local lineage relates to the remote one.
    pub fn lineage_relation(&self, own: &ClusterState) -> LineageRelation {
        self.lineage().zip(self.remote_lineage(own)).map_or(LineageRelation::Near, |(local, remote)| local.relation_to(&remote))
    }

    /// Whether a clone of the other site may replace this member's data without an operator's confirmation.
    pub fn may_replace(&self, own: &ClusterState) -> bool {
        self.site.as_ref().is_none_or(|site| site.observed(self.lineage()).may_overwrite_local_data(own))
    }

    /// Stores the lineage of this member's data. Called during a reclone, or when an operator accepts whatever data the other
    /// site has.
    pub async fn save_lineage(&self, lineage: Option<Lineage>) {
        self.lineage.save(lineage).await;
    }

    /// Records whether the other site's primary lacks transactions of the local server. Returns how long that has lasted.
    pub fn track_behind(&self, is_behind: bool) -> Duration {
        self.site.as_ref().map_or(Duration::ZERO, |site| site.track_behind(is_behind))
    }

    /// Makes the local server trust the CA in `source.ca_file`. An unreadable file is ignored here: [`Self::new`] fails on it
    /// too, so nothing connects to the source.
    pub(crate) fn trust_configured_ca(engine: &dyn DatabaseEngine, move_in: &MoveIn) {
        let anchors = move_in.trust_anchors().ok().flatten();
        if move_in.site.is_some() && anchors.as_ref().is_none_or(|anchors| anchors.trim().is_empty()) {
            // The other site's agents supply the certificates.
            return;
        }
        let tls = anchors.map(|anchors| {
            let named = !anchors.is_empty();
            ServerTls { known: true, speaks: true, named, anchors, ..ServerTls::default() }
        });
        engine.replication_tls().set_peer(MemberId::SOURCE, tls);
    }

    pub fn warnings(&self) -> Option<String> {
        self.warning.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Sets or clears the warning that [`Self::warnings`] returns.
    pub fn warn(&self, warning: Option<String>) {
        *self.warning.write().unwrap_or_else(PoisonError::into_inner) = warning;
    }
}
