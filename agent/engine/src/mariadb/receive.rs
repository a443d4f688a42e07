//! Receiving: freeze, follow, and the drain that must come before anything touches a channel.
//!
//! With both of its threads stopped the server throws relay logs away at the next START SLAVE, CHANGE MASTER or RESET SLAVE,
//! acknowledged transactions included. So nothing here stops an applier before it has applied all that was received.

use std::time::Duration;

use regent_core::message::Unfit;
use regent_core::{EngineKind, MemberId, Position};
use tokio::time::Instant;

use super::accounts::receiver_account;
use super::launch::{ALONE, PARALLEL};
use super::state::{Channel, Snapshot, numbers, reached};
use super::write::end_clients;
use super::{relay, stale_connection};
use crate::config::Config;
use crate::error::{EngineError, Fault};
use crate::mysql_family::session::{APPLY, Call, Session, literal, seconds};
use crate::mysql_family::tls;
use crate::replication_tls::Trust;
use crate::types::{Held, Upstream};

/// Kept back of a call's time for the statement that is under way.
const RESERVE: Duration = Duration::from_millis(20);
/// The applier's errors are looked at this often while it drains.
const DRAIN_SLICE: Duration = Duration::from_millis(500);
/// Longest replay on the way of a failover. The next freeze may find it done.
const REPLAY: Duration = Duration::from_millis(300);
/// How often a starting receiver is looked at.
const LOOK: Duration = Duration::from_millis(4);
/// A receiver that found nobody sleeps a whole second (CONNECT_RETRY knows no less): it is started again after this.
const RETRY: Duration = Duration::from_millis(25);
/// A receiver is watched this long; later faults show in the status.
const WATCH: Duration = Duration::from_millis(700);

/// See [`crate::traits::Replication::freeze`].
pub(super) async fn freeze(sql: &mut Session, call: &Call, reach: Option<&Position>) -> Result<Held, EngineError> {
    if let Some(Position::Mariadb(goal)) = reach {
        reach_applied(sql, &call.within(call.left() * 3 / 4), &goal.newest_per_domain()).await?;
    }
    sql.run(call, "STOP SLAVE IO_THREAD").await?;
    let (now, unfit) = match drain(sql, call, APPLY).await {
        Ok(now) => {
            let delayed = now.channel.as_ref().is_some_and(|channel| channel.delay_seconds > 0);
            (now, delayed.then(|| Unfit::For("delayed replication is configured".to_owned())))
        }
        Err(error) if error.fault == Fault::Refused => {
            end_lockers(sql, call).await?;
            let now = carry_on(sql, call).await?;
            let applies = now.channel.as_ref().is_some_and(|channel| channel.applier);
            if !applies && now.is_drained()? {
                (now, None)
            } else if backlog_has_one_origin(&now) {
                (now, Some(if applies { Unfit::Applies } else { Unfit::For(error.detail) }))
            } else {
                // The newest received GTID speaks for the whole backlog only if all of it has one origin.
                return Err(error);
            }
        }
        Err(error) => return Err(error),
    };
    if now.channel.as_ref().is_some_and(|channel| !channel.receiver_stopped()) {
        return Err(call.error(Fault::Server, "the receiver was restarted outside Regent"));
    }
    Ok(Held { position: now.held()?, origin: now.server_id, unfit })
}

/// What stopped the applier (a full disk, a lock) may have passed. The receiver has stopped too, so START SLAVE would discard what
/// was received: it is replayed.
async fn carry_on(sql: &mut Session, call: &Call) -> Result<Snapshot, EngineError> {
    let now = Snapshot::read(sql, call).await?;
    if now.channel.as_ref().is_none_or(|channel| channel.applier || (channel.diverged() && !channel.met_errant())) {
        return Ok(now);
    }
    match relay::replay(sql, &call.within(REPLAY.min(call.left() / 2))).await {
        Ok(()) => Ok(Snapshot::read(sql, call).await?),
        // It holds what it held: nothing is received any more.
        Err(error) => {
            tracing::warn!(%error, "the relay log is not fully applied");
            Ok(now)
        }
    }
}

