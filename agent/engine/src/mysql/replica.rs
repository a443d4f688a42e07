//! Starts replication, and stops it for a failover.
//!
//! Relay logs hold acknowledged transactions that are not applied yet. A change of source deletes them when both threads
//! stand still, so the applier runs whenever the source is changed.

use std::sync::atomic::Ordering;
use std::time::Duration;

use regent_core::message::Unfit;
use regent_core::position::GtidSet;
use regent_core::{EngineKind, Position};
use tokio_util::sync::CancellationToken;

use super::state::{Channel, State, gtids};
use super::{Mysql, binlog_position, by_position};
use crate::config::replication_account;
use crate::error::{EngineError, Fault};
use crate::mysql_family::session::{APPLY, Call, Session, Target, literal, seconds};
use crate::mysql_family::tls;
use crate::types::{Held, Upstream};

/// Left for stopping and reading, after waiting for a position.
pub(super) const RESERVE: Duration = Duration::from_millis(300);

/// The receiver retries by itself only every second; a new primary opens within milliseconds.
const NUDGE: Duration = Duration::from_millis(15);

/// How long `follow` stays to see the receiver connected.
pub(super) const ATTACH: Duration = Duration::from_secs(3);

/// The primary may be dead, and a failover then waits for this query.
const ASK_PRIMARY: Duration = Duration::from_secs(2);

/// In a replica a semi-sync source blocks the applier.
const SOURCE_OFF: &str = "SET GLOBAL rpl_semi_sync_source_enabled = OFF";

impl Mysql {
    /// See [`crate::traits::Replication::freeze`]. Durable by itself: the server starts with `skip_replica_start`.
    pub(super) async fn stop_receiving(&self, reach: Option<&Position>, call: &Call) -> Result<Held, EngineError> {
        let mut session = self.control(call).await?;
        if let Some(Position::Mysql(reach)) = reach
            && !(binlog_position::is_mentioned(&reach.to_string()) && by_position::wait_for(reach, &mut session, call).await?)
        {
            let wait = seconds(call.left().saturating_sub(RESERVE));
            // The result does not matter: the position that is reported tells.
            let sql = format!("DO WAIT_FOR_EXECUTED_GTID_SET({}, {wait})", literal(&reach.to_string()));
            session.run(call, &sql).await?;
        }
        let state = State::read_stopped(&mut session, call).await?;
        if state.channel.as_ref().is_some_and(|channel| channel.receiver != "OFF") {
            return Err(call.error(Fault::Server, "the receiver still runs after STOP REPLICA IO_THREAD"));
        }
        let unfit = match state.unfit().or_else(|| by_position::overshoots(&state, reach?)) {
            Some(reason) => Some(Unfit::For(reason)),
            None if !still_applies(&state, &mut session, call).await? => None,
            None => Some(State::read(&mut session, call).await?.applier_stopped().map_or(Unfit::Applies, Unfit::For)),
        };
        Ok(Held { position: Position::Mysql(state.held()), origin: state.uuid.clone(), unfit })
    }

    /// See [`crate::traits::Lifecycle::recover`]. The applier does not run after a restart, and nobody can be promoted before it is done.
    pub(super) async fn apply_received(&self, call: &Call) -> Result<(), EngineError> {
        let mut session = self.control(call).await?;
        let state = State::read(&mut session, call).await?;
        let waits = state.channel.as_ref().is_some_and(|channel| !channel.applier_on && !channel.drained(&state.executed));
        if waits && let Err(failed) = session.run(call, "START REPLICA SQL_THREAD").await {
            tracing::warn!(error = %failed, "the relay log is not fully applied yet");
        }
        Ok(())
    }

