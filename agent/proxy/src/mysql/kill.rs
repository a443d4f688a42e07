//! Connection IDs for `KILL`.
//!
//! A driver cancels a query by the connection ID from the server's greeting. After a switchover, that ID would name another
//! session on the new primary. The proxy therefore gives clients its own IDs, from a range far above the server's. `MysqlTracker`
//! translates them in `KILL` commands.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use regent_core::MemberId;

use crate::shared::{Shared, lock};

/// The lowest ID that the proxy assigns. IDs stay below 2^31, because some drivers read them as signed.
pub(super) const FIRST_ID: u32 = 1 << 30;

pub(super) type ConnectionIds = Mutex<HashMap<u32, Option<(MemberId, u32)>>>;
/// Maps a proxy-assigned connection ID to the server's ID. Returns `None` unless the target session is on the same server as the
/// session that sends the `KILL`.
pub(super) type Resolver = Box<dyn Fn(u32) -> Option<u32> + Send + Sync>;

/// Reserves an ID until it is dropped.
pub(super) struct Registration {
    shared: Arc<Shared>,
    pub(super) client_id: u32,
}

impl Registration {
    /// Reserves an unused ID. It is random, so that other proxies are unlikely to assign the same one.
    pub(super) fn new(shared: &Arc<Shared>) -> Self {
        let mut ids = lock(&shared.mysql.connection_ids);
        let mut client_id = FIRST_ID + rand::random_range(0..FIRST_ID / 2);
        while ids.contains_key(&client_id) {
            client_id += 1;
        }
        ids.insert(client_id, None);
        Self { shared: Arc::clone(shared), client_id }
    }

    /// After a restart, the server gives the ID to another session.
    pub(super) fn unmap(&self) {
        lock(&self.shared.mysql.connection_ids).insert(self.client_id, None);
    }

    pub(super) fn map_to_server(&self, member: MemberId, server_connection_id: u32) -> Resolver {
        let shared = Arc::clone(&self.shared);
        lock(&shared.mysql.connection_ids).insert(self.client_id, Some((member, server_connection_id)));
        Box::new(move |id| lock(&shared.mysql.connection_ids).get(&id)?.filter(|(other, _)| *other == member).map(|(_, id)| id))
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        lock(&self.shared.mysql.connection_ids).remove(&self.client_id);
    }
}
