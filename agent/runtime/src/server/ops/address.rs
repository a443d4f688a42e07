//! The addresses of the members' database servers.

use std::time::Duration;

use regent_core::MemberId;
use regent_engine::{EngineError, Fault};
use regent_node::external::split_address;
use tokio::time::timeout;

use super::Executor;
use crate::shared::Shared;

const DNS_TIMEOUT: Duration = Duration::from_millis(300);

impl Executor {
    /// The host and port of the server of `member`.
    pub(super) fn address_of(&self, member: MemberId) -> Result<(String, u16), EngineError> {
        if member.is_source() {
            let refused = |reason| EngineError::new("find the source server", Fault::Refused, reason);
            let missing = "this member's configuration lacks `source`: copy that section from another member";
            let external = self.shared.external.as_ref().ok_or_else(|| refused(missing))?;
            let unknown = "no server of the other site is known to be ready yet: run `regentctl list` there";
            return split_address(&external.source().ok_or_else(|| refused(unknown))?);
        }
        let state = self.state.borrow();
        split_address(state.members.get(&member).map_or("", |info| &info.database_address))
    }

    /// The server to rewind against. For another site this is that site's primary, because a standby cannot be the source.
    pub(super) fn rewind_source(&self, primary: MemberId) -> Result<(String, u16), EngineError> {
        match self.site().filter(|_| primary.is_source()) {
            Some(site) => site.trusted_endpoint(&*self.engine).map(|server| (server.host, server.port)),
            None => self.address_of(primary),
        }
    }
}

/// The host to replicate from, and whether it is a fallback IP address. The server normally resolves the name itself. While DNS
/// is down, possibly together with the primary, it gets the address that the agents use.
pub(crate) async fn host_for_replication(shared: &Shared, member: MemberId, host: String) -> (String, bool) {
    let resolves = matches!(timeout(DNS_TIMEOUT, tokio::net::lookup_host((host.as_str(), 0))).await, Ok(Ok(_)));
    let address = if resolves { None } else { shared.consensus().host_of(member).await };
    (address.map_or(host, |address| address.to_string()), address.is_some())
}
