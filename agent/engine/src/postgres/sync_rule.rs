//! Sets the synchronous replication rule, and proves that commits wait for it.
//!
//! `SHOW` and `sync_state` tell what the asking backend believes. A commit waits only if the *checkpointer* has published
//! that names are set, and it is released by *walsenders*, each by the rule that it last read. So:
//!
//! ```text
//!   set:    ALTER SYSTEM, reload ─► barrier ─► old walsenders ended, seen gone ─► every walsender has the new rule
//!   prove:  a marker commit is seen waiting for replicas ─► the checkpointer has it
//!   hold:   the marker returned, and k of the named replicas have flushed it ─► the floor is its LSN
//! ```
//!
//! A rule that is set before a promotion needs no walsender to be ended: all of them are born after it.

use std::pin::pin;
use std::time::Duration;

use regent_core::position::Lsn;
use regent_core::{MemberId, Position};
use tokio::time::Instant;

use super::copy_slot::{COPY_SLOT, drop_slots};
use super::receiver::member_of;
use super::session::{Call, Lease, Row, literal};
use super::{Postgres, settings, wal};
use crate::config::replication_account;
use crate::error::{EngineError, Fault};
use crate::types::{Attached, SyncRule};

/// The setting.
pub(super) const NAMES: &str = "synchronous_standby_names";

/// Between two looks.
const LOOK: Duration = Duration::from_millis(1);

/// A marker that nobody was seen to wait for is tried this often, then a checkpoint is the proof.
const MARKER_ATTEMPTS: u32 = 5;

/// Longest proof by a checkpoint.
const CHECKPOINT_LIMIT: &str = "600000";

/// Writes the marker: a transaction of one message that no table sees. Returns the LSN after the message; its commit follows.
const MARKER: &str = "SELECT pg_logical_emit_message(true, 'regent', 'marker')::text AS lsn";

/// Whom to end when a marker waits for nobody.
const OWN_PID: &str = "SELECT pg_backend_pid()::text AS pid";

/// Streams of members that can acknowledge.
const WALSENDERS: &str = "SELECT pid FROM pg_stat_replication WHERE application_name ~ '^regent_m[0-9]+(_async)?$'";

/// The rule as the setting's value: empty when nobody is waited for.
pub(super) fn names(rule: &SyncRule) -> String {
    if rule.required_acks == 0 {
        return String::new();
    }
    let names: Vec<String> = rule.others.iter().map(|member| format!("\"{}\"", replication_account(*member))).collect();
    format!("ANY {} ({})", rule.required_acks, names.join(", "))
}

/// The number of acknowledgements and the names of a rule of ours.
pub(super) fn parse(names: &str) -> Option<(usize, Vec<String>)> {
    let (count, list) = names.strip_prefix("ANY ")?.strip_suffix(')')?.split_once(" (")?;
    Some((count.parse().ok()?, list.split(", ").map(|name| name.trim_matches('"').to_owned()).collect()))
}

/// Refuses a rule that nobody could ever fulfil.
pub(super) fn check(call: &Call, rule: &SyncRule) -> Result<(), EngineError> {
    let names = rule.others.len();
    if rule.required_acks as usize > names {
        return Err(
            call.error(Fault::Refused, format!("{} acknowledgements are required from {names} members", rule.required_acks))
        );
    }
    Ok(())
}

/// Writes the rule durably; it is in force after a reload. Returns whether it is new.
pub(super) async fn write(session: &mut Lease<'_>, names: &str) -> Result<bool, EngineError> {
    // The file is what counts: a reload may be under way.
    let sql =
        format!("SELECT (SELECT setting FROM pg_file_settings WHERE name = '{NAMES}' ORDER BY seqno DESC LIMIT 1) AS value");
    let is_new = session.row(&sql).await?.text("value") != names;
    if is_new {
        session.run(&format!("ALTER SYSTEM SET {NAMES} = {}", literal(names))).await?;
    }
    Ok(is_new)
}

