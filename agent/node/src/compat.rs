//! The names that renamed items had in release `0207943d`. They stay for programs written against it.

use std::ffi::OsString;
use std::path::Path;
use std::time::Duration;

use regent_core::lineage::{Lineage, LineageRelation};
use regent_core::state::{BranchPoints, HandedOver};
use regent_core::view::ClusterView;
use regent_core::{ClusterState, MemberId};
use regent_engine::traits::DatabaseEngine;
use regent_engine::{EngineError, PasswordReset, Permit, SourceEndpoint, Status};
use regent_supervisor::protocol::{Rpc, RpcReply};

use crate::config::source::ConfigSource;
use crate::config::{Config, ConfigError, MoveIn};
use crate::external::ExternalPrimary;
use crate::external::lineage::LineageFile;
use crate::external::site::{Site, SiteUpstream};
use crate::pod::{PodContext, ScaleDownCheck};
use crate::server::supervisor_link::{LinkError, SupervisorLink};
use crate::server::temporary::TemporaryServer;
use crate::state::restore_request::{RestoreRequest, RestoreResult};

pub(crate) mod boot {
    pub use crate::boot::id as number;
}

pub(crate) mod clock {
    pub use crate::clock::from_unix_ms as instant;
}

pub(crate) mod config_ignored_files {
    pub use crate::config::ignored_files::warning as settings;
}

pub(crate) mod config_source {
    pub use crate::config::source::ConfigSource as Source;
}

pub(crate) mod config {
    pub use crate::config::read_user_password as read_given;
}

pub(crate) mod disk_reserve {
    pub use crate::disk_reserve::{check_start as spare, maintain as keep, release_if_full as open};
}

pub(crate) mod external_lineage {
    pub use crate::external::lineage::LineageFile as LineFile;
}

pub(crate) mod external_site {
    pub use crate::external::site::SiteUpstream as Now;
}

pub(crate) mod pod_bootstrap {
    pub use crate::pod::bootstrap::remove_nonce as forget;
}

pub(crate) mod pod_existing_data {
    pub use crate::pod::existing_data::{SET_ASIDE_NAME as ASIDE, check_absent as refuse, find_data_dir as place};
}

pub(crate) mod pod_install {
    pub use crate::pod::install::{OwnershipArgs as Handover, create_agent_dir as make_folder};
}

pub(crate) mod pod_old_binaries {
    pub use crate::pod::old_binaries::{binary_dir as folder_of, export as carry};
}

pub(crate) mod pod_ownership {
    pub use crate::pod::ownership::{SNAPSHOT_ID_FILE as COPIED, make_private as close, remove_source_dir as clear};
}

pub(crate) mod pod {
    pub use crate::pod::{
        PodContext as InPod, ScaleDownCheck as Tenure, adopted_position as adopted_held, claim_bootstrap as claims,
        is_bootstrapped as is_founded, needs_bootstrap as founds_anew, record_event as tell_people, share_state_dir as hand_over,
        supervise_agent as keep,
    };
}

pub(crate) mod ports {
    pub use crate::ports::reserve as keep;
}

pub(crate) mod server_exit_diagnosis {
    pub use crate::server::exit_diagnosis::explain as of;
}

pub(crate) mod server_temporary {
    pub use crate::server::temporary::bind_to_parent as bind;
}

pub(crate) mod state_backup_status {
    pub use crate::state::backup_status::REQUEST_FILE as WANTED;
}

pub(crate) mod state_exchange {
    pub use crate::state::exchange::{PROGRESS_FILE as STEP, create as make, migrate_status as bring};
}

pub(crate) mod state_restore_request {
    pub use crate::state::restore_request::{OUTPUT_FILE as SAID, REQUEST_FILE as WANTED};
}

pub(crate) mod state_snapshot_marks {
    pub use crate::state::snapshot_marks::{is_from_snapshot as is_of, remove as end, verify as judge};
}

#[doc(hidden)]
impl ConfigSource {
    pub fn load_alone(&self) -> anyhow::Result<Config> {
        self.load_unmerged()
    }
    pub fn words(&self) -> Vec<OsString> {
        self.to_args()
    }
}

#[doc(hidden)]
impl MoveIn {
    pub fn place(&self) -> Result<SourceEndpoint, String> {
        self.endpoint()
    }
    pub fn anchors(&self) -> Result<Option<String>, String> {
        self.trust_anchors()
    }
}

#[doc(hidden)]
impl Config {
    pub fn take_server_settings(&mut self) -> Result<(), String> {
        self.merge_settings_file()
    }
    pub fn written_id(&self) -> Option<MemberId> {
        self.configured_id()
    }
    pub fn is_first(&self) -> bool {
        self.is_bootstrap_member()
    }
    pub fn hand_over_patience(&self) -> Duration {
        self.switchover_timeout()
    }
    pub fn stop_patience(&self) -> Duration {
        self.stop_timeout()
    }
    pub fn load_alone(path: &Path) -> Result<Self, ConfigError> {
        Self::load_unmerged(path)
    }
}

#[doc(hidden)]
impl LineageFile {
    pub fn held(&self) -> Option<Lineage> {
        self.get()
    }
    pub async fn keep(&self, lineage: Option<Lineage>) {
        self.save(lineage).await
    }
}