    /// See [`crate::traits::Replication::follow`].
    pub(super) async fn receive_from(&self, upstream: &Upstream, call: &Call) -> Result<(), EngineError> {
        if let Ok(mut members) = self.members.lock() {
            members.clone_from(&upstream.members.iter().copied().collect());
        }
        self.config.wire.follows(upstream.member);
        let mut session = self.control(call).await?;
        let mut state = State::read(&mut session, call).await?;
        if state.sync_relay_log != upstream.sync_relay_log() {
            // At once, also for a receiver that runs.
            session.run(call, &format!("SET GLOBAL sync_relay_log = {}", upstream.sync_relay_log())).await?;
        }
        // The primary itself is where it was.
        let near = &tls::near(&self.config, EngineKind::Mysql, upstream, call)?;
        if self.follows_by_position(&mut state, upstream, near, &mut session, call).await? {
            return Ok(());
        }
        if self.receives(&state, near) {
            // What stopped the applier may have passed. What the receiver has acknowledged is left alone: a change of source while the
            // applier stands discards it.
            let applies = state.channel.as_ref().is_some_and(|channel| channel.applier_on || channel.diverged());
            return if applies { Ok(()) } else { Ok(session.run(call, "START REPLICA SQL_THREAD").await?) };
        }
        self.see_our_tables(&state, call).await?;
        // Nothing is changed yet: a primary that does not answer is no reason to end this server.
        self.compare_histories(&state, upstream, &call.within(ASK_PRIMARY)).await.map_err(|error| match error.fault {
            Fault::Timeout => call.error(Fault::Unreachable, error.detail),
            _ => error,
        })?;
        make_replica(&state, &mut session, call).await?;
        let drained = state.channel.as_ref().is_none_or(|channel| channel.drained(&state.executed));
        if state.source_enabled && drained {
            self.turn_round(near, &mut session, call).await?;
        } else {
            if state.source_enabled {
                session.run(call, SOURCE_OFF).await?;
            }
            self.point_at(&state, near, &mut session, call).await?;
        }
        self.channel_left.store(false, Ordering::Relaxed);
        self.config.replication_password.give();
        see_attached(&mut session, &upstream.superseded, ATTACH, call).await
    }

    /// Goes on by file and position where it does so and `upstream` is the server outside: whether it does. For a member it leaves that
    /// way, and `state` is read anew.
    async fn follows_by_position(
        &self,
        state: &mut State,
        upstream: &Upstream,
        near: &Upstream,
        session: &mut Session,
        call: &Call,
    ) -> Result<bool, EngineError> {
        if state.is_by_position() {
            if upstream.member.is_outside() {
                return self.go_on_by_position(state, near, session, call).await.map(|()| true);
            }
            by_position::leave(state, upstream, session, call).await?;
            *state = State::read(session, call).await?;
        } else if upstream.member.is_outside() && by_position::has_lost_its_place(state, upstream) {
            return Err(call.error(Fault::Diverged, by_position::NO_PLACE));
        }
        Ok(false)
    }

    /// Regent's own tables are in no history, so only a directory that it initialised or copied has them. A promotion
    /// verifies itself by them, on this connection: both are open from now on.
    async fn see_our_tables(&self, state: &State, call: &Call) -> Result<(), EngineError> {
        match self.unlogged.lock(call).await?.run(call, "SELECT COUNT(*) FROM regent.probe").await {
            Err(failed) if matches!(failed.number, 1049 | 1146) => {
                let fault = if state.held().count() == 0 { Fault::Diverged } else { Fault::Foreign };
                Err(call.error(fault, "the data directory was not created by Regent: it has no table regent.probe"))
            }
            other => Ok(other?),
        }
    }

    /// Whether it receives as `upstream` wants it.
    fn receives(&self, state: &State, upstream: &Upstream) -> bool {
        let Some(channel) = &state.channel else { return false };
        state.super_read_only
            && !state.source_enabled
            && state.replica_enabled == upstream.acknowledges
            && state.acknowledges == upstream.acknowledges
            && channel.receiver == "ON"
            && self.points_at(channel, upstream)
    }

    pub(super) fn points_at(&self, channel: &Channel, upstream: &Upstream) -> bool {
        channel.host == upstream.host
            && channel.port == u64::from(upstream.port)
            && channel.user == replication_account(self.config.member)
            && channel.heartbeat_ms == heartbeat_ms(upstream)
            && self.config.replication_password.is_given()
            && channel.source_ca == self.source_ca(upstream)
    }

    /// The file by which the primary is verified, or the agent that does it in the receiver's place: its certificate is, not its name. Empty
    /// where its member tells none.
    fn source_ca(&self, upstream: &Upstream) -> String {
        let trust = self.config.wire.trust(upstream.member);
        let member = if trust.is_carried() { self.config.member } else { upstream.member };
        let path = crate::replication_tls::anchors_path(&self.config.data_dir, member);
        if trust.verified || trust.is_carried() { path.display().to_string() } else { String::new() }
    }

