//! Health probes of the local server. Each runs in its own loop, so a hung probe delays no other.
//!
//! | probe | period | deadline | what it shows |
//! | --- | --- | --- | --- |
//! | status, persistent connection | 200 ms; 500 ms if idle and healthy | 1/3 health budget, at most 1.5 s | liveness, position, stream |
//! | a new connection; a full login every fifth time and after a failure | 1 s | the same | clients can connect |
//! | a small durable write, on a primary | 1 s | the same | the disk works; waits for no replica |
//! | a small durable write by the supervisor | 1 s | the same | the data volume has free space and works, on replicas too |
//! | attached replicas, on a primary | as the status, 25 ms after a promotion | the same | the sync set |
//!
//! A server that is only busy gets longer deadlines ([`super::cpu_saturation`]). Runs of a probe never overlap: the next starts
//! after the previous one ends. Server events wake only the cheap probes, because a new connection costs a handshake that must
//! not delay a change of primary.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use regent_core::ClusterState;
use regent_core::member::{AttachedReplica, Input, ProbeKind, ServerFacts};
use regent_core::message::Receiver;
use regent_core::pace::REST;
use regent_core::verify::may_leave;
use regent_core::view::VolumeView;
use regent_engine::traits::DatabaseEngine;
use regent_engine::{EngineError, Fault, Status};
use regent_node::clock;
use regent_supervisor::protocol::{Ask, Done};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use crate::event_loop::Event;
use crate::frontend::conditions::Source;
use crate::shared::Shared;
use crate::tick;

const SLOW_PERIOD: Duration = Duration::from_secs(1);
/// So many new connections between two that log in.
const KNOCKS: u32 = 4;
/// Between two looks at what a person should change some day, and the longest one.
const REVIEW_PERIOD: Duration = Duration::from_secs(30);
const REVIEW: Duration = Duration::from_secs(5);
/// What a review may find; anything else says that it could not look.
const REVIEWED: [Fault; 4] = [Fault::Collation, Fault::SettingsFile, Fault::CrashUnsafe, Fault::SystemTables];
/// While no server runs, its volume is looked at in every so many rounds.
const DOWN_LOOKS: u32 = 10;
/// After a failure: whether it lasts must be known within the health budget.
const AGAIN: Duration = Duration::from_millis(100);
const ATTACHED_SOON: Duration = Duration::from_millis(25);
/// Less free space than this is none, bytes: a page or two of each of the server's files.
const ROOM_OF_PRIMARY: u64 = 256 << 10;
/// A PostgreSQL server receives by segments of 16 MiB.
const ROOM_OF_REPLICA: u64 = 16 << 20;
/// How long after a promotion attached replicas are looked for often.
const ATTACHED_SOON_FOR: Duration = Duration::from_secs(2);

/// What a probe loop needs.
#[derive(Clone)]
pub(crate) struct Prober {
    pub(crate) shared: Arc<Shared>,
    pub(crate) engine: Arc<dyn DatabaseEngine>,
    pub(crate) state: watch::Receiver<Arc<ClusterState>>,
}

// === impl Prober ===

impl Prober {
    /// Starts all loops; they end with the runtime.
    pub(crate) fn start(self) {
        tokio::spawn(self.clone().status());
        tokio::spawn(self.clone().slow(ProbeKind::Connect));
        tokio::spawn(self.clone().slow(ProbeKind::Write));
        tokio::spawn(self.clone().disk());
        tokio::spawn(self.clone().review());
        tokio::spawn(self.clone().archive());
        tokio::spawn(self.clone().clients());
        tokio::spawn(self.clone().counts());
        tokio::spawn(self.clone().dead_clients());
        tokio::spawn(self.clone().scheduled_events());
        tokio::spawn(self.clone().crowd());
        tokio::spawn(self.clone().brake());
        tokio::spawn(self.clone().drain());
        tokio::spawn(self.attached());
    }

    /// For an answer of the server.
    pub(crate) fn deadline(&self) -> Duration {
        self.shared.crowd.deadline(self.usual_deadline())
    }

    pub(crate) fn usual_deadline(&self) -> Duration {
        self.state.borrow().settings.probe_timeout()
    }

    /// A suspended server is not probed. The connections would queue up, and fill its connection table when it resumes.
    fn is_suspended(&self) -> bool {
        self.shared.suspended.load(Ordering::Relaxed)
    }

    /// Waits until the next look is due, for no longer than `longest`, or for news of the server.
    async fn pause(&self, longest: Duration) {
        let (begun, mut pace) = (Instant::now(), self.shared.status_pace.subscribe());
        let mut news = pin!(self.shared.probe_now.notified());
        loop {
            let period = longest.min(*pace.borrow_and_update());
            tokio::select! {
                () = &mut news => return,
                () = sleep_until(tick::after(begun, period)) => return,
                // By the answer to the last look, as a rule.
                Ok(()) = pace.changed() => {}
            }
        }
    }

