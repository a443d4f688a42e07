//! Starts replication, and stops it for a failover.
//!
//! Relay logs hold acknowledged transactions that are not applied yet. Changing the source deletes them if both replication
//! threads are stopped, so the applier runs whenever the source is changed.

use std::time::Duration;

use regent_core::message::Ineligible;
use regent_core::position::GtidSet;
use regent_core::{EngineKind, Position};
use tokio_util::sync::CancellationToken;

use super::state::{Channel, State, parse_gtids};
use super::{Mysql, binlog_position, by_position};
use crate::config::replication_account;
use crate::error::{EngineError, Fault};
use crate::mysql_family::session::{APPLY_TIMEOUT, Call, Session, Target, literal, timeout_seconds};
use crate::mysql_family::tls;
use crate::types::{FrozenState, Upstream};

/// Time reserved for stopping the receiver and reading the state, after waiting for a position.
pub(super) const TIME_RESERVE: Duration = Duration::from_millis(300);

/// The agent restarts a failed receiver this soon: MySQL retries only every second, but a promotion takes milliseconds.
const RETRY_DELAY: Duration = Duration::from_millis(15);

/// How long `follow` waits for the receiver to connect.
pub(super) const ATTACH_TIMEOUT: Duration = Duration::from_secs(3);

/// Timeout for reading the primary's GTIDs. Short, because the primary may be dead and a failover waits for this query.
const PRIMARY_TIMEOUT: Duration = Duration::from_secs(2);

/// Disables source-side semi-sync, which would block a replica's applier.
const SOURCE_SEMI_SYNC_OFF: &str = "SET GLOBAL rpl_semi_sync_source_enabled = OFF";

impl Mysql {
    /// See [`crate::traits::Replication::freeze_receiver`]. The receiver stays stopped across a restart, because of
    /// `skip_replica_start`.
    pub(super) async fn stop_receiving(&self, target: Option<&Position>, call: &Call) -> Result<FrozenState, EngineError> {
        let mut session = self.control(call).await?;
        crate::mysql_family::follow_lock::wait_for_holder((EngineKind::Mysql, &self.config), &mut session, call).await?;
        if let Some(Position::Mysql(target)) = target
            && !(binlog_position::has_pseudo_uuid(&target.to_string())
                && by_position::wait_until_applied(target, &mut session, call).await?)
        {
            let wait = timeout_seconds(call.remaining().saturating_sub(TIME_RESERVE));
            // A timeout is ignored, because the returned position shows whether the target was reached.
            let sql = format!("DO WAIT_FOR_EXECUTED_GTID_SET({}, {wait})", literal(&target.to_string()));
            session.run(call, &sql).await?;
        }
        let state = State::stop_receiver_and_read(&mut session, call).await?;
        if state.channel.as_ref().is_some_and(|channel| channel.receiver_state != "OFF") {
            return Err(call.error(Fault::Server, "the receiver still runs after STOP REPLICA IO_THREAD"));
        }
        let unfit = match state.promotion_blocker().or_else(|| by_position::ahead_of_source(&state, target?)) {
            Some(reason) => Some(Ineligible::For(reason)),
            None if !is_applying(&state, &mut session, call).await? => None,
            None => Some(State::read(&mut session, call).await?.applier_failure().map_or(Ineligible::Applies, Ineligible::For)),
        };
        Ok(FrozenState { position: Position::Mysql(state.all_gtids()), origin: state.uuid.clone(), unfit })
    }

    /// See [`crate::traits::Lifecycle::recover`]. Starts the applier after a restart, because a promotion needs the relay log
    /// applied.
    pub(super) async fn apply_received(&self, call: &Call) -> Result<(), EngineError> {
        let mut session = self.control(call).await?;
        let state = State::read(&mut session, call).await?;
        let has_backlog =
            state.channel.as_ref().is_some_and(|channel| !channel.applier_on && !channel.is_drained(&state.executed));
        if has_backlog && let Err(failed) = session.run(call, "START REPLICA SQL_THREAD").await {
            tracing::warn!(error = %failed, "the relay log is not fully applied yet");
        }
        Ok(())
    }

