//! Detects Kubernetes versions with bugs that affect databases. Reading `/version` needs no permission.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use kube::Client;

use crate::client::call;
use crate::events::Note;

/// A Kubernetes upgrade is noticed within this time.
const CACHE_TTL: Duration = Duration::from_secs(3600);

/// The cached version of the Kubernetes API server.
#[derive(Debug, Default)]
pub(super) struct Platform(Mutex<Option<(Instant, String)>>);

impl Platform {
    /// A warning if this Kubernetes version has a known bug. `None` also if the version cannot be read.
    pub(super) async fn warning(&self, client: &Client) -> Option<Note> {
        let cached = self.0.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let version = match cached.filter(|(fetched_at, _)| fetched_at.elapsed() < CACHE_TTL) {
            Some((_, version)) => version,
            None => {
                let reply = call("read the API server's version".to_owned(), client.apiserver_version()).await;
                let version = reply.map(|info| info.git_version).unwrap_or_default();
                *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some((Instant::now(), version.clone()));
                version
            }
        };
        known_bug(&version).map(|text| Note::warning("KubernetesFault", "Reconcile", format!("Kubernetes {version} {text}")))
    }
}

/// Describes the version's bug and the release that fixes it.
fn known_bug(version: &str) -> Option<&'static str> {
    let mut numbers =
        version.trim_start_matches('v').split(|c: char| !c.is_ascii_digit()).map_while(|part| part.parse::<u32>().ok());
    match (numbers.next()?, numbers.next()?, numbers.next()?) {
        (1, 35, 0..=3) => Some(
            "does not restart a database that crashes after a kubelet restart (delete such a pod), stops several members at \
             once in a rollout if maxUnavailable allows it, and does not replace a broken pod after its template is fixed: \
             upgrade to 1.35.4 or newer",
        ),
        (1, 30, 0..=4) | (1, 31, 0) => {
            Some("may stop a pod without letting its agent switch over first: upgrade to 1.30.5, 1.31.1 or newer")
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kubernetes_versions_with_known_bugs_are_detected_despite_vendor_suffixes() {
        for broken in ["v1.35.0", "v1.35.3+k3s1", "v1.35.2-gke.1234000", "v1.31.0", "v1.30.4-eks-a737599"] {
            assert!(known_bug(broken).is_some(), "{broken}");
        }
        for good in ["v1.35.4", "v1.36.0", "v1.34.3", "v1.30.14", "v1.31.1", "", "unknown"] {
            assert_eq!(known_bug(good), None, "{good}");
        }
    }
}
