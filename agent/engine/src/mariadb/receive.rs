//! Replica operations: freeze (stop receiving and report the position for a failover), follow a primary, and drain (apply the
//! relay logs), which must precede any change to the channel.
//!
//! Once both replication threads are stopped, the next START SLAVE, CHANGE MASTER or RESET SLAVE discards the relay logs,
//! including acknowledged transactions. So this module stops an applier only after it has applied everything received.

use std::time::Duration;

use regent_core::message::Ineligible;
use regent_core::server_settings::TRUST_FUNCTION_CREATORS;
use regent_core::{EngineKind, MemberId, Position};
use tokio::time::Instant;

use super::accounts::receiver_account;
use super::launch::{PARALLEL_APPLY, SERIAL_APPLY};
use super::state::{Channel, ServerState, has_reached, sequence_per_domain};
use super::write::end_clients;
use super::{relay, stale_connection};
use crate::config::Config;
use crate::error::{EngineError, Fault};
use crate::mysql_family::session::{APPLY_TIMEOUT, Call, Session, literal, timeout_seconds};
use crate::mysql_family::tls;
use crate::replication_tls::Trust;
use crate::types::{FrozenState, Upstream};

/// A drain stops waiting this long before its deadline, so that its last statement can finish.
const TIME_RESERVE: Duration = Duration::from_millis(20);
/// How often a drain checks for applier errors.
const DRAIN_POLL: Duration = Duration::from_millis(500);
/// Limits a relay log replay during a failover. The replay continues, and the next freeze may find it finished.
const REPLAY_TIMEOUT: Duration = Duration::from_millis(300);
/// How often a starting receiver is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(4);
/// A receiver that fails to connect sleeps for a second, the minimum CONNECT_RETRY. The agent avoids that wait by restarting the
/// receiver after this time.
const RETRY_DELAY: Duration = Duration::from_millis(25);
/// How long to wait for a starting receiver. Later faults appear in the status.
const START_TIMEOUT: Duration = Duration::from_millis(700);

/// Stops the receiver, after catching up to `catch_up_to` if given, and returns the position for a failover.
pub(super) async fn freeze(sql: &mut Session, call: &Call, catch_up_to: Option<&Position>) -> Result<FrozenState, EngineError> {
    if let Some(Position::Mariadb(target)) = catch_up_to {
        catch_up(sql, &call.within(call.remaining() * 3 / 4), &target.newest_per_domain()).await?;
    }
    sql.run(call, "STOP SLAVE IO_THREAD").await?;
    let (state, unfit) = match drain(sql, call, APPLY_TIMEOUT).await {
        Ok(state) => {
            let delayed = state.channel.as_ref().is_some_and(|channel| channel.delay_seconds > 0);
            (state, delayed.then(|| Ineligible::For("delayed replication is configured".to_owned())))
        }
        Err(error) if error.fault == Fault::Refused => {
            end_blockers(sql, call).await?;
            let state = resume_applier(sql, call).await?;
            let is_applying = state.channel.as_ref().is_some_and(|channel| channel.applying);
            if !is_applying && state.is_drained()? {
                (state, None)
            } else if backlog_has_one_server_id(&state) {
                (state, Some(if is_applying { Ineligible::Applies } else { Ineligible::For(error.detail) }))
            } else {
                // Fail, because this server's position is unknown. The server reports only the newest received GTID per domain,
                // which describes the whole backlog only if all of it has one server ID.
                return Err(error);
            }
        }
        Err(error) => return Err(error),
    };
    if state.channel.as_ref().is_some_and(|channel| !channel.receiver_stopped()) {
        return Err(call.error(Fault::Server, "the receiver was restarted outside Regent"));
    }
    Ok(FrozenState { position: state.position()?, origin: state.server_id, unfit })
}