/// For [`drop_slots`]: the copies of all but these members.
fn but_of(members: &[MemberId]) -> String {
    let slots: Vec<String> = members.iter().map(|member| format!("{}{COPY_SLOT}", replication_account(*member))).collect();
    format!("slot_name::text <> ALL ('{{{}}}'::text[])", slots.join(","))
}

async fn current(session: &mut Lease<'_>) -> Result<String, EngineError> {
    Ok(session.row("SELECT current_setting('synchronous_standby_names') AS names").await?.text("names").to_owned())
}

// === impl Postgres ===

impl Postgres {
    pub(super) async fn set_rule_now(&self, rule: &SyncRule, call: Call) -> Result<(), EngineError> {
        check(&call, rule)?;
        let mut session = self.control.lock(call).await?;
        let wanted = names(rule);
        self.memory().wanted = Some(wanted.clone());
        self.memory().changes.note_rule(rule);
        let changed = write(&mut session, &wanted).await?;
        // Only what this engine has seen through: an earlier call may have ended before the walsenders did.
        if changed || self.memory().in_force.as_deref() != Some(wanted.as_str()) {
            self.put_in_force(&mut session, wanted).await?;
        }
        // Whoever was removed from the cluster before its copy streamed never comes for the WAL that is kept for it.
        drop_slots(&mut session, &but_of(&rule.others)).await;
        Ok(())
    }

    /// What was written becomes the rule of every session and every stream.
    async fn put_in_force(&self, session: &mut Lease<'_>, wanted: String) -> Result<(), EngineError> {
        self.memory().forget_rule();
        let old = session.rows(WALSENDERS).await?;
        self.reload(session).await?;
        self.control.target().barrier(&session.call()).await?;
        if current(session).await? != wanted {
            let detail = "it does not load its settings: the server log names the invalid line";
            return Err(session.call().error(Fault::Server, detail));
        }
        if wanted.is_empty() {
            wait_until_released(session).await?;
        } else {
            end_walsenders(session, &old).await?;
        }
        tracing::info!(rule = wanted, "the sync rule has changed");
        self.memory().in_force = Some(wanted);
        Ok(())
    }

    /// Whether `found` is another rule than was wanted last. True also while it is being changed.
    pub(super) fn misses_rule(&self, found: &str) -> bool {
        self.memory().wanted.as_deref().is_some_and(|wanted| wanted != found)
    }

    /// Sets the rule again if somebody has taken it away (`ALTER SYSTEM RESET ALL`): commits would wait for nobody, and nobody
    /// would know. `session` is the control connection, so nobody else changes the rule meanwhile.
    pub(super) async fn keep_rule(&self, session: &mut Lease<'_>) -> Result<(), EngineError> {
        let Some(wanted) = self.memory().wanted.clone() else { return Ok(()) };
        let found = current(session).await?;
        if found == wanted {
            return Ok(());
        }
        tracing::error!(found, wanted, "the synchronous replication settings were changed outside Regent: restoring them");
        write(session, &wanted).await?;
        self.put_in_force(session, wanted).await
    }

    /// Before a promotion: nobody writes yet, so only streams that are older than the rule matter (there are none as a rule).
    pub(super) async fn prepare_rule(&self, session: &mut Lease<'_>, wanted: &str) -> Result<(), EngineError> {
        let call = session.call();
        self.memory().wanted = Some(wanted.to_owned());
        if current(session).await? != wanted {
            self.memory().forget_rule();
            session.run(&format!("ALTER SYSTEM SET {NAMES} = {}", literal(wanted))).await?;
            self.reload(session).await?;
            self.control.target().barrier(&call).await?;
        }
        if self.memory().in_force.as_deref() != Some(wanted) {
            let old = session.rows(WALSENDERS).await?;
            end_walsenders(session, &old).await?;
            self.memory().in_force = Some(wanted.to_owned());
        }
        Ok(())
    }

