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
