//! Runs the passes that compare a replica with its primary.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use regent_consensus::CallError;
use regent_core::member::Input;
use regent_core::message::{PeerReply, PeerRequest, Role, ServerStatus};
use regent_core::state::Phase;
use regent_core::verify::{
    Ask, Difference, Pass, Piece, Question, Reply, Seen, Table, Told, Verdict, VerifyView, judge, may_leave,
};
use regent_core::{ClusterState, Epoch, MemberId};
use regent_engine::Contents;
use regent_engine::traits::DatabaseEngine;
use regent_node::clock;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::answers::{ANSWER, TABLES, has_applied, look, other_digest};
use super::file::{ProgressFile, SavedProgress};
use crate::event_loop::Event;
use crate::shared::Shared;

/// From the end of a pass to the next one.
const BETWEEN: Duration = Duration::from_secs(3600);
/// The same while something differs and is not mended: what stood against a copy may have passed.
const BETWEEN_DIFFERENCES: Duration = Duration::from_secs(600);
/// Between two looks whether this member is a replica.
const IDLE: Duration = Duration::from_secs(1);
/// How often the place is written down.
const WRITE: Duration = Duration::from_secs(30);
/// How long a replica may lag behind a look at its primary.
const REACH: Duration = Duration::from_secs(10);
/// For a question: the other side's own waits, and the way.
const CALL: Duration = Duration::from_secs(15);
/// Attempts to ask another replica that is busy.
const OTHERS: u32 = 5;

/// Compares, as long as the agent runs.
struct Driver {
    shared: Arc<Shared>,
    contents: Arc<dyn Contents>,
    state: watch::Receiver<Arc<ClusterState>>,
    file: ProgressFile,
    kept: SavedProgress,
    written: Instant,
    /// The server was started since the last pass began: what its disk gives back is to be seen.
    started: bool,
}

/// Begins to compare, and to answer others.
pub(crate) fn start(shared: &Arc<Shared>, engine: &dyn DatabaseEngine, state: watch::Receiver<Arc<ClusterState>>) {
    let Some(contents) = engine.contents().map(Arc::from) else { return };
    let contents: Arc<dyn Contents> = Arc::clone(shared.verify.contents.get_or_init(|| contents));
    if shared.verify.percent <= 0.0 {
        shared.verify.show(VerifyView { waits: "switched off (verify_percent: 0)".to_owned(), ..VerifyView::default() });
        return;
    }
    let file = ProgressFile::new(&shared.home);
    let (kept, shared, written) = (file.read(), Arc::clone(shared), Instant::now());
    let driver = Driver { shared, contents, state, file, kept, written, started: true };
    tokio::spawn(driver.run());
}

// === impl Driver ===

impl Driver {
    async fn run(mut self) {
        loop {
            self.forget_if_renewed().await;
            self.started |= !self.runs();
            self.show(None, "");
            if !self.due() {
                let _woken = timeout(IDLE, self.shared.verify.wake.notified()).await;
            } else if self.primary().is_some() {
                self.pass().await;
            } else {
                self.show(None, "is not replicating from a writable primary");
                crate::tick::rest(IDLE).await;
            }
        }
    }

    /// Whether a pass is to begin, or to go on.
    fn due(&self) -> bool {
        let between = if self.kept.differences.is_empty() { BETWEEN } else { BETWEEN_DIFFERENCES };
        let age = |at| clock::wall_ms().saturating_sub(at);
        let old = self.kept.ended_at_ms.is_none_or(|at| u128::from(age(at)) >= between.as_millis());
        self.kept.place.is_some() || old || self.started || self.shared.verify.wanted.load(Ordering::Relaxed)
    }

    /// The data were copied: what was known of the old ones says nothing.
    async fn forget_if_renewed(&mut self) {
        if self.shared.verify.renewed.swap(false, Ordering::Relaxed) {
            self.kept = SavedProgress { copied: self.kept.copying, ..SavedProgress::default() };
            self.file.write(&self.kept).await;
        }
    }

    fn runs(&self) -> bool {
        self.shared.snapshot.read().unwrap_or_else(std::sync::PoisonError::into_inner).0.server == ServerStatus::Running
    }

