//! The names that renamed items had in release `0207943d`. They stay for programs written against it.

use std::time::Duration;

use regent_core::logical::MigrationRecord;
use regent_core::{MemberId, ServerTls};
use tokio::runtime::Handle;
use tokio::time::Instant;

use crate::client_rules::ClientRules;
use crate::postgres::LogicalMigration;
use crate::{Authority, Certificate, EngineError, Finding, Host, Part, ReplicationTls, Secret, ServerChain};

pub(crate) mod client_rules {
    pub use crate::client_rules::TextSource as Place;
}

pub(crate) mod config {
    pub use crate::config::ExtraAccount as Other;
}

pub(crate) mod examine {
    pub use crate::examine::{
        PreflightReport as Examined, ServerPosition as Holdings, SocketLogin as Access, SourceProfile as Heritage,
    };
}

pub(crate) mod major_upgrade {
    pub use crate::major_upgrade::{OldInstallation as Ancestor, UpgradeProfile as Lineage};
}

pub(crate) mod postgres {
    pub use crate::postgres::{
        ArchiveReport as Archiving, CdcHealth as Changes, ClientRulesStatus as Admission, CompareProgress as Compared,
        LogicalMigration as Logical,
    };
}

pub(crate) mod replication_tls {
    pub use crate::replication_tls::ServerChain as Shown;
}

pub(crate) mod temporary {
    pub use crate::temporary::ReplayProgress as Replayed;
}

pub(crate) mod types {
    pub use crate::types::FrozenState as Held;
}

pub(crate) mod root {
    pub use crate::{
        ArchivedLog as Stored, OldInstallation as Ancestor, PasswordReset as Renewal, PreflightReport as Examined,
        ReplayProgress as Replayed, ServerChain as Shown, ServerPosition as Holdings, SocketLogin as Access,
        SourceEndpoint as Place, SourceProfile as Heritage, SourceStatus as Look, UpgradeProfile as Lineage,
        check_replication_password as check_member, external_dirs as homes, is_external_path as leads_elsewhere,
        relocates_data as parts_data,
    };
}

#[doc(hidden)]
impl ClientRules {
    pub fn print(&self) -> String {
        self.fingerprint()
    }
}

#[doc(hidden)]
impl Secret {
    pub fn is_given(&self) -> bool {
        self.is_on_receiver()
    }
    pub fn give_again(&self) {
        self.mark_receiver_stale()
    }
}

#[doc(hidden)]
impl Finding {
    pub fn refuse(what: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self::blocker(what, remedy)
    }
    pub fn tell(what: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self::warning(what, remedy)
    }
}

#[doc(hidden)]
impl Part {
    pub fn home(&self) -> &str {
        self.namespace()
    }
    pub fn beside(&self) -> String {
        self.default_target()
    }
}

#[doc(hidden)]
impl LogicalMigration {
    pub async fn give_up(&self, database: &str) -> Result<(), EngineError> {
        self.abandon(database).await
    }
    pub async fn renew_sessions(&self, state: &MigrationRecord) -> Result<MigrationRecord, EngineError> {
        self.end_old_sessions(state).await
    }
    pub async fn tidy_here(&self, host: &dyn Host, state: &MigrationRecord) -> Result<(), EngineError> {
        self.clean_up_local(host, state).await
    }
    pub async fn tidy_there(&self, state: &MigrationRecord) -> Result<(), EngineError> {
        self.clean_up_source(state).await
    }
    pub async fn fill_views(&self, database: &str) -> Result<(), EngineError> {
        self.refresh_views(database).await
    }
    pub async fn note(&self) -> Result<Option<MigrationRecord>, EngineError> {
        self.state().await
    }
    pub async fn give_back(&self, state: &MigrationRecord) -> Result<MigrationRecord, EngineError> {
        self.abort_cutover(state).await
    }
    pub async fn take_over(&self, state: &MigrationRecord) -> Result<(MigrationRecord, Instant), EngineError> {
        self.cut_over(state).await
    }
    pub async fn take_over_lost(&self, state: &MigrationRecord) -> Result<MigrationRecord, EngineError> {
        self.force_cutover(state).await
    }
    pub async fn is_there(&self) -> Result<bool, EngineError> {
        self.is_source_alive().await
    }
}

#[doc(hidden)]
impl Authority {
    pub fn fleeting() -> std::io::Result<Self> {
        Self::ephemeral()
    }
}

#[doc(hidden)]
impl ServerChain {
    pub fn judge(&self, host: &str) -> ServerTls {
        self.identity(host)
    }
    pub fn names(&self, host: &str) -> bool {
        self.matches_host(host)
    }
    pub fn is_of(&self, authority: &Authority) -> bool {
        self.is_issued_by(authority)
    }
    pub fn ends_within(&self, time: Duration) -> bool {
        self.expires_within(time)
    }
}

#[doc(hidden)]
impl ReplicationTls {
    pub fn certify(&self, certificate: Certificate) {
        self.set_certificate(certificate)
    }
    pub fn learn(&self, member: MemberId, identity: Option<ServerTls>) {
        self.set_peer(member, identity)
    }
    pub fn learn_site(&self, identity: ServerTls) {
        self.set_site(identity)
    }
    pub fn follows(&self, member: MemberId) {
        self.set_source(member)
    }
    pub async fn settle(&self, host: &dyn Host) -> Result<(), EngineError> {
        self.write_anchors(host).await
    }
    pub fn go_by_number(&self, member: Option<MemberId>) {
        self.set_ip_fallback(member)
    }
    pub fn goes_by_number(&self) -> Option<MemberId> {
        self.ip_fallback()
    }
    pub fn carry_on(&self, runtime: Handle) {
        self.set_runtime(runtime)
    }
}
