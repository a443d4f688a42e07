//! Adding and removing members, and recovery from quorum loss.

pub(crate) mod joining;
pub(crate) mod joining_api;
pub(crate) mod leaving;
pub(crate) mod members;
pub(crate) mod quorum_loss;
