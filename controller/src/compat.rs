//! The names that renamed items had in release `0207943d`. They stay for programs written against it.

use std::time::{Duration, Instant};

use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{ObjectReference, Pod};
use kube::Client;
use kube::api::DynamicObject;
use serde_json::Value;

use crate::client::ApiError;
use crate::cluster::agents::AgentError;
use crate::cluster::api::Objects;
use crate::cluster::blueprint::Blueprint;
use crate::cluster::members::{Removal, View};
use crate::cluster::objects::{EpochMark, Kind, Object};
use crate::cluster::queue::{Depth, Key, Queue};
use crate::cluster::reconciler::{ReconcileError, Reconciler};
use crate::cluster::trust::Trust;
use crate::database::connection::Account;
use crate::database::kind::{Database, Engine};
use crate::database::look::{AgentClient, Observer};
use crate::database::metrics::DatabaseMetrics;
use crate::database::plan::Plan;
use crate::database::state::ObservedState;
use crate::election::{Step, Watcher};
use crate::events::{Events, Note};
use crate::names::ClusterName;

pub(crate) mod cluster_agents {
    pub use crate::cluster::agents::{is_primary as serves, post as change};
}

pub(crate) mod cluster_blueprint {
    pub use crate::cluster::blueprint::RbacNeeds as Needs;
}

pub(crate) mod cluster_janitor {
    pub use crate::cluster::janitor::{epoch_of_slice as seen, stale_reason as stale};
}

pub(crate) mod cluster_members {
    pub use crate::cluster::members::Removal as Leaving;
}

pub(crate) mod cluster_objects {
    pub use crate::cluster::objects::EpochMark as Seen;
}

pub(crate) mod cluster_queue {
    pub use crate::cluster::queue::DEBOUNCE as GATHER;
}

pub(crate) mod cluster_reconciler {
    pub use crate::cluster::reconciler::ReconcileError as LookError;
}

pub(crate) mod cluster_secrets {
    pub use crate::cluster::secrets::{generate as fresh, generate_key as fresh_key};
}

pub(crate) mod cluster {
    pub use crate::cluster::{ownership as standing, routing as way};
}

pub(crate) mod cluster_ownership {
    pub use crate::cluster::ownership::{Ownership as Standing, ownership as standing};
}

pub(crate) mod cluster_trust {
    pub use crate::cluster::trust::CA_CERT as AUTHORITY;
}

pub(crate) mod cluster_watch {
    pub use crate::cluster::watch::SWEEP_PERIOD as SWEEP;
}

pub(crate) mod cluster_routing {
    pub use crate::cluster::routing::{selected_pod as selected, service_epoch as told};
}

pub(crate) mod database_apply {
    pub use crate::database::apply::{ReconcileError as LookError, reconcile as see_to};
}

pub(crate) mod database_backup_snapshots {
    pub use crate::database::snapshots::{
        PendingSnapshot as Wish, SnapshotInfo as Taken, SnapshotStep as Order, Verification as Trial,
    };
}

pub(crate) mod database_connection {
    pub use crate::database::connection::{
        CLUSTER_PASSWORD_HASH as BEGAN, Credentials as Told, INCARNATION as LIFE, NEXT_PASSWORD as NEXT,
        ROTATION_REQUEST as ASKED, fingerprint as print,
    };
}

pub(crate) mod database_metrics {
    pub use crate::database::metrics::DatabaseMetrics as Figures;
}

pub(crate) mod database_observe {
    pub use crate::database::observe::{AgentClient as Reach, Observer as Looker};
}

pub(crate) mod database_observed {
    pub use crate::database::observed::{
        DATA_VERSION as DATA, ObservedStatefulSet as Set, creation_error as refused_pod, pod_problem as trouble,
        updated_pods as renewed,
    };
}

pub(crate) mod database_restore_origin {
    pub use crate::database::origin::{ResolvedOrigin as Found, SourceLocation as Place, copy_secret as copy, resolve as found};
}

pub(crate) mod database_restore {
    pub use crate::database::restore::RestoreReport as Told;
}

pub(crate) mod database_template {
    pub use crate::database::template::{
        ExtraAccounts as Others, MANAGER as MAKER, RenderInput as Shape, RenderedObjects as Made, SPEC_HASH as MADE_OF,
    };
}

pub(crate) mod database_tune {
    pub use crate::database::tune::CurrentTuning as Had;
}

pub(crate) mod health {
    pub use crate::health::Heartbeat as Pulse;
}

pub(crate) mod inject_review {
    pub use crate::inject::review::InvalidReview as NoReview;
}

pub(crate) mod inject {
    pub use crate::inject::{runs_member as runs_with, runs_unmanaged as runs_without};
}

