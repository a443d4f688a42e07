//! Handles a standby that has replayed all its WAL but still accepts no connections.
//!
//! The WAL tells a standby from time to time which transactions run. Of one with more than 64 subtransactions it does not name
//! all; a standby that begins with such a record cannot tell who sees what, and waits for a later one, which only a primary writes:
//!
//! ```text
//!   somebody else serves  ──► it receives from there, without acknowledging, and opens when that transaction has ended
//!   nobody serves         ──► the server that wrote last ends its recovery alone: its transactions ended with it
//! ```
//!
//! A normal recovery may take hours and is left alone: both remedies start only when the server repeatedly reports that it waits
//! for more WAL. Also, a standby that streams before all local WAL is replayed could no longer be compared with its primary.

use std::time::Duration;

use regent_supervisor::protocol::{Ask, Done, StopMode};
use tokio::time::Instant;

use super::directory::{ask, stop_cleanly};
use super::inquiry::Verdict;
use super::session::{Call, Target};
use super::{Memory, Postgres, settings};
use crate::error::{EngineError, Fault};
use crate::host::Host;

const DOING: &str = "end the recovery";

/// Longest wait for a server that was started, and between two looks at it.
const OPENS: Duration = Duration::from_secs(12 * 3600);
const LOOK: Duration = Duration::from_millis(200);
/// So long its source may be away.
const STARVED: Duration = Duration::from_secs(60);
/// Between two looks whether it is there.
const ASK_SOURCE: Duration = Duration::from_secs(5);

/// The server is stopped by then, or killed.
const STOPS: Duration = Duration::from_secs(70);
/// The supervisor answers within this.
const SHORT: Duration = Duration::from_secs(3);

/// Said every `wal_retrieve_retry_interval` by a server that has replayed everything and receives nothing.
const WAITS: &str = "waiting for WAL to become available";

/// Looks that must find it waiting: it may open just after one.
const SEEN: u32 = 2;

/// Said once, where a server is consistent and may still let nobody in.
const CONSISTENT: &str = "consistent recovery state reached";

/// A standby that cannot go on says so oftener than it refuses connections: among its last lines.
const LAST: usize = 6;

/// Its source no longer has what it needs next.
const RECYCLED: &str = "has already been removed";

/// Nor ever had it: a copy may lack old histories. Not where only the connection was lost.
const NO_HISTORY: [&str; 2] = ["could not receive timeline history file", "No such file"];

/// Said again and again by a standby that cannot go the way of the server that it receives from.
const PARTED: [&str; 3] =
    ["before current recovery point", "is not a child of database system timeline", "is not in this server's history"];

/// What was found and done while a server let nobody in.
#[derive(Debug, Default)]
pub(super) struct Pending {
    /// How often it was seen to wait.
    seen: u32,
    /// The connection string of whom it was told to receive from; empty: nobody any more. And whether it was told to read that.
    source: Option<(String, bool)>,
}

// === impl Postgres ===

impl Postgres {
    pub(super) async fn assist_now(&self, host: &dyn Host, source: Option<(&str, u16)>) -> Result<bool, EngineError> {
        let Done::Said { words } = ask(host, Ask::Listen, SHORT).await? else { return Ok(false) };
        let waits = waits(&words);
        let wanted = source.map(|(name, port)| self.conninfo(name, port, false)).unwrap_or_default();
        {
            let mut memory = self.memory();
            let Memory { pending, verdict, .. } = &mut *memory;
            match &pending.source {
                Some((known, true)) if *known == wanted => {
                    let Some(line) = parted(&words).filter(|_| source.is_some()) else { return Ok(source.is_none() && waits) };
                    *verdict = is_recycled(line).then(|| Verdict::Recycled(line.to_owned()));
                    return Err(EngineError::new("receive", Fault::Diverged, line));
                }
                // Only who has replayed all that it holds: what is there and not replayed yet could not be compared with the
                // primary's history.
                None => {
                    pending.seen += u32::from(waits);
                    if pending.seen < SEEN || source.is_none() {
                        return Ok(pending.seen >= SEEN);
                    }
                }
                Some(_) => {}
            }
            pending.source = Some((wanted.clone(), false));
        }
        ask(host, Ask::Write { files: vec![settings::receive_from(&wanted)] }, SHORT).await?;
        ask(host, Ask::Reload, SHORT).await?;
        if let Some((name, port)) = source {
            tracing::info!(
                from = name,
                port,
                "the server accepts no connections until it has received the list of running transactions"
            );
        }
        self.memory().pending.source = Some((wanted, true));
        Ok(false)
    }

    /// A start ends with a server that receives from nobody, and has replayed all that it holds.
    pub(super) async fn detach_now(&self, host: &dyn Host, call: Call) -> Result<(), EngineError> {
        if self.memory().pending.source.is_none() {
            return Ok(());
        }
        // By the same hand as before: a write that was given up may be under way still.
        let nobody = Ask::Write { files: vec![settings::receive_from("")] };
        while let Err(error) = ask(host, nobody.clone(), SHORT).await {
            call.pause(LOOK, &error.detail).await?;
        }
        self.freeze_now(host, None, call).await?;
        self.memory().pending = Pending::default();
        Ok(())
    }

    pub(super) async fn end_recovery_now(&self, host: &dyn Host) -> Result<(), EngineError> {
        ask(host, Ask::Stop { how: StopMode::Fast, kill_after_ms: 60_000 }, STOPS).await?;
        self.look_at_programs(host, false).await?;
        let mut start = settings::recovery_only(&self.config, self.major(), &self.memory().least);
        self.write_changes(&mut start);
        ask(host, Ask::Start(start), Duration::from_secs(30)).await?;
        let target = self.control.target().clone();
        // As long as any start may take: it replays, and writes a checkpoint.
        let ended = opened(host, &target, None).await;
        stop_cleanly(host, DOING).await?;
        ended
    }
}

/// Waits until a server that was started lets us in; or, where it receives, is consistent, as long as its `source` is there.
pub(super) async fn opened(host: &dyn Host, target: &Target, source: Option<&Target>) -> Result<(), EngineError> {
    let call = Call::new("wait for a server that was started", OPENS);
    let (mut asked, mut there) = (Instant::now(), Instant::now());
    loop {
        let error = match target.connect(Call::new(call.doing, SHORT)).await {
            Err(error) if matches!(error.fault, Fault::Unreachable | Fault::Timeout) => error,
            result => return result.map(drop),
        };
        // Refused when it has ended.
        let Done::Said { words } = ask(host, Ask::Listen, SHORT).await? else { return Err(error) };
        if let Some(source) = source {
            if words.contains(CONSISTENT) {
                return Ok(());
            }
            if let Some(line) = parted(&words) {
                return Err(call.error(Fault::Server, line));
            }
            if asked.elapsed() > ASK_SOURCE {
                asked = Instant::now();
                if source.connect(Call::new(call.doing, SHORT)).await.is_ok() {
                    there = asked;
                } else if there.elapsed() > STARVED {
                    return Err(call.error(Fault::Unreachable, "its upstream server is gone"));
                }
            }
        }
        call.pause(LOOK, &error.detail).await?;
    }
}

/// Whether a server that lets nobody in has replayed all that it holds.
fn waits(words: &str) -> bool {
    words.lines().any(|line| line.contains(WAITS))
}

fn parted(words: &str) -> Option<&str> {
    words.lines().rev().take(LAST).find(|line| is_recycled(line) || PARTED.iter().any(|part| line.contains(part)))
}

fn is_recycled(line: &str) -> bool {
    line.contains(RECYCLED) || NO_HISTORY.iter().all(|words| line.contains(words))
}
