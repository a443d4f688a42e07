//! The address and connection settings of the external primary or the other site, which every member has.

pub mod lineage;
pub mod site;

use std::path::Path;
use std::sync::{PoisonError, RwLock};
use std::time::Duration;

use lineage::LineFile;
use regent_core::line::{Kin, Line};
use regent_core::state::Beginnings;
use regent_core::{ClusterState, EngineKind, MemberId, ServerTls};
use regent_engine::traits::DatabaseEngine;
use regent_engine::{EngineError, Fault, Place};
use site::{Now, Site};

use crate::config::MoveIn;

/// What every member knows of it.
pub struct ExternalPrimary {
    place: Place,
    address: String,
    pub site: Option<Site>,
    /// People have named the CA of its server. Those of another site are known by what its agents tell else.
    has_ca: bool,
    line: LineFile,
    /// What a person should know once the cluster serves.
    warning: RwLock<Option<String>>,
}

/// Splits `host:port`, and removes the brackets of an IPv6 address.
pub fn split_address(address: &str) -> Result<(String, u16), EngineError> {
    let plain = |host: &str| host.trim_start_matches('[').trim_end_matches(']').to_owned();
    let parsed = address.rsplit_once(':').and_then(|(host, port)| Some((plain(host), port.parse().ok()?)));
    parsed.ok_or_else(|| EngineError::new("find the primary's address", Fault::Refused, format!("'{address}' is not host:port")))
}

// === impl ExternalPrimary ===

impl ExternalPrimary {
    fn read(move_in: &MoveIn, directory: &Path) -> Result<Self, String> {
        let has_ca = move_in.anchors()?.is_some_and(|anchors| !anchors.trim().is_empty());
        let site = move_in.site.as_ref().map(Site::new).transpose().map_err(|error| format!("move_in.site: {error:#}"))?;
        let (place, address, line) = (move_in.place()?, move_in.from.clone(), LineFile::open(directory));
        Ok(Self { place, address, site, has_ca, line, warning: RwLock::default() })
    }

    /// The same once who serves at another site is known.
    pub async fn find(move_in: &MoveIn, directory: &Path) -> Result<Self, String> {
        let known = Self::read(move_in, directory)?;
        if let Some(site) = &known.site {
            site.look().await.map_err(|error| format!("{error:#}"))?;
            site.ask_servers().await;
        }
        Ok(known)
    }

    /// None where its files cannot be read: they may have gone long after the take-over, and no database stands still for that.
    pub fn new(move_in: &MoveIn, directory: &Path) -> Option<Self> {
        let unread = |why: &String| {
            tracing::warn!(
                why,
                "Cannot connect to the source server: correct this, or remove `move_in` from the configuration after the cutover"
            );
        };
        Self::read(move_in, directory).inspect_err(unread).ok()
    }

    /// Where the writes go, `host:port`; empty while nobody takes them at the other site.
    pub fn address(&self) -> String {
        self.site.as_ref().map_or_else(|| self.address.clone(), |site| site.primary().unwrap_or_default())
    }

    /// The same, with who may administer it.
    pub fn place(&self) -> Option<Place> {
        if self.site.is_none() { Some(self.place.clone()) } else { self.place_at(&self.address()) }
    }

    fn place_at(&self, address: &str) -> Option<Place> {
        let (host, port) = split_address(address).ok()?;
        Some(Place { host, port, ..self.place.clone() })
    }

    /// The same for who connects: the engine knows by what that server is verified.
    ///
    /// # Errors
    /// Nobody takes writes at the other site, or nobody there says by what its server is verified.
    pub fn reach(&self, engine: &dyn DatabaseEngine) -> Result<Place, EngineError> {
        self.reach_at(engine, &self.address())
    }

    /// The same for any server of the other site's.
    pub fn reach_at(&self, engine: &dyn DatabaseEngine, address: &str) -> Result<Place, EngineError> {
        let nobody = || {
            let why = "the other site has no writable primary: run `regentctl list` there";
            EngineError::new("find the source server", Fault::Refused, why)
        };
        let known = if self.site.is_none() { self.place() } else { self.place_at(address) };
        let place = known.ok_or_else(nobody)?;
        self.vouch(engine, address)?;
        Ok(place)
    }

    /// Has the engine know by what the server at this address is verified.
    fn vouch(&self, engine: &dyn DatabaseEngine, address: &str) -> Result<(), EngineError> {
        let Some(site) = self.site.as_ref().filter(|_| !self.has_ca) else { return Ok(()) };
        let refused = |why: String| EngineError::new("verify the other site's server", Fault::Refused, why);
        engine.wire().learn_site(site.trust(address).map_err(refused)?);
        Ok(())
    }