/// Retries a stopped applier, because the cause (a full disk, a lock) may be gone. The receiver has stopped too, so START SLAVE
/// would discard the relay logs. They are replayed instead.
async fn resume_applier(sql: &mut Session, call: &Call) -> Result<ServerState, EngineError> {
    let state = ServerState::read(sql, call).await?;
    if state.channel.as_ref().is_none_or(|channel| channel.applying || (channel.diverged() && !channel.stopped_at_errant())) {
        return Ok(state);
    }
    match relay::replay(sql, &call.within(REPLAY_TIMEOUT.min(call.remaining() / 2))).await {
        Ok(()) => Ok(ServerState::read(sql, call).await?),
        // The state from before the replay still has the right position, because the receiver is stopped.
        Err(error) => {
            tracing::warn!(%error, "the relay log is not fully applied");
            Ok(state)
        }
    }
}

/// Starts the stopped applier of `channel`, which has the transactions up to `target`. The ban on functions is meant for clients,
/// and a replica's clients cannot create any. So it is lifted for a moment if it has stopped the applier.
pub(super) async fn start_applier(sql: &mut Session, call: &Call, channel: &Channel, target: &str) -> Result<(), EngineError> {
    if !channel.stopped_at_function() {
        return Ok(sql.run(call, "START SLAVE SQL_THREAD").await?);
    }
    let (trust, target) = (format!("SET GLOBAL {TRUST_FUNCTION_CREATORS}"), literal(target));
    // One statement, so that the server restores the ban even if the agent is gone by then.
    let block = format!(
        "BEGIN NOT ATOMIC DECLARE EXIT HANDLER FOR SQLEXCEPTION BEGIN {trust} = OFF; RESIGNAL; END; \
         {trust} = ON; START SLAVE SQL_THREAD; DO MASTER_GTID_WAIT({target}, 0.2); {trust} = OFF; END"
    );
    Ok(sql.run(call, &block).await?)
}

/// Ends client sessions if their locks block the applier.
async fn end_blockers(sql: &mut Session, call: &Call) -> Result<(), EngineError> {
    let lock_waits = "SELECT 1 FROM information_schema.processlist WHERE user = 'system user' AND state LIKE 'Waiting for % lock' \
         UNION ALL SELECT 1 FROM information_schema.innodb_lock_waits w \
         JOIN information_schema.innodb_trx t ON t.trx_id = w.blocking_trx_id \
         JOIN information_schema.processlist p ON p.id = t.trx_mysql_thread_id WHERE p.user <> 'system user' LIMIT 1";
    if sql.row(call, lock_waits).await?.is_some() {
        tracing::warn!("Terminating client sessions whose locks block the applier on this replica");
        end_clients(sql, call).await?;
    }
    Ok(())
}

fn backlog_has_one_server_id(state: &ServerState) -> bool {
    let origins =
        |text: &str| text.split(',').map(|gtid| gtid.rsplitn(2, '-').last().unwrap_or("").to_owned()).collect::<Vec<_>>();
    state.channel.as_ref().is_some_and(|channel| origins(&channel.received_gtids) == origins(&state.slave_pos))
}

/// Waits until `target` is applied or the deadline passes. A timeout is no error, because the position that [`freeze`] returns
/// shows whether the target was reached.
async fn catch_up(sql: &mut Session, call: &Call, target: &str) -> Result<(), EngineError> {
    loop {
        let state = ServerState::read(sql, call).await?;
        let is_stopped = state.channel.as_ref().is_none_or(|channel| !channel.applying);
        if has_reached(&state.newest_gtids()?, target) || is_stopped || call.remaining() < Duration::from_millis(20) {
            return Ok(());
        }
        wait_applied(sql, call, target, DRAIN_POLL).await?;
    }
}

/// Waits until `target` is applied, but no longer than `timeout` or [`DRAIN_POLL`].
async fn wait_applied(sql: &mut Session, call: &Call, target: &str, timeout: Duration) -> Result<(), EngineError> {
    let slice = timeout_seconds(DRAIN_POLL.min(timeout).min(call.remaining().saturating_sub(Duration::from_millis(10))));
    Ok(sql.run(call, &format!("SELECT MASTER_GTID_WAIT({}, {slice})", literal(target))).await?)
}

