//! Delivers journal entries to webhooks, in order and at least once.
//!
//! The journal is the queue. Each target has its own task and cursor, so a dead receiver delays no other.

mod message;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

pub(crate) use message::Message;
use regent_journal::alerts::Delivery;
use regent_node::clock;
use regent_node::config::{Config, NotificationTarget};
use regent_sys::file::write_private;
use reqwest::header::{CONTENT_TYPE, RETRY_AFTER};
use reqwest::redirect::Policy;
use reqwest::{Client, RequestBuilder};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::sleep;

use crate::journal::Journal;
use crate::operations::peer::{self, Request};
use crate::shared::Shared;

/// The timeout of one webhook request. It is shorter than the API's request timeout, so that a test notification can report a
/// slow receiver.
const TIMEOUT: Duration = Duration::from_secs(8);
/// Short enough that a receiver that recovers gets its messages within 5 s.
const RETRY_DELAY: Duration = Duration::from_secs(3);
/// The retry delay after a refusal that an operator must fix, such as HTTP 404.
const REFUSED_RETRY_DELAY: Duration = Duration::from_secs(30);
const RETRY_AFTER_MAX: Duration = Duration::from_secs(3600);

/// Sends to one target.
pub(crate) struct Notifier {
    config: Arc<Config>,
    shared: Arc<Shared>,
    target: NotificationTarget,
    status: watch::Sender<Delivery>,
}

struct Failure {
    error: String,
    retry_delay: Duration,
}

impl From<String> for Failure {
    fn from(error: String) -> Self {
        Self { error, retry_delay: RETRY_DELAY }
    }
}

impl Notifier {
    /// Runs one task per configured target, on the runtime for client traffic, where it cannot delay lease renewals.
    pub(crate) fn start_all(shared: &Arc<Shared>, journal: &Arc<Journal>, traffic: &Handle) -> watch::Receiver<Vec<Arc<Self>>> {
        let (notifiers, receiver) = watch::channel(Vec::<Arc<Self>>::new());
        let (shared, journal, mut configs) = (Arc::clone(shared), Arc::clone(journal), shared.operations.config.subscribe());
        traffic.spawn(async move {
            let mut first_seq = journal.initial_seq;
            loop {
                let targets = shared.operations.config().notifications.clone();
                let current: Vec<_> = targets.iter().map(|target| Arc::new(Self::new(&shared, target))).collect();
                let _tasks: JoinSet<()> =
                    current.iter().map(|each| Arc::clone(each).follow_journal(Arc::clone(&journal), first_seq)).collect();
                // Forget removed targets, or they would get all the entries in between if they were added again.
                let removed = notifiers
                    .send_replace(current)
                    .into_iter()
                    .filter(|old| targets.iter().all(|new| new.name != old.target.name));
                let cursors: Vec<PathBuf> = removed.map(|old| old.cursor_file(&journal)).collect();
                let _absent = spawn_blocking(move || cursors.iter().try_for_each(regent_sys::fs::remove_file)).await;
                if configs.wait_for(|config| config.notifications != targets).await.is_err() {
                    return;
                }
                first_seq = *journal.newest_seq.borrow();
            }
        });
        receiver
    }

    fn new(shared: &Arc<Shared>, target: &NotificationTarget) -> Self {
        let status = watch::Sender::new(Delivery { target: target.name.clone(), ..Delivery::default() });
        Self { config: shared.operations.config(), shared: Arc::clone(shared), target: target.clone(), status }
    }

    fn cursor_file(&self, journal: &Journal) -> PathBuf {
        journal.directory.join(format!("{}.cursor", self.target.name))
    }

    pub(crate) fn status(&self) -> Delivery {
        self.status.borrow().clone()
    }

    /// Prefixes the namespace, because clusters in different namespaces can have the same name.
    fn qualified_cluster_name(&self) -> String {
        let Config { namespace, cluster, .. } = &*self.config;
        namespace.as_ref().map_or_else(|| cluster.clone(), |namespace| format!("{namespace}/{cluster}"))
    }

    /// Sends a test notification once, ahead of any queued message.
    pub(crate) async fn send_test(&self, actor: &str) -> Delivery {
        let message =
            Message::test_notification(&self.qualified_cluster_name(), &self.config.member.name, actor, clock::wall_ms());
        let _shown_in_the_status = self.try_deliver(&message).await;
        self.status()
    }

