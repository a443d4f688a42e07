//! Adding and removing members, and recovery from quorum loss.

pub(crate) mod joining;
pub(crate) mod leaving;
pub(crate) mod members;
pub(crate) mod newcomer;
pub(crate) mod quorum_loss;
