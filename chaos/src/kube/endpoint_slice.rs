//! Watches the primary Service's EndpointSlice, and records when it moved to which pod.

use std::io::{BufRead as _, BufReader};
use std::net::IpAddr;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use tokio::sync::watch;

use crate::record::WriteLog;

const RETRY_DELAY: Duration = Duration::from_millis(200);
const MAX_HISTORY: usize = 4096;

/// When an epoch was first observed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct EpochObservation {
    epoch: u64,
    at_ns: u64,
}

/// The primary that the EndpointSlice points to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct SliceChange {
    pub(super) epoch: u64,
    pub(super) pod: String,
    /// The pod's address.
    pub(super) address: IpAddr,
}

/// The running watch; ends when it is dropped.
pub(super) struct SliceWatch {
    history: Arc<Mutex<Vec<EpochObservation>>>,
    changes: watch::Receiver<Option<SliceChange>>,
    child: Arc<Mutex<Option<Child>>>,
    stop: Arc<AtomicBool>,
}

impl SliceWatch {
    /// Watches the EndpointSlice of `cluster`. If it is missing or access is denied, no change is ever reported.
    pub(super) fn start(namespace: &str, cluster: &str, write_log: &Arc<WriteLog>) -> Self {
        let (sender, changes) = watch::channel(None);
        let watch = Self { history: Arc::default(), changes, child: Arc::default(), stop: Arc::default() };
        let (history, child, stop) = (Arc::clone(&watch.history), Arc::clone(&watch.child), Arc::clone(&watch.stop));
        let (namespace, slice, write_log) = (namespace.to_owned(), format!("{cluster}-primary-v4"), Arc::clone(write_log));
        thread::spawn(move || {
            while !stop.load(Ordering::Relaxed) {
                run_watch(&namespace, &slice, &child, &stop, |change| {
                    if record_epoch(&history, change.epoch, write_log.now_ns()) {
                        sender.send_replace(Some(change));
                    }
                });
                thread::sleep(RETRY_DELAY);
            }
        });
        watch
    }

    /// When the first epoch after `epoch` was observed, in ns since the write log began.
    pub(super) fn changed_after(&self, epoch: u64) -> Option<u64> {
        next_epoch_time(&self.history, epoch)
    }

    /// Receives the first change of each epoch.
    pub(super) fn changes(&self) -> watch::Receiver<Option<SliceChange>> {
        self.changes.clone()
    }
}

impl Drop for SliceWatch {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(child) = self.child.lock().unwrap_or_else(PoisonError::into_inner).as_mut() {
            // Ignore the error, because kubectl may have exited already.
            let _killed = child.kill();
        }
    }
}

/// Runs `kubectl get --watch` until it exits.
fn run_watch(
    namespace: &str,
    slice: &str,
    shared_child: &Mutex<Option<Child>>,
    stop: &AtomicBool,
    mut on_change: impl FnMut(SliceChange),
) {
    let mut command = Command::new("kubectl");
    command.args(["--namespace", namespace, "get", "endpointslice", slice, "--watch"]);
    let [epoch, pod] = ["epoch", "holder"].map(|name| format!("{{.metadata.annotations.regent\\.dev/{name}}}"));
    command.arg(format!("--output=jsonpath={epoch} {pod} {{.endpoints[*].addresses[*]}}{{\"\\n\"}}"));
    let spawned = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn();
    let Ok(mut child) = spawned else { return };
    let output = child.stdout.take();
    *shared_child.lock().unwrap_or_else(PoisonError::into_inner) = Some(child);
    if let (Some(output), false) = (output, stop.load(Ordering::Relaxed)) {
        let lines = BufReader::new(output).lines().map_while(Result::ok);
        lines.filter_map(|line| SliceChange::parse(&line)).for_each(&mut on_change);
    }
    if let Some(mut child) = shared_child.lock().unwrap_or_else(PoisonError::into_inner).take() {
        // Kill and reap kubectl, which has exited or is no longer needed.
        let _killed = child.kill();
        let _status = child.wait();
    }
}

/// Records when an epoch was first observed. Returns whether it is new.
pub(super) fn record_epoch(history: &Mutex<Vec<EpochObservation>>, epoch: u64, at_ns: u64) -> bool {
    let mut history = history.lock().unwrap_or_else(PoisonError::into_inner);
    let is_new = history.last().is_none_or(|last| last.epoch < epoch);
    if is_new {
        if history.len() == MAX_HISTORY {
            history.remove(0);
        }
        history.push(EpochObservation { epoch, at_ns });
    }
    is_new
}

/// When the first epoch after `epoch` was observed.
pub(super) fn next_epoch_time(observed: &Mutex<Vec<EpochObservation>>, epoch: u64) -> Option<u64> {
    let observed = observed.lock().unwrap_or_else(PoisonError::into_inner);
    observed.iter().find(|observed| observed.epoch > epoch).map(|observed| observed.at_ns)
}

impl SliceChange {
    /// Parses `EPOCH POD ADDRESS`. Returns `None` for a slice without an endpoint.
    fn parse(line: &str) -> Option<Self> {
        let mut fields = line.split_whitespace();
        let (epoch, pod, address) = (fields.next()?.parse().ok()?, fields.next()?, fields.next()?.parse().ok()?);
        let is_name = pod.chars().all(|one| one.is_ascii_alphanumeric() || one == '-' || one == '.');
        is_name.then(|| Self { epoch, pod: pod.to_owned(), address })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_first_observation_of_an_epoch_is_recorded() {
        let history = Mutex::default();
        let is_new = [(3, 10), (4, 20), (4, 30), (5, 40)].map(|(epoch, at_ns)| record_epoch(&history, epoch, at_ns));
        assert_eq!(is_new, [true, true, false, true]);
        assert_eq!([3, 4, 5].map(|epoch| next_epoch_time(&history, epoch)), [Some(20), Some(40), None]);
    }

    #[test]
    fn empty_or_malformed_slice_is_ignored() {
        let expected = SliceChange { epoch: 4, pod: "db-1".into(), address: "198.18.9.4".parse().expect("an address") };
        assert_eq!(SliceChange::parse("4 db-1 198.18.9.4"), Some(expected));
        for line in ["", "4 db-1 ", "0  ", "x db-1 198.18.9.4", "4 db'1 198.18.9.4"] {
            assert_eq!(SliceChange::parse(line), None, "{line:?}");
        }
    }
}