/// Applies all completely received transactions within `timeout`. The receiver must be stopped.
///
/// Fails with [`Fault::Refused`] when the applier has stopped with an error, or needs longer.
pub(super) async fn drain(sql: &mut Session, call: &Call, timeout: Duration) -> Result<ServerState, EngineError> {
    let until = Instant::now() + timeout.min(call.remaining().saturating_sub(TIME_RESERVE));
    loop {
        let state = ServerState::read(sql, call).await?;
        if state.is_drained()? {
            return Ok(state);
        }
        let channel = state.channel.clone().unwrap_or_default();
        if !channel.applying {
            let detail = format!(
                "{} was received, the applier stopped at {}: {}",
                channel.received_gtids,
                state.slave_pos,
                channel.error()
            );
            return Err(call.error(Fault::Refused, detail));
        }
        let left = until.saturating_duration_since(Instant::now());
        if left.is_zero() {
            let detail = format!("{} was received, only {} is applied", channel.received_gtids, state.slave_pos);
            return Err(call.error(Fault::Refused, detail));
        }
        wait_applied(sql, call, &channel.received_gtids, left).await?;
    }
}

/// Switches to a single applier thread while this server serves a clone, and back. With parallel appliers, a clone may contain
/// prepared transactions that no binlog resolves (MDEV-36025). The receiver keeps running, or the relay logs would be discarded.
pub(super) async fn set_serial_apply(sql: &mut Session, call: &Call, is_serial: bool) -> Result<(), EngineError> {
    let state = ServerState::read(sql, call).await?;
    if !state.channel.as_ref().is_some_and(|channel| channel.applying && !channel.receiver_stopped()) {
        return Ok(());
    }
    let threads = if is_serial { SERIAL_APPLY } else { PARALLEL_APPLY };
    Ok(sql.run(call, &format!("STOP SLAVE SQL_THREAD; {threads}; START SLAVE SQL_THREAD")).await?)
}

/// See [`crate::traits::Replication::follow`].
pub(super) async fn follow(sql: &mut Session, call: &Call, config: &Config, upstream: &Upstream) -> Result<(), EngineError> {
    config.wire.set_source(upstream.member);
    let trust = config.wire.trust(upstream.member);
    if upstream.member.is_source() && trust.verified && !trust.matches_host && !trust.needs_tunnel() {
        let reason = "cannot verify a server of the other site, because its certificate lacks its address: `regentctl list` there \
             names it";
        return Err(call.error(Fault::Refused, reason));
    }
    let (primary, upstream) = (upstream, &tls::receiver_endpoint(config, EngineKind::Mariadb, upstream, call)?);
    let state = ServerState::read(sql, call).await?;
    if !state.read_only {
        return Err(call.error(Fault::Refused, "the server is writable: fence it first"));
    }
    if state.sync_relay_log != upstream.sync_relay_log() {
        // Takes effect immediately, even for a running receiver.
        sql.run(call, &format!("SET GLOBAL sync_relay_log={}", upstream.sync_relay_log())).await?;
    }
    let same_channel = state.channel.as_ref().filter(|channel| is_same_source(channel, config, upstream));
    if let Some(channel) = same_channel {
        let acks_match = state.acks_enabled == upstream.acknowledges;
        let is_receiving = channel.connected() && channel.receiver_errno == 0 && acks_match;
        if is_receiving && channel.applying {
            return Ok(());
        }
        if is_receiving && !channel.diverged() {
            // Safe only while the receiver runs: with both replication threads stopped, START SLAVE discards the relay logs.
            return start_applier(sql, call, channel, &channel.received_gtids).await;
        }
        if channel.applying && channel.user == receiver_account(config.member, upstream.acknowledges) {
            tracing::debug!(upstream = %upstream.member, "keeping the channel and restarting only its receiver");
            if channel.receiver_stopped() && upstream.acknowledges {
                stale_connection::end(config, primary, call).await;
            }
            return restart_receiver(sql, call, upstream).await;
        }
    }
    if let Some((written, newest)) = lacks_own_writes(&state, config.member, upstream.primary_position.as_ref())? {
        let detail = format!(
            "this server lacks its own write {written} (its newest is {newest}), and a server never replicates its own writes"
        );
        return Err(call.error(Fault::Diverged, detail));
    }
    let mut current = state;
    if primary_contains_local(&current, upstream)? {
        change_source(sql, call, config, upstream, &mut current).await
    } else {
        let primary = upstream.primary_position.as_ref().map(ToString::to_string).unwrap_or_default();
        Err(call.error(Fault::Diverged, format!("this server is at {}, the primary at {primary}", current.executed()?)))
    }
}

