//! Operations and probes on the local database server.

pub(crate) mod clone_stream;
pub(crate) mod commit_throttle;
pub(crate) mod counters;
pub(crate) mod cpu_saturation;
pub(crate) mod dead_clients;
pub(crate) mod drain;
pub(crate) mod errant;
pub(crate) mod exhaustion;
pub(crate) mod incidents;
pub(crate) mod inspector;
pub(crate) mod mount_guard;
pub(crate) mod oom_kills;
pub(crate) mod ops;
mod paused_replay;
pub(crate) mod preflight;
pub(crate) mod primary_probe;
pub(crate) mod probes;
pub(crate) mod reachability;
pub(crate) mod reclone;
pub(crate) mod scheduled_events;
mod stuck_clone;
mod stuck_commits;
pub(crate) mod unapplied;
pub(crate) mod verify;