    async fn follow_journal(self: Arc<Self>, journal: Arc<Journal>, first_seq: u64) {
        let file = self.cursor_file(&journal);
        let path = file.clone();
        let read = move || regent_sys::fs::read_to_string(path).ok()?.parse().ok();
        let saved: Option<u64> = tokio::task::spawn_blocking(read).await.unwrap_or_default();
        // A new target does not receive earlier entries.
        let (mut cursor, mut newest) = (saved.unwrap_or(first_seq), journal.newest_seq.subscribe());
        if saved.is_none() {
            save_cursor(file.clone(), cursor).await;
        }
        while newest.wait_for(|newest| *newest > cursor).await.is_ok() {
            let entries = journal.read(cursor).await.map(|page| page.entries).unwrap_or_else(|error| {
                self.report_failure(&format!("cannot read the journal: {error}"));
                Vec::new()
            });
            if entries.is_empty() {
                sleep(RETRY_DELAY).await;
            }
            for entry in entries {
                if entry.event.notifies() {
                    self.deliver(&Message::from_entry(&self.qualified_cluster_name(), &entry)).await;
                    save_cursor(file.clone(), entry.seq).await;
                }
                cursor = entry.seq;
            }
        }
    }

    async fn deliver(&self, message: &Message) {
        while let Err(failure) = self.try_deliver(message).await {
            sleep(failure.retry_delay).await;
        }
    }

    async fn try_deliver(&self, message: &Message) -> Result<(), Failure> {
        let lacks_url =
            self.config.witness && self.shared.operations.has_cluster_key(&format!("notifications.{}.url", self.target.name));
        let result = if lacks_url { self.send_through_peer(message).await } else { self.send(message).await };
        result.inspect_err(|failure| self.report_failure(&failure.error))?;
        self.status.send_modify(|status| (status.delivered_ms, status.error) = (Some(clock::wall_ms()), String::new()));
        Ok(())
    }

    fn report_failure(&self, error: &str) {
        if self.status().error != error {
            tracing::warn!(name = self.target.name, error, "Cannot deliver a notification");
            self.status.send_modify(|status| error.clone_into(&mut status.error));
        }
    }

    /// A witness gets no secrets, so a database member sends for it.
    async fn send_through_peer(&self, message: &Message) -> Result<(), Failure> {
        let members: Vec<_> = self.shared.state().databases().map(|(id, _)| id).collect();
        let mut result = Err("there is no database member".to_owned());
        for member in members {
            let request = Request::Notify { target: self.target.name.clone(), message: message.clone() };
            result = peer::call(&self.shared, member, request, TIMEOUT).await;
            if result.is_ok() {
                break;
            }
        }
        Ok(result?)
    }

    async fn send(&self, message: &Message) -> Result<(), Failure> {
        let (target, message) = (self.target.clone(), message.clone());
        let request = spawn_blocking(move || build_request(&target, &message)).await.map_err(|error| error.to_string())??;
        let reply = request.send().await.map_err(|error| format!("{:#}", anyhow::Error::new(error.without_url())))?;
        let status = reply.status();
        if status.is_success() {
            return Ok(());
        }
        let retry_after =
            reply.headers().get(RETRY_AFTER).and_then(|seconds| seconds.to_str().ok()?.parse().ok()).map(Duration::from_secs);
        let retry_delay = retry_after
            .unwrap_or_else(|| if status.is_server_error() { RETRY_DELAY } else { REFUSED_RETRY_DELAY })
            .clamp(RETRY_DELAY, RETRY_AFTER_MAX);
        Err(Failure { error: format!("the receiver answered {status}"), retry_delay })
    }
}

/// Sends a witness's message once.
pub(crate) async fn relay(shared: &Arc<Shared>, name: &str, message: &Message) -> anyhow::Result<()> {
    let config = shared.operations.config();
    let target = config
        .notifications
        .iter()
        .find(|target| target.name == name)
        .ok_or_else(|| anyhow::anyhow!("there is no target {name}"))?;
    Notifier::new(shared, target).send(message).await.map_err(|failure| anyhow::Error::msg(failure.error))
}

/// Builds the webhook request, with blocking I/O. Reads the target's files each time, so that a corrected URL or key needs no
/// restart.
fn build_request(target: &NotificationTarget, message: &Message) -> Result<RequestBuilder, String> {
    // Ignore a missing CA file: in a pod, it is an optional key of a Secret.
    let ca_file = target.ca_file.as_deref().filter(|file| file.exists());
    let trust = regent_archive::system_trust(ca_file).map_err(|error| error.to_string())?;
    let client = Client::builder().tls_backend_preconfigured(trust).redirect(Policy::none()).timeout(TIMEOUT);
    let client = client.user_agent(concat!("regent/", env!("CARGO_PKG_VERSION"))).build().map_err(|error| error.to_string())?;
    let (body, now_s) = (message.body(target.format), clock::wall_ms() / 1000);
    let mut request = client.post(target.url()?).header(CONTENT_TYPE, "application/json").header("webhook-id", &message.id);
    if let Some(key) = target.key()? {
        request = request.header("webhook-timestamp", now_s).header("webhook-signature", message.signature(&key, now_s, &body));
    }
    Ok(request.body(body))
}

async fn save_cursor(file: PathBuf, seq: u64) {
    if let Ok(Err(error)) = spawn_blocking(move || write_private(&file, seq.to_string())).await {
        tracing::warn!(%error, "Cannot save which notifications were delivered");
    }
}