/// Ends the sessions of clients if their locks keep the applier from going on.
async fn end_lockers(sql: &mut Session, call: &Call) -> Result<(), EngineError> {
    let waits = "SELECT 1 FROM information_schema.processlist WHERE user = 'system user' AND state LIKE 'Waiting for % lock' \
         UNION ALL SELECT 1 FROM information_schema.innodb_lock_waits w \
         JOIN information_schema.innodb_trx t ON t.trx_id = w.blocking_trx_id \
         JOIN information_schema.processlist p ON p.id = t.trx_mysql_thread_id WHERE p.user <> 'system user' LIMIT 1";
    if sql.row(call, waits).await?.is_some() {
        tracing::warn!("Terminating client sessions whose locks block the applier on this replica");
        end_clients(sql, call).await?;
    }
    Ok(())
}

fn backlog_has_one_origin(now: &Snapshot) -> bool {
    let origins =
        |text: &str| text.split(',').map(|gtid| gtid.rsplitn(2, '-').last().unwrap_or("").to_owned()).collect::<Vec<_>>();
    now.channel.as_ref().is_some_and(|channel| origins(&channel.received) == origins(&now.slave_pos))
}

/// Waits until `goal` is applied, or until the call's time is over (no error: the caller compares positions).
async fn reach_applied(sql: &mut Session, call: &Call, goal: &str) -> Result<(), EngineError> {
    loop {
        let now = Snapshot::read(sql, call).await?;
        let ended = now.channel.as_ref().is_none_or(|channel| !channel.applier);
        if reached(&now.newest()?, goal) || ended || call.left() < Duration::from_millis(20) {
            return Ok(());
        }
        wait_applied(sql, call, goal, DRAIN_SLICE).await?;
    }
}

/// One slice of waiting.
async fn wait_applied(sql: &mut Session, call: &Call, goal: &str, at_most: Duration) -> Result<(), EngineError> {
    let slice = seconds(DRAIN_SLICE.min(at_most).min(call.left().saturating_sub(Duration::from_millis(10))));
    Ok(sql.run(call, &format!("SELECT MASTER_GTID_WAIT({}, {slice})", literal(goal))).await?)
}

/// Applies everything that was received completely, if that takes no longer than `patience`. The receiver must be stopped.
///
/// Fails with [`Fault::Refused`] when the applier has stopped with an error, or needs longer.
pub(super) async fn drain(sql: &mut Session, call: &Call, patience: Duration) -> Result<Snapshot, EngineError> {
    let until = Instant::now() + patience.min(call.left().saturating_sub(RESERVE));
    loop {
        let now = Snapshot::read(sql, call).await?;
        if now.is_drained()? {
            return Ok(now);
        }
        let channel = now.channel.clone().unwrap_or_default();
        if !channel.applier {
            let detail =
                format!("{} was received, the applier stopped at {}: {}", channel.received, now.slave_pos, channel.error());
            return Err(call.error(Fault::Refused, detail));
        }
        let left = until.saturating_duration_since(Instant::now());
        if left.is_zero() {
            let detail = format!("{} was received, only {} is applied", channel.received, now.slave_pos);
            return Err(call.error(Fault::Refused, detail));
        }
        wait_applied(sql, call, &channel.received, left).await?;
    }
}

/// See [`crate::traits::Reclone::donates`]. With several appliers a copy may have prepared transactions that no binlog decides (MDEV-36025). The
/// receiver runs on: else what it has received would be discarded.
pub(super) async fn apply_alone(sql: &mut Session, call: &Call, alone: bool) -> Result<(), EngineError> {
    let now = Snapshot::read(sql, call).await?;
    if !now.channel.as_ref().is_some_and(|channel| channel.applier && !channel.receiver_stopped()) {
        return Ok(());
    }
    let threads = if alone { ALONE } else { PARALLEL };
    Ok(sql.run(call, &format!("STOP SLAVE SQL_THREAD; {threads}; START SLAVE SQL_THREAD")).await?)
}

