//! Has the supervisor validate parameters with the server's own binary.

use std::collections::BTreeSet;
use std::time::Duration;

use regent_core::EngineKind;
use regent_core::configuration::is_secret_parameter;
use regent_core::server_settings::canonical_name;
use regent_supervisor::protocol::{Rpc, RpcReply};
use tokio::time::{Instant, sleep};

use crate::traits::ParameterCheck;
use crate::{EngineError, Fault, Host};

pub(crate) const ACTION: &str = "validate the parameters";
pub(crate) const SQL_TIMEOUT: Duration = Duration::from_secs(5);
const TIMEOUT_MS: u64 = 15_000;
/// The supervisor runs one job at a time. Most end within this time, but a clone does not.
const BUSY_WAIT: Duration = Duration::from_secs(2);
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Returns the server's messages.
pub(crate) async fn run(
    host: &dyn Host,
    kind: EngineKind,
    options: impl Iterator<Item = String>,
    env: Vec<(String, String)>,
) -> Result<String, EngineError> {
    if matches!(host.call_supervisor(Rpc::hello(), SQL_TIMEOUT).await?, RpcReply::Hello(hello) if !hello.checks_server) {
        return Err(EngineError::new(ACTION, Fault::Refused, "the supervisor is too old: run `regentctl restart` first"));
    }
    let request =
        Rpc::CheckServer { args: std::iter::once(kind.to_string()).chain(options).collect(), env, timeout_ms: TIMEOUT_MS };
    let busy_until = Instant::now() + BUSY_WAIT;
    loop {
        match host.call_supervisor(request.clone(), Duration::from_millis(TIMEOUT_MS) + BUSY_WAIT).await {
            Err(error) if error.fault == Fault::Tool && Instant::now() < busy_until => sleep(RETRY_DELAY).await,
            Err(error) => return Err(error),
            Ok(RpcReply::JobDone { code: 0, tail }) => return Ok(tail),
            Ok(RpcReply::JobDone { code: 1.., tail }) => return Err(EngineError::new(ACTION, Fault::Tool, tail.trim())),
            Ok(_) => return Err(EngineError::new(ACTION, Fault::Timeout, "the check did not finish")),
        }
    }
}

/// The value for the trial's command line, which other users can read. A server accepts any text for a secret.
pub(crate) fn argument<'a>(name: &str, value: &'a str) -> &'a str {
    if is_secret_parameter(name, value) { "secret" } else { value }
}

/// Reads `NAME=NUMBER` from the last line of the output.
pub(crate) fn figure(output: &str, name: &str) -> Option<u64> {
    output.lines().last()?.split(' ').find_map(|word| word.strip_prefix(name)?.strip_prefix('=')?.parse().ok())
}

impl ParameterCheck {
    /// The servers accept any size. With overcommit, they then take memory until the kernel kills a process.
    pub(crate) fn require_memory(&mut self, name: &str, needed_mb: u64, output: &str) {
        if let Some(limit) = figure(output, "memory_mb").filter(|limit| needed_mb >= *limit) {
            self.errors.push(format!("{name}: the server would need {needed_mb} MiB of memory, but has only {limit} MiB"));
        }
    }

    /// Records a server's warning. It refuses a changed value, but an older value must not block other changes.
    pub(crate) fn add_warning(&mut self, message: &str, changed: &BTreeSet<String>) {
        let is_changed = message.split(['\'', '"']).any(|word| changed.contains(&canonical_name(word)));
        if is_changed { &mut self.errors } else { &mut self.warnings }.push(message.to_owned());
    }
}
