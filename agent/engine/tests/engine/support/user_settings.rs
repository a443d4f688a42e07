//! User settings, policies and accounts that must not affect Regent's own sessions, accounts and servers.

use std::time::Duration;

use regent_core::MemberId;
use regent_engine::{Demoted, SyncRule};

use super::cluster::{Cluster, ServerSpec};
use super::sql::{insert, insert_blocks, run, wait_for};
use super::wait::TIMEOUT;

/// Unusual session defaults for MySQL and MariaDB, which Regent's sessions must ignore.
pub(crate) const SESSION_DEFAULTS: [(&str, &str); 8] = [
    ("autocommit", "0"),
    ("completion_type", "RELEASE"),
    ("transaction_isolation", "SERIALIZABLE"),
    ("sql_mode", "ANSI,NO_BACKSLASH_ESCAPES"),
    ("default_time_zone", "+05:30"),
    ("character_set_server", "latin1"),
    ("lc_messages", "de_DE"),
    ("group_concat_max_len", "8"),
];

/// Runs a switchover and then fails back, under a new password policy and with a member's account missing. `policy` is the SQL
/// that installs the policy. `unlock` and `lock` are the statements that turn a replica's write protection off and on.
pub(crate) async fn check(spec: &'static ServerSpec, test: &str, policy: &str, [unlock, lock]: [&str; 2]) -> Cluster {
    let cluster = Cluster::serving(spec, test, 2).await;
    cluster.enable_semi_sync().await;
    let (first, second) = (cluster.engine(0), cluster.engine(1));
    let mut app = cluster.client(0).await;
    for id in 1..=3 {
        first.probe_write(TIMEOUT).await.expect("a repeated write probe");
        insert(&mut app, id).await.expect("write");
    }
    let routines = "CREATE TRIGGER at_noon BEFORE INSERT ON t FOR EACH ROW SET NEW.at = '2026-01-01 12:00:00'; \
         CREATE FUNCTION one() RETURNS INT DETERMINISTIC RETURN 1";
    run(&mut app, routines).await.expect("create a trigger and a function");

    run(&mut cluster.admin(0).await, &format!("SET sql_log_bin = 0; {policy}")).await.expect("set a password policy");
    first.include_replica(MemberId(7), TIMEOUT).await.expect("include a new member");
    // Drop m1's account on m2, as if m2 had been cloned before m1 joined.
    let sql = format!("{unlock}; SET sql_log_bin = 0; {policy}; DROP USER regent_m1; {lock}");
    run(&mut cluster.admin(1).await, &sql).await.expect("set the policy and drop m1's account on m2");

    let Demoted::Fenced(position) = first.demote(TIMEOUT).await.expect("demote") else { panic!("not fenced") };
    cluster.freeze_receiver(1, Some(&position)).await;
    second.promote(&cluster.sync_rule(1), TIMEOUT).await.expect("promote");
    second.include_replica(MemberId(1), TIMEOUT).await.expect("admit m1");
    cluster.follow(0, 1, true).await.expect("the former primary follows");
    insert(&mut cluster.client(1).await, 10).await.expect("an acknowledged write");
    wait_for(&mut cluster.admin(0).await, "SELECT COUNT(*) FROM app_db.t", 4).await;
    // Fail back after a crash.
    cluster.members[1].host.kill9();
    cluster.wait_promotable(0).await;
    first.promote(&SyncRule::none(), TIMEOUT).await.expect("promote m1");
    cluster.rejoin(1, 0).await;
    insert(&mut cluster.client(0).await, 11).await.expect("write");
    wait_for(&mut cluster.admin(1).await, "SELECT COUNT(*) FROM app_db.t", 5).await;
    cluster
}

/// Privileged accounts and scheduled events can bypass `read_only`. None of their writes is acknowledged during a switchover.
pub(crate) async fn check_read_only_bypass(spec: &'static ServerSpec, test: &str) {
    let cluster = Cluster::serving(spec, test, 2).await;
    cluster.enable_semi_sync().await;
    let mut admin = cluster.admin(0).await;
    let event = "CREATE EVENT app_db.tick ON SCHEDULE EVERY 1 SECOND DO REPLACE INTO app_db.t (id) VALUES (100); \
         CREATE USER almighty IDENTIFIED BY 'almighty'; GRANT ALL ON *.* TO almighty";
    run(&mut admin, event).await.expect("create an event and an account");
    let ticks = "SELECT COUNT(*) FROM app_db.t WHERE id = 100 AND at > NOW() - INTERVAL 3 SECOND";
    wait_for(&mut admin, ticks, 1).await;
    let config = &cluster.members[0].config;
    let connect = async || super::sql::connect(config, spec.ssl, "almighty", "almighty", true).await.expect("connect");
    let mut idle = connect().await;
    run(&mut idle, "BEGIN; INSERT INTO t (id) VALUES (1)").await.expect("a transaction that is open");

    let Demoted::Fenced(position) = cluster.engine(0).demote(TIMEOUT).await.expect("demote") else { panic!("not fenced") };
    // A privileged account is exempt from `init_connect`, so it can still connect after the demotion.
    let mut late = connect().await;
    cluster.engine(0).close_clients(TIMEOUT).await.expect("close sessions");
    run(&mut late, "SELECT 1").await.expect_err("a privileged session outlived the drain");
    let mut busy = connect().await;
    assert!(insert_blocks(&mut busy, 2).await, "a write after the final position was acknowledged");
    tokio::time::sleep(Duration::from_millis(1100)).await;
    assert_eq!(cluster.freeze_receiver(0, None).await.position, position, "an event has run after the final position");
    cluster.freeze_receiver(1, Some(&position)).await;
    cluster.engine(1).promote(&cluster.sync_rule(1), TIMEOUT).await.expect("promote");
    cluster.follow(0, 1, true).await.expect("follow");
    assert!(run(&mut idle, "COMMIT").await.is_err(), "a commit on a former primary was acknowledged");
    // The event now runs on the new primary, and its rows replicate to the former one.
    wait_for(&mut cluster.admin(1).await, ticks, 1).await;
    let written = cluster.position(1).await;
    cluster.wait_position(0, &written).await;
    // After a demotion is rolled back, writes and events resume.
    cluster.engine(1).demote(TIMEOUT).await.expect("demote");
    cluster.engine(1).promote(&cluster.sync_rule(1), TIMEOUT).await.expect("promote again");
    insert(&mut cluster.client(1).await, 3).await.expect("write");
    wait_for(&mut cluster.admin(1).await, ticks, 1).await;
}