    /// See [`crate::traits::Replication::follow`].
    pub(super) async fn receive_from(&self, upstream: &Upstream, call: &Call) -> Result<(), EngineError> {
        if let Ok(mut members) = self.members.lock() {
            members.clone_from(&upstream.members.iter().copied().collect());
        }
        self.config.wire.set_source(upstream.member);
        let mut session = self.control(call).await?;
        let mut state = State::read(&mut session, call).await?;
        if state.sync_relay_log != upstream.sync_relay_log() {
            // Takes effect immediately, even for a running receiver.
            session.run(call, &format!("SET GLOBAL sync_relay_log = {}", upstream.sync_relay_log())).await?;
        }
        // `endpoint` may be the agent's TLS relay. `upstream` keeps the primary's real address.
        let endpoint = &tls::receiver_endpoint(&self.config, EngineKind::Mysql, upstream, call)?;
        if self.try_follow_by_position(&mut state, upstream, endpoint, &mut session, call).await? {
            return Ok(());
        }
        if self.is_following(&state, endpoint) {
            // Retries a stopped applier, because the cause may be gone. Changing the source now would discard acknowledged
            // transactions.
            let skip_start = state.channel.as_ref().is_some_and(|channel| channel.applier_on || channel.diverged());
            return if skip_start { Ok(()) } else { Ok(session.run(call, "START REPLICA SQL_THREAD").await?) };
        }
        self.check_probe_table(&state, call).await?;
        // Report a timeout as an unreachable primary, because the agent kills the local server after a timeout, whose outcome is
        // unknown. This comparison changes nothing on the server.
        self.compare_histories(&state, upstream, &call.within(PRIMARY_TIMEOUT)).await.map_err(|error| match error.fault {
            Fault::Timeout => call.error(Fault::Unreachable, error.detail),
            _ => error,
        })?;
        prepare_replica(&state, &mut session, call).await?;
        let drained = state.channel.as_ref().is_none_or(|channel| channel.is_drained(&state.executed));
        if state.semi_sync_source && drained {
            self.rejoin_as_replica(endpoint, &mut session, call).await?;
        } else {
            if state.semi_sync_source {
                session.run(call, SOURCE_SEMI_SYNC_OFF).await?;
            }
            self.change_source(&state, endpoint, &mut session, call).await?;
        }
        *self.stale_channel() = None;
        self.config.replication_password.mark_on_receiver();
        await_receiver(&mut session, &upstream.superseded, ATTACH_TIMEOUT, call).await
    }

    /// Resumes replication by file and position if this server uses it and `upstream` is the external source, and returns whether
    /// it did. If `upstream` is a member, leaves that mode and refreshes `state`.
    async fn try_follow_by_position(
        &self,
        state: &mut State,
        upstream: &Upstream,
        endpoint: &Upstream,
        session: &mut Session,
        call: &Call,
    ) -> Result<bool, EngineError> {
        if state.is_by_position() {
            if upstream.member.is_source() {
                return self.resume_by_position(state, endpoint, session, call).await.map(|()| true);
            }
            by_position::switch_to_gtids(state, upstream, session, call).await?;
            *state = State::read(session, call).await?;
        } else if upstream.member.is_source() && by_position::is_position_lost(state, upstream) {
            return Err(call.error(Fault::Diverged, by_position::UNKNOWN_POSITION_ERROR));
        }
        Ok(false)
    }

    /// Checks that Regent initialised or cloned this data directory: `regent.probe` is not binlogged, so replication alone never
    /// creates it. This also opens the table and the connection that a promotion needs for its write probe.
    async fn check_probe_table(&self, state: &State, call: &Call) -> Result<(), EngineError> {
        match self.unlogged.lock(call).await?.run(call, "SELECT COUNT(*) FROM regent.probe").await {
            Err(failed) if matches!(failed.number, 1049 | 1146) => {
                let fault = if state.all_gtids().count() == 0 { Fault::Diverged } else { Fault::Foreign };
                Err(call.error(fault, "the data directory was not created by Regent: it has no table regent.probe"))
            }
            other => Ok(other?),
        }
    }

