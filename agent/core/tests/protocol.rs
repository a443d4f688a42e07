//! Regression tests for the counterexamples that shaped the protocol.

#[path = "protocol/apply_backlog.rs"]
mod apply_backlog;
#[path = "protocol/automatic.rs"]
mod automatic;
#[path = "protocol/candidate_choice.rs"]
mod candidate_choice;
#[path = "protocol/commands.rs"]
mod commands;
#[path = "protocol/coordinator_events.rs"]
mod coordinator_events;
#[path = "protocol/draining.rs"]
mod draining;
#[path = "protocol/failover.rs"]
mod failover;
#[path = "protocol/forced.rs"]
mod forced;
#[path = "protocol/leadership.rs"]
mod leadership;
#[path = "protocol/member_events.rs"]
mod member_events;
#[path = "protocol/member_safety.rs"]
mod member_safety;
#[path = "protocol/members.rs"]
mod members;
#[path = "protocol/memory_acks.rs"]
mod memory_acks;
#[path = "protocol/normal_load.rs"]
mod normal_load;
#[path = "protocol/outages.rs"]
mod outages;
#[path = "protocol/poll_intervals.rs"]
mod poll_intervals;
#[path = "protocol/preconditions.rs"]
mod preconditions;
#[path = "protocol/preflight.rs"]
mod preflight;
#[path = "protocol/promotion.rs"]
mod promotion;
#[path = "protocol/recloning.rs"]
mod recloning;
#[path = "protocol/released_settings.rs"]
mod released_settings;
#[path = "protocol/reporting.rs"]
mod reporting;
#[path = "protocol/restoring.rs"]
mod restoring;
#[path = "protocol/scale_out.rs"]
mod scale_out;
#[path = "protocol/serving_verdict.rs"]
mod serving_verdict;
#[path = "protocol/shutdown.rs"]
mod shutdown;
#[path = "protocol/silence.rs"]
mod silence;
#[path = "protocol/silent_primary.rs"]
mod silent_primary;
#[path = "protocol/stalls.rs"]
mod stalls;
#[path = "protocol/standby.rs"]
mod standby;
#[path = "protocol/startup_waits.rs"]
mod startup_waits;
#[path = "protocol/support.rs"]
mod support;
#[path = "protocol/upgrading.rs"]
mod upgrading;