fn is_same_source(channel: &Channel, config: &Config, upstream: &Upstream) -> bool {
    channel.host == upstream.host
        && channel.port == upstream.port.to_string()
        && channel.using_gtid.eq_ignore_ascii_case("Slave_Pos")
        && channel.heartbeat_period.parse::<f64>().is_ok_and(|s| (s - upstream.heartbeat_ms as f64 / 1000.0).abs() < 0.001)
        && channel.tls == tls_options(config, upstream)
        && [true, false].iter().any(|acks| channel.user == receiver_account(config.member, *acks))
        && config.replication_password.is_on_receiver()
}

/// Returns `MASTER_SSL`, `MASTER_SSL_CA` and `MASTER_SSL_VERIFY_SERVER_CERT`. TLS is always requested from a member: after a
/// downgrade, its accounts may require TLS although its older agent does not report that. This is safe, because a receiver that
/// does not verify falls back to plaintext. An external source may offer only obsolete TLS, so there TLS is requested only if
/// known to work. Verification also needs the source's address in its certificate. If the agent relays the connection, the
/// receiver verifies the agent.
fn tls_options(config: &Config, upstream: &Upstream) -> (bool, String, bool) {
    let trust = config.wire.trust(upstream.member);
    let verified_by = |member| (true, crate::replication_tls::anchors_path(&config.data_dir, member).display().to_string(), true);
    match trust {
        trust if trust.needs_tunnel() => verified_by(config.member),
        Trust { matches_host: true, .. } => verified_by(upstream.member),
        _ => (trust.tls || !upstream.member.is_source(), String::new(), false),
    }
}

/// Whether the primary has all local transactions. Transactions that the primary wrote after its position was read are no
/// divergence. If the primary has lost any of those, it refuses the receiver (error 1236).
fn primary_contains_local(state: &ServerState, upstream: &Upstream) -> Result<bool, EngineError> {
    // Skip the check for an external source, whose server ID is unknown here. The histories were compared earlier, and this
    // replica may have advanced since.
    if upstream.member.is_source() {
        return Ok(true);
    }
    let Some(Position::Mariadb(primary)) = &upstream.primary_position else { return Ok(true) };
    let executed = state.executed()?;
    let mut primary = primary.clone();
    let origin = u32::try_from(upstream.member.0).unwrap_or(u32::MAX);
    primary.insert(0, origin, u64::MAX);
    Ok(primary.contains(&executed))
}

/// Detects that this member lacks writes from its own time as primary, after an old disk was restored or a clone predates them.
/// Returns the last sequence number that this member wrote, according to the primary, and the last that its data contain. The
/// receiver drops events with its own server ID, and MariaDB does not allow changing that with `log_slave_updates`, so
/// replication would silently skip them.
fn lacks_own_writes(
    state: &ServerState,
    member: MemberId,
    primary: Option<&Position>,
) -> Result<Option<(u64, u64)>, EngineError> {
    let Some(Position::Mariadb(primary)) = primary else { return Ok(None) };
    let newest = sequence_per_domain(&state.newest_gtids()?).get(&0).copied().unwrap_or(0);
    let written = primary.newest_of(0, u32::try_from(member.0).unwrap_or(u32::MAX));
    Ok((written > newest).then_some((written, newest)))
}

