//! The names that renamed items had in release `0207943d`. They stay for programs written against it.

use regent_core::{Clocks, Epoch};
use serde_json::Value;

use crate::{ApiError, Claim, Pod, PublishState, Target};

pub(crate) mod root {
    pub use crate::{
        BootstrapClaim as Founding, KubeClient as Access, ObjectState as Seen, PodEvent as Happening, PublishState as Standing,
        bootstrap as founding, client as access, is_scaled_down as is_superfluous, publish_cluster_ca as publish_authority,
        state as standing,
    };
}

pub(crate) mod client {
    pub use crate::client::KubeClient as Access;
}

pub(crate) mod decision {
    pub use crate::decision::ObjectState as Seen;
}

pub(crate) mod events {
    pub use crate::events::{PodEvent as Happening, send_event as tell};
}

pub(crate) mod bootstrap {
    pub use crate::bootstrap::{
        AdoptedConfig as Legacy, BootstrapClaim as Founding, is_bootstrapped as is_founded, read_adopted as legacy,
        store_adopted as leave,
    };
}

pub(crate) mod scaling {
    pub use crate::scaling::is_scaled_down as is_superfluous;
}

pub(crate) mod state {
    pub use crate::state::PublishState as Standing;
}

#[doc(hidden)]
impl ApiError {
    pub fn lasts(&self) -> bool {
        self.is_permanent()
    }
}

#[doc(hidden)]
impl PublishState {
    pub fn right(&self, now: Clocks) -> Option<Epoch> {
        self.leased_epoch(now)
    }
}

#[doc(hidden)]
impl Target {
    pub fn words(&self) -> String {
        self.describe()
    }
    pub fn written(&self, object: Value, claim: &Claim, pod: &Pod) -> Value {
        self.desired_object(object, claim, pod)
    }
    pub fn named(object: &Value) -> Option<(String, String)> {
        Self::endpoint_pod(object)
    }
}
