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

use crate::table::Table;

/// See [`Names`].
const FRESH: Duration = Duration::from_secs(1);
/// How long a name server is waited for while an older answer is at hand.
const PATIENCE: Duration = Duration::from_millis(100);
/// An address that nobody has confirmed for longer may be another pod's.
const OLD: Duration = Duration::from_secs(600);
/// Names that nobody connects to are looked up this often, so that an answer is there when it is needed.
const AGAIN: Duration = Duration::from_secs(60);

type Answer = Result<SocketAddr, String>;
type Lookup = fn(String) -> Pin<Box<dyn Future<Output = Answer> + Send>>;

/// What is known of names.
#[derive(Debug)]
pub(crate) struct Names {
    lookup: Lookup,
    /// An answer is used without a question for so long.
    fresh: Duration,
    places: Mutex<BTreeMap<String, CacheEntry>>,
}

#[derive(Debug, Default)]
struct CacheEntry {
    last: Option<(Instant, SocketAddr)>,
    /// The question that is under way.
    asked: Option<watch::Receiver<Option<Answer>>>,
}

/// What is known before anybody waits.
enum CacheLookup {
    Fresh(SocketAddr),
    /// The last answer, if it may still be true, and the question that is under way.
    Asked(Option<SocketAddr>, watch::Receiver<Option<Answer>>),
}

// === impl Names ===

impl Names {
    /// By the system's resolver.
    pub(crate) fn new() -> Arc<Self> {
        Self::by(|address| Box::pin(system(address)), FRESH)
    }

    fn by(lookup: Lookup, fresh: Duration) -> Arc<Self> {
        Arc::new(Self { lookup, fresh, places: Mutex::default() })
    }

    /// Where `address` (`host:port`) is. The caller's deadline bounds the first question for a name.
    ///
    /// # Errors
    /// It resolves to nothing, and did not of late.
    pub(crate) async fn find(self: &Arc<Self>, address: &str) -> io::Result<SocketAddr> {
        if let Ok(direct) = address.parse() {
            return Ok(direct);
        }
        let (last, mut asked) = match self.ask(address) {
            CacheLookup::Fresh(fresh) => return Ok(fresh),
            CacheLookup::Asked(last, asked) => (last, asked),
        };
        let answer = async {
            let told = asked.wait_for(Option::is_some).await.map(|answer| answer.clone());
            told.ok().flatten().unwrap_or_else(|| Err("the DNS lookup was cancelled".to_owned()))
        };
        let told = match last {
            None => answer.await,
            Some(last) => timeout(PATIENCE, answer).await.ok().and_then(Result::ok).map_or(Ok(last), Ok),
        };
        told.map_err(|error| io::Error::other(format!("resolve {address}: {error}")))
    }

    /// A fresh answer; else an older one, and the question that is under way by now.
    fn ask(self: &Arc<Self>, address: &str) -> CacheLookup {
        let mut places = self.places();
        let place = places.entry(address.to_owned()).or_default();
        if let Some((_, fresh)) = place.last.filter(|(at, _)| at.elapsed() < self.fresh) {
            return CacheLookup::Fresh(fresh);
        }
        let asked = place.asked.get_or_insert_with(|| {
            let (told, asked) = watch::channel(None);
            let (names, address) = (Arc::clone(self), address.to_owned());
            tokio::spawn(async move {
                let answer = (names.lookup)(address.clone()).await;
                if let Some(place) = names.places().get_mut(&address) {
                    place.asked = None;
                    place.last = answer.as_ref().ok().map(|found| (Instant::now(), *found)).or(place.last);
                }
                told.send_replace(Some(answer));
            });
            asked
        });
        let asked = asked.clone();
        CacheLookup::Asked(place.last.filter(|(at, _)| at.elapsed() < OLD).map(|(_, found)| found), asked)
    }

    /// Keeps an answer for each server of the route; ends with the router.
    pub(crate) async fn keep(self: Arc<Self>, mut table: watch::Receiver<Arc<Table>>) {
        loop {
            let route = table.borrow_and_update().route.clone();
            let all: Vec<String> = route.replicas.into_iter().chain(route.primary.map(|(_, address)| address)).collect();
            self.places().retain(|known, place| place.asked.is_some() || all.contains(known));
            for address in all.iter().filter(|address| address.parse::<SocketAddr>().is_err()) {
                let _asked = self.ask(address);
            }
            if matches!(timeout(AGAIN, table.changed()).await, Ok(Err(_))) {
                return;
            }
        }
    }

    fn places(&self) -> MutexGuard<'_, BTreeMap<String, CacheEntry>> {
        // Each change is of one field.
        self.places.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn system(address: String) -> Answer {
    let found = tokio::net::lookup_host(address).await.map(|mut found| found.next());
    found.map_err(|error| error.to_string())?.ok_or_else(|| "it resolves to nothing".to_owned())
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    static QUESTIONS: AtomicUsize = AtomicUsize::new(0);

    /// A name server that answers once.
    fn dies(_address: String) -> Pin<Box<dyn Future<Output = Answer> + Send>> {
        let first = QUESTIONS.fetch_add(1, Ordering::Relaxed) == 0;
        Box::pin(async move { if first { Ok(([10, 0, 0, 1], 5432).into()) } else { std::future::pending().await } })
    }

    #[tokio::test]
    async fn clients_find_a_server_while_the_name_server_is_dead_and_ask_it_once() {
        let names = Names::by(dies, Duration::ZERO);
        let found = names.find("db-1:5432").await.expect("the first answer");
        let again = || async { names.find("db-1:5432").await.expect("the last answer") };
        assert_eq!(<[_; 3]>::from(tokio::join!(again(), again(), again())), [found; 3]);
        assert_eq!(QUESTIONS.load(Ordering::Relaxed), 2);
    }
}