    /// Whether the server already replicates as `upstream` specifies.
    fn is_following(&self, state: &State, upstream: &Upstream) -> bool {
        let Some(channel) = &state.channel else { return false };
        state.super_read_only
            && !state.semi_sync_source
            && state.semi_sync_replica == upstream.acknowledges
            && state.acknowledges == upstream.acknowledges
            && channel.receiver_state == "ON"
            && self.is_configured_for(channel, upstream)
    }

    pub(super) fn is_configured_for(&self, channel: &Channel, upstream: &Upstream) -> bool {
        channel.host == upstream.host
            && channel.port == u64::from(upstream.port)
            && channel.user == replication_account(self.config.member)
            && channel.heartbeat_ms == heartbeat_ms(upstream)
            && self.config.replication_password.is_on_receiver()
            && channel.source_ca == self.source_ca(upstream)
    }

    /// The CA file that verifies the primary, or the agent's TLS relay if one is used. Only the certificate is checked, not the
    /// host name. Empty if the primary's agent reports no certificate.
    fn source_ca(&self, upstream: &Upstream) -> String {
        let trust = self.config.wire.trust(upstream.member);
        let member = if trust.needs_tunnel() { self.config.member } else { upstream.member };
        let path = crate::replication_tls::anchors_path(&self.config.data_dir, member);
        if trust.verified || trust.needs_tunnel() { path.display().to_string() } else { String::new() }
    }

    /// Checks that this server can replicate from the primary. The primary must have all local transactions, and must not have
    /// purged any that are missing here. A reported position may be stale, so only one read directly from the primary proves
    /// divergence.
    async fn compare_histories(&self, state: &State, upstream: &Upstream, call: &Call) -> Result<(), EngineError> {
        let local = state.all_gtids();
        if let Some(Position::Mysql(primary)) = &upstream.primary_position
            && primary.contains(&local)
        {
            return Ok(());
        }
        let account = replication_account(self.config.member);
        let target = Target::to_member(&self.config, upstream.member, (upstream.host.as_str(), upstream.port), &account);
        let sql = "SELECT @@GLOBAL.gtid_executed AS executed, @@GLOBAL.gtid_purged AS purged, @@GLOBAL.server_uuid AS uuid";
        let row = match target.connect(call).await {
            Ok(mut primary) => primary.row(call, sql).await?.unwrap_or_default(),
            Err(failed) => {
                let refusal = passing_refusal(failed.number, upstream.member.is_source());
                return Err(refusal.map_or_else(|| failed.into(), |reason| call.error(Fault::Refused, reason)));
            }
        };
        let errant = errant_gtids(&local.minus(&parse_gtids(row.text("executed"), call)?), row.text("uuid"));
        if errant.count() > 0 && (upstream.member.is_source() || !self.are_harmless(&errant, call).await?) {
            return Err(call.error(Fault::Diverged, format!("the primary lacks {errant}, which this server holds")));
        }
        let missing = parse_gtids(row.text("purged"), call)?.minus(&local);
        if missing.count() > 0 {
            return Err(call.error(Fault::Diverged, format!("the primary has purged {missing}, which this server lacks")));
        }
        Ok(())
    }

    /// Whether the binlog shows that none of the `errant` transactions changed data.
    async fn are_harmless(&self, errant: &GtidSet, call: &Call) -> Result<bool, EngineError> {
        match super::errant::check_harmless(&mut self.admin_port.connect(call).await?, call, errant.clone()).await {
            Err(error) if matches!(error.fault, Fault::Diverged | Fault::Server) => Ok(false),
            checked => checked.map(|()| true),
        }
    }