async fn restart_receiver(sql: &mut Session, call: &Call, upstream: &Upstream) -> Result<(), EngineError> {
    let acks = u8::from(upstream.acknowledges);
    sql.run(call, &format!("STOP SLAVE IO_THREAD; SET GLOBAL rpl_semi_sync_slave_enabled={acks}; START SLAVE IO_THREAD")).await?;
    await_receiver(sql, call, upstream).await
}

/// Drains the relay logs, points the channel at `upstream` and starts it.
async fn change_source(
    sql: &mut Session,
    call: &Call,
    config: &Config,
    upstream: &Upstream,
    state: &mut ServerState,
) -> Result<(), EngineError> {
    if let Some(channel) = state.channel.clone() {
        if !channel.receiver_stopped() {
            sql.run(call, "STOP SLAVE IO_THREAD").await?;
        }
        if !channel.applying && !state.is_drained()? {
            // Report a timeout as a refusal: the next `follow` call continues the replay.
            upstream.unless_superseded(relay::replay(sql, call)).await.map_err(|error| match error.fault {
                Fault::Timeout => call.error(Fault::Refused, error.detail),
                _ => error,
            })?;
        }
        *state = upstream.unless_superseded(drain(sql, call, call.remaining())).await.map_err(|error| {
            tracing::warn!(%error, "the channel stays as it is: its relay logs are not applied");
            match error.fault {
                Fault::Refused if channel.diverged() => call.error(Fault::Diverged, error.detail),
                // Report a refusal, as waiting changed nothing. A timeout would count as an unknown outcome, for which the agent
                // kills the server.
                Fault::Timeout => call.error(Fault::Refused, error.detail),
                _ => error,
            }
        })?;
    }
    if state.waits_for_acks && state.waiting_commits > 0 {
        return Err(call.error(Fault::Refused, "commits are waiting for replicas: starting replication would release them"));
    }
    if state.is_fresh_clone() && upstream.member.is_source() && upstream.primary_position.is_none() {
        return Err(call.error(Fault::Refused, "the source server's GTID history is not known yet"));
    }
    let set_gtids = match &upstream.primary_position {
        Some(Position::Mariadb(primary)) if state.is_fresh_clone() => {
            format!("SET GLOBAL gtid_binlog_state={}; ", literal(&gtid_state_for_clone(&primary.to_string(), &state.slave_pos)))
        }
        _ => String::new(),
    };
    // A former primary's own writes are only in its binlog, so `MASTER_DEMOTE_TO_SLAVE` adds them to `gtid_slave_pos`.
    let demoted = if has_reached(&state.slave_pos, &state.binlog_pos) { "" } else { ", MASTER_DEMOTE_TO_SLAVE=1" };
    let (ssl, ca, verify) = tls_options(config, upstream);
    // Sync `master.info` and `relay-log.info` to disk during this CHANGE MASTER. Otherwise a power loss could leave them empty,
    // and the server would not find relay logs with acknowledged transactions.
    let batch = format!(
        "STOP SLAVE; {set_gtids}{PARALLEL_APPLY}; SET GLOBAL rpl_semi_sync_master_enabled=OFF; SET GLOBAL rpl_semi_sync_slave_enabled={acks}; \
         SET GLOBAL sync_master_info=1; SET GLOBAL sync_relay_log_info=1; \
         CHANGE MASTER TO MASTER_HOST={host}, MASTER_PORT={port}, MASTER_USER={user}, MASTER_PASSWORD={password}, \
         MASTER_SSL={ssl}, MASTER_SSL_CA={ca}, MASTER_SSL_VERIFY_SERVER_CERT={verify}, \
         MASTER_CONNECT_RETRY=1, MASTER_HEARTBEAT_PERIOD={heartbeat:.3}, MASTER_USE_GTID=slave_pos{demoted}; \
         SET GLOBAL sync_master_info=DEFAULT; SET GLOBAL sync_relay_log_info=DEFAULT; START SLAVE",
        acks = u8::from(upstream.acknowledges),
        host = literal(&upstream.host),
        port = upstream.port,
        user = literal(&receiver_account(config.member, upstream.acknowledges)),
        password = literal(config.replication_password.reveal()),
        ssl = u8::from(ssl),
        ca = literal(&ca),
        verify = u8::from(verify),
        heartbeat = upstream.heartbeat_ms as f64 / 1000.0,
    );
    sql.run_with_secret(call, &batch).await?;
    config.replication_password.mark_on_receiver();
    await_receiver(sql, call, upstream).await
}

