//! Sets the synchronous replication rule (`synchronous_standby_names`), and proves with a test commit, the marker, that commits
//! wait for it.
//!
//! `SHOW` and `sync_state` reflect only the querying backend's view. A commit waits only once the *checkpointer* has published
//! that the parameter is set. It is released by *walsenders*, each using the rule that it last read. So:
//!
//! ```text
//!   set:      ALTER SYSTEM, reload ─► postmaster has reloaded ─► old walsenders terminated ─► every walsender has the new rule
//!   prove:    a marker commit is seen waiting for replicas ─► the checkpointer has the rule
//!   confirm:  the marker returns, and enough listed replicas have flushed it ─► only a replica with its LSN may be promoted
//! ```
//!
//! A rule that is set before a promotion needs no walsender to be terminated, because all of them start later.

use std::pin::pin;
use std::time::Duration;

use regent_core::position::Lsn;
use regent_core::{MemberId, Position};
use tokio::time::Instant;

use super::copy_slot::{CLONE_SLOT_SUFFIX, drop_slots};
use super::receiver::parse_application_name;
use super::session::{Call, Row, SessionGuard, literal};
use super::{Postgres, settings, wal};
use crate::config::replication_account;
use crate::error::{EngineError, Fault};
use crate::types::{Attached, SyncRule};

pub(super) const STANDBY_NAMES_PARAMETER: &str = "synchronous_standby_names";

const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// If this many test commits finish before they are seen waiting for a replica, a checkpoint is forced instead, which makes the
/// checkpointer load `synchronous_standby_names`.
const TEST_COMMIT_ATTEMPTS: u32 = 5;

/// The `statement_timeout` in ms of the checkpoint that is forced after [`TEST_COMMIT_ATTEMPTS`] test commits.
const CHECKPOINT_TIMEOUT: &str = "600000";

/// The test commit (marker): a transaction with one WAL message and no table change. Returns the LSN between the message and its
/// commit.
const TEST_COMMIT_SQL: &str = "SELECT pg_logical_emit_message(true, 'regent', 'marker')::text AS lsn";

/// Identifies the backend to terminate if the marker is never acknowledged.
const OWN_PID: &str = "SELECT pg_backend_pid()::text AS pid";

/// Lists the walsenders that stream to members.
const WALSENDERS: &str = "SELECT pid FROM pg_stat_replication WHERE application_name ~ '^regent_m[0-9]+(_async)?$'";

/// The rule as a value of `synchronous_standby_names`. Empty if no acknowledgement is required.
pub(super) fn standby_names(rule: &SyncRule) -> String {
    if rule.required_acks == 0 {
        return String::new();
    }
    let names: Vec<String> = rule.others.iter().map(|member| format!("\"{}\"", replication_account(*member))).collect();
    format!("ANY {} ({})", rule.required_acks, names.join(", "))
}

/// Parses a value that [`standby_names`] produced into the acknowledgement count and the standby names.
pub(super) fn parse(names: &str) -> Option<(usize, Vec<String>)> {
    let (count, list) = names.strip_prefix("ANY ")?.strip_suffix(')')?.split_once(" (")?;
    Some((count.parse().ok()?, list.split(", ").map(|name| name.trim_matches('"').to_owned()).collect()))
}

/// Refuses a rule that requires more acknowledgements than it has members.
pub(super) fn check(call: &Call, rule: &SyncRule) -> Result<(), EngineError> {
    let count = rule.others.len();
    if rule.required_acks as usize > count {
        return Err(
            call.error(Fault::Refused, format!("{} acknowledgements are required from {count} members", rule.required_acks))
        );
    }
    Ok(())
}

/// Writes the rule durably. It takes effect after a reload. Returns whether it changed.
pub(super) async fn write(session: &mut SessionGuard<'_>, names: &str) -> Result<bool, EngineError> {
    // Compare with the file, because a reload may be in progress.
    let sql = format!(
        "SELECT (SELECT setting FROM pg_file_settings WHERE name = '{STANDBY_NAMES_PARAMETER}' ORDER BY seqno DESC LIMIT 1) AS value"
    );
    let is_new = session.row(&sql).await?.text("value") != names;
    if is_new {
        session.run(&format!("ALTER SYSTEM SET {STANDBY_NAMES_PARAMETER} = {}", literal(names))).await?;
    }
    Ok(is_new)
}

