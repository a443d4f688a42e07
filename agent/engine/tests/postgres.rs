//! PostgreSQL 17, real servers: three members, crashes, switchovers, the sync set.

#![allow(clippy::disallowed_methods)]

#[path = "postgres/archived.rs"]
mod archived;
#[path = "postgres/captured.rs"]
mod captured;
#[path = "postgres/cluster.rs"]
mod cluster;
#[path = "postgres/compared.rs"]
mod compared;
#[path = "postgres/everyday.rs"]
mod everyday;
#[path = "postgres/kept_log.rs"]
mod kept_log;
#[path = "postgres/overflowed.rs"]
mod overflowed;
#[path = "postgres/owned.rs"]
mod owned;
#[path = "postgres/patient.rs"]
mod patient;
#[path = "postgres/people.rs"]
mod people;
#[path = "postgres/renewed.rs"]
mod renewed;
#[path = "postgres/replayed.rs"]
mod replayed;
#[path = "postgres/report.rs"]
mod report;
#[path = "postgres/rewound.rs"]
mod rewound;
#[path = "postgres/ruled.rs"]
mod ruled;
#[path = "postgres/scripts.rs"]
mod scripts;
#[path = "postgres/slow_reader.rs"]
mod slow_reader;
#[path = "postgres/spaced.rs"]
mod spaced;
#[path = "support/machine.rs"]
mod support;
#[path = "postgres/torn.rs"]
mod torn;
#[path = "postgres/unwaited.rs"]
mod unwaited;
#[path = "postgres/wired.rs"]
mod wired;

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use cluster::{Cluster, Member, Writers, app, bulk_write, config, count};
use regent_core::MemberId;
use regent_engine::{Config, Demoted, Engine, Fault, Postgres, Secret, SyncRule};
use sqlx::Connection as _;
use support::wait::{LONG, until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_acknowledged_is_lost_when_the_primary_is_killed_under_writes() {
    let mut cluster = Cluster::new("pg-kill", 3).await;
    let writers = Writers::new(cluster.members[0].port, 6);
    let mut followed = 0;
    for round in 0..4 {
        let old = cluster.primary;
        let bulk = tokio::spawn(bulk_write(cluster.members[old].port));
        writers.progress(300, "before the kill").await;
        cluster.members[old].kill_tree();
        bulk.await.expect("the bulk writer");
        let ms = cluster.fail_over().await;
        writers.port.store(u64::from(cluster.members[cluster.primary].port), Ordering::Relaxed);
        writers.progress(100, "after the failover").await;
        followed += u32::from(cluster.rejoin(old).await);
        cluster.all_attached(0).await;
        println!("round {round}: writable after {ms:.0} ms, {} writes acknowledged so far", writers.count());
    }
    let acknowledged = writers.verify().await;
    println!("{acknowledged} acknowledged writes, none lost; {followed} of 4 former primaries could follow");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_database_and_its_copy_have_the_room_for_wal_that_the_manual_names() {
    let cluster = Cluster::new("pg-wal-room", 2).await;
    for member in &cluster.members {
        let sql = "SELECT current_setting('min_wal_size') || ' ' || current_setting('max_wal_size')";
        let sizes: String = sqlx::query_scalar(sql).fetch_one(&mut cluster::superuser(member.port).await).await.expect("ask");
        assert_eq!(sizes, "80MB 1GB");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn twenty_promotions_in_a_row_show_no_stall() {
    let mut cluster = Cluster::new("pg-promote", 2).await;
    let mut times = Vec::new();
    for _ in 0..20 {
        let old = cluster.primary;
        let new = 1 - old;
        cluster.members[old].kill_tree();
        let begun = Instant::now();
        let member = &cluster.members[new];
        // At once after the death of the primary, frozen first as every caller does: the instants at which a single promote
        // is missed.
        member.engine.freeze(&member.host, None, LONG).await.expect("freeze");
        if let Err(error) = member.engine.promote(&SyncRule::none(), LONG).await {
            panic!("promote: {error}; the server's log ends with:\n{}", member.host.log_tail());
        }
        times.push(begun.elapsed().as_secs_f64() * 1000.0);
        cluster.primary = new;
        // Nothing was written: the former primary holds nothing but what the new one has, or is copied.
        cluster.rejoin(old).await;
        cluster.all_attached(0).await;
    }
    times.sort_by(f64::total_cmp);
    println!("promotions: p50 {:.0} ms, max {:.0} ms", times[10], times[19]);
    // A missed promotion costs five seconds more than its own time; a disk that stands still once is no missed promotion.
    assert!(times[18] < 5000.0, "{times:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_switchover_ends_at_the_final_position_and_the_old_primary_follows() {
    let mut cluster = Cluster::new("pg-switch", 3).await;
    let writers = Writers::new(cluster.members[0].port, 4);
    for round in 0..2 {
        writers.progress(200, "before the switchover").await;
        let (old, new) = (cluster.primary, cluster.others()[0]);
        let begun = Instant::now();
        cluster.members[old].engine.prepare_stop(LONG).await.expect("checkpoint");
        let gap = Instant::now();
        assert_eq!(cluster.members[old].engine.demote(LONG).await, Ok(Demoted::StopIt));
        cluster.members[old].stop().await;
        let stopped = gap.elapsed();
        let last = cluster.members[old].engine.stopped_position(&cluster.members[old].host).await.expect("read the end");
        let last = last.expect("a clean stop");
        let target = &cluster.members[new];
        let held = target.engine.freeze(&target.host, Some(&last), LONG).await.expect("freeze");
        assert!(held.position.contains(&last), "round {round}: the target holds {} and not {last}", held.position);
        let frozen = gap.elapsed();
        target.engine.promote(&target.rule(1, 3), LONG).await.expect("promote");
        println!("switchover: stopped {stopped:?}, frozen {frozen:?}, writable {:?}, whole {:?}", gap.elapsed(), begun.elapsed());
        cluster.primary = new;
        writers.port.store(u64::from(cluster.members[new].port), Ordering::Relaxed);
        let third = cluster.others().into_iter().find(|index| *index != old).expect("a third");
        cluster.follow(third, true).await;
        assert!(cluster.rejoin(old).await, "the stopped primary is on the new history");
        cluster.all_attached(0).await;
    }
    println!("{} acknowledged writes, none lost", writers.verify().await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_former_primary_with_writes_beyond_the_fork_has_diverged() {
    let mut cluster = Cluster::new("pg-fork", 2).await;
    // The replica receives no more, the primary goes on alone.
    cluster.members[1].freeze().await;
    cluster.members[0].engine.set_rule(&SyncRule::none(), LONG).await.expect("release");
    let writers = Writers::new(cluster.members[0].port, 2);
    writers.progress(50, "alone").await;
    writers.verify().await;
    cluster.members[0].kill_tree();
    cluster.members[1].engine.promote(&SyncRule::none(), LONG).await.expect("promote");
    cluster.primary = 1;
    cluster.members[0].host.start(&cluster.members[0].engine).await;
    let held = cluster.members[0].freeze().await;
    let theirs = cluster.members[1].engine.status(LONG).await.expect("status").position;
    assert!(!theirs.contains(&held.position), "{theirs} does not contain {}", held.position);
    let mut upstream = cluster.upstream(true);
    upstream.primary_position = Some(theirs);
    let refused = cluster.members[0].engine.follow(&upstream, LONG).await.expect_err("diverged");
    assert_eq!(refused.fault, Fault::Diverged, "{refused}");
    // Without knowledge of the primary it is found out by asking, once it does not stream.
    cluster.follow(0, true).await;
    let begun = Instant::now();
    let error = until("what the source says", async || {
        let receiver = cluster.members[0].engine.status(LONG).await.expect("status").receiver.expect("a receiver");
        if receiver.diverged { Ok(receiver.error) } else { Err(format!("{receiver:?}\n{}", cluster.logs())) }
    })
    .await;
    println!("found out after {:?}: {error}", begun.elapsed());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_sync_set_is_degraded_restored_and_narrowed() {
    let mut cluster = Cluster::new("pg-sync", 3).await;
    let writers = Writers::new(cluster.members[0].port, 3);
    writers.progress(50, "in sync").await;
    let primary = &cluster.members[0];
    let floor = primary.engine.confirm_rule(LONG).await.expect("the rule is in force");
    assert!(primary.engine.status(LONG).await.expect("status").position.contains(&floor));
    // Nobody acknowledges: commits wait, until they are released.
    cluster.follow(1, false).await;
    cluster.follow(2, false).await;
    until("commits that wait", async || match primary.engine.status(LONG).await.expect("a look is not held up") {
        status if status.waiting_commits >= 3 => Ok(()),
        status => Err(format!("{status:?}")),
    })
    .await;
    // The last acknowledgements of the former receivers may be under way still.
    until("no acknowledgement by an asynchronous member", async || {
        let before = writers.count();
        tokio::time::sleep(Duration::from_millis(300)).await;
        if writers.count() == before { Ok(()) } else { Err(format!("{before}, {} writes", writers.count())) }
    })
    .await;
    primary.engine.probe_write(LONG).await.expect("a local write does not wait");
    let refused = primary.engine.confirm_rule(Duration::from_millis(300)).await.expect_err("nobody acknowledges");
    assert_eq!(refused.fault, Fault::Timeout, "{refused}");
    primary.engine.set_rule(&SyncRule::none(), LONG).await.expect("release");
    writers.progress(50, "degraded").await;
    assert!(primary.engine.attached(LONG).await.expect("attached").iter().all(|replica| !replica.acknowledges));
    // Back: receivers on, rule on, proof, floor.
    cluster.follow(1, true).await;
    cluster.follow(2, true).await;
    cluster.all_attached(0).await;
    primary.engine.set_rule(&primary.rule(2, 3), LONG).await.expect("set the rule");
    let floor = primary.engine.confirm_rule(LONG).await.expect("the rule is in force");
    for index in [1, 2] {
        let held = cluster.members[index].engine.status(LONG).await.expect("status").position;
        assert!(held.contains(&floor), "k = 2: both hold the floor {floor}, not {held}");
    }
    // One is excluded: it cannot come back by itself.
    primary.engine.set_rule(&primary.rule(1, 3), LONG).await.expect("set the rule");
    let mut rewind = wired::plain(primary.port).await.expect("a session as pg_rewind has one");
    primary.engine.exclude(MemberId(2), LONG).await.expect("exclude");
    sqlx::raw_sql("SELECT 1").execute(&mut rewind).await.expect("what cannot acknowledge goes on");
    drop(rewind);
    tokio::time::sleep(Duration::from_millis(500)).await;
    let attached = primary.engine.attached(LONG).await.expect("attached");
    assert!(attached.iter().all(|replica| replica.member != MemberId(2)), "{attached:?}");
    writers.progress(50, "with one replica").await;
    primary.engine.include(MemberId(2), LONG).await.expect("include");
    primary.engine.include(MemberId(9), LONG).await.expect("include a newcomer");
    cluster.all_attached(0).await;
    // The floor is on the history of whoever is promoted.
    let floor = cluster.members[0].engine.confirm_rule(LONG).await.expect("the rule is in force");
    cluster.members[0].kill_tree();
    cluster.fail_over().await;
    let position = cluster.members[cluster.primary].engine.status(LONG).await.expect("status").position;
    assert!(position.contains(&floor), "{position} lacks the floor {floor}");
    writers.port.store(u64::from(cluster.members[cluster.primary].port), Ordering::Relaxed);
    println!("{} acknowledged writes, none lost", writers.verify().await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_frozen_replica_receives_nothing_after_a_restart() {
    let cluster = Cluster::new("pg-frozen", 2).await;
    let (primary, replica) = (&cluster.members[0], &cluster.members[1]);
    let frozen = replica.freeze().await.position;
    assert_eq!(replica.freeze().await.position, frozen, "freezing is safe to repeat");
    primary.engine.set_rule(&SyncRule::none(), LONG).await.expect("release");
    let writers = Writers::new(primary.port, 2);
    writers.progress(50, "without the replica").await;
    replica.kill_tree();
    replica.host.start(&replica.engine).await;
    tokio::time::sleep(Duration::from_millis(500)).await;
    let again = replica.freeze().await.position;
    assert_eq!(again, frozen, "nothing was received, and nothing that was held is missing");
    let status = replica.engine.status(LONG).await.expect("status");
    assert!(!status.writable && !status.open && status.receiver.is_none(), "{status:?}");
    assert!(app(replica.port).await.is_err(), "a started server is closed to clients");
    replica.engine.admit_clients(true, LONG).await.expect("open");
    let reader = app(replica.port).await.expect("an admitted client");
    replica.engine.admit_clients(false, LONG).await.expect("close");
    assert!(app(replica.port).await.is_err(), "closed again");
    drop(reader);
    cluster.follow(1, true).await;
    cluster.all_attached(0).await;
    // The former primary, restarted in place: replays, stays closed, is promoted to a new timeline.
    let before = count(primary.port).await;
    writers.verify().await;
    primary.kill_tree();
    primary.host.start(&primary.engine).await;
    let held = primary.freeze().await.position;
    assert!(app(primary.port).await.is_err(), "closed until it is appointed");
    let begun = Instant::now();
    primary.engine.promote(&primary.rule(1, 2), LONG).await.expect("promote in place");
    println!("restart in place: promoted in {:?}", begun.elapsed());
    let after = primary.engine.status(LONG).await.expect("status");
    assert!(after.writable && after.open && after.position.contains(&held), "{after:?}");
    assert!(count(primary.port).await >= before);
    primary.engine.promote(&primary.rule(1, 2), LONG).await.expect("promoting again changes nothing");
    cluster.all_attached(0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn faults_are_told_apart() {
    let cluster = Cluster::new("pg-faults", 1).await;
    let primary = &cluster.members[0];
    primary.engine.probe_connect(LONG).await.expect("a connection");
    primary.engine.probe_write(LONG).await.expect("a write");
    let fence = primary.engine.soft_fence(LONG).await.expect_err("no fence in place");
    assert_eq!(fence.fault, Fault::Refused);
    // Clients take all the slots that they may have; ours are reserved.
    let mut clients = Vec::new();
    loop {
        match app(primary.port).await {
            Ok(client) => clients.push(client),
            Err(sqlx::Error::Database(error)) if error.code().as_deref() == Some("53300") => break,
            Err(error) => panic!("after {} connections: {error}", clients.len()),
        }
        assert!(clients.len() < 200, "no limit");
    }
    primary.engine.status(LONG).await.expect("a look with all client slots taken");
    primary.engine.probe_connect(LONG).await.expect("a reserved slot");
    primary.engine.probe_write(LONG).await.expect("a write with all client slots taken");
    for client in clients {
        let _ = client.close().await;
    }
    let mut wrong = config(&primary.host, primary.id, primary.port);
    wrong.admin_password = Secret::new("wrong");
    let denied = Postgres::new(wrong).expect("a configuration").status(LONG).await.expect_err("denied");
    assert_eq!(denied.fault, Fault::Denied, "{denied}");
    primary.host.stand_still();
    assert_eq!(primary.engine.knock(Duration::from_millis(300)).await.expect_err("a hang").fault, Fault::Timeout);
    let hang = primary.engine.probe_connect(Duration::from_millis(300)).await.expect_err("a hang");
    assert_eq!(hang.fault, Fault::Timeout, "{hang}");
    primary.host.go_on();
    primary.engine.probe_connect(LONG).await.expect("it goes on");
    primary.engine.knock(LONG).await.expect("it answers");
    let twice = {
        primary.stop().await;
        primary.engine.initialise(&primary.host, &[MemberId(1)]).await.expect_err("in use")
    };
    assert_eq!(twice.fault, Fault::Refused, "{twice}");
    let gone = primary.engine.status(LONG).await.expect_err("nobody listens");
    assert_eq!(gone.fault, Fault::Unreachable, "{gone}");
}

/// A standby must have at least what its primary had; whoever lowers a setting would find every server down that was restarted.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_whose_settings_were_lowered_starts_with_what_it_needs() {
    let cluster = Cluster::new("pg-lowered", 2).await;
    let replica = &cluster.members[1];
    replica.stop().await;
    let lower = vec![("max_connections".to_owned(), "20".to_owned())];
    let engine = Postgres::new(Config { server_settings: lower, ..config(&replica.host, replica.id, replica.port) });
    let engine = engine.expect("an engine");
    replica.host.launch(&engine).await;
    until("it ends", async || replica.host.pid().map_or(Ok(()), |pid| Err(format!("{pid} runs")))).await;
    engine.heed(&replica.host.log_tail());
    replica.host.start(&engine).await;
}

/// Whoever has the higher settings already became primary: the other one receives, and pauses its replay.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_with_lower_settings_than_its_new_primary_says_so_and_a_restart_helps() {
    let mut cluster = Cluster::new("pg-raised", 2).await;
    let next = &cluster.members[1];
    let higher = vec![("max_connections".to_owned(), "40".to_owned())];
    let engine = Postgres::new(Config { server_settings: higher, ..config(&next.host, next.id, next.port) });
    let engine = engine.expect("an engine");
    next.stop().await;
    next.host.start(&engine).await;
    engine.follow(&cluster.upstream(true), LONG).await.expect("follow");
    cluster.all_attached(0).await;
    cluster.members[0].stop().await;
    engine.freeze(&next.host, None, LONG).await.expect("freeze");
    engine.promote(&SyncRule::none(), LONG).await.expect("promote");
    cluster.primary = 1;

    let replica = &cluster.members[0];
    replica.host.start(&replica.engine).await;
    cluster.follow(0, true).await;
    until("the replica to say why", async || match replica.engine.status(LONG).await.expect("status").receiver {
        Some(receiver) if receiver.connected && receiver.error.contains("max_connections") => Ok(()),
        other => Err(format!("{other:?}")),
    })
    .await;
    replica.stop().await;
    replica.host.launch(&replica.engine).await;
    until("it ends", async || replica.host.pid().map_or(Ok(()), |pid| Err(format!("{pid} runs")))).await;
    replica.engine.heed(&replica.host.log_tail());
    replica.host.start(&replica.engine).await;
    cluster.follow(0, true).await;
    cluster.all_attached(0).await;
    replica.freeze().await;
}

#[tokio::test]
async fn the_released_interface_copies_a_table() {
    let cluster = Cluster::new("pg-released", 2).await;
    let primary = &cluster.members[0];
    let mut client = cluster::app(primary.port).await.expect("connect");
    sqlx::raw_sql("CREATE TABLE one AS SELECT 7 AS id").execute(&mut client).await.expect("a table");
    let table: String = sqlx::query_scalar("SELECT current_database() || '.one'").fetch_one(&mut client).await.expect("its name");
    // The dump moves the table on its source, which here is the target too.
    let clear = async { sqlx::raw_sql("DROP SCHEMA copied CASCADE").execute(&mut client).await.expect("drop") };
    support::released::copy_table(&primary.engine, &primary.host, &table, clear).await;
    assert_eq!(sqlx::query_scalar::<_, i32>("SELECT id FROM copied.one").fetch_one(&mut client).await.expect("read"), 7);
}