pub(crate) mod names {
    pub use crate::names::BOOTSTRAP_KEY as FOUNDED;
}

pub(crate) mod webhook_certificates {
    pub use crate::webhook::certificates::{Lifetimes as Lives, SecretData as Stored};
}

pub(crate) mod webhook {
    pub use crate::webhook::renewal as keeper;
}

pub(crate) mod webhook_renewal {
    pub use crate::webhook::renewal::{SelfSignedCa as Own, renew as keep};
}

#[doc(hidden)]
impl ApiError {
    pub fn is_about_owners(&self) -> bool {
        self.is_owner_ref_denied()
    }
}

#[doc(hidden)]
impl Objects {
    pub fn by(manager: &'static str, client: Client, namespace: &str) -> Self {
        Self::with_manager(manager, client, namespace)
    }
    pub async fn give(&self, kind: Kind, object: &DynamicObject) -> Result<(), ApiError> {
        self.set_owners(kind, object).await
    }
}

#[doc(hidden)]
impl Blueprint {
    pub fn with_rights_of(self, pods: &[Pod]) -> Self {
        self.with_rbac_for(pods)
    }
    pub fn applied(&self, mark: &EpochMark) -> Vec<Object> {
        self.to_apply(mark)
    }
    pub fn places(&self) -> Vec<(Kind, String)> {
        self.object_keys()
    }
}

#[doc(hidden)]
impl View {
    pub fn as_heard(self) -> Self {
        self.mark_unreachable()
    }
    pub fn of_all(replies: Vec<(String, Self)>) -> Option<Self> {
        Self::merge(replies)
    }
    pub fn leaving(&self, set: &str, first: i32, replicas: i32) -> Removal {
        self.next_removal(set, first, replicas)
    }
}

#[doc(hidden)]
impl Queue {
    pub fn wake(&self) -> Option<Instant> {
        self.next_due()
    }
}

#[doc(hidden)]
impl Reconciler {
    pub async fn look(&self, key: &Key, depth: Depth) -> Result<Option<Duration>, ReconcileError> {
        self.reconcile(key, depth).await
    }
}

#[doc(hidden)]
impl Trust {
    pub fn by(pem: Option<&str>) -> Self {
        Self::from_pem(pem)
    }
    pub fn knows(&self) -> bool {
        self.has_ca()
    }
}

#[doc(hidden)]
impl Account {
    pub fn named(text: &str) -> Option<Self> {
        Self::parse(text)
    }
}

#[doc(hidden)]
impl Engine {
    pub fn newest(self) -> &'static str {
        self.default_version()
    }
}

#[doc(hidden)]
impl DatabaseMetrics {
    pub fn note(&self, database: &Database) {
        self.record(database)
    }
}

#[doc(hidden)]
impl AgentClient {
    pub async fn ask(&self, pod: &str, path: &str, body: &Value) -> Result<Value, AgentError> {
        self.post(pod, path, body).await
    }
}

#[doc(hidden)]
impl<'a> Observer<'a> {
    pub async fn look(&self, cluster: &ClusterName) -> Result<(ObservedState, AgentClient), ApiError> {
        Box::pin(self.observe(cluster)).await
    }
}

#[doc(hidden)]
impl Plan {
    pub fn without(self, account: Account) -> Self {
        self.with_missing_account(account)
    }
    pub fn with_no_restore(self, message: String, refused: bool) -> Self {
        self.with_restore_error(message, refused)
    }
    pub fn with_no_upgrade(self, message: String) -> Self {
        self.with_upgrade_error(message)
    }
    pub fn with_restore(self, id: &str) -> Self {
        self.with_restore_id(id)
    }
    pub fn with_end(self, message: String) -> Self {
        self.with_switchover_error(message)
    }
}

#[doc(hidden)]
impl Watcher {
    pub fn judge(&mut self, lease: Option<&Lease>, now: Instant) -> Step {
        self.evaluate(lease, now)
    }
}

#[doc(hidden)]
impl Note {
    pub fn news(reason: &str, action: &str, text: impl Into<String>) -> Self {
        Self::normal(reason, action, text)
    }
}

#[doc(hidden)]
impl Events {
    pub fn is_news(&self, regarding: &ObjectReference, note: &Note) -> bool {
        self.should_record(regarding, note)
    }
    pub fn tell(&self, regarding: ObjectReference, note: Note) {
        self.record(regarding, note)
    }
}

#[doc(hidden)]
impl crate::database::kind::Database {
    pub fn saves(&self) -> Option<&crate::database::kind::Backup> {
        self.backup_config()
    }
    pub fn renounces_backups(&self) -> bool {
        self.backups_disabled()
    }
}