/// See [`crate::traits::Replication::follow`].
pub(super) async fn follow(sql: &mut Session, call: &Call, config: &Config, upstream: &Upstream) -> Result<(), EngineError> {
    config.wire.follows(upstream.member);
    let trust = config.wire.trust(upstream.member);
    if upstream.member.is_outside() && trust.verified && !trust.named && !trust.is_carried() {
        let why = "cannot verify a server of the other site, because its certificate lacks its address: `regentctl list` there \
             names it";
        return Err(call.error(Fault::Refused, why));
    }
    let (primary, upstream) = (upstream, &tls::near(config, EngineKind::Mariadb, upstream, call)?);
    let now = Snapshot::read(sql, call).await?;
    if !now.read_only {
        return Err(call.error(Fault::Refused, "the server is writable: fence it first"));
    }
    if now.sync_relay_log != upstream.sync_relay_log() {
        // At once, also for a receiver that runs.
        sql.run(call, &format!("SET GLOBAL sync_relay_log={}", upstream.sync_relay_log())).await?;
    }
    let heard_from = now.channel.as_ref().filter(|channel| is_same_source(channel, config, upstream));
    if let Some(channel) = heard_from {
        let flag_in_force = now.acks == upstream.acknowledges;
        let receives = channel.connected() && channel.receiver_errno == 0 && flag_in_force;
        if receives && channel.applier {
            return Ok(());
        }
        if receives && !channel.diverged() {
            // Only while the receiver runs: a START SLAVE after both have stopped discards what was received.
            return Ok(sql.run(call, "START SLAVE SQL_THREAD").await?);
        }
        if channel.applier && channel.user == receiver_account(config.member, upstream.acknowledges) {
            tracing::debug!(upstream = %upstream.member, "keeping the channel and restarting only its receiver");
            if channel.receiver_stopped() && upstream.acknowledges {
                stale_connection::end(config, primary, call).await;
            }
            return restart_receiver(sql, call, upstream).await;
        }
    }
    if let Some((written, held)) = lacks_own_writes(&now, config.member, upstream.primary_position.as_ref())? {
        let detail = format!(
            "this server lacks its own write {written} (its newest is {held}), and a server never replicates its own writes"
        );
        return Err(call.error(Fault::Diverged, detail));
    }
    let mut kept = now;
    if heard_of_nothing_else(&kept, upstream)? {
        point_at(sql, call, config, upstream, &mut kept).await
    } else {
        let primary = upstream.primary_position.as_ref().map(ToString::to_string).unwrap_or_default();
        Err(call.error(Fault::Diverged, format!("this server is at {}, the primary at {primary}", kept.executed()?)))
    }
}

fn is_same_source(channel: &Channel, config: &Config, upstream: &Upstream) -> bool {
    channel.host == upstream.host
        && channel.port == upstream.port.to_string()
        && channel.using_gtid.eq_ignore_ascii_case("Slave_Pos")
        && channel.heartbeat.parse::<f64>().is_ok_and(|s| (s - upstream.heartbeat_ms as f64 / 1000.0).abs() < 0.001)
        && channel.tls == tls(config, upstream)
        && [true, false].iter().any(|acks| channel.user == receiver_account(config.member, *acks))
        && config.replication_password.is_given()
}

/// Whether the primary is reached by TLS, the file by which it is verified, and whether it is. A receiver that does not verify goes on
/// without TLS where a server offers none, so it always asks: accounts may demand it that a newer agent has made, before an older one
/// came back that tells nothing of its server. A server outside may speak a TLS that is refused by now: it is asked where that is known to
/// work. To verify, the receiver wants the address in the certificate as well; on its way through the agent it verifies that one.
fn tls(config: &Config, upstream: &Upstream) -> (bool, String, bool) {
    let trust = config.wire.trust(upstream.member);
    let by = |member| (true, crate::replication_tls::anchors_path(&config.data_dir, member).display().to_string(), true);
    match trust {
        trust if trust.is_carried() => by(config.member),
        Trust { named: true, .. } => by(upstream.member),
        _ => (trust.tls || !upstream.member.is_outside(), String::new(), false),
    }
}