    /// Turns a former primary with empty relay logs into a replica. Disabling source-side semi-sync takes up to a second, because
    /// the server joins a thread that polls once a second. So the receiver starts first, then semi-sync is disabled, and then the
    /// applier, which semi-sync would block, starts.
    async fn rejoin_as_replica(&self, upstream: &Upstream, session: &mut Session, call: &Call) -> Result<(), EngineError> {
        let ack_sql = semi_sync_sql(upstream);
        let options = self.receiver_options(upstream);
        let sql = format!(
            "STOP REPLICA; {ack_sql}; CHANGE REPLICATION SOURCE TO {options}, SOURCE_AUTO_POSITION = 1; START REPLICA IO_THREAD; \
             {SOURCE_SEMI_SYNC_OFF}; START REPLICA SQL_THREAD"
        );
        Ok(session.run_with_secret(call, &sql).await?)
    }

    /// Points the receiver at the new source while the applier runs, and starts both.
    async fn change_source(
        &self,
        state: &State,
        upstream: &Upstream,
        session: &mut Session,
        call: &Call,
    ) -> Result<(), EngineError> {
        let ack_sql = semi_sync_sql(upstream);
        let options = self.receiver_options(upstream);
        if state.channel.is_none() {
            let sql = format!("{ack_sql}; CHANGE REPLICATION SOURCE TO {options}, SOURCE_AUTO_POSITION = 1; START REPLICA");
            return Ok(session.run_with_secret(call, &sql).await?);
        }
        let start = "STOP REPLICA IO_THREAD; START REPLICA SQL_THREAD";
        if let Err(failed) = session.run(call, start).await {
            // A clone of a replica has that replica's channel but none of its relay logs, so the channel must be recreated.
            let is_cloned = matches!(failed.number, 1871 | 1872 | 13117 | 13118) && state.all_gtids() == state.executed;
            if !is_cloned {
                return Err(failed.into());
            }
            tracing::info!(error = %failed, "replacing the replication channel that was cloned from the donor");
            let sql = format!(
                "RESET REPLICA ALL; {ack_sql}; CHANGE REPLICATION SOURCE TO {options}, SOURCE_AUTO_POSITION = 1; START REPLICA"
            );
            return Ok(session.run_with_secret(call, &sql).await?);
        }
        let state = State::read(session, call).await?;
        let channel = state.channel.as_ref().ok_or_else(|| call.error(Fault::Server, "the channel has vanished"))?;
        if !channel.applier_on {
            if self.is_configured_for(channel, upstream) && !channel.diverged() {
                // Start the receiver anyway: it can acknowledge commits while the applier is stopped.
                session.run(call, &format!("{ack_sql}; START REPLICA IO_THREAD")).await?;
            }
            let fault = if channel.diverged() { Fault::Diverged } else { Fault::Server };
            return Err(call.error(fault, format!("the applier is not running: {}", channel.applier_error.1)));
        }
        let sql = format!("{ack_sql}; CHANGE REPLICATION SOURCE TO {options}; START REPLICA IO_THREAD");
        Ok(session.run_with_secret(call, &sql).await?)
    }

    /// The connection options for `CHANGE REPLICATION SOURCE`. Always lists every option, because omitted ones would revert to
    /// their defaults when the host changes.
    pub(super) fn receiver_options(&self, upstream: &Upstream) -> String {
        let heartbeat = heartbeat_ms(upstream);
        format!(
            "SOURCE_HOST = {}, SOURCE_PORT = {}, SOURCE_USER = {}, SOURCE_PASSWORD = {}, SOURCE_SSL = 1, \
             SOURCE_SSL_CA = {}, SOURCE_SSL_VERIFY_SERVER_CERT = 0, \
             GET_SOURCE_PUBLIC_KEY = 1, SOURCE_CONNECT_RETRY = 1, SOURCE_RETRY_COUNT = 86400, \
             SOURCE_HEARTBEAT_PERIOD = {}.{:03}",
            literal(&upstream.host),
            upstream.port,
            literal(&replication_account(self.config.member)),
            literal(self.config.replication_password.reveal()),
            literal(&self.source_ca(upstream)),
            heartbeat / 1000,
            heartbeat % 1000,
        )
    }
}

