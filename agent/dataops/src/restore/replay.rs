//! Replays archived WAL or binlog on a temporary server up to the recovery target, and verifies the position reached.

mod watch;

use std::pin::pin;
use std::time::Duration;

use anyhow::{anyhow, bail};
use regent_archive::restore::judge;
use regent_archive::{Log, Progress, replay as log_files};
use regent_core::{EngineKind, Position};
use regent_engine::temporary::Handover;
use regent_engine::{EngineError, Fault, Renewal, Secret, Status, TemporaryOps};
use regent_node::server::temporary::TemporaryServer;
use regent_supervisor::protocol::{Ask, Done};
use tokio::time::{Instant, sleep};
use watch::{STANDS_STILL, Verdict, Watch};

use crate::progress::ProgressReport;

/// Between two looks.
const LOOK: Duration = Duration::from_millis(100);
/// One look, or one order.
const SHORT: Duration = Duration::from_secs(30);
/// Becoming a primary: a checkpoint may be in it.
const FINISH: Duration = Duration::from_secs(3600);
/// The longest replay.
const LONGEST: Duration = Duration::from_secs(30 * 24 * 3600);
/// A server tells one after the other what it needs more of than it was given.
const STARTS: usize = 8;
/// For MySQL's family, after the quick settings of a replay: a transaction that counts as applied is on the disk.
const SAFE: [&str; 2] = ["--sync-binlog=1", "--innodb-flush-log-at-trx-commit=1"];
/// Where only the end counts, transactions that do not depend on each other need not wait for their turn: that is a third of the work.
const ANY_ORDER: &str = "--replica-preserve-commit-order=OFF";

/// What becomes of data whose replay is interrupted.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Interrupted {
    /// They are worth nothing, and it begins anew.
    Anew,
    /// It goes on from what the server says that it holds.
    GoesOn,
}

/// The outcome of a restore.
pub(super) struct Restored {
    pub(super) held: Position,
    /// What the operator must know about the data.
    pub(super) notes: Vec<String>,
    pub(super) download: Duration,
}

impl Restored {
    /// Prints the notes, and returns the position.
    pub(super) fn report(self) -> Position {
        self.notes.iter().for_each(|note| println!("Note: {note}"));
        self.held
    }
}

/// Starts the server on a base that holds `base` and beside which `log` lies, and returns when it holds all of that, is stopped, has the
/// present passwords, and knows nothing of an older life. `above`: PostgreSQL writes on a timeline above this one.
///
/// # Errors
/// What is missing. The data are worth nothing then.
pub(super) async fn run(
    server: &TemporaryServer,
    base: &Position,
    log: &Log,
    (made, above): (&Secret, u32),
    (interrupted, handover): (Interrupted, &Handover),
) -> anyhow::Result<Restored> {
    let reaches = &log.reaches;
    let Some(alone) = server.engine().alone() else { bail!("restores of {} are not supported yet", server.engine().kind()) };
    if log.is_coarse {
        eprintln!("Warning: no commit times were recorded around the target. MariaDB's own timestamps decide, in whole seconds.");
    }
    let held = if log.files.is_empty() && !matches!(reaches, Position::Postgres(_)) {
        // The base alone is what was wished for: its server only takes the passwords.
        start_server(server, server.engine().renew(made), interrupted).await?.position
    } else {
        to_the_end(server, alone, (base, reaches), made, interrupted).await?
    };
    judge(reaches, &held).map_err(|missing| anyhow!("the restore failed: {missing}"))?;
    let mut all = reaches.clone();
    if let Position::Postgres(wal) = &mut all {
        wal.timeline = wal.timeline.max(above);
    }
    alone.finish(server.host(), &all, FINISH).await?;
    let notes = alone.hand_over(handover, FINISH).await?;
    server.stop().await?;
    Ok(Restored { held, notes, download: Duration::ZERO })
}