#[doc(hidden)]
impl Site {
    pub async fn ask_servers(&self) {
        self.refresh_trust().await
    }
    pub async fn beginnings(&self) -> Option<BranchPoints> {
        self.branch_points().await
    }
    pub async fn look(&self) -> anyhow::Result<ClusterView> {
        self.poll().await
    }
    pub async fn scout(&self, local_amount: u64, has_ca: bool) {
        self.select_upstream(local_amount, has_ca).await
    }
    pub fn serving(view: &ClusterView) -> Option<String> {
        Self::primary_in(view)
    }
    pub fn is_sure(&self) -> bool {
        self.is_from_leader()
    }
    pub fn forget(&self) {
        self.reset()
    }
    pub fn line(&self) -> Option<Lineage> {
        self.lineage()
    }
    pub fn now(&self) -> SiteUpstream {
        self.upstream()
    }
    pub fn is_joined(&self) -> bool {
        self.is_continuous()
    }
    pub fn has_moved(&self) -> bool {
        self.upstream_changed()
    }
    pub fn follows(&self, upstream: SiteUpstream) {
        self.set_followed(upstream)
    }
    pub fn lacks(&self, is_behind: bool) -> Duration {
        self.track_behind(is_behind)
    }
    pub async fn listens(&self) -> bool {
        self.is_reachable().await
    }
    pub async fn hand_over(&self, successor: &str, permit: &dyn Permit) -> anyhow::Result<HandedOver> {
        self.demote(successor, permit).await
    }
    pub async fn refusal(&self, successor: &str) -> Option<String> {
        self.demote_refusal(successor).await
    }
    pub async fn take_back(&self, successor: &str, permit: &dyn Permit) -> anyhow::Result<()> {
        self.undo_demote(successor, permit).await
    }
}

#[doc(hidden)]
impl SiteUpstream {
    pub fn line(&self) -> Option<Lineage> {
        self.lineage()
    }
}

#[doc(hidden)]
impl ExternalPrimary {
    pub async fn find(move_in: &MoveIn, directory: &Path) -> Result<Self, String> {
        Self::discover(move_in, directory).await
    }
    pub fn place(&self) -> Option<SourceEndpoint> {
        self.endpoint()
    }
    pub fn reach(&self, engine: &dyn DatabaseEngine) -> Result<SourceEndpoint, EngineError> {
        self.trusted_endpoint(engine)
    }
    pub fn reach_at(&self, engine: &dyn DatabaseEngine, address: &str) -> Result<SourceEndpoint, EngineError> {
        self.trusted_endpoint_at(engine, address)
    }
    pub fn meet(&self, engine: &dyn DatabaseEngine) -> Result<(), EngineError> {
        self.trust_upstream(engine)
    }
    pub async fn refusal(&self, successor: &str) -> Option<String> {
        self.cutover_refusal(successor).await
    }
    pub fn has_moved(&self) -> bool {
        self.upstream_changed()
    }
    pub fn is_joined(&self) -> bool {
        self.is_continuous()
    }
    pub async fn beginnings(&self) -> Option<BranchPoints> {
        self.branch_points().await
    }
    pub fn now(&self) -> SiteUpstream {
        self.upstream()
    }
    pub async fn follows(&self, upstream: SiteUpstream, own: &ClusterState) {
        self.set_followed(upstream, own).await
    }
    pub fn line(&self) -> Option<Lineage> {
        self.lineage()
    }
    pub fn line_there(&self, own: &ClusterState) -> Option<Lineage> {
        self.remote_lineage(own)
    }
    pub fn kin(&self, own: &ClusterState) -> LineageRelation {
        self.lineage_relation(own)
    }
    pub async fn keep_line(&self, lineage: Option<Lineage>) {
        self.save_lineage(lineage).await
    }
    pub fn lacks(&self, is_behind: bool) -> Duration {
        self.track_behind(is_behind)
    }
}

#[doc(hidden)]
impl PodContext {
    pub fn tenure(&self) -> ScaleDownCheck {
        self.scale_down_check()
    }
}

#[doc(hidden)]
impl ScaleDownCheck {
    pub async fn is_over(&self) -> bool {
        self.is_scaled_away().await
    }
}

#[doc(hidden)]
impl SupervisorLink {
    pub async fn ask(&self, rpc: Rpc, timeout: Duration) -> Result<RpcReply, LinkError> {
        self.request(rpc, timeout).await
    }
}

#[doc(hidden)]
impl TemporaryServer {
    pub async fn start_renewed(&self, reset: PasswordReset) -> Result<Status, EngineError> {
        self.start_with_password_reset(reset).await
    }

    pub fn still_runs(&self) -> Result<(), EngineError> {
        self.check_running()
    }
}

#[doc(hidden)]
impl RestoreRequest {
    pub fn ask(&self, dir: &Path) -> std::io::Result<()> {
        self.submit(dir)
    }
}

#[doc(hidden)]
impl RestoreResult {
    pub fn of(dir: &Path, id: u64) -> Option<bool> {
        Self::outcome(dir, id)
    }
    pub fn said(dir: &Path) -> String {
        Self::output(dir)
    }
}