/// A condition for [`drop_slots`]: it matches the slots that retain WAL for new clones, except the slots of `members`.
fn clone_slots_except(members: &[MemberId]) -> String {
    let slots: Vec<String> =
        members.iter().map(|member| format!("{}{CLONE_SLOT_SUFFIX}", replication_account(*member))).collect();
    format!("slot_name::text <> ALL ('{{{}}}'::text[])", slots.join(","))
}

async fn current_standby_names(session: &mut SessionGuard<'_>) -> Result<String, EngineError> {
    Ok(session.row("SELECT current_setting('synchronous_standby_names') AS names").await?.text("names").to_owned())
}

impl Postgres {
    pub(super) async fn apply_rule(&self, rule: &SyncRule, call: Call) -> Result<(), EngineError> {
        check(&call, rule)?;
        let mut session = self.control.lock(call).await?;
        let desired = standby_names(rule);
        self.state().desired_rule = Some(desired.clone());
        self.state().cdc.set_rule(rule);
        let changed = write(&mut session, &desired).await?;
        // Skip activation only if this agent has completed it. An earlier call may have ended before the old walsenders exited.
        if changed || self.state().active_rule.as_deref() != Some(desired.as_str()) {
            self.activate_rule(&mut session, desired).await?;
        }
        // Drop the clone slots of removed members, which will never fetch the WAL retained for them.
        drop_slots(&mut session, &clone_slots_except(&rule.others)).await;
        Ok(())
    }

    /// Makes the written rule effective for every session and walsender.
    async fn activate_rule(&self, session: &mut SessionGuard<'_>, desired: String) -> Result<(), EngineError> {
        self.state().reset_sync_rule();
        let old = session.rows(WALSENDERS).await?;
        self.reload(session).await?;
        self.control.target().wait_for_postmaster(&session.call()).await?;
        if current_standby_names(session).await? != desired {
            let detail = "it does not load its settings: the server log names the invalid line";
            return Err(session.call().error(Fault::Server, detail));
        }
        if desired.is_empty() {
            wait_until_released(session).await?;
        } else {
            end_walsenders(session, &old).await?;
        }
        tracing::info!(rule = desired, "the synchronous replication settings have changed");
        self.state().active_rule = Some(desired);
        Ok(())
    }

    /// Whether `found` differs from the desired rule. Also true while the rule is being changed.
    pub(super) fn rule_differs(&self, found: &str) -> bool {
        self.state().desired_rule.as_deref().is_some_and(|desired| desired != found)
    }

    /// Restores the rule if it was changed outside Regent (`ALTER SYSTEM RESET ALL`), which would silently make commits
    /// asynchronous. `session` is the control connection, so no other call changes the rule meanwhile.
    pub(super) async fn enforce_rule(&self, session: &mut SessionGuard<'_>) -> Result<(), EngineError> {
        let Some(desired) = self.state().desired_rule.clone() else { return Ok(()) };
        let found = current_standby_names(session).await?;
        if found == desired {
            return Ok(());
        }
        tracing::error!(found, desired, "the synchronous replication settings were changed outside Regent: restoring them");
        write(session, &desired).await?;
        self.activate_rule(session, desired).await
    }

    /// Sets the rule before a promotion. There are no writes yet, so it suffices to end walsenders older than the rule, usually
    /// none.
    pub(super) async fn prepare_rule(&self, session: &mut SessionGuard<'_>, desired: &str) -> Result<(), EngineError> {
        let call = session.call();
        self.state().desired_rule = Some(desired.to_owned());
        if current_standby_names(session).await? != desired {
            self.state().reset_sync_rule();
            session.run(&format!("ALTER SYSTEM SET {STANDBY_NAMES_PARAMETER} = {}", literal(desired))).await?;
            self.reload(session).await?;
            self.control.target().wait_for_postmaster(&call).await?;
        }
        if self.state().active_rule.as_deref() != Some(desired) {
            let old = session.rows(WALSENDERS).await?;
            end_walsenders(session, &old).await?;
            self.state().active_rule = Some(desired.to_owned());
        }
        Ok(())
    }