    /// The same for the one that members receive from, and for the own server.
    pub fn meet(&self, engine: &dyn DatabaseEngine) -> Result<(), EngineError> {
        let Some(source) = self.source() else { return Ok(()) };
        self.vouch(engine, &source)?;
        let Some(site) = self.site.as_ref().filter(|_| !self.has_ca) else { return Ok(()) };
        let refused = |why: String| EngineError::new("verify the other site's server", Fault::Refused, why);
        let told = match engine.kind() {
            EngineKind::Mysql => site.trust_alone(&source),
            EngineKind::Mariadb | EngineKind::Postgres => site.trust(&source),
        };
        engine.wire().learn(MemberId::OUTSIDE, Some(told.map_err(refused)?));
        Ok(())
    }

    /// Whether people have named what verifies its servers.
    pub fn has_ca(&self) -> bool {
        self.has_ca
    }

    /// Whether it is a whole cluster.
    pub fn is_site(&self) -> bool {
        self.site.is_some()
    }

    /// Why the other site would not be taken over from now, by its own word.
    pub async fn refusal(&self, heir: &str) -> Option<String> {
        self.site.as_ref()?.refusal(heir).await
    }

    /// From whom members receive.
    pub fn source(&self) -> Option<String> {
        match &self.site {
            Some(site) => site.source(),
            None => Some(self.address.clone()),
        }
    }

    /// Whether the own server is to receive from another one by now, or its data are to be compared again.
    pub fn has_moved(&self) -> bool {
        self.site.as_ref().is_some_and(Site::has_moved)
    }

    /// Whether the own server receives what there is by now.
    pub fn is_followed(&self) -> bool {
        self.site.as_ref().is_none_or(Site::is_followed)
    }

    /// See [`Site::is_joined`].
    pub fn is_joined(&self) -> bool {
        self.site.as_ref().is_none_or(Site::is_joined)
    }

    /// See [`Site::beginnings`].
    pub async fn beginnings(&self) -> Option<Beginnings> {
        self.site.as_ref()?.beginnings().await
    }

    /// What members receive of the other site.
    pub fn now(&self) -> Now {
        self.site.as_ref().map(Site::now).unwrap_or_default()
    }

    /// The own server, of the cluster `own`, receives that.
    pub async fn follows(&self, now: Now, own: &ClusterState) {
        let Some(site) = &self.site else { return };
        if let Some(line) = now.line() {
            self.line.keep(Some(line.at(own))).await;
        }
        site.follows(now);
    }

    /// Whose data of the other site this member holds, where that is known.
    pub fn line(&self) -> Option<Line> {
        self.line.held()
    }

    /// Whose it would receive.
    pub fn line_there(&self, own: &ClusterState) -> Option<Line> {
        self.site.as_ref()?.line().map(|line| line.at(own))
    }

    /// What the data of this member are to those.
    pub fn kin(&self, own: &ClusterState) -> Kin {
        self.line().zip(self.line_there(own)).map_or(Kin::Near, |(held, now)| held.kin(&now))
    }

    /// Whether a copy of the other site's may take the place of what this member holds, without a person's word.
    pub fn may_replace(&self, own: &ClusterState) -> bool {
        self.site.as_ref().is_none_or(|site| site.observed(self.line()).may_replace(own))
    }

    /// It has been copied; or a person says that whatever the other site has is to count.
    pub async fn keep_line(&self, line: Option<Line>) {
        self.line.keep(line).await;
    }

    /// See [`Site::lacks`].
    pub fn lacks(&self, lacks: bool) -> Duration {
        self.site.as_ref().map_or(Duration::ZERO, |site| site.lacks(lacks))
    }

    /// Has the member's own server know by what that one is verified. Where that cannot be read, there is no [`ExternalPrimary`], and nobody connects.
    pub(crate) fn introduce(engine: &dyn DatabaseEngine, move_in: &MoveIn) {
        let anchors = move_in.anchors().ok().flatten();
        if move_in.site.is_some() && anchors.as_ref().is_none_or(|anchors| anchors.trim().is_empty()) {
            // The agents there tell.
            return;
        }
        let tls = anchors.map(|anchors| {
            let named = !anchors.is_empty();
            ServerTls { known: true, speaks: true, named, anchors, ..ServerTls::default() }
        });
        engine.wire().learn(MemberId::OUTSIDE, tls);
    }

    pub fn warnings(&self) -> Option<String> {
        self.warning.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub fn warn(&self, warning: Option<String>) {
        *self.warning.write().unwrap_or_else(PoisonError::into_inner) = warning;
    }
}
