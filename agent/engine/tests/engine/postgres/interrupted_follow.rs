//! An agent that ends while it repoints a replica.

use rustix::process::{Pid, Signal, kill_process};

use super::Cluster;
use super::cluster::superuser;
use crate::support::wait::until;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn interrupted_follow_does_not_leave_replay_paused() {
    let cluster = Cluster::new("pg-interrupted", 2).await;
    let mut admin = superuser(cluster.members[1].port).await;
    let startup = "SELECT pid FROM pg_stat_activity WHERE backend_type = 'startup'";
    let startup =
        Pid::from_raw(sqlx::query_scalar(startup).fetch_one(&mut admin).await.expect("find the startup process")).expect("a PID");
    let mut has_state = async |wanted: &str| {
        let state: String =
            sqlx::query_scalar("SELECT pg_get_wal_replay_pause_state()").fetch_one(&mut admin).await.expect("poll");
        if state == wanted { Ok(()) } else { Err(state) }
    };
    kill_process(startup, Signal::STOP).expect("stop the startup process");
    tokio::select! {
        () = cluster.follow(1, false) => panic!("a stopped process cannot have loaded the settings"),
        () = until("the agent's pause", async || has_state("pause requested").await) => {}
    }
    kill_process(startup, Signal::CONT).expect("continue the startup process");
    until("replay to resume", async || has_state("not paused").await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn late_statement_of_a_dead_agent_does_not_undo_a_freeze() {
    let cluster = Cluster::new("pg-late-start", 2).await;
    let (mut earlier, mut admin) = (superuser(cluster.members[1].port).await, superuser(cluster.members[1].port).await);
    let source = "SELECT sourcefile FROM pg_settings WHERE name = 'primary_conninfo'";
    let file: String = sqlx::query_scalar(source).fetch_one(&mut admin).await.expect("find the upstream's file");
    sqlx::raw_sql("SET application_name = 'regent_follow'").execute(&mut earlier).await.expect("begin to follow");
    let write = format!("SELECT pg_sleep(0.5); COPY (SELECT $$primary_conninfo = 'port=1'$$) TO '{file}'");
    let write = async move { sqlx::raw_sql(sqlx::AssertSqlSafe(write)).execute(&mut earlier).await.expect("follow") };
    tokio::join!(write, cluster.members[1].freeze_receiver());
    let text: String = sqlx::query_scalar("SELECT pg_read_file($1)").bind(file).fetch_one(&mut admin).await.expect("read it");
    assert_eq!(text, "");
}