    pub(super) async fn confirm_rule_now(&self, call: Call) -> Result<Position, EngineError> {
        let mut session = self.control.lock(call).await?;
        self.keep_rule(&mut session).await?;
        let names = current(&mut session).await?;
        if let Some((acks, replicas)) = parse(&names) {
            self.prove(&mut session, &names).await?;
            let mut marker = self.marker.lock(call).await?;
            let pid = marker.row(OWN_PID).await?.text("pid").to_owned();
            let lsn = match marker.row(MARKER).await {
                Ok(row) => row.parse::<Lsn>("lsn").unwrap_or_default(),
                Err(error) => {
                    self.drop_marker(pid).await;
                    return Err(error);
                }
            };
            // The wait may have been cancelled by somebody, which looks like success: look at the replicas themselves.
            wait_until_flushed(&mut session, lsn, acks, &replicas).await?;
            return Ok(Position::Postgres(wal::on_primary(&mut session, lsn).await?));
        }
        let lsn = session.row(MARKER).await?.parse::<Lsn>("lsn").unwrap_or_default();
        Ok(Position::Postgres(wal::on_primary(&mut session, lsn).await?))
    }

    /// Proves that a commit which begins from now on waits for `names`. Not empty.
    pub(super) async fn prove(&self, session: &mut Lease<'_>, names: &str) -> Result<(), EngineError> {
        if self.memory().proven.as_deref() == Some(names) {
            return Ok(());
        }
        let call = session.call();
        let mut proven = false;
        for attempt in 0..MARKER_ATTEMPTS {
            if self.marker_waits(session, attempt > 0).await? {
                proven = true;
                break;
            }
        }
        if !proven {
            // Replicas acknowledge faster than we can look. The checkpointer takes its settings before it begins.
            tracing::info!("proving by a checkpoint that commits wait for replicas");
            let target = self.control.target().clone().with("statement_timeout", CHECKPOINT_LIMIT);
            target.connect(call).await?.run("CHECKPOINT").await?;
        }
        self.memory().proven = Some(names.to_owned());
        Ok(())
    }

    /// Commits a marker and tells whether it was seen to wait. Attached replicas may be too fast: with `detach` their streams
    /// are ended first (they come back by themselves).
    async fn marker_waits(&self, session: &mut Lease<'_>, detach: bool) -> Result<bool, EngineError> {
        let call = session.call();
        let mut marker = self.marker.lock(call).await?;
        let pid = marker.row(OWN_PID).await?.text("pid").to_owned();
        if detach {
            session.run(&format!("SELECT pg_terminate_backend(pid) FROM ({WALSENDERS}) w")).await?;
        }
        let look = format!("SELECT wait_event FROM pg_stat_activity WHERE pid = {pid}");
        let outcome = {
            let mut commit = pin!(marker.row(MARKER));
            loop {
                // A look that was begun is always finished: a connection with half an answer is lost.
                let mut looking = pin!(session.rows(&look));
                let (committed, seen) = tokio::select! {
                    committed = &mut commit => (Some(committed), looking.await),
                    seen = &mut looking => (None, seen),
                };
                match (committed, seen) {
                    (Some(committed), _) => break committed.map(|_| false),
                    (None, Err(error)) => break Err(error),
                    (None, Ok(rows)) if rows.first().is_some_and(|row| row.text("wait_event") == "SyncRep") => break Ok(true),
                    (None, Ok(_)) => {}
                }
                tokio::select! {
                    committed = &mut commit => break committed.map(|_| false),
                    over = call.pause(LOOK / 2, "a marker commit to wait") => if let Err(error) = over { break Err(error) },
                }
            }
        };
        if outcome != Ok(false) {
            // It waits, perhaps for long, and its connection was given up.
            session.run(&format!("SELECT pg_terminate_backend({pid})")).await?;
        }
        outcome
    }