/// Whether a replica with a stopped receiver is still applying its relay log, and so cannot be promoted yet. Ends client sessions
/// if their locks block the applier.
async fn is_applying(state: &State, session: &mut Session, call: &Call) -> Result<bool, EngineError> {
    let Some(channel) = state.channel.as_ref().filter(|channel| !channel.is_drained(&state.executed)) else { return Ok(false) };
    if !channel.applier_on
        && let Err(failed) = session.run(call, "START REPLICA SQL_THREAD").await
    {
        tracing::warn!(error = %failed, "the relay log is not fully applied yet");
        return Ok(true);
    }
    let late = match state.is_by_position() {
        // There are no GTIDs to wait for, so report a backlog. The failover repeats its request, and gets the final position once
        // the backlog is applied.
        true => "1".to_owned(),
        false => {
            format!("WAIT_FOR_EXECUTED_GTID_SET({}, {})", literal(&channel.received.to_string()), APPLY_TIMEOUT.as_secs_f64())
        }
    };
    let sql = format!(
        "SELECT {late} AS late, (SELECT COUNT(*) FROM performance_schema.processlist \
         WHERE USER = 'system user' AND STATE LIKE 'Waiting for % lock') + (SELECT COUNT(*) \
         FROM performance_schema.data_lock_waits w JOIN performance_schema.threads t ON t.THREAD_ID = w.BLOCKING_THREAD_ID \
         WHERE t.NAME = 'thread/sql/one_connection') AS held_up"
    );
    let row = session.row(call, &sql).await?.unwrap_or_default();
    if row.number("late") == Some(0) {
        return Ok(false);
    }
    if row.number("held_up") != Some(0) {
        tracing::warn!("Terminating client sessions whose locks block the applier on this replica");
        session.run(call, "SET GLOBAL offline_mode = ON").await?;
    }
    Ok(true)
}

/// The statement that turns replica-side semi-sync on or off. Run it before starting the receiver. It also stores the current
/// time in `@started`, so that [`await_receiver`] can ignore older errors.
pub(super) fn semi_sync_sql(upstream: &Upstream) -> &'static str {
    if upstream.acknowledges {
        "SET GLOBAL rpl_semi_sync_replica_enabled = ON, @started = NOW(6)"
    } else {
        "SET GLOBAL rpl_semi_sync_replica_enabled = OFF, @started = NOW(6)"
    }
}

/// The heartbeat period, clamped because zero would disable heartbeats. The server's minimum is 0.001 s.
fn heartbeat_ms(upstream: &Upstream) -> u64 {
    upstream.heartbeat_ms.clamp(10, 2000)
}

/// The errant part of `missing`, the local GTIDs that the primary lacks. It excludes the primary's own transactions, which are
/// sent before they appear in its `gtid_executed`. If the primary has really lost some, it refuses the receiver (error 13114).
fn errant_gtids(missing: &GtidSet, primary_uuid: &str) -> GtidSet {
    if primary_uuid.is_empty() { missing.clone() } else { missing.without_server(primary_uuid) }
}

/// Makes the server read-only. Fails if commits are waiting, because disabling source-side semi-sync would release them.
async fn prepare_replica(state: &State, session: &mut Session, call: &Call) -> Result<(), EngineError> {
    if !state.super_read_only {
        session.run(call, "SET GLOBAL super_read_only = ON").await?;
    }
    if state.semi_sync_source && State::read(session, call).await?.commits_waiting {
        // No client may be told that these commits succeeded.
        return Err(call.error(Fault::Refused, "commits wait for replicas here; the server must be killed, not demoted"));
    }
    Ok(())
}