    async fn status(self) {
        loop {
            self.pause(REST).await;
            if !self.shared.server_up.load(Ordering::Relaxed) || self.is_suspended() {
                self.shared.conditions.note(Source::Probe("kept"), None);
                continue;
            }
            let generation = self.shared.generation.load(Ordering::Relaxed);
            let (begun, asked_ms) = (Instant::now(), clock::wall_ms());
            let result = self.engine.status(self.deadline()).await;
            self.tell("kept", begun, result.as_ref().err()).await;
            // An operation that ran meanwhile makes the answer void: it may tell of the time before.
            if generation != self.shared.generation.load(Ordering::Relaxed) {
                continue;
            }
            if let Some(version) = result.as_ref().ok().and_then(|status| version_number(&status.version)) {
                self.shared.server_version.store(version, Ordering::Relaxed);
            }
            let input = match result.map(|status| super::errant::observe(&self.shared, status)) {
                Ok(status) => Input::Status(Box::new(facts(status, self.disk_works(), self.is_outdated()))),
                Err(error) if self.is_shown_only(&error) => continue,
                Err(error) => Input::Probed { kind: ProbeKind::Kept, took: begun.elapsed(), error: Some(error.to_string()) },
            };
            let is_known = matches!(input, Input::Status(_));
            self.shared.send(Event::Member(Box::new(input))).await;
            if is_known {
                self.shared.send(Event::StatusOf(asked_ms)).await;
            }
        }
    }

    /// A probe that costs the server something: a new connection, or a write on a primary.
    async fn slow(self, kind: ProbeKind) {
        let wanted = |shared: &Shared| match kind {
            ProbeKind::Write => shared.serving.load(Ordering::Relaxed),
            _ => shared.server_up.load(Ordering::Relaxed),
        };
        let (mut period, mut knocks) = (SLOW_PERIOD, 0_u32);
        loop {
            tick::rest(std::mem::replace(&mut period, SLOW_PERIOD)).await;
            if !wanted(&self.shared) || self.is_suspended() {
                self.shared.conditions.note(Source::Probe(kind.as_str()), None);
                continue;
            }
            let generation = self.shared.generation.load(Ordering::Relaxed);
            let begun = Instant::now();
            let result = match kind {
                // A server may hold a commit until there is room, and write its own tables all the same.
                ProbeKind::Write => {
                    let written = self.engine.probe_write(self.shared.crowd.deadline_of_write(self.usual_deadline())).await;
                    self.shared.conditions.disk().map_or(written, Err)
                }
                _ if knocks > 0 => self.engine.knock(self.deadline()).await,
                _ => self.engine.probe_connect(self.deadline()).await,
            };
            knocks = if result.is_ok() { knocks.checked_sub(1).unwrap_or(KNOCKS) } else { 0 };
            self.tell(kind.as_str(), begun, result.as_ref().err()).await;
            if generation == self.shared.generation.load(Ordering::Relaxed) {
                let error = result.err().filter(|error| self.is_illness(kind, error)).map(|error| error.to_string());
                if error.is_some() {
                    period = AGAIN;
                }
                self.shared.send(Event::Member(Box::new(Input::Probed { kind, took: begun.elapsed(), error }))).await;
            }
        }
    }

    /// Whether the server is sick, and no person has done this to a healthy one.
    fn is_illness(&self, kind: ProbeKind, error: &EngineError) -> bool {
        match error.fault {
            // Clients are served; and every successor would have as few transaction numbers.
            Fault::TooManyConnections | Fault::Wraparound => false,
            // A backup's lock goes with the backup; but it may itself wait for commits that wait for a disk.
            Fault::Locked => !self.disk_works(),
            // Somebody changed the agent's password in the database: every successor has it, too.
            Fault::Denied if kind == ProbeKind::Connect => false,
            _ => !self.is_shown_only(error),
        }
    }

    /// Whether the stream should be set up anew.
    fn is_outdated(&self) -> bool {
        self.engine.wire().is_outdated()
            || self.shared.outside.as_ref().is_some_and(regent_node::external::ExternalPrimary::has_moved)
    }

    pub(crate) fn disk_works(&self) -> bool {
        self.shared.disk_answers.load(Ordering::Relaxed) && self.shared.conditions.disk().is_none()
    }

    /// A wrong password does not make a replica any worse: stopping it would.
    fn is_shown_only(&self, error: &EngineError) -> bool {
        error.fault == Fault::Denied && !self.shared.serving.load(Ordering::Relaxed)
    }

