//! Commits that are made to wait, on servers of MySQL's family.

use std::time::{Duration, Instant};

use regent_core::EngineKind;

use super::cluster::{Cluster, Recipe};
use super::sql::{insert, number, run};
use super::wait::LONG;

const DELAY: Duration = Duration::from_millis(200);

/// They wait; afterwards what people have set counts, also what they set meanwhile; and the next agent finds a delay that was left.
pub(crate) async fn works(recipe: &'static Recipe, test: &str) {
    let [count, time] = match recipe.kind {
        EngineKind::Mariadb => ["binlog_commit_wait_count", "binlog_commit_wait_usec"],
        _ => ["binlog_group_commit_sync_no_delay_count", "binlog_group_commit_sync_delay"],
    };
    let cluster = Cluster::serving(recipe, test, 1).await;
    let both = async || {
        let mut admin = cluster.admin(0).await;
        let count = number(&mut admin, &format!("SELECT @@GLOBAL.{count}")).await;
        (count, number(&mut admin, &format!("SELECT @@GLOBAL.{time}")).await)
    };
    let people = async |what: String| run(&mut cluster.admin(0).await, &format!("SET GLOBAL {what}")).await.expect("set");
    let delay = async |delay| cluster.engine(0).delay_commits(delay, LONG).await.expect("delay commits");
    let usual = both().await;

    people(format!("{count} = 5, GLOBAL {time} = 700")).await;
    delay(Duration::ZERO).await;
    assert_eq!(both().await, (5, 700), "nothing is changed but to brake");
    delay(DELAY).await;
    let (mut client, begun) = (cluster.client(0).await, Instant::now());
    insert(&mut client, 1).await.expect("write");
    assert!(begun.elapsed() >= DELAY * 3 / 4, "the commit did not wait");
    people(format!("{count} = 6")).await;
    delay(DELAY / 2).await;
    delay(Duration::ZERO).await;
    assert_eq!(both().await, (6, 700));

    delay(DELAY).await;
    let next = (recipe.engine)(cluster.members[0].config.clone()).expect("an engine");
    next.delay_commits(Duration::ZERO, LONG).await.expect("end the delay");
    assert_eq!(both().await, usual);
}
