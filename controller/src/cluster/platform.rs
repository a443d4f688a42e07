//! Detects Kubernetes versions with bugs that affect databases. Reading `/version` needs no permission.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use kube::Client;

use crate::client::call;
use crate::events::Note;

/// An upgrade of Kubernetes is noticed within this.
const AGAIN: Duration = Duration::from_secs(3600);

/// What was found out about the API server.
#[derive(Debug, Default)]
pub(super) struct Platform(Mutex<Option<(Instant, String)>>);

// === impl Platform ===

impl Platform {
    /// What to tell owners of StatefulSets. An API server that does not tell its version has no faults.
    pub(super) async fn note(&self, client: &Client) -> Option<Note> {
        let known = self.0.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let version = match known.filter(|(asked, _)| asked.elapsed() < AGAIN) {
            Some((_, version)) => version,
            None => {
                let told = call("read the API server's version".to_owned(), client.apiserver_version()).await;
                let version = told.map(|info| info.git_version).unwrap_or_default();
                *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some((Instant::now(), version.clone()));
                version
            }
        };
        fault(&version).map(|text| Note::warning("KubernetesFault", "Reconcile", format!("Kubernetes {version} {text}")))
    }
}

/// What is wrong with a version, and which one is better.
fn fault(version: &str) -> Option<&'static str> {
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
    fn vendors_versions_are_told_apart_like_any() {
        for broken in ["v1.35.0", "v1.35.3+k3s1", "v1.35.2-gke.1234000", "v1.31.0", "v1.30.4-eks-a737599"] {
            assert!(fault(broken).is_some(), "{broken}");
        }
        for good in ["v1.35.4", "v1.36.0", "v1.34.3", "v1.30.14", "v1.31.1", "", "unknown"] {
            assert_eq!(fault(good), None, "{good}");
        }
    }
}