    /// A primary is left alone while any write may still succeed; a replica that has no room for what comes next is told of.
    fn too_full(&self, free_bytes: u64) -> Option<EngineError> {
        let least = if self.shared.serving.load(Ordering::Relaxed) { ROOM_OF_PRIMARY } else { ROOM_OF_REPLICA };
        let words = || format!("No space left on device: {} KiB are free on the data volume", free_bytes >> 10);
        (free_bytes < least).then(|| EngineError::new("probe the disk", Fault::DiskFull, words()))
    }

    /// The data volume, by the supervisor's probe file. Only what the volume itself says counts: a slow answer does not.
    async fn disk(self) {
        let mut down = 0_u32;
        loop {
            tick::rest(SLOW_PERIOD).await;
            if !self.shared.server_up.load(Ordering::Relaxed) {
                // A server that cannot start for want of room gets some only if that is known.
                if down.is_multiple_of(DOWN_LOOKS) {
                    self.measure().await;
                }
                down = down.wrapping_add(1);
                continue;
            }
            down = 0;
            let mut probed = self.shared.host().ask(Ask::ProbeDisk, self.usual_deadline()).await;
            if matches!(&probed, Err(error) if error.fault == Fault::Tool) {
                // A small file may be written just then, each second while a snapshot is cut. A disk that hangs still does.
                sleep(AGAIN).await;
                probed = self.shared.host().ask(Ask::ProbeDisk, self.usual_deadline()).await;
            }
            // `Tool`: the probe before this one has not returned.
            let late = matches!(&probed, Err(error) if matches!(error.fault, Fault::Timeout | Fault::Tool));
            if self.shared.disk_answers.swap(!late, Ordering::Relaxed) == late {
                self.shared.send(Event::Member(Box::new(Input::DiskProbed { stalled: late }))).await;
            }
            self.shared.crowd.note_disk(&probed, late);
            match probed {
                Ok(Done::Probed { free_bytes, size_bytes, .. }) => {
                    if let Some(wal) = self.engine.wal_retention() {
                        wal.note_room(free_bytes);
                    }
                    self.shared.volume.send_replace(Some(VolumeView { size_bytes, free_bytes }));
                    self.shared.conditions.note(Source::Disk, self.too_full(free_bytes).as_ref());
                }
                Ok(other) => tracing::debug!(?other, "The data volume's probe has no result"),
                Err(error) if matches!(error.fault, Fault::DiskFull | Fault::DiskFailed) => {
                    self.shared.conditions.note(Source::Disk, Some(&error));
                }
                Err(error) => tracing::debug!(%error, "The data volume's probe has no result"),
            }
            self.report_disk_fault().await;
        }
    }

    /// The write probe reports it too, but may hang for longer than the primary waits before it degrades.
    async fn report_disk_fault(&self) {
        if let Some(fault) = self.shared.conditions.disk().filter(|_| self.shared.serving.load(Ordering::Relaxed)) {
            let failed = Input::Probed { kind: ProbeKind::Write, took: Duration::ZERO, error: Some(fault.to_string()) };
            self.shared.send(Event::Member(Box::new(failed))).await;
        }
    }

    async fn measure(&self) {
        let Some(host) = self.shared.host.get() else { return };
        if let Ok(Done::Probed { free_bytes, size_bytes, .. }) = host.ask(Ask::ProbeDisk, SLOW_PERIOD).await {
            self.shared.volume.send_replace(Some(VolumeView { size_bytes, free_bytes }));
        }
    }

    async fn review(self) {
        loop {
            sleep(REVIEW_PERIOD).await;
            if !self.shared.server_up.load(Ordering::Relaxed) {
                continue;
            }
            match self.engine.review(REVIEW).await {
                Err(error) if error.fault == Fault::Diverged => self.comes_back(&error).await,
                Err(error) if !REVIEWED.contains(&error.fault) => tracing::debug!(%error, "Cannot inspect the databases"),
                found => {
                    self.shared.outgrown.send_replace(None);
                    self.shared.conditions.note(Source::Review, found.as_ref().err());
                }
            }
        }
    }

    /// Its server is older again than the one that the data have had: it gets those of the primary, if the others suffice meanwhile.
    async fn comes_back(&self, error: &EngineError) {
        let (state, me) = (self.state.borrow().clone(), self.shared.me);
        let others = state.sync.members.iter().copied().find(|other| *other != me);
        // The primary's are no better where a copy of them is so, too.
        let helps = self.shared.rejoin() != "reclone";
        let may = helps && !state.paused && others.is_some_and(|other| may_leave(&state, me, other));
        let may = may && !self.shared.serving.load(Ordering::Relaxed);
        tracing::warn!(%error, may, "The server version is older than its data; a replica is recloned if that is safe");
        let warning = format!(
            "{} is newer than its server, and procedures, events or accounts may fail: start the newer server again, or \
             reclone it from an unaffected member (`regentctl reinit`)",
            error.detail
        );
        self.shared.outgrown.send_replace(Some(warning).filter(|_| !may));
        if may {
            self.shared.send(Event::Member(Box::new(Input::Differs { table: error.detail.clone() }))).await;
        }
    }

