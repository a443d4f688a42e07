//! Tests of the PostgreSQL 17 engine against real servers: crashes, switchovers and synchronous replication.

mod cdc;
mod client_auth;
mod cluster;
mod consistency;
mod customization;
mod declared;
mod interrupted_follow;
mod managed_settings;
mod partial_restore;
mod password_reset;
mod recovery_conflict;
mod rewind;
mod scripts;
mod slow_reader;
mod slow_volume;
mod subxid_overflow;
mod sync_bypass;
mod tablespaces;
mod tls;
mod torn_timeline;
mod user_accounts;
mod wal_archive;
mod wal_replay;
mod wal_retention;

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use cluster::{Cluster, Member, Writers, bulk_write, config, connect_app, count_rows};
use regent_core::MemberId;
use regent_engine::traits::{Health as _, Lifecycle as _, Replication as _, SyncReplication as _, WalRecovery as _};
use regent_engine::{Config, Demoted, Fault, Postgres, Secret, SyncRule};
use sqlx::Connection as _;

use crate::support;
use crate::support::wait::{TIMEOUT, until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failover_under_load_loses_no_acknowledged_write() {
    let mut cluster = Cluster::new("pg-kill", 3).await;
    let writers = Writers::new(cluster.members[0].port, 6);
    let mut followed = 0;
    for round in 0..4 {
        let old = cluster.primary;
        let bulk = tokio::spawn(bulk_write(cluster.members[old].port));
        writers.wait_for_writes(300, "before the kill").await;
        cluster.members[old].kill_tree();
        bulk.await.expect("the bulk writer");
        let ms = cluster.fail_over().await;
        writers.port.store(u64::from(cluster.members[cluster.primary].port), Ordering::Relaxed);
        writers.wait_for_writes(100, "after the failover").await;
        followed += u32::from(cluster.rejoin(old).await);
        cluster.wait_attached(0).await;
        println!("round {round}: writable after {ms:.0} ms, {} writes acknowledged so far", writers.count());
    }
    let acknowledged = writers.stop_and_verify().await;
    println!("{acknowledged} acknowledged writes, none lost; {followed} of 4 former primaries could follow");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_database_and_its_clone_have_the_documented_wal_sizes() {
    let cluster = Cluster::new("pg-wal-space", 2).await;
    for member in &cluster.members {
        let sql = "SELECT current_setting('min_wal_size') || ' ' || current_setting('max_wal_size')";
        let sizes: String = sqlx::query_scalar(sql).fetch_one(&mut cluster::superuser(member.port).await).await.expect("query");
        assert_eq!(sizes, "80MB 1GB");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn promotion_right_after_a_primary_crash_does_not_stall() {
    let mut cluster = Cluster::new("pg-promote", 2).await;
    let mut times = Vec::new();
    for _ in 0..20 {
        let old = cluster.primary;
        let new = 1 - old;
        cluster.members[old].kill_tree();
        let started = Instant::now();
        let member = &cluster.members[new];
        // Stop the receiver and promote right after the primary dies, as the agent does. That is when PostgreSQL can miss a
        // single promote request.
        member.engine.freeze_receiver(&member.host, None, TIMEOUT).await.expect("stop the receiver");
        if let Err(error) = member.engine.promote(&SyncRule::none(), TIMEOUT).await {
            panic!("promote: {error}; the server's log ends with:\n{}", member.host.log_tail());
        }
        times.push(started.elapsed().as_secs_f64() * 1000.0);
        cluster.primary = new;
        // Nothing was written, so the former primary either follows the new one or is recloned.
        cluster.rejoin(old).await;
        cluster.wait_attached(0).await;
    }
    times.sort_by(f64::total_cmp);
    println!("promotions: p50 {:.0} ms, max {:.0} ms", times[10], times[19]);
    // A missed promote request adds five seconds. The slowest run is ignored, because the disk may stall once.
    assert!(times[18] < 5000.0, "{times:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn switchover_loses_no_write_and_former_primary_follows_without_reclone() {
    let mut cluster = Cluster::new("pg-switch", 3).await;
    let writers = Writers::new(cluster.members[0].port, 4);
    for round in 0..2 {
        writers.wait_for_writes(200, "before the switchover").await;
        let (old, new) = (cluster.primary, cluster.replicas()[0]);
        let started = Instant::now();
        cluster.members[old].engine.prepare_stop(TIMEOUT).await.expect("checkpoint");
        let downtime_start = Instant::now();
        assert_eq!(cluster.members[old].engine.demote(TIMEOUT).await, Ok(Demoted::StopIt));
        cluster.members[old].stop().await;
        let stopped = downtime_start.elapsed();
        let final_position =
            cluster.members[old].engine.stopped_position(&cluster.members[old].host).await.expect("read the final position");
        let final_position = final_position.expect("a clean stop");
        let target = &cluster.members[new];
        let state = target.engine.freeze_receiver(&target.host, Some(&final_position), TIMEOUT).await.expect("stop the receiver");
        assert!(state.position.contains(&final_position), "round {round}: {} lacks {final_position}", state.position);
        let frozen = downtime_start.elapsed();
        target.engine.promote(&target.sync_rule(1, 3), TIMEOUT).await.expect("promote");
        println!(
            "switchover: stopped {stopped:?}, frozen {frozen:?}, writable {:?}, whole {:?}",
            downtime_start.elapsed(),
            started.elapsed()
        );
        cluster.primary = new;
        writers.port.store(u64::from(cluster.members[new].port), Ordering::Relaxed);
        let third = cluster.replicas().into_iter().find(|index| *index != old).expect("a third member");
        cluster.follow(third, true).await;
        assert!(cluster.rejoin(old).await, "the former primary has not diverged");
        cluster.wait_attached(0).await;
    }
    println!("{} acknowledged writes, none lost", writers.stop_and_verify().await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_former_primary_with_writes_beyond_the_fork_has_diverged() {
    let mut cluster = Cluster::new("pg-fork", 2).await;
    // The replica stops receiving, and the primary keeps writing.
    cluster.members[1].freeze_receiver().await;
    cluster.members[0].engine.set_sync_rule(&SyncRule::none(), TIMEOUT).await.expect("switch to async");
    let writers = Writers::new(cluster.members[0].port, 2);
    writers.wait_for_writes(50, "without the replica").await;
    writers.stop_and_verify().await;
    cluster.members[0].kill_tree();
    cluster.members[1].engine.promote(&SyncRule::none(), TIMEOUT).await.expect("promote");
    cluster.primary = 1;
    cluster.members[0].host.start(&cluster.members[0].engine).await;
    let state = cluster.members[0].freeze_receiver().await;
    let promoted = cluster.members[1].engine.status(TIMEOUT).await.expect("status").position;
    assert!(!promoted.contains(&state.position), "{promoted} does not contain {}", state.position);
    let mut upstream = cluster.upstream(true);
    upstream.primary_position = Some(promoted);
    let refused = cluster.members[0].engine.follow(&upstream, TIMEOUT).await.expect_err("diverged");
    assert_eq!(refused.fault, Fault::Diverged, "{refused}");
    // Without the primary's position, the engine detects the divergence by querying the source when streaming fails.
    cluster.follow(0, true).await;
    let started = Instant::now();
    let error = until("the source's error", async || {
        let receiver = cluster.members[0].engine.status(TIMEOUT).await.expect("status").receiver.expect("a receiver");
        if receiver.diverged { Ok(receiver.error) } else { Err(format!("{receiver:?}\n{}", cluster.logs())) }
    })
    .await;
    println!("divergence detected after {:?}: {error}", started.elapsed());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn primary_falls_back_to_async_returns_to_sync_and_excludes_a_replica() {
    let mut cluster = Cluster::new("pg-sync", 3).await;
    let writers = Writers::new(cluster.members[0].port, 3);
    writers.wait_for_writes(50, "in sync").await;
    let primary = &cluster.members[0];
    let min_lsn = primary.engine.confirm_sync_rule(TIMEOUT).await.expect("confirm the sync rule");
    assert!(primary.engine.status(TIMEOUT).await.expect("status").position.contains(&min_lsn));
    // No replica acknowledges, so commits wait until they are released.
    cluster.follow(1, false).await;
    cluster.follow(2, false).await;
    until("commits that wait", async || match primary.engine.status(TIMEOUT).await.expect("status does not block") {
        status if status.waiting_commits >= 3 => Ok(()),
        status => Err(format!("{status:?}")),
    })
    .await;
    // The last acknowledgements of the former receivers may still be in flight.
    until("no acknowledgement by an asynchronous member", async || {
        let before = writers.count();
        tokio::time::sleep(Duration::from_millis(300)).await;
        if writers.count() == before { Ok(()) } else { Err(format!("{before}, {} writes", writers.count())) }
    })
    .await;
    primary.engine.probe_write(TIMEOUT).await.expect("a local write does not wait");
    let refused = primary.engine.confirm_sync_rule(Duration::from_millis(300)).await.expect_err("no replica acknowledges");
    assert_eq!(refused.fault, Fault::Timeout, "{refused}");
    primary.engine.set_sync_rule(&SyncRule::none(), TIMEOUT).await.expect("switch to async");
    writers.wait_for_writes(50, "degraded").await;
    assert!(primary.engine.connected_replicas(TIMEOUT).await.expect("list replicas").iter().all(|replica| !replica.acknowledges));
    // Return to sync mode: enable acknowledgements, set and confirm the sync rule, and check that both replicas have the
    // confirmed LSN.
    cluster.follow(1, true).await;
    cluster.follow(2, true).await;
    cluster.wait_attached(0).await;
    primary.engine.set_sync_rule(&primary.sync_rule(2, 3), TIMEOUT).await.expect("set the sync rule");
    let min_lsn = primary.engine.confirm_sync_rule(TIMEOUT).await.expect("confirm the sync rule");
    for index in [1, 2] {
        let received = cluster.members[index].engine.status(TIMEOUT).await.expect("status").position;
        assert!(received.contains(&min_lsn), "with two acks, both replicas need {min_lsn}, not {received}");
    }
    // An excluded replica cannot reattach by itself.
    primary.engine.set_sync_rule(&primary.sync_rule(1, 3), TIMEOUT).await.expect("set the sync rule");
    let mut rewind = tls::plain_login(primary.port).await.expect("a session like pg_rewind's");
    primary.engine.exclude_replica(MemberId(2), TIMEOUT).await.expect("exclude");
    sqlx::raw_sql("SELECT 1").execute(&mut rewind).await.expect("a session that cannot acknowledge survives");
    drop(rewind);
    tokio::time::sleep(Duration::from_millis(500)).await;
    let attached = primary.engine.connected_replicas(TIMEOUT).await.expect("list replicas");
    assert!(attached.iter().all(|replica| replica.member != MemberId(2)), "{attached:?}");
    writers.wait_for_writes(50, "with one replica").await;
    primary.engine.include_replica(MemberId(2), TIMEOUT).await.expect("include");
    primary.engine.include_replica(MemberId(9), TIMEOUT).await.expect("include a new member");
    cluster.wait_attached(0).await;
    // Whichever replica is promoted must have the LSN at which the sync rule was confirmed.
    let min_lsn = cluster.members[0].engine.confirm_sync_rule(TIMEOUT).await.expect("confirm the sync rule");
    cluster.members[0].kill_tree();
    cluster.fail_over().await;
    let position = cluster.members[cluster.primary].engine.status(TIMEOUT).await.expect("status").position;
    assert!(position.contains(&min_lsn), "{position} lacks the minimum position {min_lsn}");
    writers.port.store(u64::from(cluster.members[cluster.primary].port), Ordering::Relaxed);
    println!("{} acknowledged writes, none lost", writers.stop_and_verify().await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn receiver_stopped_for_failover_stays_stopped_after_a_restart() {
    let cluster = Cluster::new("pg-frozen", 2).await;
    let (primary, replica) = (&cluster.members[0], &cluster.members[1]);
    let frozen = replica.freeze_receiver().await.position;
    assert_eq!(replica.freeze_receiver().await.position, frozen, "freezing is safe to repeat");
    primary.engine.set_sync_rule(&SyncRule::none(), TIMEOUT).await.expect("switch to async");
    let writers = Writers::new(primary.port, 2);
    writers.wait_for_writes(50, "without the replica").await;
    replica.kill_tree();
    replica.host.start(&replica.engine).await;
    tokio::time::sleep(Duration::from_millis(500)).await;
    let again = replica.freeze_receiver().await.position;
    assert_eq!(again, frozen, "the frozen position is unchanged");
    let status = replica.engine.status(TIMEOUT).await.expect("status");
    assert!(!status.writable && !status.open && status.receiver.is_none(), "{status:?}");
    assert!(connect_app(replica.port).await.is_err(), "a restarted server refuses clients");
    replica.engine.admit_clients(true, TIMEOUT).await.expect("admit clients");
    let reader = connect_app(replica.port).await.expect("an admitted client");
    replica.engine.admit_clients(false, TIMEOUT).await.expect("refuse clients");
    assert!(connect_app(replica.port).await.is_err(), "clients are refused again");
    drop(reader);
    cluster.follow(1, true).await;
    cluster.wait_attached(0).await;
    // A restarted primary replays its WAL, stays closed to clients, and can be promoted to a new timeline.
    let before = count_rows(primary.port).await;
    writers.stop_and_verify().await;
    primary.kill_tree();
    primary.host.start(&primary.engine).await;
    let replayed = primary.freeze_receiver().await.position;
    assert!(connect_app(primary.port).await.is_err(), "clients are refused until promotion");
    let started = Instant::now();
    primary.engine.promote(&primary.sync_rule(1, 2), TIMEOUT).await.expect("promote in place");
    println!("restart in place: promoted in {:?}", started.elapsed());
    let after = primary.engine.status(TIMEOUT).await.expect("status");
    assert!(after.writable && after.open && after.position.contains(&replayed), "{after:?}");
    assert!(count_rows(primary.port).await >= before);
    primary.engine.promote(&primary.sync_rule(1, 2), TIMEOUT).await.expect("promoting again changes nothing");
    cluster.wait_attached(0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn server_errors_map_to_the_right_fault_kind() {
    let cluster = Cluster::new("pg-faults", 1).await;
    let primary = &cluster.members[0];
    primary.engine.probe_connect(TIMEOUT).await.expect("a connection");
    primary.engine.probe_write(TIMEOUT).await.expect("a write");
    let fence = primary.engine.soft_fence(TIMEOUT).await.expect_err("soft-fence PostgreSQL, which does not support it");
    assert_eq!(fence.fault, Fault::Refused);
    // Clients take all their connection slots. The agent uses reserved ones.
    let mut clients = Vec::new();
    loop {
        match connect_app(primary.port).await {
            Ok(client) => clients.push(client),
            Err(sqlx::Error::Database(error)) if error.code().as_deref() == Some("53300") => break,
            Err(error) => panic!("after {} connections: {error}", clients.len()),
        }
        assert!(clients.len() < 200, "max_connections was not enforced");
    }
    primary.engine.status(TIMEOUT).await.expect("status with all client slots taken");
    primary.engine.probe_connect(TIMEOUT).await.expect("a reserved slot");
    primary.engine.probe_write(TIMEOUT).await.expect("a write with all client slots taken");
    for client in clients {
        let _ = client.close().await;
    }
    let mut wrong = config(&primary.host, primary.id, primary.port);
    wrong.admin_password = Secret::new("wrong");
    let denied = Postgres::new(wrong).expect("a configuration").status(TIMEOUT).await.expect_err("denied");
    assert_eq!(denied.fault, Fault::Denied, "{denied}");
    primary.host.suspend();
    assert_eq!(primary.engine.probe_liveness(Duration::from_millis(300)).await.expect_err("a hang").fault, Fault::Timeout);
    let hang = primary.engine.probe_connect(Duration::from_millis(300)).await.expect_err("a hang");
    assert_eq!(hang.fault, Fault::Timeout, "{hang}");
    primary.host.resume();
    primary.engine.probe_connect(TIMEOUT).await.expect("the server has resumed");
    primary.engine.probe_liveness(TIMEOUT).await.expect("a liveness probe");
    let twice = {
        primary.stop().await;
        primary.engine.initialise(&primary.host, &[MemberId(1)]).await.expect_err("in use")
    };
    assert_eq!(twice.fault, Fault::Refused, "{twice}");
    let gone = primary.engine.status(TIMEOUT).await.expect_err("a closed port");
    assert_eq!(gone.fault, Fault::Unreachable, "{gone}");
}

/// A standby needs limits such as `max_connections` at least as high as its primary had. The engine raises them after a failed
/// start. Otherwise no server could restart once the user has lowered a limit.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_with_too_low_max_connections_restarts_with_the_required_value() {
    let cluster = Cluster::new("pg-lowered", 2).await;
    let replica = &cluster.members[1];
    replica.stop().await;
    let lower = vec![("max_connections".to_owned(), "20".to_owned())];
    let engine = Postgres::new(Config { server_settings: lower, ..config(&replica.host, replica.id, replica.port) });
    let engine = engine.expect("an engine");
    replica.host.launch(&engine).await;
    until("the server to exit", async || replica.host.pid().map_or(Ok(()), |pid| Err(format!("{pid} runs")))).await;
    engine.record_start_failure(&replica.host.log_tail());
    replica.host.start(&engine).await;
}

/// The member with the higher `max_connections` is promoted. Its replica keeps receiving WAL, but pauses replay.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_with_lower_settings_than_its_primary_reports_it_and_recovers_on_restart() {
    let mut cluster = Cluster::new("pg-raised", 2).await;
    let next = &cluster.members[1];
    let higher = vec![("max_connections".to_owned(), "40".to_owned())];
    let engine = Postgres::new(Config { server_settings: higher, ..config(&next.host, next.id, next.port) });
    let engine = engine.expect("an engine");
    next.stop().await;
    next.host.start(&engine).await;
    engine.follow(&cluster.upstream(true), TIMEOUT).await.expect("follow");
    cluster.wait_attached(0).await;
    cluster.members[0].stop().await;
    engine.freeze_receiver(&next.host, None, TIMEOUT).await.expect("stop the receiver");
    engine.promote(&SyncRule::none(), TIMEOUT).await.expect("promote");
    cluster.primary = 1;

    let replica = &cluster.members[0];
    replica.host.start(&replica.engine).await;
    cluster.follow(0, true).await;
    until("the replica to report the cause", async || match replica.engine.status(TIMEOUT).await.expect("status").receiver {
        Some(receiver) if receiver.connected && receiver.error.contains("max_connections") => Ok(()),
        other => Err(format!("{other:?}")),
    })
    .await;
    replica.stop().await;
    replica.host.launch(&replica.engine).await;
    until("the server to exit", async || replica.host.pid().map_or(Ok(()), |pid| Err(format!("{pid} runs")))).await;
    replica.engine.record_start_failure(&replica.host.log_tail());
    replica.host.start(&replica.engine).await;
    cluster.follow(0, true).await;
    cluster.wait_attached(0).await;
    replica.freeze_receiver().await;
}

#[tokio::test]
async fn deprecated_partial_restore_api_still_copies_a_table() {
    let cluster = Cluster::new("pg-released", 2).await;
    let primary = &cluster.members[0];
    let mut client = cluster::connect_app(primary.port).await.expect("connect");
    sqlx::raw_sql("CREATE TABLE one AS SELECT 7 AS id").execute(&mut client).await.expect("a table");
    let table: String = sqlx::query_scalar("SELECT current_database() || '.one'").fetch_one(&mut client).await.expect("its name");
    // The dump moves the table into the schema `copied` on the source. Here that server is also the target, so drop the schema
    // before the load.
    let clear = async { sqlx::raw_sql("DROP SCHEMA copied CASCADE").execute(&mut client).await.expect("drop") };
    support::released::copy_table(&primary.engine, &primary.host, &table, clear).await;
    assert_eq!(sqlx::query_scalar::<_, i32>("SELECT id FROM copied.one").fetch_one(&mut client).await.expect("read"), 7);
}