async fn to_the_end(
    server: &TemporaryServer,
    alone: &dyn TemporaryOps,
    way: (&Position, &Position),
    made: &Secret,
    interrupted: Interrupted,
) -> anyhow::Result<Position> {
    let mut attempt = 0;
    loop {
        attempt += 1;
        server.engine().prepare_start(server.host()).await?;
        let Renewal { start, after } = server.engine().renew(made);
        let given = start.clone();
        let mut start = alone.replay(start, way.1);
        match (interrupted, server.engine().kind()) {
            (Interrupted::GoesOn, EngineKind::Mysql | EngineKind::Mariadb) => start.args.extend(SAFE.map(str::to_owned)),
            (Interrupted::Anew, EngineKind::Mysql) => start.args.push(ANY_ORDER.to_owned()),
            _ => {}
        }
        let started = start_server(server, Renewal { start, after }, interrupted).await;
        let ended = match started {
            Ok(_) => watch(server, alone, way).await,
            Err(error) => Err(error),
        };
        match ended {
            Ok(held) => return Ok(held),
            // What it said at its end, or while it stood, is in its next start.
            Err(error) if attempt < STARTS && server.engine().renew(made).start != given => {
                tracing::info!(%error, "Restarting the temporary server with the parameters that recovery requires");
                server.stop().await?;
            }
            Err(error) => return Err(error.into()),
        }
    }
}

/// A streamed backup of a MariaDB replica may hold transactions that parallel appliers had prepared (MDEV-36025). The server then
/// refuses to start. They lie after the backup's position, so they are rolled back. Users' XA transactions stay.
async fn start_server(server: &TemporaryServer, renewal: Renewal, interrupted: Interrupted) -> Result<Status, EngineError> {
    const OPTION: &str = "--tc-heuristic-recover";
    let started = server.start_renewed(renewal.clone()).await;
    if started.is_err()
        && (interrupted, server.engine().kind()) == (Interrupted::Anew, EngineKind::Mariadb)
        && let Ok(Done::Hello(hello)) = server.host().ask(Ask::hello(), SHORT).await
        && hello.last_exit.is_some_and(|exit| exit.tail.contains(OPTION))
    {
        eprintln!("Rolling back transactions that the replica had not committed at the end of the backup.");
        let mut rollback = renewal.clone();
        rollback.start.args.push(format!("{OPTION}=ROLLBACK"));
        let _always_exits = server.start_renewed(rollback).await;
        return server.start_renewed(renewal).await;
    }
    started
}

/// Waits until the server has applied everything.
async fn watch(
    server: &TemporaryServer,
    alone: &dyn TemporaryOps,
    (from, to): (&Position, &Position),
) -> Result<Position, EngineError> {
    let teller = ProgressReport::new("applying the log");
    let total = to.amount().saturating_sub(from.amount());
    let (mut watch, began, mut begun) = (Watch::default(), Instant::now(), false);
    let mut begins = pin!(alone.begin(LONGEST));
    loop {
        let now = alone.replayed(server.host(), SHORT).await?;
        match watch.see(&now, to, begun, began.elapsed()) {
            Verdict::GoesOn => {}
            Verdict::Ended => {
                teller.done(&format!("up to {}", now.position));
                return Ok(now.position);
            }
            Verdict::StandsStill => {
                let detail = format!("the server has made no progress for {} min", STANDS_STILL.as_secs() / 60);
                return Err(EngineError::new("replay the log", Fault::Timeout, detail));
            }
        }
        teller.tell_amount(Progress { done: now.position.amount().saturating_sub(from.amount()), total }, to);
        server.still_runs()?;
        tokio::select! {
            done = &mut begins, if !begun => {
                done?;
                begun = true;
            }
            () = sleep(LOOK) => {}
        }
    }
}

/// Moves the files of `log` into `data`. Returns what the log says about the handover.
pub(super) async fn lay(log: &Log, data: &std::path::Path) -> anyhow::Result<Handover> {
    let (data, log) = (data.to_owned(), log.clone());
    let laid = tokio::task::spawn_blocking(move || {
        log_files::forget_owner(&data)?;
        let handover = log_files::prepare(&log, &data)?;
        log_files::give(&data).map(|()| handover)
    });
    Ok(laid.await??)
}