    async fn drop_marker(&self, pid: String) {
        let call = Call::new("end a marker", Duration::from_millis(500));
        let ended = match self.control.target().connect(call).await {
            Ok(mut session) => session.run(&format!("SELECT pg_terminate_backend({pid})")).await,
            Err(error) => Err(error),
        };
        if let Err(error) = ended {
            tracing::debug!(%error, "a marker still waits for replicas");
        }
    }

    pub(super) async fn attached_now(&self, call: Call) -> Result<Vec<Attached>, EngineError> {
        let mut session = self.status.lock(call).await?;
        let sql = format!(
            "SELECT EXISTS (SELECT FROM pg_replication_slots WHERE slot_name LIKE '%{COPY_SLOT}')::text AS copied, \
             (SELECT active FROM pg_replication_slots WHERE slot_name::text = application_name)::text AS by_slot, r.* \
             FROM (VALUES (1)) AS one LEFT JOIN (SELECT application_name, bool_or(state = 'streaming')::text AS streaming, \
             max(flush_lsn) FILTER (WHERE state = 'streaming')::text AS flushed FROM pg_stat_replication GROUP BY application_name) r ON true"
        );
        let rows = session.often(&sql).await?;
        self.note_major(&mut session);
        if rows.iter().any(|row| row.flag("copied")) {
            self.forget_copies(&mut session).await;
        }
        let mut attached: Vec<Attached> = Vec::new();
        let mut flushed = Vec::new();
        for row in &rows {
            let Some((member, acknowledges)) = member_of(row.text("application_name")) else { continue };
            let counts = acknowledges && row.flag("by_slot");
            flushed.extend(row.parse::<Lsn>("flushed").filter(|_| counts).map(|lsn| (member, lsn)));
            let streaming = row.flag("streaming");
            match attached.iter_mut().find(|known| known.member == member) {
                Some(known) => {
                    known.acknowledges |= acknowledges;
                    known.streaming |= streaming;
                }
                None => attached.push(Attached { member, acknowledges, streaming, seeks: false }),
            }
        }
        if let Err(error) = self.tend_slots(&mut session, &flushed).await {
            tracing::debug!(%error, "cannot update the members' replication slots");
        }
        attached.sort_by_key(|replica| replica.member);
        Ok(attached)
    }

    pub(super) async fn exclude_now(&self, member: MemberId, call: Call) -> Result<(), EngineError> {
        let account = replication_account(member);
        let mut session = self.control.lock(call).await?;
        let known = session.rows(&format!("SELECT 1 FROM pg_roles WHERE rolname = {}", literal(&account))).await?;
        if known.is_empty() {
            return Ok(());
        }
        session.run(&format!("ALTER ROLE {account} NOLOGIN")).await?;
        // Those that were forked before this line have passed, or will fail, the check of the role once they are seen.
        self.control.target().barrier(&call).await?;
        // Only what can acknowledge: a rewind or a copy that is under way would be worth nothing.
        let streams = format!(
            "FROM pg_stat_activity WHERE usename = {} AND backend_type = 'walsender' AND application_name <> 'pg_basebackup'",
            literal(&account)
        );
        let mut quiet = 0;
        while quiet < 3 {
            let left = session.rows(&format!("SELECT pg_terminate_backend(pid) {streams}")).await?;
            quiet = if left.is_empty() { quiet + 1 } else { 0 };
            call.pause(Duration::from_millis(5), "the member's stream to end").await?;
        }
        tracing::info!(%member, "excluded: it cannot attach");
        Ok(())
    }

    pub(super) async fn include_now(&self, member: MemberId, call: Call) -> Result<(), EngineError> {
        let mut session = self.control.lock(call).await?;
        session.run(&include_sql(member, self.config.member)).await
    }
}