    /// The primary, and its epoch, while this member follows it and both are well.
    fn primary(&self) -> Option<(MemberId, Epoch)> {
        let shot = Arc::clone(&self.shared.snapshot.read().unwrap_or_else(std::sync::PoisonError::into_inner));
        let replica = shot.0.role == Role::Replica && shot.0.server == ServerStatus::Running;
        let state = self.state.borrow();
        let primary = state
            .primary
            .as_ref()
            .filter(|primary| primary.phase == Phase::Serving && replica && !primary.member.is_outside())?;
        Some((primary.member, primary.epoch))
    }

    fn show(&self, pass: Option<&Pass>, waits: &str) {
        let place = pass.map(Pass::place);
        let mut unproven = self.kept.unproven.clone();
        if let Some(place) = place {
            unproven.clone_from(&place.unproven);
        }
        self.shared.verify.show(VerifyView {
            proven_at_ms: self.kept.proven_at_ms,
            progress: place.map(regent_core::verify::Place::progress),
            table: place.and_then(|place| place.table.as_ref()).map(ToString::to_string),
            differences: self.kept.differences.clone(),
            unproven,
            waits: pass.map_or(waits, Pass::waits).to_owned(),
        });
    }

    /// One pass, to its end or to the end of this member's time as a replica of this primary.
    async fn pass(&mut self) {
        let Some((primary, epoch)) = self.primary() else { return };
        if self.shared.verify.wanted.swap(false, Ordering::Relaxed) {
            self.kept.place = None;
        }
        // One that was interrupted goes on, and another follows.
        self.started &= self.kept.place.is_some();
        let place = self.kept.place.take().unwrap_or_default();
        let mut pass = Pass::new(place, self.shared.verify.percent, regent_node::random::number());
        loop {
            self.show(Some(&pass), "");
            self.kept.place = Some(pass.place().clone());
            let renewed = self.shared.verify.renewed.load(Ordering::Relaxed);
            if renewed || self.primary() != Some((primary, epoch)) || self.shared.verify.wanted.load(Ordering::Relaxed) {
                return;
            }
            if self.written.elapsed() >= WRITE {
                self.written = Instant::now();
                self.file.write(&self.kept).await;
            }
            let told = match pass.next(clock::now().raw) {
                Ask::Pause(time) => {
                    let _woken = timeout(time.min(IDLE), self.shared.verify.wake.notified()).await;
                    continue;
                }
                Ask::Done => break,
                Ask::Differs { table, primary, own, others } => {
                    self.differs(&table, &primary, &own, &others).await;
                    Told::Noted
                }
                ask => self.ask(primary, ask).await,
            };
            pass.told(clock::now().raw, told);
        }
        self.ended(&pass).await;
    }

    async fn ended(&mut self, pass: &Pass) {
        let (place, now) = (pass.place(), clock::wall_ms());
        self.kept.place = None;
        self.kept.ended_at_ms = Some(now);
        self.kept.unproven.clone_from(&place.unproven);
        self.kept.differences.retain(|known| place.differs.contains(&known.table));
        if place.differs.is_empty() {
            self.kept.proven_at_ms = Some(now);
            (self.kept.copying, self.kept.copied) = (false, false);
        }
        tracing::info!(tables = place.done, differs = ?place.differs, unproven = ?place.unproven, "Compared with the primary");
        self.file.write(&self.kept).await;
    }

    async fn ask(&self, primary: MemberId, ask: Ask) -> Told {
        match ask {
            // The primary comes first, because its answer creates the account that this replica reads with.
            Ask::Tables(after) => match self.question(primary, Question::Tables(after.clone())).await {
                Reply::Tables(theirs) => match self.contents.tables(after.as_ref(), TABLES, ANSWER).await {
                    Ok(ours) => Told::Tables(theirs, ours),
                    Err(error) => Told::Not(error.to_string()),
                },
                reply => told(reply),
            },
            Ask::Primary { piece, settled } => told(self.question(primary, self.look_at(piece, settled, None)).await),
            Ask::Own { piece, reach } => match has_applied(self.contents.as_ref(), &reach, REACH).await {
                Ok(()) => told(look(self.contents.as_ref(), &piece).await.0),
                Err(reply) => told(reply),
            },
            Ask::Others { piece, reach } => Told::Others(self.others(primary, &piece, &reach).await),
            Ask::Pause(_) | Ask::Differs { .. } | Ask::Done => Told::Noted,
        }
    }