    async fn attached(self) {
        let mut serving_since: Option<Instant> = None;
        loop {
            let soon = serving_since.is_some_and(|since| since.elapsed() < ATTACHED_SOON_FOR);
            self.pause(if soon { ATTACHED_SOON } else { REST }).await;
            if self.is_suspended() {
                continue;
            }
            self.keep_places().await;
            if !self.shared.serving.load(Ordering::Relaxed) {
                serving_since = None;
                continue;
            }
            serving_since.get_or_insert_with(Instant::now);
            match self.engine.attached(self.deadline()).await {
                Ok(replicas) => {
                    let replica = |replica: regent_engine::Attached| AttachedReplica {
                        member: replica.member,
                        acknowledges: replica.acknowledges,
                        streaming: replica.streaming,
                        seeks: replica.seeks,
                    };
                    let input = Input::Attached(replicas.into_iter().map(replica).collect());
                    self.shared.send(Event::Member(Box::new(input))).await;
                }
                Err(error) => tracing::debug!(%error, "Attached replicas unknown"),
            }
        }
    }

    /// Clients may have taken all connections, and a replica that lost its stream gets in no more.
    async fn keep_places(&self) {
        if self.shared.server_up.load(Ordering::Relaxed)
            && let Some(binlog) = self.engine.binlog_replication()
            && let Err(error) = binlog.keep_places(self.shared.shut_out.load(Ordering::Relaxed), self.deadline()).await
        {
            tracing::debug!(%error, "Cannot reserve connection slots for replicas");
        }
    }

    async fn tell(&self, name: &'static str, begun: Instant, error: Option<&EngineError>) {
        let ms = begun.elapsed().as_secs_f64() * 1000.0;
        self.shared.crowd.note(error);
        self.shared.conditions.note(Source::Probe(name), error);
        self.shared.conditions.note(Source::Account, error.filter(|error| self.is_shown_only(error)));
        let error = error.map(|error| (error.fault.as_str(), error.to_string()));
        self.shared.send(Event::ProbeResult(name, ms, error)).await;
    }
}

fn facts(status: Status, disk_works: bool, outdated: bool) -> ServerFacts {
    let receiver = status.receiver.as_ref();
    let waits_at = (status.waiting_commits > 0).then(|| match &*status.acknowledged {
        // Its position moves only when something was acknowledged.
        "" => status.position.to_string(),
        acknowledged => acknowledged.to_owned(),
    });
    ServerFacts {
        writable: status.writable,
        position: status.position.clone(),
        origin: status.origin.clone(),
        system_id: status.system_id.clone(),
        version: status.version.clone(),
        receiver: receiver.filter(|receiver| !receiver.stopped).map(|receiver| Receiver {
            connected: receiver.connected,
            silent_ms: receiver.silent_ms,
            // A server that waits for room keeps what it has of a transaction.
            receives: receiver.receives && disk_works,
        }),
        acknowledges: receiver.is_some_and(|receiver| receiver.acknowledges),
        diverged: receiver.is_some_and(|receiver| receiver.diverged),
        error: receiver.map(|receiver| receiver.error.clone()).unwrap_or_default(),
        lag_ms: receiver.map_or(0, |receiver| receiver.lag_ms),
        unapplied: receiver.and_then(|receiver| receiver.unapplied),
        unapplied_bytes: receiver.and_then(|receiver| receiver.unapplied_bytes),
        open: status.open,
        waits_at,
        outdated: outdated && receiver.is_some(),
    }
}

/// As PostgreSQL counts: 170002 for 17.2, and 80404 for MySQL 8.4.4. What follows the numbers does not matter.
fn version_number(text: &str) -> Option<u32> {
    let end = text.find(|letter: char| !letter.is_ascii_digit() && letter != '.').unwrap_or(text.len());
    let parts: Vec<u32> = text[..end].split('.').map_while(|part| part.parse().ok()).collect();
    match parts[..] {
        [major] => Some(major * 10_000),
        [major, minor] => Some(major * 10_000 + minor),
        [major, minor, patch, ..] => Some(major * 10_000 + minor * 100 + patch),
        [] => None,
    }
}

#[cfg(test)]
mod tests {
    use super::version_number;

    #[test]
    fn versions_of_all_engines_are_numbers_as_clients_of_patroni_know_them() {
        let texts = ["17.2 (Debian 17.2-1.pgdg120+1)", "18beta1", "8.4.4", "11.4.5-MariaDB-ubu2404-log", ""];
        let numbers = [Some(170_002), Some(180_000), Some(80_404), Some(110_405), None];
        assert_eq!(texts.map(version_number), numbers);
    }
}
