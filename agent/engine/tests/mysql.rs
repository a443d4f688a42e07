//! MySQL, real servers: every promise of the engine, kept or refused.

#![allow(clippy::disallowed_methods)]

#[path = "mysql/acknowledged.rs"]
mod acknowledged;
#[path = "mysql/copied.rs"]
mod copied;
#[path = "mysql/encrypted.rs"]
mod encrypted;
#[path = "mysql/faults.rs"]
mod faults;
#[path = "mysql/greeted.rs"]
mod greeted;
#[path = "mysql/owned.rs"]
mod owned;
#[path = "mysql/parted.rs"]
mod parted;
#[path = "mysql/patient.rs"]
mod patient;
#[path = "mysql/received.rs"]
mod received;
#[path = "support/machine.rs"]
mod support;

use std::sync::Arc;
use std::time::{Duration, Instant};

use regent_core::EngineKind;
use regent_engine::{Demoted, Mysql, Upstream};
use regent_testkit::assert_in_time;
use sqlx::mysql::MySqlSslMode;
use support::cluster::{Cluster, Recipe, best};
use support::sql::{becomes, ids, insert, number, run};
use support::wait::{LONG, until};

const SECOND: Duration = Duration::from_secs(1);
const REPLICATION: &str = "for-replicas";
/// What a first write must not wait for.
const WAIT: Duration = Duration::from_millis(900);

const MYSQL: Recipe = Recipe {
    kind: EngineKind::Mysql,
    engine: |config| Ok(Arc::new(Mysql::new(config)?)),
    admin_password: r"it's a \ secret",
    replication_password: REPLICATION,
    ssl: MySqlSslMode::Required,
    server_settings: &[("max_connections", "20")],
    compares: false,
};

/// All that a user may bring, and one member with settings that somebody persisted.
const HABITS: Recipe = Recipe { server_settings: &support::habits::SESSIONS, ..MYSQL };

#[tokio::test]
async fn nothing_acknowledged_is_lost_when_the_primary_is_killed_under_writes() {
    let cluster = Cluster::serving(&MYSQL, "mysql-failover", 3).await;
    cluster.semi_sync().await;
    let writers = cluster.writers(0, 4);
    writers.progress(200).await;
    cluster.members[0].host.kill9();
    let acknowledged = writers.ended().await;

    let ((second, freeze2), (third, freeze3)) = tokio::join!(cluster.timed_freeze(1), cluster.timed_freeze(2));
    let (best, other) = if second.position.contains(&third.position) { (1, 2) } else { (2, 1) };
    let best_held = if best == 1 { &second } else { &third };
    assert!(best_held.position.contains(&if best == 1 { third.clone() } else { second.clone() }.position));
    cluster.fit(best).await;

    let begun = Instant::now();
    let upstream = Upstream { primary_position: Some(best_held.position.clone()), ..cluster.upstream(best, true) };
    let rule = cluster.rule(best);
    let follow = async {
        let begun = Instant::now();
        cluster.engine(other).follow(&upstream, LONG).await.expect("follow the new primary");
        begun.elapsed()
    };
    let promote = async {
        let begun = Instant::now();
        cluster.engine(best).promote(&rule, LONG).await.expect("promote");
        begun.elapsed()
    };
    let (promote, follow) = tokio::join!(promote, follow);
    let both = begun.elapsed();
    let mut app = cluster.client(best).await;
    let write = Instant::now();
    insert(&mut app, 1).await.expect("a write on the new primary");
    println!(
        "{} acknowledged; freeze {freeze2:.1?} and {freeze3:.1?}, promote {promote:.1?}, follow {follow:.1?}, both {both:.1?}, \
         the application's connection took until {:.1?}, its first write {:.1?}",
        acknowledged.len(),
        write.duration_since(begun),
        write.elapsed()
    );
    let ids = ids(&mut app).await;
    let lost: Vec<&u64> = acknowledged.iter().filter(|id| !ids.contains(id)).collect();
    assert!(lost.is_empty(), "lost {lost:?}");

    cluster.rejoin(0, best).await;
    let others: Vec<(u64, bool)> = (1..=3).filter(|id| *id != best as u64 + 1).map(|id| (id, true)).collect();
    cluster.attached(best, &others).await;
    cluster.receiver(best, |receiver| receiver.is_none()).await;
}

