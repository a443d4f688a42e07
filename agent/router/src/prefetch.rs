//! Keeps every server of the route in the DNS cache, so that a failover needs no DNS server.

use std::sync::Arc;
use std::time::Duration;

use regent_net::DnsCache;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::table::RouteTable;

const PREFETCH_INTERVAL: Duration = Duration::from_secs(60);

pub(crate) async fn run(dns: Arc<DnsCache>, mut table: watch::Receiver<Arc<RouteTable>>) {
    loop {
        let route = table.borrow_and_update().route.clone();
        for address in route.replicas.into_iter().chain(route.primary.map(|(_, address)| address)) {
            dns.prefetch(&address);
        }
        if matches!(timeout(PREFETCH_INTERVAL, table.changed()).await, Ok(Err(_))) {
            return;
        }
    }
}
