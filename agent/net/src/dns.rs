//! DNS cache for server names. The DNS server may fail together with the primary, just when all clients need the new primary's
//! address.
//!
//! Concurrent lookups of a name are merged, so thousands of reconnecting clients cause one query.

use std::collections::BTreeMap;
use std::future::Future;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use tokio::sync::{Notify, oneshot, watch};
use tokio::time::{Instant, timeout_at};

/// An answer is used without a new query for this long.
const FRESH_TTL: Duration = Duration::from_secs(1);
/// How long a query may run before callers take an older answer.
const STALE_FALLBACK_DELAY: Duration = Duration::from_millis(100);
/// Answers older than this are not used, because the address may belong to another pod by now.
const EXPIRY: Duration = Duration::from_secs(600);

type Answer = Result<Vec<IpAddr>, String>;
type Lookup = fn(String) -> Pin<Box<dyn Future<Output = Answer> + Send>>;

/// The last answer for each host, shared by all its ports.
#[derive(Debug)]
pub struct DnsCache {
    lookup: Lookup,
    fresh_ttl: Duration,
    hosts: Mutex<BTreeMap<String, Entry>>,
    changed: Notify,
}

#[derive(Clone, Debug, Default)]
struct Entry {
    last_answer: Option<CachedAnswer>,
    /// The running query, and when it began.
    query: Option<(Instant, watch::Receiver<Option<Answer>>)>,
}

#[derive(Clone, Debug)]
struct CachedAnswer {
    addresses: Vec<IpAddr>,
    /// The wall-clock time of the answer, saved for use after a restart. This process measures ages on the monotonic clock.
    resolved_at: SystemTime,
    stored_at: Instant,
    age_when_stored: Duration,
}

impl CachedAnswer {
    fn age(&self) -> Duration {
        self.age_when_stored.saturating_add(self.stored_at.elapsed())
    }
}

impl DnsCache {
    /// Uses the system's resolver.
    #[must_use]
    pub fn new() -> Arc<Self> {
        Self::with_lookup(|host| Box::pin(system_lookup(host)), FRESH_TTL)
    }

    fn with_lookup(lookup: Lookup, fresh_ttl: Duration) -> Arc<Self> {
        Arc::new(Self { lookup, fresh_ttl, hosts: Mutex::default(), changed: Notify::new() })
    }

    /// Resolves `host:port`. The caller's deadline bounds the first query for a host.
    ///
    /// # Errors
    /// If the query fails and there is no recent answer.
    pub async fn resolve(self: &Arc<Self>, address: &str) -> io::Result<Vec<SocketAddr>> {
        self.resolve_with(address, self.fresh_ttl, EXPIRY).await
    }

    /// Like [`Self::resolve`], but always queries DNS, and falls back to an answer of any age. The caller must authenticate the
    /// peer, because an old address may belong to another host by now.
    ///
    /// # Errors
    /// If the query fails and the host has never resolved.
    pub async fn resolve_peer(self: &Arc<Self>, address: &str) -> io::Result<Vec<SocketAddr>> {
        self.resolve_with(address, Duration::ZERO, Duration::MAX).await
    }

    async fn resolve_with(self: &Arc<Self>, address: &str, fresh_ttl: Duration, expiry: Duration) -> io::Result<Vec<SocketAddr>> {
        if let Ok(literal) = address.parse() {
            return Ok(vec![literal]);
        }
        let failed = |reason: &str| io::Error::other(format!("resolve {address}: {reason}"));
        let (host, port) = split_host_port(address).ok_or_else(|| failed("expected HOST:PORT"))?;
        let Entry { last_answer: last, query } = self.refresh(host, fresh_ttl);
        // Counted from the start of the query, so that a hung DNS server does not delay every connection.
        let deadline = query.as_ref().map_or_else(Instant::now, |(started, _)| *started + STALE_FALLBACK_DELAY);
        let answer = async { query?.1.wait_for(Option::is_some).await.ok()?.clone() };
        let found = match last.filter(|last| last.age() < expiry) {
            None => answer.await.ok_or_else(|| failed("the DNS lookup was cancelled"))?.map_err(|reason| failed(&reason))?,
            Some(last) if last.age() < fresh_ttl => last.addresses,
            Some(last) => timeout_at(deadline, answer).await.ok().flatten().and_then(Result::ok).unwrap_or(last.addresses),
        };
        Ok(found.into_iter().map(|ip| SocketAddr::new(ip, port)).collect())
    }

    /// Resolves `host:port` in the background.
    pub fn prefetch(self: &Arc<Self>, address: &str) {
        if let Some((host, _)) = split_host_port(address).filter(|_| address.parse::<SocketAddr>().is_err()) {
            self.refresh(host, self.fresh_ttl);
        }
    }

    /// Each host with its addresses and the time of that answer.
    #[must_use]
    pub fn answers(&self) -> Vec<(String, Vec<IpAddr>, SystemTime)> {
        let hosts = self.hosts().clone();
        hosts
            .into_iter()
            .filter_map(|(host, entry)| entry.last_answer.map(|last| (host, last.addresses, last.resolved_at)))
            .collect()
    }