/// Lets a member attach; a newcomer's account gets the password hash of ours, so that no password is in a statement.
pub(super) fn include_sql(member: MemberId, like: MemberId) -> String {
    let (account, like) = (replication_account(member), replication_account(like));
    format!(
        "DO $regent$ DECLARE hash text; BEGIN \
           IF EXISTS (SELECT FROM pg_roles WHERE rolname = '{account}') THEN ALTER ROLE {account} LOGIN; \
           ELSE SELECT rolpassword INTO STRICT hash FROM pg_authid WHERE rolname = '{like}'; \
             EXECUTE format('CREATE ROLE {account} LOGIN REPLICATION IN ROLE {replicas} PASSWORD %L', hash); \
           END IF; END $regent$; GRANT CONNECT ON DATABASE postgres TO {replicas}; {quiet}",
        quiet = ignore_triggers(&account),
        replicas = settings::REPLICAS_ROLE
    )
}

/// A login trigger of the user's (PostgreSQL 17) binds everybody, on a read-only replica too.
pub(super) fn ignore_triggers(account: &str) -> String {
    format!(
        "DO $regent$ BEGIN IF current_setting('server_version_num')::int >= 170000 THEN \
         ALTER ROLE {account} SET event_triggers = off; END IF; END $regent$;"
    )
}

async fn end_walsenders(session: &mut Lease<'_>, old: &[Row]) -> Result<(), EngineError> {
    if old.is_empty() {
        return Ok(());
    }
    let list = old.iter().map(|row| row.text("pid")).collect::<Vec<_>>().join(", ");
    session.run(&format!("SELECT pg_terminate_backend(pid) FROM pg_stat_replication WHERE pid IN ({list})")).await?;
    let look = format!("SELECT 1 FROM pg_stat_activity WHERE backend_type = 'walsender' AND pid IN ({list})");
    while !session.rows(&look).await?.is_empty() {
        session.call().pause(LOOK, "streams with the old rule to end").await?;
    }
    Ok(())
}

/// Waits until no commit that began before this call waits any more.
async fn wait_until_released(session: &mut Lease<'_>) -> Result<(), EngineError> {
    while !session.rows("SELECT 1 FROM pg_stat_activity WHERE wait_event = 'SyncRep'").await?.is_empty() {
        session.call().pause(LOOK, "waiting commits to be released").await?;
    }
    Ok(())
}

async fn wait_until_flushed(session: &mut Lease<'_>, lsn: Lsn, acks: usize, names: &[String]) -> Result<(), EngineError> {
    let list: Vec<String> = names.iter().map(|name| literal(name)).collect();
    let look = format!(
        "SELECT count(DISTINCT application_name)::text AS held FROM pg_stat_replication \
         WHERE application_name IN ({}) AND flush_lsn > '{lsn}'::pg_lsn",
        list.join(", ")
    );
    let begun = Instant::now();
    while session.row(&look).await?.parse::<usize>("held").unwrap_or(0) < acks {
        session.call().pause(LOOK, "replicas to hold the marker").await?;
    }
    tracing::debug!(waited = ?begun.elapsed(), %lsn, "the sync rule is in force");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rule_survives_writing_and_reading() {
        let rule = SyncRule { required_acks: 2, others: vec![MemberId(1), MemberId(3)] };
        assert_eq!(names(&rule), r#"ANY 2 ("regent_m1", "regent_m3")"#);
        assert_eq!(parse(&names(&rule)), Some((2, vec!["regent_m1".to_owned(), "regent_m3".to_owned()])));
        assert_eq!(names(&SyncRule::none()), "");
        assert_eq!(parse(""), None);
    }

    #[test]
    fn only_copies_of_members_keep_their_slots() {
        let kept = "slot_name::text <> ALL ('{regent_m2_copy,regent_m3_copy}'::text[])";
        assert_eq!(but_of(&[MemberId(2), MemberId(3)]), kept);
        assert_eq!(but_of(&[]), "slot_name::text <> ALL ('{}'::text[])");
    }

    #[test]
    fn a_rule_that_nobody_can_fulfil_is_refused() {
        let call = Call::new("set the rule", Duration::from_secs(1));
        let rule = SyncRule { required_acks: 2, others: vec![MemberId(1)] };
        assert_eq!(check(&call, &rule).map_err(|e| e.fault), Err(Fault::Refused));
    }
}