/// Whether the primary holds all that we hold. What the primary wrote itself since its position was read is no divergence;
/// should it have lost any of that, it refuses to serve us (error 1236).
fn heard_of_nothing_else(now: &Snapshot, upstream: &Upstream) -> Result<bool, EngineError> {
    // Under which number a server outside writes nobody here knows. It was compared before, while this one may have gone on since.
    if upstream.member.is_outside() {
        return Ok(true);
    }
    let Some(Position::Mariadb(primary)) = &upstream.primary_position else { return Ok(true) };
    let mine = now.executed()?;
    let mut primary = primary.clone();
    let origin = u32::try_from(upstream.member.0).unwrap_or(u32::MAX);
    primary.insert(0, origin, u64::MAX);
    Ok(primary.contains(&mine))
}

/// The newest number that this member wrote as a primary and the newest that it holds, if writes of its own are missing here: an old
/// disk was put back, or a copy is older than they are. Its receiver drops events with its own server id (a setting that MariaDB
/// refuses to change beside `log_slave_updates`), so replication would go on without them and tell nobody.
fn lacks_own_writes(now: &Snapshot, me: MemberId, primary: Option<&Position>) -> Result<Option<(u64, u64)>, EngineError> {
    let Some(Position::Mariadb(primary)) = primary else { return Ok(None) };
    let held = numbers(&now.newest()?).get(&0).copied().unwrap_or(0);
    let written = primary.newest_of(0, u32::try_from(me.0).unwrap_or(u32::MAX));
    Ok((written > held).then_some((written, held)))
}

async fn restart_receiver(sql: &mut Session, call: &Call, upstream: &Upstream) -> Result<(), EngineError> {
    let acks = u8::from(upstream.acknowledges);
    sql.run(call, &format!("STOP SLAVE IO_THREAD; SET GLOBAL rpl_semi_sync_slave_enabled={acks}; START SLAVE IO_THREAD")).await?;
    watch(sql, call, upstream).await
}