    /// Ours must be part of the primary's, and the primary must still have what we lack. A position from a report may be
    /// old, so only a fresh one, asked of the primary itself, condemns.
    async fn compare_histories(&self, state: &State, upstream: &Upstream, call: &Call) -> Result<(), EngineError> {
        let held = state.held();
        if let Some(Position::Mysql(primary)) = &upstream.primary_position
            && primary.contains(&held)
        {
            return Ok(());
        }
        let account = replication_account(self.config.member);
        let target = Target::to_member(&self.config, upstream.member, (upstream.host.as_str(), upstream.port), &account);
        let sql = "SELECT @@GLOBAL.gtid_executed AS executed, @@GLOBAL.gtid_purged AS purged, @@GLOBAL.server_uuid AS uuid";
        let row = match target.connect(call).await {
            Ok(mut primary) => primary.row(call, sql).await?.unwrap_or_default(),
            // Closed to clients: it is being promoted.
            Err(failed) if failed.number == 3032 => {
                return Err(call.error(
                    Fault::Refused,
                    "the primary is not writable yet, and its last report lacks transactions that this server has",
                ));
            }
            Err(failed) => return Err(failed.into()),
        };
        let errant = errant(&held.minus(&gtids(row.text("executed"), call)?), row.text("uuid"));
        if errant.count() > 0 && (upstream.member.is_outside() || !self.are_harmless(&errant, call).await?) {
            return Err(call.error(Fault::Diverged, format!("the primary lacks {errant}, which this server holds")));
        }
        let missing = gtids(row.text("purged"), call)?.minus(&held);
        if missing.count() > 0 {
            return Err(call.error(Fault::Diverged, format!("the primary has purged {missing}, which this server lacks")));
        }
        Ok(())
    }

    async fn are_harmless(&self, errant: &GtidSet, call: &Call) -> Result<bool, EngineError> {
        match super::errant::check_harmless(&mut self.admin_port.connect(call).await?, call, errant.clone()).await {
            Err(error) if matches!(error.fault, Fault::Diverged | Fault::Server) => Ok(false),
            checked => checked.map(|()| true),
        }
    }

    /// A former primary with nothing in its relay logs. Semi-sync as a source ends up to a second after it is switched off
    /// (the server joins a thread that looks once a second), so the receiver starts before, and the applier, which it
    /// would block, after.
    async fn turn_round(&self, upstream: &Upstream, session: &mut Session, call: &Call) -> Result<(), EngineError> {
        let flag = replica_flag(upstream);
        let options = self.receiver_options(upstream);
        let sql = format!(
            "STOP REPLICA; {flag}; CHANGE REPLICATION SOURCE TO {options}, SOURCE_AUTO_POSITION = 1; START REPLICA IO_THREAD; \
             {SOURCE_OFF}; START REPLICA SQL_THREAD"
        );
        Ok(session.run(call, &sql).await?)
    }

    /// Points the receiver at the new source while the applier runs, and starts both.
    async fn point_at(&self, state: &State, upstream: &Upstream, session: &mut Session, call: &Call) -> Result<(), EngineError> {
        let flag = replica_flag(upstream);
        let options = self.receiver_options(upstream);
        if state.channel.is_none() {
            let sql = format!("{flag}; CHANGE REPLICATION SOURCE TO {options}, SOURCE_AUTO_POSITION = 1; START REPLICA");
            return Ok(session.run(call, &sql).await?);
        }
        let start = "STOP REPLICA IO_THREAD; START REPLICA SQL_THREAD";
        if let Err(failed) = session.run(call, start).await {
            // A copy of a replica carries that replica's channel, but none of its relay logs.
            let carried = matches!(failed.number, 1871 | 1872 | 13117 | 13118) && state.held() == state.executed;
            if !carried {
                return Err(failed.into());
            }
            tracing::info!(error = %failed, "replacing the replication channel that was cloned from the donor");
            let sql = format!(
                "RESET REPLICA ALL; {flag}; CHANGE REPLICATION SOURCE TO {options}, SOURCE_AUTO_POSITION = 1; START REPLICA"
            );
            return Ok(session.run(call, &sql).await?);
        }
        let state = State::read(session, call).await?;
        let channel = state.channel.as_ref().ok_or_else(|| call.error(Fault::Server, "the channel has vanished"))?;
        if !channel.applier_on {
            if self.points_at(channel, upstream) && !channel.diverged() {
                // It may acknowledge meanwhile.
                session.run(call, &format!("{flag}; START REPLICA IO_THREAD")).await?;
            }
            let fault = if channel.diverged() { Fault::Diverged } else { Fault::Server };
            return Err(call.error(fault, format!("the applier is not running: {}", channel.applier_error.1)));
        }
        let sql = format!("{flag}; CHANGE REPLICATION SOURCE TO {options}; START REPLICA IO_THREAD");
        Ok(session.run(call, &sql).await?)
    }