/// Waits until the receiver is connected, and restarts it after each failed attempt. An unreachable primary is no error, because
/// the server keeps retrying.
///
/// `replication_connection_status` keeps the last error during the next attempt, so only newer errors cause a restart.
/// Interrupting an attempt that has reached the primary would cost a second: the primary's acknowledgement thread polls the dead
/// connection that long before it notices a new one (`Ack_receiver` in the server's source).
pub(super) async fn await_receiver(
    session: &mut Session,
    superseded: &CancellationToken,
    timeout: Duration,
    call: &Call,
) -> Result<(), EngineError> {
    let attach = call.within(timeout);
    let sql = "SELECT SERVICE_STATE AS state, LAST_ERROR_MESSAGE AS text, \
         IF(LAST_ERROR_TIMESTAMP >= @started, LAST_ERROR_NUMBER, 0) AS number \
         FROM performance_schema.replication_connection_status WHERE CHANNEL_NAME = ''";
    loop {
        let row = session.row(call, sql).await?.unwrap_or_default();
        if row.text("state") == "ON" {
            return Ok(());
        }
        let number = row.number("number").unwrap_or(0);
        if row.text("state") == "OFF" && number != 0 {
            let state = State::read(session, call).await?;
            let diverged = state.channel.as_ref().is_some_and(Channel::diverged);
            let fault = if diverged { Fault::Diverged } else { Fault::Server };
            return Err(call.error(fault, format!("the receiver has stopped: {}", row.text("text"))));
        }
        if attach.remaining() <= RETRY_DELAY || superseded.is_cancelled() {
            return Ok(());
        }
        tokio::time::sleep(if number == 0 { Duration::from_millis(2) } else { RETRY_DELAY }).await;
        if number != 0 {
            session.run(call, "STOP REPLICA IO_THREAD; SET @started = NOW(6); START REPLICA IO_THREAD").await?;
        }
    }
}

impl Mysql {
    /// Commits an empty transaction as `gtid`, so that the applier passes over the real one. `read_only` stays on meanwhile.
    pub(super) async fn commit_empty_and_resume(&self, gtid: &str, call: &Call) -> Result<(), EngineError> {
        let mut session = self.marker.lock(call).await?;
        let empty = format!("SET gtid_next = {}; BEGIN; COMMIT", literal(gtid));
        let restore = "SET gtid_next = 'AUTOMATIC'; SET GLOBAL super_read_only = ON";
        // The server finishes a batch even after the call has timed out, but not after an error.
        let batch = format!("STOP REPLICA; SET GLOBAL super_read_only = OFF; {empty}; {restore}");
        if let Err(failed) = session.run(call, &batch).await {
            let _restored = session.run(call, restore).await;
            return Err(failed.into());
        }
        Ok(session.run(call, "START REPLICA SQL_THREAD").await?)
    }
}

/// Why a primary refuses a replica's login for a while, by the error's number.
fn passing_refusal(number: u16, is_source: bool) -> Option<&'static str> {
    match number {
        // The primary is in offline mode, because it is still being promoted.
        3032 => Some("the primary is not writable yet, and its last report lacks transactions that this server has"),
        super::passwords::ACCOUNT_LOCKED if !is_source => {
            Some("the primary admits this member again once it has left the sync set")
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: &str = "3e11fa47-71ca-11e1-9e33-c80aa9429562";
    const B: &str = "4f22fa47-71ca-11e1-9e33-c80aa9429562";

    #[test]
    fn only_a_member_locks_a_replica_out_on_purpose() {
        let is_passing =
            [(3118, false), (3118, true), (1045, false)].map(|(number, is_source)| passing_refusal(number, is_source).is_some());
        assert_eq!(is_passing, [true, false, false]);
    }

    #[test]
    fn primarys_own_uncommitted_transactions_are_not_errant() {
        let call = Call { action: "test", deadline: tokio::time::Instant::now() };
        let missing = parse_gtids(&format!("{A}:7-9:tag:2,{B}:3"), &call).expect("parse the GTID set");
        assert_eq!(errant_gtids(&missing, A).to_string(), format!("{B}:3"));
        assert_eq!(errant_gtids(&missing, ""), missing);
    }
}
