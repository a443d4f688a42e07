//! The addresses of the members' database servers.

use std::time::Duration;

use regent_core::MemberId;
use regent_engine::{EngineError, Fault};
use regent_node::external::split_address;
use tokio::time::timeout;

use super::Operator;
use crate::shared::Shared;

/// A name server that lives answers within this.
const NAME_SERVER: Duration = Duration::from_millis(300);

// === impl Operator ===

impl Operator {
    /// Where this member's database accepts connections.
    pub(super) fn address_of(&self, member: MemberId) -> Result<(String, u16), EngineError> {
        if member.is_outside() {
            let refused = |why| EngineError::new("find the source server", Fault::Refused, why);
            let missing = "this member's configuration lacks `move_in`: copy that section from another member";
            let outside = self.shared.outside.as_ref().ok_or_else(|| refused(missing))?;
            return split_address(&outside.source().ok_or_else(|| refused("the other site has no writable primary yet"))?);
        }
        let state = self.state.borrow();
        split_address(state.members.get(&member).map_or("", |info| &info.database_address))
    }

    /// A standby cannot be rewound by: of another site it is the primary.
    pub(super) fn address_to_rewind_by(&self, primary: MemberId) -> Result<(String, u16), EngineError> {
        match self.site().filter(|_| primary.is_outside()) {
            Some(site) => site.reach(&*self.engine).map(|place| (place.host, place.port)),
            None => self.address_of(primary),
        }
    }
}

/// The server looks its primary's name up itself. While no name server answers it is told the address that agents use: a name server
/// may be lost together with the primary. Whether it is such a number.
pub(crate) async fn host_for_replication(shared: &Shared, member: MemberId, host: String) -> (String, bool) {
    let known = matches!(timeout(NAME_SERVER, tokio::net::lookup_host((host.as_str(), 0))).await, Ok(Ok(_)));
    let address = if known { None } else { shared.consensus().host_of(member).await };
    (address.map_or(host, |address| address.to_string()), address.is_some())
}
