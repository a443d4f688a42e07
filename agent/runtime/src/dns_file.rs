//! Saves the DNS cache, so that an agent that restarts during a DNS outage still reaches its peers and their servers.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use regent_net::DnsCache;
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

const FILE: &str = "dns-cache.json";
/// New addresses are saved at once. Unchanged ones are saved this often to renew their timestamp, because the next agent's router
/// would not use an answer that looks expired.
const SAVE_INTERVAL: Duration = Duration::from_secs(60);

type Hosts = BTreeMap<String, Host>;

#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Host {
    addresses: Vec<IpAddr>,
    /// Unix time.
    resolved_s: u64,
}

/// Returns a cache with the previous agent's answers, and keeps saving it. A damaged file is ignored.
pub(crate) fn open(directory: &Path) -> Arc<DnsCache> {
    let (dns, path) = (DnsCache::new(), directory.join(FILE));
    let saved = read(&path).inspect_err(|error| tracing::warn!(%error, "Ignoring {}", path.display())).unwrap_or_default();
    for (name, host) in saved.clone() {
        if let Some(resolved) = UNIX_EPOCH.checked_add(Duration::from_secs(host.resolved_s)) {
            dns.restore(name, host.addresses, resolved);
        }
    }
    crate::task::spawn(keep_saving(Arc::clone(&dns), path, saved));
    dns
}

fn read(path: &Path) -> io::Result<Hosts> {
    match regent_sys::fs::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Hosts::new()),
        bytes => Ok(serde_json::from_slice(&bytes?)?),
    }
}

async fn keep_saving(dns: Arc<DnsCache>, path: PathBuf, mut saved: Hosts) {
    loop {
        let _due = timeout(SAVE_INTERVAL, dns.changed()).await;
        let hosts = snapshot(&dns);
        if hosts == saved {
            continue;
        }
        let file = path.clone();
        let write = move || regent_sys::file::write_private(&file, serde_json::to_vec(&hosts)?).map(|()| hosts);
        match spawn_blocking(write).await.unwrap_or_else(|error| Err(error.into())) {
            Ok(hosts) => saved = hosts,
            Err(error) => tracing::warn!(%error, "Cannot write {}", path.display()),
        }
    }
}

fn snapshot(dns: &DnsCache) -> Hosts {
    let hosts = dns.answers().into_iter().map(|(name, addresses, resolved)| {
        (name, Host { addresses, resolved_s: resolved.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs() })
    });
    hosts.collect()
}
