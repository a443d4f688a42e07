//! Support for a downgrade to an older agent.

pub(crate) mod agent_handoff;
pub(crate) mod older_agents;