    pub(super) async fn confirm_rule_with_test_commit(&self, call: Call) -> Result<Position, EngineError> {
        let mut session = self.control.lock(call).await?;
        self.enforce_rule(&mut session).await?;
        let names = current_standby_names(&mut session).await?;
        if let Some((acks, replicas)) = parse(&names) {
            self.prove_commits_wait(&mut session, &names).await?;
            let mut marker = self.marker.lock(call).await?;
            let pid = marker.row(OWN_PID).await?.text("pid").to_owned();
            let lsn = match marker.row(TEST_COMMIT_SQL).await {
                Ok(row) => row.parse::<Lsn>("lsn").unwrap_or_default(),
                Err(error) => {
                    self.terminate_test_commit(pid).await;
                    return Err(error);
                }
            };
            // A commit whose wait for replicas is cancelled still reports success, so check the replicas' flush positions.
            wait_until_flushed(&mut session, lsn, acks, &replicas).await?;
            return Ok(Position::Postgres(wal::position_on_primary(&mut session, lsn).await?));
        }
        let lsn = session.row(TEST_COMMIT_SQL).await?.parse::<Lsn>("lsn").unwrap_or_default();
        Ok(Position::Postgres(wal::position_on_primary(&mut session, lsn).await?))
    }

    /// Proves that every later commit waits for `names`, which must not be empty.
    pub(super) async fn prove_commits_wait(&self, session: &mut SessionGuard<'_>, names: &str) -> Result<(), EngineError> {
        if self.state().proven_rule.as_deref() == Some(names) {
            return Ok(());
        }
        let call = session.call();
        let mut proven = false;
        for attempt in 0..TEST_COMMIT_ATTEMPTS {
            if self.test_commit_waits(session, attempt > 0).await? {
                proven = true;
                break;
            }
        }
        if !proven {
            // Replicas acknowledge faster than the agent can poll, so force a checkpoint, before which the checkpointer reloads
            // its settings.
            tracing::info!("forcing a checkpoint to verify that commits wait for replicas");
            let target = self.control.target().clone().with_setting("statement_timeout", CHECKPOINT_TIMEOUT);
            target.connect(call).await?.run("CHECKPOINT").await?;
        }
        self.state().proven_rule = Some(names.to_owned());
        Ok(())
    }

    /// Runs a test commit, and returns whether it was seen waiting in `SyncRep`. Connected replicas may acknowledge the commit
    /// before a poll sees it waiting, so `detach` first terminates their streams. They reconnect by themselves.
    async fn test_commit_waits(&self, session: &mut SessionGuard<'_>, detach: bool) -> Result<bool, EngineError> {
        let call = session.call();
        let mut marker = self.marker.lock(call).await?;
        let pid = marker.row(OWN_PID).await?.text("pid").to_owned();
        if detach {
            session.run(&format!("SELECT pg_terminate_backend(pid) FROM ({WALSENDERS}) w")).await?;
        }
        let poll_sql = format!("SELECT wait_event FROM pg_stat_activity WHERE pid = {pid}");
        let outcome = {
            let mut commit = pin!(marker.row(TEST_COMMIT_SQL));
            loop {
                // Always finish a started poll, because a connection with a half-read reply is unusable.
                let mut poll = pin!(session.rows(&poll_sql));
                let (committed, observed) = tokio::select! {
                    committed = &mut commit => (Some(committed), poll.await),
                    observed = &mut poll => (None, observed),
                };
                match (committed, observed) {
                    (Some(committed), _) => break committed.map(|_| false),
                    (None, Err(error)) => break Err(error),
                    (None, Ok(rows)) if rows.first().is_some_and(|row| row.text("wait_event") == "SyncRep") => break Ok(true),
                    (None, Ok(_)) => {}
                }
                tokio::select! {
                    committed = &mut commit => break committed.map(|_| false),
                    paused = call.pause(POLL_INTERVAL / 2, "a marker commit to wait") => if let Err(error) = paused { break Err(error) },
                }
            }
        };
        if outcome != Ok(false) {
            // Terminate the marker's backend: it may wait for a long time, and its connection was abandoned.
            session.run(&format!("SELECT pg_terminate_backend({pid})")).await?;
        }
        outcome
    }