/// Drains, repoints, starts.
async fn point_at(
    sql: &mut Session,
    call: &Call,
    config: &Config,
    upstream: &Upstream,
    now: &mut Snapshot,
) -> Result<(), EngineError> {
    if let Some(channel) = now.channel.clone() {
        if !channel.receiver_stopped() {
            sql.run(call, "STOP SLAVE IO_THREAD").await?;
        }
        if !channel.applier && !now.is_drained()? {
            // Too much for this order: the next one goes on.
            relay::replay(sql, call).await.map_err(|error| match error.fault {
                Fault::Timeout => call.error(Fault::Refused, error.detail),
                _ => error,
            })?;
        }
        *now = drain(sql, call, call.left()).await.map_err(|error| {
            tracing::warn!(%error, "the channel stays as it is: its relay logs are not applied");
            match error.fault {
                Fault::Refused if channel.diverged() => call.error(Fault::Diverged, error.detail),
                // The wait changes nothing. A timeout would count as an unknown outcome, for which the agent kills the server.
                Fault::Timeout => call.error(Fault::Refused, error.detail),
                _ => error,
            }
        })?;
    }
    if now.waits && now.waiting > 0 {
        return Err(call.error(Fault::Refused, "commits are waiting for replicas: starting replication would release them"));
    }
    if now.is_fresh_copy() && upstream.member.is_outside() && upstream.primary_position.is_none() {
        return Err(call.error(Fault::Refused, "the source server's GTID history is not known yet"));
    }
    let state = match &upstream.primary_position {
        Some(Position::Mariadb(primary)) if now.is_fresh_copy() => {
            format!("SET GLOBAL gtid_binlog_state={}; ", literal(&state_of_copy(&primary.to_string(), &now.slave_pos)))
        }
        _ => String::new(),
    };
    // Own writes of a former primary are in its binlog only: they must become part of the position that it asks from.
    let demoted = if reached(&now.slave_pos, &now.binlog_pos) { "" } else { ", MASTER_DEMOTE_TO_SLAVE=1" };
    let (ssl, ca, verify) = tls(config, upstream);
    // Synced once, here: after a power loss an empty channel file would hide relay logs whose transactions were acknowledged.
    let batch = format!(
        "STOP SLAVE; {state}{PARALLEL}; SET GLOBAL rpl_semi_sync_master_enabled=OFF; SET GLOBAL rpl_semi_sync_slave_enabled={acks}; \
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
    sql.run(call, &batch).await?;
    config.replication_password.give();
    watch(sql, call, upstream).await
}

/// What a copy without a binlog holds: it was taken at `copied` (newest GTID per domain), and the primary's history contains
/// it. In a strict history the numbers run through all origins, so every origin whose newest number is not above the copy's is
/// wholly in the copy. The others it will receive.
fn state_of_copy(primary: &str, copied: &str) -> String {
    let known = numbers(copied);
    let inside = primary
        .split(',')
        .map(str::trim)
        .filter(|gtid| numbers(gtid).iter().all(|(domain, number)| known.get(domain).is_some_and(|newest| number <= newest)));
    let mut all: Vec<&str> = copied.split(',').map(str::trim).collect();
    let mut origins: Vec<&str> = all.iter().filter_map(|gtid| gtid.rsplit_once('-').map(|(origin, _)| origin)).collect();
    for gtid in inside {
        if let Some((origin, _)) = gtid.rsplit_once('-')
            && !origins.contains(&origin)
        {
            origins.push(origin);
            all.push(gtid);
        }
    }
    all.join(",")
}

/// Watches the starting receiver for a moment: a source that lacks our position says so at once, and a source that is not up
/// yet is tried again without the server's own pause of a second.
async fn watch(sql: &mut Session, call: &Call, upstream: &Upstream) -> Result<(), EngineError> {
    let watched = call.within(WATCH.min(call.left() / 2));
    let mut started = tokio::time::Instant::now();
    loop {
        let now = Snapshot::read(sql, call).await?;
        let Some(channel) = now.channel else { return Err(call.error(Fault::Server, "the channel is gone")) };
        if channel.diverged() {
            return Err(call.error(Fault::Diverged, channel.error()));
        }
        // Only a source that accepted our position names its binlog.
        if channel.connected() && !channel.source_log.is_empty() {
            return Ok(());
        }
        if watched.left().is_zero() || upstream.superseded.is_cancelled() {
            tracing::info!(upstream = %upstream.member, error = channel.error(), "the receiver is not streaming yet");
            return Ok(());
        }
        // With a stopped applier too, this would discard what was received.
        if channel.receiver_errno != 0 && channel.applier && started.elapsed() > RETRY {
            sql.run(call, "STOP SLAVE IO_THREAD; START SLAVE IO_THREAD").await?;
            started = tokio::time::Instant::now();
        }
        tokio::time::sleep(LOOK).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_older_than_the_members_own_writes_does_not_follow_for_it_would_never_receive_them() {
        let copy = Snapshot { slave_pos: "0-1-17187".to_owned(), ..Snapshot::default() };
        let primary = Position::Mariadb("0-1-17634,0-2-12162".parse().expect("GTIDs"));
        let lacks = |me| lacks_own_writes(&copy, MemberId(me), Some(&primary)).expect("GTIDs");
        assert_eq!(lacks(1), Some((17634, 17187)));
        assert_eq!((lacks(2), lacks(3)), (None, None), "the writes of others come by replication");
    }

    #[test]
    fn a_copy_holds_every_origin_that_ended_before_it_was_taken() {
        assert_eq!(state_of_copy("0-1-7,0-2-9,0-3-20", "0-2-9"), "0-2-9,0-1-7");
        assert_eq!(state_of_copy("0-1-12,0-2-9", "0-2-9"), "0-2-9", "0-1-8 may or may not be in it: it will come");
        assert_eq!(state_of_copy("0-2-15", "0-2-9"), "0-2-9");
    }
}