    /// Caches one of the [`Self::answers`] that were saved before a restart. It is used while DNS fails.
    pub fn restore(&self, host: String, addresses: Vec<IpAddr>, resolved_at: SystemTime) {
        // If the clock was set back, the age is unknown, so treat the answer as expired.
        let age_when_stored = resolved_at.elapsed().unwrap_or(EXPIRY).max(self.fresh_ttl);
        let answer = CachedAnswer { addresses, resolved_at, stored_at: Instant::now(), age_when_stored };
        self.hosts().entry(host).or_default().last_answer.get_or_insert(answer);
    }

    /// Returns once a host has a new address. It serves a single waiter.
    pub async fn changed(&self) {
        self.changed.notified().await;
    }

    /// Starts a query unless one is running or the last answer is younger than `fresh_ttl`.
    fn refresh(self: &Arc<Self>, host: &str, fresh_ttl: Duration) -> Entry {
        let mut hosts = self.hosts();
        let entry = hosts.entry(host.to_owned()).or_default();
        if entry.query.is_none() && entry.last_answer.as_ref().is_none_or(|last| last.age() >= fresh_ttl) {
            let (sender, receiver) = watch::channel(None);
            tokio::spawn(Arc::clone(self).query(host.to_owned(), sender));
            entry.query = Some((Instant::now(), receiver));
        }
        entry.clone()
    }

    async fn query(self: Arc<Self>, host: String, waiters: watch::Sender<Option<Answer>>) {
        let answer = (self.lookup)(host.clone()).await;
        if let Some(entry) = self.hosts().get_mut(&host) {
            entry.query = None;
            if let Ok(addresses) = answer.clone() {
                if entry.last_answer.as_ref().is_none_or(|last| addresses.iter().any(|ip| !last.addresses.contains(ip))) {
                    self.changed.notify_one();
                }
                let (resolved_at, stored_at) = (SystemTime::now(), Instant::now());
                entry.last_answer = Some(CachedAnswer { addresses, resolved_at, stored_at, age_when_stored: Duration::ZERO });
            }
        }
        waiters.send_replace(Some(answer));
    }

    fn hosts(&self) -> MutexGuard<'_, BTreeMap<String, Entry>> {
        self.hosts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn split_host_port(address: &str) -> Option<(&str, u16)> {
    let (host, port) = address.rsplit_once(':')?;
    Some((host, port.parse().ok()?))
}

/// Resolves `host` with the system's resolver. Uses a thread of its own, because a hung lookup in Tokio's blocking pool would
/// delay the exit of the process.
async fn system_lookup(host: String) -> Answer {
    let (sender, receiver) = oneshot::channel();
    let lookup = move || drop(sender.send((host, 0).to_socket_addrs()));
    std::thread::Builder::new().name("dns".to_owned()).spawn(lookup).map_err(|error| error.to_string())?;
    let found = receiver.await.map_err(|error| error.to_string())?.map_err(|error| error.to_string())?;
    let found: Vec<_> = found.map(|address| address.ip()).collect();
    if found.is_empty() { Err("the name has no address".to_owned()) } else { Ok(found) }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    static QUERIES: AtomicUsize = AtomicUsize::new(0);

    fn answers_once(_host: String) -> Pin<Box<dyn Future<Output = Answer> + Send>> {
        let first = QUERIES.fetch_add(1, Ordering::Relaxed) == 0;
        Box::pin(async move { if first { Ok(vec![[10, 0, 0, 1].into()]) } else { std::future::pending().await } })
    }

    #[tokio::test]
    async fn an_expired_answer_is_used_only_for_authenticated_peers() {
        let cache = DnsCache::with_lookup(|_| Box::pin(async { Err("no DNS".to_owned()) }), FRESH_TTL);
        cache.restore("db-1".to_owned(), vec![[10, 0, 0, 1].into()], SystemTime::now() - EXPIRY * 2);
        cache.resolve("db-1:5432").await.unwrap_err();
        assert_eq!(cache.resolve_peer("db-1:7001").await.unwrap()[0].to_string(), "10.0.0.1:7001");
    }

    #[tokio::test]
    async fn fresh_dns_answer_replaces_one_saved_before_a_restart() {
        let cache = DnsCache::with_lookup(|_| Box::pin(async { Ok(vec![[10, 0, 0, 2].into()]) }), FRESH_TTL);
        cache.restore("db-1".to_owned(), vec![[10, 0, 0, 1].into()], SystemTime::now());
        assert_eq!(cache.resolve("db-1:5432").await.unwrap()[0].to_string(), "10.0.0.2:5432");
    }

    #[tokio::test]
    async fn every_port_of_a_known_host_resolves_after_the_dns_server_has_died() {
        let cache = DnsCache::with_lookup(answers_once, Duration::ZERO);
        cache.resolve("db-1:8008").await.unwrap();
        let again = || async { cache.resolve("db-1:5432").await.unwrap()[0].to_string() };
        assert_eq!(<[_; 3]>::from(tokio::join!(again(), again(), again())), ["10.0.0.1:5432"; 3]);
        assert_eq!(QUERIES.load(Ordering::Relaxed), 2, "concurrent lookups share a query");
    }
}
