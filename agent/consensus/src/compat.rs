//! The names that renamed items had in release `0207943d`. They stay for programs written against it.

use std::time::Duration;

use regent_core::MemberId;

use crate::{CallError, CloneStream, Consensus, MembershipError, Tls};

pub(crate) mod identity {
    pub use crate::identity::{DirStatus as Standing, JOIN_NONCE_FILE as NEWCOMER_FILE};
}

pub(crate) mod root {
    pub use crate::{
        AppliedState as Agreed, CloneStream as Donation, DirStatus as Standing, call_address as ask, decoders as passing,
        recover_quorum as go_on_alone,
    };
}

pub(crate) mod peer {
    pub use crate::peer::{CloneStream as Donation, by_address as ask};
}

pub(crate) mod peer_by_address {
    pub use crate::peer::by_address::{AgentReply as Asked, call_address as ask};
}

#[doc(hidden)]
impl Consensus {
    pub async fn forget_past(&self, timeout: Duration) -> Result<(), String> {
        self.compact_log(timeout).await
    }
    pub async fn settle(&self, timeout: Duration) -> Result<(), MembershipError> {
        self.finish_joint_consensus(timeout).await
    }
    pub async fn fetch_donation(&self, from: MemberId, timeout: Duration) -> Result<CloneStream, CallError> {
        self.fetch_clone(from, timeout).await
    }
}

#[doc(hidden)]
impl Tls {
    pub fn edition(&self) -> u64 {
        self.revision()
    }
}
