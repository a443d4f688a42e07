//! Two runs that are compared: one after the other, or in turns.
//!
//! ```text
//!   whole     AAAAAAAAAAAA..BBBBBBBBBBBB.        . the replicas apply what is left
//!   in turns  AA.BB.AA.BB.AA.BB.AA.BB.AA.BB.
//! ```
//!
//! The speed of a shared machine changes by a fifth from one second to the next. In short turns that meets both alike.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use tokio::time::sleep;

use super::LoadOptions;
use super::figures::Run;
use super::marks::Marks;
use super::running::{Running, Turns};
use super::sides::{Side, Stage};
use super::tool::{Tool, Work};

/// Before a whole run: what the last one left to write is not the next one's.
const PAUSE: Duration = Duration::from_millis(200);

/// What both sides of a pair do.
#[derive(Clone, Copy)]
pub(super) struct Game<'a> {
    pub(super) options: &'a LoadOptions,
    pub(super) stage: &'a Stage,
    pub(super) tool: &'a Tool,
    pub(super) work: Work,
    pub(super) clients: u32,
}

/// One side, in the middle of its run.
struct Player<'a> {
    side: &'a Side,
    marks: Marks,
    running: Option<Running>,
    turns: Turns,
    /// For how long its replicas were waited for.
    behind: Duration,
    /// Processor time of its proxy before the run.
    proxy_before: Option<Duration>,
    run: Option<Run>,
}

// === impl Game ===

impl Game<'_> {
    /// The run of each of `sides`, by its name; the first one begins.
    pub(super) async fn play(self, sides: &[Side]) -> Result<Vec<(&'static str, Run)>> {
        let mut players = Vec::new();
        for side in sides {
            let marks = self.stage.marks(side).await?;
            let (turns, behind) = Default::default();
            players.push(Player { side, marks, running: None, turns, behind, proxy_before: None, run: None });
        }
        while players.iter().any(|player| player.run.is_none()) {
            for player in players.iter_mut().filter(|player| player.run.is_none()) {
                let (work, clients, name) = (self.work.name(), self.clients, player.side.name);
                player.run = self.turn(player).await.with_context(|| format!("{work} of {clients} clients on {name}"))?;
            }
        }
        Ok(players.into_iter().filter_map(|player| Some((player.side.name, player.run?))).collect())
    }

    /// One turn, until the replicas have applied it; the run, if that was its last.
    async fn turn(self, player: &mut Player<'_>) -> Result<Option<Run>> {
        let (length, seconds) = match self.turn_length(player.side) {
            Some(length) => (length, 2 * self.options.seconds),
            None => {
                sleep(PAUSE).await;
                (Duration::MAX, self.options.seconds)
            }
        };
        if self.options.apply_after {
            player.marks.hold().await?;
        }
        let began = Instant::now();
        let running = match &mut player.running {
            Some(running) => running,
            none => {
                player.proxy_before = player.side.proxy_time()?;
                none.insert(self.tool.start(player.side, self.work, self.clients, seconds)?)
            }
        };
        let printed = running.turn(length).await?;
        let ended = Instant::now();
        let mark = if self.work == Work::Reads { None } else { Some(player.marks.write().await?) };
        // Commits that were under way when it was stopped are done with the mark's: they are counted, and so is their time.
        player.turns.add(began..if printed.is_some() { ended } else { Instant::now() });
        if self.options.apply_after {
            player.marks.release().await?;
        }
        if let Some(mark) = mark {
            player.behind += player.marks.applied(mark).await?;
        }
        let Some(printed) = printed else { return Ok(None) };
        let output = self.tool.read(&printed)?;
        let proxy = player.proxy_before.zip(player.side.proxy_time()?).map(|(before, after)| after.saturating_sub(before));
        Ok(Some(Run::of(output, player.turns.within(output.length()), player.behind, proxy)))
    }

    /// `None`: a whole run. Both proxies lead to the same rows, and clients that stand still in a transaction keep their locks.
    fn turn_length(self, side: &Side) -> Option<Duration> {
        let would_lock = side.proxy.is_some() && self.work == Work::Mixed;
        self.options.turn_ms.filter(|_| !would_lock).map(Duration::from_millis)
    }
}
