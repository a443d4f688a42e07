//! The commit throttle on MySQL and MariaDB.

use std::time::{Duration, Instant};

use regent_core::EngineKind;

use super::cluster::{Cluster, ServerSpec};
use super::sql::{insert, query_int, run};
use super::wait::TIMEOUT;

const DELAY: Duration = Duration::from_millis(200);

/// Commits are delayed. The user's settings are restored afterwards, including changes made meanwhile. A restarted agent clears a
/// leftover delay.
pub(crate) async fn check(spec: &'static ServerSpec, test: &str) {
    let [count, time] = match spec.kind {
        EngineKind::Mariadb => ["binlog_commit_wait_count", "binlog_commit_wait_usec"],
        _ => ["binlog_group_commit_sync_no_delay_count", "binlog_group_commit_sync_delay"],
    };
    let cluster = Cluster::serving(spec, test, 1).await;
    let settings = async || {
        let mut admin = cluster.admin(0).await;
        let count = query_int(&mut admin, &format!("SELECT @@GLOBAL.{count}")).await;
        (count, query_int(&mut admin, &format!("SELECT @@GLOBAL.{time}")).await)
    };
    let set = async |sql: String| run(&mut cluster.admin(0).await, &format!("SET GLOBAL {sql}")).await.expect("set");
    let delay = async |delay| {
        cluster
            .engine(0)
            .binlog_replication()
            .expect("a binlog engine")
            .delay_commits(delay, TIMEOUT)
            .await
            .expect("delay commits")
    };
    let defaults = settings().await;

    set(format!("{count} = 5, GLOBAL {time} = 700")).await;
    delay(Duration::ZERO).await;
    assert_eq!(settings().await, (5, 700), "settings change only while throttling");
    delay(DELAY).await;
    let (mut client, started) = (cluster.client(0).await, Instant::now());
    insert(&mut client, 1).await.expect("write");
    assert!(started.elapsed() >= DELAY * 3 / 4, "the commit did not wait");
    set(format!("{count} = 6")).await;
    delay(DELAY / 2).await;
    delay(Duration::ZERO).await;
    assert_eq!(settings().await, (6, 700));

    delay(DELAY).await;
    let restarted = (spec.new_engine)(cluster.members[0].config.clone()).expect("an engine");
    restarted
        .binlog_replication()
        .expect("a binlog engine")
        .delay_commits(Duration::ZERO, TIMEOUT)
        .await
        .expect("remove the commit delay");
    assert_eq!(settings().await, defaults);
}
