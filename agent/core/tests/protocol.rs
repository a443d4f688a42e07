//! The counter-examples that shaped the protocol, each against the decisions that must not repeat it.

#[path = "protocol/applying.rs"]
mod applying;
#[path = "protocol/appointments.rs"]
mod appointments;
#[path = "protocol/automatic.rs"]
mod automatic;
#[path = "protocol/choosing.rs"]
mod choosing;
#[path = "protocol/commands.rs"]
mod commands;
#[path = "protocol/coordinator_events.rs"]
mod coordinator_events;
#[path = "protocol/data.rs"]
mod data;
#[path = "protocol/draining.rs"]
mod draining;
#[path = "protocol/everyday.rs"]
mod everyday;
#[path = "protocol/forced.rs"]
mod forced;
#[path = "protocol/growing.rs"]
mod growing;
#[path = "protocol/leading.rs"]
mod leading;
#[path = "protocol/member_events.rs"]
mod member_events;
#[path = "protocol/members.rs"]
mod members;
#[path = "protocol/memory.rs"]
mod memory;
#[path = "protocol/outages.rs"]
mod outages;
#[path = "protocol/outside.rs"]
mod outside;
#[path = "protocol/pace.rs"]
mod pace;
#[path = "protocol/preflight.rs"]
mod preflight;
#[path = "protocol/promises.rs"]
mod promises;
#[path = "protocol/promotion.rs"]
mod promotion;
#[path = "protocol/released_settings.rs"]
mod released_settings;
#[path = "protocol/replacing.rs"]
mod replacing;
#[path = "protocol/restoring.rs"]
mod restoring;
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
#[path = "protocol/support.rs"]
mod support;
#[path = "protocol/telling.rs"]
mod telling;
#[path = "protocol/upgrading.rs"]
mod upgrading;
#[path = "protocol/waiting.rs"]
mod waiting;