    /// The whole list each time: options that are left out would fall back to their defaults on a new host.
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

/// Whether a frozen replica cannot take over yet. If locks of clients keep it from applying, their sessions are ended.
async fn still_applies(state: &State, session: &mut Session, call: &Call) -> Result<bool, EngineError> {
    let Some(channel) = state.channel.as_ref().filter(|channel| !channel.drained(&state.executed)) else { return Ok(false) };
    if !channel.applier_on
        && let Err(failed) = session.run(call, "START REPLICA SQL_THREAD").await
    {
        tracing::warn!(error = %failed, "the relay log is not fully applied yet");
        return Ok(true);
    }
    let late = match state.is_by_position() {
        // It is asked again, and tells its place then.
        true => "1".to_owned(),
        false => format!("WAIT_FOR_EXECUTED_GTID_SET({}, {})", literal(&channel.received.to_string()), APPLY.as_secs_f64()),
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

/// What comes before a start of the receiver; [`see_attached`] asks for errors since then.
pub(super) fn replica_flag(upstream: &Upstream) -> &'static str {
    if upstream.acknowledges {
        "SET GLOBAL rpl_semi_sync_replica_enabled = ON, @started = NOW(6)"
    } else {
        "SET GLOBAL rpl_semi_sync_replica_enabled = OFF, @started = NOW(6)"
    }
}

/// The server takes 0.001 s and more; a heartbeat of zero would mean none.
fn heartbeat_ms(upstream: &Upstream) -> u64 {
    upstream.heartbeat_ms.clamp(10, 2000)
}

/// What is errant of `missing`: transactions of the primary's own that wait for an acknowledgement are sent before they
/// are in its `gtid_executed`; those are not. (If the primary really lost some, it refuses the receiver: error 13114.)
fn errant(missing: &GtidSet, primary_uuid: &str) -> GtidSet {
    if primary_uuid.is_empty() { missing.clone() } else { missing.without_server(primary_uuid) }
}

/// Read-only, and without commits that wait: semi-sync as a source will be switched off, and that releases them.
async fn make_replica(state: &State, session: &mut Session, call: &Call) -> Result<(), EngineError> {
    if !state.super_read_only {
        session.run(call, "SET GLOBAL super_read_only = ON").await?;
    }
    if state.source_enabled && State::read(session, call).await?.waiting {
        // Nobody may hear that they were done.
        return Err(call.error(Fault::Refused, "commits wait for replicas here; the server must be killed, not demoted"));
    }
    Ok(())
}

/// Waits until the receiver is connected, starting it again when its attempt came too early. An unreachable primary is no error:
/// the server goes on trying.
///
/// Only an attempt that has failed is given up. The error of the last one stays in the table while the next is under way; to stop
/// that one where the primary knows it already would cost a second: the primary's thread that takes acknowledgements looks at
/// the dead connection for so long before it hears of another (`Ack_receiver` in the server's source).
pub(super) async fn see_attached(
    session: &mut Session,
    superseded: &CancellationToken,
    patience: Duration,
    call: &Call,
) -> Result<(), EngineError> {
    let attach = call.within(patience);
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
        if attach.left() <= NUDGE || superseded.is_cancelled() {
            return Ok(());
        }
        tokio::time::sleep(if number == 0 { Duration::from_millis(2) } else { NUDGE }).await;
        if number != 0 {
            session.run(call, "STOP REPLICA IO_THREAD; SET @started = NOW(6); START REPLICA IO_THREAD").await?;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: &str = "3e11fa47-71ca-11e1-9e33-c80aa9429562";
    const B: &str = "4f22fa47-71ca-11e1-9e33-c80aa9429562";

    #[test]
    fn what_the_primary_has_sent_and_not_committed_yet_is_not_errant() {
        let call = Call { doing: "test", until: tokio::time::Instant::now() };
        let missing = gtids(&format!("{A}:7-9:tag:2,{B}:3"), &call).expect("a set");
        assert_eq!(errant(&missing, A).to_string(), format!("{B}:3"));
        assert_eq!(errant(&missing, ""), missing);
    }
}