    async fn terminate_test_commit(&self, pid: String) {
        let call = Call::new("terminate a marker transaction", Duration::from_millis(500));
        let result = match self.control.target().connect(call).await {
            Ok(mut session) => session.run(&format!("SELECT pg_terminate_backend({pid})")).await,
            Err(error) => Err(error),
        };
        if let Err(error) = result {
            tracing::debug!(%error, "a marker transaction still waits for replicas");
        }
    }

    pub(super) async fn query_connected_replicas(&self, call: Call) -> Result<Vec<Attached>, EngineError> {
        let mut session = self.status.lock(call).await?;
        let sql = format!(
            "SELECT EXISTS (SELECT FROM pg_replication_slots WHERE slot_name LIKE '%{CLONE_SLOT_SUFFIX}')::text AS copied, \
             (SELECT active FROM pg_replication_slots WHERE slot_name::text = application_name)::text AS by_slot, r.* \
             FROM (VALUES (1)) AS one LEFT JOIN (SELECT application_name, bool_or(state = 'streaming')::text AS streaming, \
             max(flush_lsn) FILTER (WHERE state = 'streaming')::text AS flushed FROM pg_stat_replication GROUP BY application_name) r ON true"
        );
        let rows = session.rows_prepared(&sql).await?;
        self.detect_major(&mut session);
        if rows.iter().any(|row| row.flag("copied")) {
            self.prune_copy_slots(&mut session).await;
        }
        let mut attached: Vec<Attached> = Vec::new();
        let mut flushed = Vec::new();
        for row in &rows {
            let Some((member, acknowledges)) = parse_application_name(row.text("application_name")) else { continue };
            let is_eligible = acknowledges && row.flag("by_slot");
            flushed.extend(row.parse::<Lsn>("flushed").filter(|_| is_eligible).map(|lsn| (member, lsn)));
            let streaming = row.flag("streaming");
            match attached.iter_mut().find(|entry| entry.member == member) {
                Some(entry) => {
                    entry.acknowledges |= acknowledges;
                    entry.streaming |= streaming;
                }
                None => attached.push(Attached { member, acknowledges, streaming, seeks: false }),
            }
        }
        if let Err(error) = self.maintain_slots(&mut session, &flushed).await {
            tracing::debug!(%error, "cannot update the members' replication slots");
        }
        attached.sort_by_key(|replica| replica.member);
        Ok(attached)
    }

    pub(super) async fn disable_member_login(&self, member: MemberId, call: Call) -> Result<(), EngineError> {
        let account = replication_account(member);
        let mut session = self.control.lock(call).await?;
        let role = session.rows(&format!("SELECT 1 FROM pg_roles WHERE rolname = {}", literal(&account))).await?;
        if role.is_empty() {
            return Ok(());
        }
        session.run(&format!("ALTER ROLE {account} NOLOGIN")).await?;
        // Backends forked before this point have either passed the role check by the time they are visible, or will fail it.
        self.control.target().wait_for_postmaster(&call).await?;
        // Terminate only streams that can acknowledge, so that a running rewind or clone is not wasted.
        let streams = format!(
            "FROM pg_stat_activity WHERE usename = {} AND backend_type = 'walsender' AND application_name <> 'pg_basebackup'",
            literal(&account)
        );
        let mut empty_polls = 0;
        while empty_polls < 3 {
            let remaining = session.rows(&format!("SELECT pg_terminate_backend(pid) {streams}")).await?;
            empty_polls = if remaining.is_empty() { empty_polls + 1 } else { 0 };
            call.pause(Duration::from_millis(5), "the member's stream to end").await?;
        }
        tracing::info!(member_id = %member, "Locked a replica out");
        Ok(())
    }

    pub(super) async fn enable_member_login(&self, member: MemberId, call: Call) -> Result<(), EngineError> {
        let mut session = self.control.lock(call).await?;
        session.run(&enable_login_sql(member, self.config.member)).await
    }
}