/// The GTID state of a clone without a binlog. The clone was taken at `copied` (newest GTID per domain), which is in the
/// primary's history. In strict mode all server IDs share one sequence, so each GTID of `primary` that is not above `copied` is
/// in the clone. The remaining GTIDs arrive by replication.
fn gtid_state_for_clone(primary: &str, copied: &str) -> String {
    let cloned = sequence_per_domain(copied);
    let contained = primary.split(',').map(str::trim).filter(|gtid| {
        sequence_per_domain(gtid).iter().all(|(domain, number)| cloned.get(domain).is_some_and(|newest| number <= newest))
    });
    let mut gtids: Vec<&str> = copied.split(',').map(str::trim).collect();
    let mut origins: Vec<&str> = gtids.iter().filter_map(|gtid| gtid.rsplit_once('-').map(|(origin, _)| origin)).collect();
    for gtid in contained {
        if let Some((origin, _)) = gtid.rsplit_once('-')
            && !origins.contains(&origin)
        {
            origins.push(origin);
            gtids.push(gtid);
        }
    }
    // The server takes a domain's last entry for its newest, and refuses a replica that asks to start at another one.
    gtids.sort_by_key(|gtid| sequence_per_domain(gtid));
    gtids.join(",")
}

/// Polls the starting receiver briefly. A source that lacks this position refuses at once. A source that is not up yet is retried
/// without the server's one-second pause.
async fn await_receiver(sql: &mut Session, call: &Call, upstream: &Upstream) -> Result<(), EngineError> {
    let window = call.within(START_TIMEOUT.min(call.remaining() / 2));
    let mut started = tokio::time::Instant::now();
    loop {
        let state = ServerState::read(sql, call).await?;
        let Some(channel) = state.channel else { return Err(call.error(Fault::Server, "the channel is gone")) };
        if channel.diverged() {
            return Err(call.error(Fault::Diverged, channel.error()));
        }
        // The binlog name is set only once the source has accepted our position.
        if channel.connected() && !channel.source_log.is_empty() {
            return Ok(());
        }
        if window.remaining().is_zero() || upstream.superseded.is_cancelled() {
            tracing::info!(upstream = %upstream.member, error = channel.error(), "the receiver is not streaming yet");
            return Ok(());
        }
        // Restart the receiver only while the applier runs, or the relay logs would be discarded.
        if channel.receiver_errno != 0 && channel.applying && started.elapsed() > RETRY_DELAY {
            sql.run(call, "STOP SLAVE IO_THREAD; START SLAVE IO_THREAD").await?;
            started = tokio::time::Instant::now();
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clone_that_lacks_the_members_own_writes_is_detected() {
        let copy = ServerState { slave_pos: "0-1-17187".to_owned(), ..ServerState::default() };
        let primary = Position::Mariadb("0-1-17634,0-2-12162".parse().expect("GTIDs"));
        let lacks = |member| lacks_own_writes(&copy, MemberId(member), Some(&primary)).expect("GTIDs");
        assert_eq!(lacks(1), Some((17634, 17187)));
        assert_eq!((lacks(2), lacks(3)), (None, None), "other servers' writes arrive by replication");
    }

    #[test]
    fn clone_gtid_state_includes_servers_whose_last_write_precedes_the_clone() {
        assert_eq!(gtid_state_for_clone("0-1-7,0-2-9,0-3-20", "0-2-9"), "0-1-7,0-2-9");
        assert_eq!(
            gtid_state_for_clone("0-1-12,0-2-9", "0-2-9"),
            "0-2-9",
            "server 1 is omitted: its later writes arrive by replication"
        );
        assert_eq!(gtid_state_for_clone("0-2-15", "0-2-9"), "0-2-9");
    }
}