#[tokio::test]
async fn a_switchover_moves_every_write_and_a_held_lock_makes_it_refuse() {
    let (cluster, refused, write) = support::switchover::there(&MYSQL, "mysql-switchover").await;
    assert!(refused.detail.contains("blocked by"), "{refused}");

    // A busy machine may be late once; a write that waits for the former primary's second is late each time.
    let (mut writes, mut old) = (vec![write], 1);
    while best(&writes) >= WAIT && writes.len() < 4 {
        let new = 1 - old;
        let Demoted::Fenced(position) = cluster.engine(old).demote(LONG).await.expect("demote") else { panic!("not fenced") };
        cluster.freeze(new, Some(&position)).await;
        cluster.engine(new).promote(&cluster.rule(new), LONG).await.expect("promote");
        writes.push(support::switchover::first_write(&cluster, old, new, 10 + writes.len() as u64).await.1);
        old = new;
    }
    assert_in_time!(best(&writes) < WAIT, "first writes waited {writes:?} for the former primary");
}

#[tokio::test]
async fn a_hung_primary_delays_no_freeze() {
    let cluster = Cluster::serving(&MYSQL, "mysql-hung", 3).await;
    cluster.semi_sync().await;
    let begun = Instant::now();
    cluster.members[0].host.stand_still();
    let (_, soon) = cluster.timed_freeze(1).await;
    let receiver = cluster.status(2).await.receiver.expect("a receiver");
    assert!(receiver.connected, "the freeze took {soon:?}: the other receiver has noticed by now: {receiver:?}");
    // After `replica_net_timeout` the receiver tries to connect again, to a port where nobody answers.
    cluster.receiver(2, |receiver| receiver.is_some_and(|receiver| !receiver.connected)).await;
    let noticed = begun.elapsed();
    tokio::time::sleep(Duration::from_millis(1300)).await;
    let begun = Instant::now();
    cluster.freeze(2, None).await;
    println!("freeze while connected {soon:.1?}; noticed after {noticed:.1?}; freeze while connecting {:.1?}", begun.elapsed());
    // The server does not interrupt a thread that is connecting. A failover after the default stall tolerance comes first.
    assert!(noticed > 5 * SECOND, "{noticed:?}");
    cluster.members[0].host.go_on();
}

#[tokio::test]
async fn the_users_scripts_and_superuser_of_the_first_start_are_those_of_the_image() {
    support::scripts::of_mysqls_family(&MYSQL, "mysql-scripts").await;
}

#[tokio::test]
async fn everyday_locks_and_events_are_no_illness_and_outlive_a_change_of_primary() {
    support::everyday::work(&MYSQL, "mysql-everyday").await;
}

#[tokio::test]
async fn tables_that_a_copy_would_lack_cannot_be_made() {
    let cluster = Cluster::serving(&MYSQL, "mysql-engines", 1).await;
    let mut app = cluster.client(0).await;
    for engine in ["MyISAM", "MEMORY", "ARCHIVE"] {
        let sql = format!("CREATE TABLE lost (id INT NOT NULL) ENGINE = {engine}");
        // The default of some modes is to take InnoDB instead, which is as good.
        let made = run(&mut app, &sql).await.is_ok();
        let other = "SELECT COUNT(*) FROM information_schema.tables WHERE table_name = 'lost' AND engine <> 'InnoDB'";
        assert_eq!(number(&mut app, other).await, 0, "{engine}, made: {made}");
        run(&mut app, "DROP TABLE IF EXISTS lost").await.expect("drop");
    }
}

#[tokio::test]
async fn an_old_disk_that_is_put_back_receives_its_servers_own_writes_from_others() {
    let (cluster, followed) = support::everyday::older_disk(&MYSQL, "mysql-old-disk").await;
    followed.expect("follow");
    becomes(&mut cluster.admin(0).await, "SELECT SUM(id) FROM app_db.t", 3).await;
}