/// SQL that lets a member log in. A new account copies the password hash of `template`, so that no statement contains a password.
pub(super) fn enable_login_sql(member: MemberId, template: MemberId) -> String {
    let (account, template) = (replication_account(member), replication_account(template));
    format!(
        "DO $regent$ DECLARE hash text; BEGIN \
           IF EXISTS (SELECT FROM pg_roles WHERE rolname = '{account}') THEN ALTER ROLE {account} LOGIN; \
           ELSE SELECT rolpassword INTO STRICT hash FROM pg_authid WHERE rolname = '{template}'; \
             EXECUTE format('CREATE ROLE {account} LOGIN REPLICATION IN ROLE {replicas} PASSWORD %L', hash); \
           END IF; END $regent$; GRANT CONNECT ON DATABASE postgres TO {replicas}; {quiet}",
        quiet = skip_login_triggers_sql(&account),
        replicas = settings::REPLICAS_ROLE
    )
}

/// SQL that exempts `account` from login triggers (PostgreSQL 17), which fire for every role, even on a read-only replica.
pub(super) fn skip_login_triggers_sql(account: &str) -> String {
    format!(
        "DO $regent$ BEGIN IF current_setting('server_version_num')::int >= 170000 THEN \
         ALTER ROLE {account} SET event_triggers = off; END IF; END $regent$;"
    )
}

async fn end_walsenders(session: &mut SessionGuard<'_>, old: &[Row]) -> Result<(), EngineError> {
    if old.is_empty() {
        return Ok(());
    }
    let list = old.iter().map(|row| row.text("pid")).collect::<Vec<_>>().join(", ");
    session.run(&format!("SELECT pg_terminate_backend(pid) FROM pg_stat_replication WHERE pid IN ({list})")).await?;
    let poll_sql = format!("SELECT 1 FROM pg_stat_activity WHERE backend_type = 'walsender' AND pid IN ({list})");
    while !session.rows(&poll_sql).await?.is_empty() {
        session.call().pause(POLL_INTERVAL, "WAL senders with the old settings to end").await?;
    }
    Ok(())
}

/// Waits until no commit that began before this call waits any more.
async fn wait_until_released(session: &mut SessionGuard<'_>) -> Result<(), EngineError> {
    while !session.rows("SELECT 1 FROM pg_stat_activity WHERE wait_event = 'SyncRep'").await?.is_empty() {
        session.call().pause(POLL_INTERVAL, "waiting commits to be released").await?;
    }
    Ok(())
}

async fn wait_until_flushed(session: &mut SessionGuard<'_>, lsn: Lsn, acks: usize, names: &[String]) -> Result<(), EngineError> {
    let list: Vec<String> = names.iter().map(|name| literal(name)).collect();
    let poll_sql = format!(
        "SELECT count(DISTINCT application_name)::text AS held FROM pg_stat_replication \
         WHERE application_name IN ({}) AND flush_lsn > '{lsn}'::pg_lsn",
        list.join(", ")
    );
    let started = Instant::now();
    while session.row(&poll_sql).await?.parse::<usize>("held").unwrap_or(0) < acks {
        session.call().pause(POLL_INTERVAL, "replicas to acknowledge the marker transaction").await?;
    }
    tracing::debug!(waited = ?started.elapsed(), %lsn, "the synchronous replication settings are in effect");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sync_rule_converts_to_standby_names_and_back() {
        let rule = SyncRule { required_acks: 2, others: vec![MemberId(1), MemberId(3)] };
        assert_eq!(standby_names(&rule), r#"ANY 2 ("regent_m1", "regent_m3")"#);
        assert_eq!(parse(&standby_names(&rule)), Some((2, vec!["regent_m1".to_owned(), "regent_m3".to_owned()])));
        assert_eq!(standby_names(&SyncRule::none()), "");
        assert_eq!(parse(""), None);
    }

    #[test]
    fn only_current_members_keep_their_clone_slots() {
        let expected = "slot_name::text <> ALL ('{regent_m2_copy,regent_m3_copy}'::text[])";
        assert_eq!(clone_slots_except(&[MemberId(2), MemberId(3)]), expected);
        assert_eq!(clone_slots_except(&[]), "slot_name::text <> ALL ('{}'::text[])");
    }

    #[test]
    fn rule_requiring_more_acknowledgements_than_members_is_refused() {
        let call = Call::new("set the rule", Duration::from_secs(1));
        let rule = SyncRule { required_acks: 2, others: vec![MemberId(1)] };
        assert_eq!(check(&call, &rule).map_err(|e| e.fault), Err(Fault::Refused));
    }
}
