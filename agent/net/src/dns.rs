//! DNS cache for server names. The DNS server may fail together with the primary, just when all clients need the next one.
//!
//! Concurrent lookups of a name are merged, so thousands of reconnecting clients cause one query.

use std::collections::BTreeMap;
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout};

/// An answer is used without a new query for this long.
const FRESH: Duration = Duration::from_secs(1);
/// How long to wait for the DNS server if there is an older answer.
const STALE_WAIT: Duration = Duration::from_millis(100);
/// An older address may belong to another pod by now.
const EXPIRY: Duration = Duration::from_secs(600);

/// The ports are zero.
type Answer = Result<Vec<SocketAddr>, String>;
type Lookup = fn(String) -> Pin<Box<dyn Future<Output = Answer> + Send>>;

/// The last answer for each host, shared by all its ports.
#[derive(Debug)]
pub struct DnsCache {
    lookup: Lookup,
    fresh: Duration,
    hosts: Mutex<BTreeMap<String, Entry>>,
}

#[derive(Clone, Debug, Default)]
struct Entry {
    last: Option<(Instant, Vec<SocketAddr>)>,
    query: Option<watch::Receiver<Option<Answer>>>,
}

impl DnsCache {
    /// Uses the system's resolver.
    #[must_use]
    pub fn new() -> Arc<Self> {
        Arc::new(Self { lookup: |host| Box::pin(system_lookup(host)), fresh: FRESH, hosts: Mutex::default() })
    }

    /// Resolves `host:port`. The caller's deadline bounds the first query for a host.
    ///
    /// # Errors
    /// If the query fails and there is no recent answer.
    pub async fn resolve(self: &Arc<Self>, address: &str) -> io::Result<Vec<SocketAddr>> {
        if let Ok(literal) = address.parse() {
            return Ok(vec![literal]);
        }
        let failed = |why: &str| io::Error::other(format!("resolve {address}: {why}"));
        let (host, port) = split(address).ok_or_else(|| failed("expected HOST:PORT"))?;
        let Entry { last, query } = self.refresh(host);
        let answer = async { query?.wait_for(Option::is_some).await.ok()?.clone() };
        let mut found = match last {
            None => answer.await.ok_or_else(|| failed("the DNS lookup was cancelled"))?.map_err(|why| failed(&why))?,
            Some((_, last)) => timeout(STALE_WAIT, answer).await.ok().flatten().and_then(Result::ok).unwrap_or(last),
        };
        found.iter_mut().for_each(|found| found.set_port(port));
        Ok(found)
    }

    /// Resolves `host:port` in the background.
    pub fn prefetch(self: &Arc<Self>, address: &str) {
        if let Some((host, _)) = split(address).filter(|_| address.parse::<SocketAddr>().is_err()) {
            self.refresh(host);
        }
    }

    /// Starts a query unless one is running or the last answer is fresh.
    fn refresh(self: &Arc<Self>, host: &str) -> Entry {
        let mut hosts = self.hosts();
        hosts.retain(|_, entry| {
            entry.last.take_if(|(at, _)| at.elapsed() >= EXPIRY);
            entry.last.is_some() || entry.query.is_some()
        });
        let entry = hosts.entry(host.to_owned()).or_default();
        if entry.query.is_none() && entry.last.as_ref().is_none_or(|(at, _)| at.elapsed() >= self.fresh) {
            let (sender, receiver) = watch::channel(None);
            tokio::spawn(Arc::clone(self).query(host.to_owned(), sender));
            entry.query = Some(receiver);
        }
        entry.clone()
    }

    async fn query(self: Arc<Self>, host: String, waiters: watch::Sender<Option<Answer>>) {
        let answer = (self.lookup)(host.clone()).await;
        if let Some(entry) = self.hosts().get_mut(&host) {
            entry.query = None;
            if let Ok(found) = &answer {
                entry.last = Some((Instant::now(), found.clone()));
            }
        }
        waiters.send_replace(Some(answer));
    }

    fn hosts(&self) -> MutexGuard<'_, BTreeMap<String, Entry>> {
        self.hosts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn split(address: &str) -> Option<(&str, u16)> {
    let (host, port) = address.rsplit_once(':')?;
    Some((host, port.parse().ok()?))
}

async fn system_lookup(host: String) -> Answer {
    let found: Vec<_> = tokio::net::lookup_host((host, 0)).await.map_err(|error| error.to_string())?.collect();
    if found.is_empty() { Err("the name has no address".to_owned()) } else { Ok(found) }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    static QUERIES: AtomicUsize = AtomicUsize::new(0);

    fn answers_once(_host: String) -> Pin<Box<dyn Future<Output = Answer> + Send>> {
        let first = QUERIES.fetch_add(1, Ordering::Relaxed) == 0;
        Box::pin(async move { if first { Ok(vec![([10, 0, 0, 1], 0).into()]) } else { std::future::pending().await } })
    }

    #[tokio::test]
    async fn every_port_of_a_known_host_resolves_after_the_dns_server_has_died() {
        let cache = Arc::new(DnsCache { lookup: answers_once, fresh: Duration::ZERO, hosts: Mutex::default() });
        cache.resolve("db-1:8008").await.unwrap();
        let again = || async { cache.resolve("db-1:5432").await.unwrap()[0].to_string() };
        assert_eq!(<[_; 3]>::from(tokio::join!(again(), again(), again())), ["10.0.0.1:5432"; 3]);
        assert_eq!(QUERIES.load(Ordering::Relaxed), 2, "concurrent lookups share a query");
    }
}
