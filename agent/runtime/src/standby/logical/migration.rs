//! One migration round: acts on the stored stage and the observed state of both servers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use regent_core::logical::{Note, Stage, Step, Voucher, distance, next_step, unready};
use regent_engine::postgres::{Compared, Logical, Survey};
use regent_engine::traits::DatabaseEngine;
use regent_engine::{EngineError, Fault, Finding, Place};
use tokio::time::Instant;

use super::backoff::CopyBackoff;
use crate::shared::Shared;

/// Between two turns while something is under way that people wait for; and else, as each asks the old server all its definitions.
const SOON: Duration = Duration::from_secs(2);
const SELDOM: Duration = Duration::from_secs(10);
/// A turn begins no further table after this, so that the source can release its WAL.
const COMPARING: Duration = Duration::from_secs(30);

pub(super) struct Migration {
    engine: Arc<dyn DatabaseEngine>,
    place: Place,
    /// A tool may be running for it.
    pub(super) is_copying: bool,
    rest: CopyBackoff,
    /// Separate, because an interrupted cutover stops the subscriptions, and that must not delay the comparison.
    resumes: CopyBackoff,
    /// By database, for the copies that this primary has now.
    compared: BTreeMap<String, Compared>,
    /// The last turn left nothing to do.
    is_ready: bool,
}

/// How the copies are while the old server takes the writes.
pub(super) enum CopyState {
    Due(Step),
    /// The subscriptions of these databases have stopped; why, for people.
    Stopped(Vec<String>, String),
    /// A database is not yet known to equal the source; why, for people.
    Unverified(String),
    /// What a take-over would wait for.
    Waits(String),
    /// How far behind they are.
    Follows(String),
}

fn refusals(survey: &Survey) -> Option<String> {
    let all: Vec<String> = survey.findings.iter().filter(|finding| finding.refuses).map(Finding::to_string).collect();
    (!all.is_empty()).then(|| all.join(". "))
}

/// Why a copy does not count as equal to its source.
fn unverified(database: &str, compared: Option<&Compared>) -> Option<String> {
    match compared {
        Some(Compared { is_complete: true, .. }) => None,
        Some(Compared { difference: Some(what), .. }) => {
            Some(format!("the copy of {database} differs from the source server in {what}"))
        }
        _ => Some(format!("the copy of {database} is being compared with the source server")),
    }
}

// === impl Migration ===

impl Migration {
    pub(super) fn new(engine: &Arc<dyn DatabaseEngine>, place: Place) -> Self {
        Self {
            engine: Arc::clone(engine),
            place,
            is_copying: false,
            rest: CopyBackoff::default(),
            resumes: CopyBackoff::default(),
            compared: BTreeMap::new(),
            is_ready: false,
        }
    }

    /// Another primary may have replaced the copies, so earlier comparisons and backoffs no longer apply.
    pub(super) fn reset_after_promotion(&mut self) {
        self.compared.clear();
        (self.rest, self.resumes) = Default::default();
    }

    pub(super) fn address(&self) -> String {
        format!("{}:{}", self.place.host, self.place.port)
    }

    /// Returns when the next one is due.
    pub(super) async fn turn(&mut self, shared: &Shared) -> Result<Duration, EngineError> {
        let (logical, note) = self.take_up(shared).await?;
        let Some(note) = note else { return self.begin(shared, &logical).await };
        match note.stage {
            Stage::Following => return self.follow(shared, &logical, &note).await,
            Stage::Closing | Stage::Opening => {
                logical.give_back(&note).await?;
                tracing::warn!(address = self.address(), "Cutover rolled back: the source server accepts writes again");
            }
            Stage::Taken => drop(logical.renew_sessions(&note).await?),
            Stage::Tidying => {
                let there = logical.tidy_there(&note).await;
                logical.tidy_here(shared.host(), &note).await?;
                there?;
                logical.swap(&note, note.at(Stage::Done)).await?;
            }
            Stage::Done => {
                let open = logical.open_databases(&note).await.unwrap_or_default();
                let words = || {
                    format!(
                        "the former source server {} accepts writes again, which this cluster never receives: stop it \
                         permanently",
                        self.address()
                    )
                };
                shared.moving_in.say((!open.is_empty()).then(words));
                return Ok(SELDOM * 3);
            }
        }
        Ok(Duration::ZERO)
    }

    /// The note, as this primary has signed it.
    pub(super) async fn take_up(&self, shared: &Shared) -> Result<(Logical, Option<Note>), EngineError> {
        let state = Arc::clone(&shared.consensus().state().borrow().state);
        let other = || EngineError::new("migrate", Fault::Refused, "logical replication is supported only for PostgreSQL");
        let logical = self.engine.logical(&self.place, &Voucher::of(&state).cluster_id).ok_or_else(other)?;
        let Some(found) = logical.note().await? else { return Ok((logical, None)) };
        let note = found.taken_up(&state);
        let note = if note == found { note } else { logical.swap(&found, note).await? };
        Ok((logical, Some(note)))
    }

