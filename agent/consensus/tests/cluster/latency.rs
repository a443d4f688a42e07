use std::time::{Duration, Instant};

use crate::harness::{Cluster, TIMEOUT, pause_command, rss_kib};

fn print_percentiles(name: &str, mut times: Vec<Duration>) {
    times.sort();
    let at = |share: f64| times[((times.len() - 1) as f64 * share) as usize];
    println!("{name}: p50 {:?}, p99 {:?}, max {:?} of {}", at(0.5), at(0.99), at(1.0), times.len());
}

/// Run it alone: `cargo test -p regent-consensus --test cluster latency -- --ignored --nocapture`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "prints figures; run it alone"]
async fn prints_latency_of_proposals_and_reads() {
    let before = rss_kib();
    let cluster = Cluster::new(3, 3).await;
    cluster.create_cluster_state().await;
    let leader = cluster.leader().await;
    let member = cluster.member(leader);
    let mut times = Vec::new();
    for round in 0..400 {
        let started = Instant::now();
        member.propose(pause_command(round % 2 == 0), TIMEOUT).await.unwrap();
        times.push(started.elapsed());
    }
    print_percentiles("propose on the leader", times);
    let follower = cluster.member(cluster.follower(leader));
    let mut times = Vec::new();
    for round in 0..200 {
        let started = Instant::now();
        follower.propose(pause_command(round % 2 == 0), TIMEOUT).await.unwrap();
        times.push(started.elapsed());
    }
    print_percentiles("propose on a follower", times);
    let mut times = Vec::new();
    for _ in 0..300 {
        let started = Instant::now();
        member.read_index(TIMEOUT).await.unwrap();
        times.push(started.elapsed());
    }
    print_percentiles("read index", times);
    let view = member.metrics();
    println!(
        "fsync: mean {} us, max {} us of {}; memory of three members {} KiB, of the process {} KiB",
        view.fsync_sum_us / view.fsync_count.max(1),
        view.fsync_max_us,
        view.fsync_count,
        rss_kib() - before,
        rss_kib()
    );
    cluster.shutdown().await;
}
