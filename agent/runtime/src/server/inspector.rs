//! Asks the supervisor for the server's log and resource use. In a pod, only the supervisor shares the server's container.

use std::sync::Arc;
use std::time::Duration;

use regent_api::ActError;
use regent_supervisor::protocol::{Hello, Rpc, RpcReply, Usage};
use serde_json::{Value, json};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};

use crate::shared::Shared;

const DEADLINE: Duration = Duration::from_millis(2500);
/// Requests run one at a time after this delay, so that they do not hold up lease renewals on the same connection.
const REQUEST_DELAY: Duration = Duration::from_millis(50);
/// CPU use is averaged since the previous reading. A reading younger than `MIN_WINDOW` is returned again, and one older than
/// `MAX_WINDOW` is discarded.
const MIN_WINDOW: Duration = Duration::from_millis(500);
const MAX_WINDOW: Duration = Duration::from_secs(15);

pub(crate) struct Inspector {
    shared: Arc<Shared>,
    last_reading: Mutex<Option<Reading>>,
}

struct Reading {
    taken_at: Instant,
    usage: Usage,
    report: Value,
}

impl Inspector {
    pub(crate) fn new(shared: &Arc<Shared>) -> Self {
        Self { shared: Arc::clone(shared), last_reading: Mutex::default() }
    }

    pub(crate) async fn server_log(&self) -> Result<String, ActError> {
        with_timeout(async {
            let _guard = self.last_reading.lock().await;
            // An older supervisor keeps only the last 2 KiB of one server run's log.
            let rpc = match self.hello().await? {
                Hello { has_diagnostics: true, .. } => Rpc::Log,
                Hello { running: Some(_), .. } => Rpc::Listen,
                Hello { last_exit, .. } => return Ok(last_exit.map(|exit| exit.tail).unwrap_or_default()),
            };
            if let RpcReply::Said { words: text } = self.call(rpc).await? { Ok(text) } else { Err(unexpected_reply()) }
        })
        .await
    }

    pub(crate) async fn resources(&self) -> Result<Value, ActError> {
        with_timeout(async {
            let mut last = self.last_reading.lock().await;
            let before = match &*last {
                Some(last) if last.taken_at.elapsed() < MIN_WINDOW => return Ok(last.report.clone()),
                Some(last) if last.taken_at.elapsed() < MAX_WINDOW => last.usage,
                _ => {
                    let first = self.usage().await?;
                    sleep(MIN_WINDOW).await;
                    first
                }
            };
            let usage = self.usage().await?;
            let report = usage_report(before, usage);
            *last = Some(Reading { taken_at: Instant::now(), usage, report: report.clone() });
            Ok(report)
        })
        .await
    }

    async fn usage(&self) -> Result<Usage, ActError> {
        if !self.hello().await?.has_diagnostics {
            return Err(ActError::Conflict("the supervisor is too old to report resource use: restart this member".to_owned()));
        }
        if let RpcReply::Usage(usage) = self.call(Rpc::Usage).await? { Ok(usage) } else { Err(unexpected_reply()) }
    }

    async fn hello(&self) -> Result<Hello, ActError> {
        sleep(REQUEST_DELAY).await;
        if let RpcReply::Hello(hello) = self.call(Rpc::hello()).await? { Ok(hello) } else { Err(unexpected_reply()) }
    }

    async fn call(&self, rpc: Rpc) -> Result<RpcReply, ActError> {
        let host = self.shared.host.get().ok_or_else(|| ActError::Conflict("a witness has no database server".to_owned()))?;
        host.call_supervisor(rpc, DEADLINE).await.map_err(|error| ActError::Unavailable(error.detail))
    }
}

fn usage_report(before: Usage, now: Usage) -> Value {
    // A restarted supervisor counts CPU time from zero, so a decrease means that the usage is unknown.
    let cores = now.cpu_ms.checked_sub(before.cpu_ms).map(|ms| ms as f64 / now.at_ms.saturating_sub(before.at_ms).max(1) as f64);
    json!({
        "cpu_cores": { "used": cores, "limit": now.cpu_limit, "host": now.host_cpus },
        "memory_bytes": { "used": now.memory_bytes, "limit": now.memory_limit_bytes, "host": now.host_memory_bytes },
    })
}

async fn with_timeout<T>(work: impl Future<Output = Result<T, ActError>>) -> Result<T, ActError> {
    timeout(DEADLINE, work).await.map_err(|_| ActError::Unavailable("the supervisor did not answer in time".to_owned()))?
}

fn unexpected_reply() -> ActError {
    ActError::Unavailable("the supervisor sent an unexpected reply".to_owned())
}