    /// Changes nothing that people have.
    pub(super) async fn standing(&self, shared: &Shared, logical: &Logical, note: &Note) -> Result<CopyState, EngineError> {
        logical.connect(shared.host(), note).await?;
        let survey = logical.survey(Some(note)).await?;
        let refused = refusals(&survey);
        match (next_step(note, &survey.seen, refused.is_some()), refused) {
            (Some(step), _) => return Ok(CopyState::Due(step)),
            (None, Some(why)) => return Ok(CopyState::Waits(why)),
            (None, None) => {}
        }
        let stopped = survey.seen.iter().filter(|(_, seen)| seen.here.as_ref().is_some_and(|here| here.has_stopped));
        let stopped: Vec<String> = stopped.map(|(database, _)| database.clone()).collect();
        if let Some(database) = stopped.first() {
            let why = logical.last_error(shared.host()).await.map(|why| format!(": {why}")).unwrap_or_default();
            let message = format!("the subscription of {database} has stopped and is retrying{why}");
            return Ok(CopyState::Stopped(stopped, message));
        }
        logical.follow(note).await?;
        if let Some(what) = unready(survey.seen.values().filter_map(|seen| seen.here.as_ref())) {
            return Ok(CopyState::Waits(what));
        }
        for database in note.copies.keys() {
            logical.fill_views(database).await?;
        }
        let why = note.copies.keys().find_map(|database| unverified(database, self.compared.get(database)));
        Ok(why.map_or_else(|| CopyState::Follows(distance(&survey.seen)), CopyState::Unverified))
    }

    /// Nothing is made on either server before everything was asked.
    async fn begin(&self, shared: &Shared, logical: &Logical) -> Result<Duration, EngineError> {
        let survey = logical.survey(None).await?;
        if let Some(why) = refusals(&survey) {
            shared.moving_in.say(Some(format!("cannot migrate from {}: {why}", self.address())));
            return Ok(SELDOM);
        }
        let voucher = Voucher::of(&shared.consensus().state().borrow().state);
        let copies = survey.seen.into_keys().map(|database| (database, None)).collect();
        logical.begin(Note { system_id: survey.system_id, voucher, copies, ..Note::default() }).await?;
        Ok(Duration::ZERO)
    }

    async fn follow(&mut self, shared: &Shared, logical: &Logical, note: &Note) -> Result<Duration, EngineError> {
        let address = self.address();
        let say = |what: &str| shared.moving_in.say(Some(format!("migrating from {address}, read-only: {what}")));
        // A routine survey gives way to a take-over, which makes its own. The next one does not, so retries cannot starve it.
        let (gives_way, mut is_awaited) = (std::mem::take(&mut self.is_ready), shared.moving_in.is_awaited.subscribe());
        let standing = tokio::select! {
            standing = self.standing(shared, logical, note) => standing?,
            _ = is_awaited.wait_for(|is| *is), if gives_way => return Ok(SOON),
        };
        let (words, pause) = match standing {
            // The words of the last failure stay.
            CopyState::Due(Step::Copy(_)) if self.rest.lasts() => return Ok(SOON),
            CopyState::Stopped(databases, why) => {
                if !self.resumes.lasts() {
                    self.resumes.begin();
                    for database in &databases {
                        logical.resume(database).await?;
                    }
                }
                (why, SOON)
            }
            CopyState::Due(step) => {
                say(&step.to_string());
                tracing::info!(%step, "Migrating");
                return self.take(shared, logical, note, step).await.map(|()| Duration::ZERO);
            }
            CopyState::Unverified(..) if self.rest.lasts() => return logical.confirm().await.map(|()| SOON),
            CopyState::Unverified(why) => {
                say(&why);
                (self.compare(logical, note).await?.unwrap_or(why), Duration::ZERO)
            }
            CopyState::Waits(what) => (what, SOON),
            CopyState::Follows(distance) => {
                (self.rest, self.resumes) = Default::default();
                self.is_ready = true;
                (distance, SELDOM)
            }
        };
        say(&words);
        logical.confirm().await?;
        Ok(pause)
    }

    /// Compares as many databases as fit into one turn. Returns why the first of the others is unverified.
    async fn compare(&mut self, logical: &Logical, note: &Note) -> Result<Option<String>, EngineError> {
        let until = Instant::now() + COMPARING;
        for database in note.copies.keys() {
            let compared = self.compared.entry(database.clone()).or_default();
            if !compared.is_complete {
                let result = logical.compare(database, compared, until).await;
                // Each attempt may hold up the writers of a table.
                if result.is_err() || compared.difference.is_some() {
                    self.rest.begin();
                }
                result?;
            }
            if let Some(why) = unverified(database, Some(compared)) {
                return Ok(Some(why));
            }
        }
        self.is_ready = true;
        Ok(None)
    }

    /// The note names a database before anything is done to it, and until nothing of it is left.
    async fn take(&mut self, shared: &Shared, logical: &Logical, note: &Note, step: Step) -> Result<(), EngineError> {
        let (Step::GiveUp(database, _) | Step::Remove(database) | Step::Copy(database)) = &step;
        self.compared.remove(database);
        let mut next = note.clone();
        next.copies.insert(database.clone(), None);
        let claimed = logical.swap(note, next.clone()).await?;
        logical.give_up(database).await?;
        match &step {
            Step::GiveUp(..) => return Ok(()),
            Step::Remove(_) => {
                logical.remove(database).await?;
                next.copies.remove(database);
            }
            Step::Copy(_) => {
                self.is_copying = true;
                let print = logical.copy(shared.host(), &claimed, database).await;
                self.is_copying = false;
                if print.is_err() {
                    self.rest.begin();
                    // A slot that nobody reads would keep the old server's log.
                    let _at_the_next_attempt = logical.give_up(database).await;
                }
                next.copies.insert(database.clone(), Some(print?));
            }
        }
        logical.swap(&claimed, next).await.map(|_| ())
    }
}