    fn look_at(&self, piece: Piece, settled: bool, reach: Option<String>) -> Question {
        Question::Look { piece, settled, reach, digest_version: self.contents.digest_version() }
    }

    async fn question(&self, to: MemberId, question: Question) -> Reply {
        match self.shared.consensus().call(to, PeerRequest::Verify(Box::new(question)), CALL).await {
            Ok(PeerReply::Verify(reply)) => match *reply {
                Reply::Look(look) if look.digest_version != self.contents.digest_version() => other_digest(to),
                reply => reply,
            },
            Ok(other) => Reply::Not(format!("{to} answered {other:?}")),
            Err(CallError::Refused { reason, .. }) if reason.contains("unknown variant") => {
                Reply::Not(format!("{to} runs an older release without consistency checks: upgrade it"))
            }
            Err(error) => Reply::Not(error.to_string()),
        }
    }

    /// What the other replicas show.
    async fn others(&self, primary: MemberId, piece: &Piece, reach: &str) -> Vec<(MemberId, Seen)> {
        let me = self.shared.me;
        let members: Vec<MemberId> = self.state.borrow().databases().map(|(id, _)| id).collect();
        let mut seen = Vec::new();
        for member in members.into_iter().filter(|member| *member != me && *member != primary) {
            for _ in 0..OTHERS {
                let question = self.look_at(piece.clone(), false, Some(reach.to_owned()));
                match self.question(member, question).await {
                    Reply::Look(look) => seen.push((member, look.seen)),
                    Reply::Later { ms } => {
                        sleep(Duration::from_millis(ms).min(REACH)).await;
                        continue;
                    }
                    reply => tracing::info!(%member, ?reply, "Cannot determine which data are correct"),
                }
                break;
            }
        }
        seen
    }

    /// A difference is certain: who is wrong, and what follows.
    async fn differs(&mut self, table: &Table, primary: &Seen, own: &Seen, others: &[(MemberId, Seen)]) {
        let me = self.shared.me;
        let verdict = judge(primary, own, others);
        let wrong = matches!(verdict, Verdict::Replica(_));
        let state = self.state.borrow().clone();
        let by_hand = format!("`regentctl reinit {me}` reclones it from the primary");
        let (copies, then) = match verdict {
            Verdict::Primary(other) => {
                let why = format!("{other} matches {me}, so the primary's table may be the wrong one: nothing is changed");
                (false, format!("{why}; compare the table on all members; {by_hand}"))
            }
            Verdict::Unknown => {
                (false, format!("no other replica can confirm which copy is correct, so nothing is changed; {by_hand}"))
            }
            Verdict::Replica(_) if self.kept.copied => {
                let why = "it differed before and was recloned, which did not help";
                (
                    false,
                    format!("{why}: check this host's disk and memory, and look for writes that bypass the binlog; {by_hand}"),
                )
            }
            Verdict::Replica(_) if state.paused => (false, format!("the cluster is paused, so nothing is changed; {by_hand}")),
            Verdict::Replica(witness) if !may_leave(&state, me, witness) => {
                (false, format!("the sync set needs {me}, so nothing is changed; {by_hand}"))
            }
            Verdict::Replica(_) => (true, "it is being recloned".to_owned()),
        };
        tracing::error!(%table, ?primary, ?own, ?others, then, "The data differ from the primary's");
        let name = table.to_string();
        self.kept.differences.retain(|known| known.table != name);
        self.kept.differences.insert(0, Difference { table: name.clone(), at_ms: clock::wall_ms(), then, wrong });
        self.kept.differences.truncate(10);
        self.kept.copying |= copies;
        self.file.write(&self.kept).await;
        if copies {
            self.shared.send(Event::Member(Box::new(Input::Differs { table: name }))).await;
        }
    }
}

fn told(reply: Reply) -> Told {
    match reply {
        Reply::Look(look) => Told::Look(look),
        Reply::TooLong => Told::TooLong,
        Reply::Later { ms } => Told::Later(Duration::from_millis(ms)),
        Reply::Not(why) => Told::Not(why),
        Reply::Cannot(why) => Told::Cannot(why),
        Reply::Tables(_) | Reply::Begun => Told::Not("unexpected response type".to_owned()),
    }
}