#[tokio::test]
async fn an_applier_that_has_stopped_goes_on_and_loses_nothing() {
    support::everyday::stopped_applier(&MYSQL, "mysql-stopped", "STOP REPLICA SQL_THREAD").await;
}

#[tokio::test]
async fn nothing_is_written_after_the_position_of_a_demotion() {
    support::switchover::is_final(&MYSQL, "mysql-final").await;
}

#[tokio::test]
async fn a_replica_gets_in_again_when_clients_have_taken_every_connection() {
    support::places::work(&MYSQL, "mysql-places").await;
}

#[tokio::test]
async fn commits_wait_as_long_as_they_are_told_and_what_people_have_set_counts_afterwards() {
    support::brake::works(&MYSQL, "mysql-brake").await;
}

#[tokio::test]
async fn binary_logs_that_are_in_no_backup_outlive_their_time() {
    support::kept_log::work(&MYSQL, "mysql-kept").await;
}

#[tokio::test]
async fn accounts_are_apart_and_who_has_the_old_password_gets_in_until_its_time_is_over() {
    support::people::work(&MYSQL, "mysql-people").await;
}

#[tokio::test]
async fn servers_whose_passwords_are_lost_take_new_ones_and_serve() {
    support::renewed::work(&MYSQL, "mysql-renewed").await;
}

#[tokio::test]
async fn settings_and_policies_of_the_users_reach_neither_our_sessions_nor_our_accounts() {
    let policy = "INSTALL COMPONENT 'file://component_validate_password'; SET GLOBAL authentication_policy = '*,*,', \
         GLOBAL password_require_current = ON, GLOBAL default_password_lifetime = 1";
    let writes = ["SET GLOBAL super_read_only = OFF", "SET GLOBAL super_read_only = ON"];
    let cluster = support::habits::go_on(&HABITS, "mysql-habits", policy, writes).await;

    // A driver without TLS logs in as it did before the change of primary.
    let config = &cluster.members[0].config;
    let mut login = cluster.members[0].host.program("mysql");
    login.args(["--no-defaults", "--ssl-mode=DISABLED", "-h127.0.0.1", "-uapp", "-papp", "-e", "SELECT 1"]);
    login.arg(format!("-P{}", config.port));
    until("a login without TLS", async || match login.output().expect("run the client") {
        output if output.status.success() => Ok(()),
        output => Err(String::from_utf8_lossy(&output.stderr).into_owned()),
    })
    .await;

    // What people persist counts, unless it is ours.
    let persisted = "SET PERSIST long_query_time = 3; SET PERSIST sync_relay_log = 10000; SET PERSIST_ONLY read_only = OFF; \
         SET PERSIST_ONLY super_read_only = OFF; SET PERSIST_ONLY rpl_semi_sync_source_timeout = 1";
    run(&mut cluster.admin(0).await, persisted).await.expect("persist");
    cluster.members[0].host.kill9();
    cluster.start(0).await;
    let status = cluster.status(0).await;
    assert!(!status.writable && !status.open, "{status:?}");
    let ours = "SELECT @@long_query_time = 3 AND @@sync_relay_log = 1 AND @@rpl_semi_sync_source_timeout = 4294967295";
    assert_eq!(number(&mut cluster.admin(0).await, ours).await, 1);
}

#[tokio::test]
async fn rows_that_differ_from_the_primarys_are_found_and_writes_give_no_false_alarm() {
    support::compared::work(&MYSQL, "mysql-compared", ["SET GLOBAL super_read_only = OFF", "SET GLOBAL super_read_only = ON"])
        .await;
}

#[tokio::test]
async fn rows_are_read_by_nobody_on_the_way_and_who_merely_answers_at_a_primarys_address_learns_nothing() {
    support::wired::know_each_other(&MYSQL, "mysql-wired").await;
}

#[tokio::test]
async fn the_released_interface_copies_a_table() {
    let cluster = Cluster::serving(&MYSQL, "mysql-released", 1).await;
    insert(&mut cluster.client(0).await, 7).await.expect("write");
    support::released::copy_table(cluster.engine(0), &cluster.members[0].host, "app_db.t", async {}).await;
    becomes(&mut cluster.client(0).await, "SELECT COUNT(*) FROM copied.t WHERE id = 7", 1).await;
}
