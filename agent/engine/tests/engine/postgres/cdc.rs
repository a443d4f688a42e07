//! Through repeated failovers, a CDC consumer gets every committed row, and none that a failover loses.

use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader};
use std::process::{Child, Stdio};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use regent_engine::Postgres;
use regent_engine::traits::{Replication as _, SyncReplication as _, WalRetention as _};
use rustix::process::Signal;
use sqlx::Row as _;

use super::cluster::{Cluster, Writers, config, connect_app, login, superuser};
use crate::support::wait::{TIMEOUT, until};

const CREATE_FAILOVER_SLOT: &str = "SELECT pg_create_logical_replication_slot('reader', 'test_decoding', false, false, true)";
const CREATE_LOCAL_SLOT: &str = "SELECT pg_create_logical_replication_slot('short', 'test_decoding')";

/// `pg_recvlogical`, restarted against the current primary when it exits.
struct Consumer {
    received: Arc<Mutex<BTreeSet<i64>>>,
    child: Child,
}

impl Consumer {
    fn start(cluster: &Cluster, received: &Arc<Mutex<BTreeSet<i64>>>) -> Self {
        let member = &cluster.members[cluster.primary];
        let mut command = member.host.command("pg_recvlogical");
        command.args([
            "--host=127.0.0.1",
            &format!("--port={}", member.port),
            "--username=regent",
            "--dbname=app",
            "--no-password",
        ]);
        command.args(["--slot=reader", "--start", "--file=-", "--no-loop", "--status-interval=1", "--fsync-interval=1"]);
        command.args(["--option=include-xids=0", "--option=skip-empty-xacts=1"]).env("PGPASSWORD", "ad'min\\1");
        let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().expect("start the consumer");
        let (lines, all) = (BufReader::new(child.stdout.take().expect("its output")).lines(), Arc::clone(received));
        std::thread::spawn(move || {
            for line in lines.map_while(Result::ok) {
                let number =
                    line.strip_prefix("table public.t: INSERT: n[bigint]:").and_then(|number| number.parse::<i64>().ok());
                all.lock().expect("lock").extend(number);
            }
        });
        Self { received: Arc::clone(received), child }
    }

    /// Waits for all `wanted` rows. Meanwhile it polls the attached replicas, as the agent does.
    async fn wait_for(&mut self, cluster: &Cluster, wanted: &BTreeSet<i64>) {
        until("the consumer to catch up", async || {
            cluster.members[cluster.primary].engine.connected_replicas(TIMEOUT).await.expect("list replicas");
            if self.child.try_wait().expect("poll the consumer").is_some() {
                *self = Self::start(cluster, &Arc::clone(&self.received));
            }
            let missing = wanted.difference(&self.received.lock().expect("lock")).count();
            if missing == 0 { Ok(()) } else { Err(format!("{missing} of {} rows are missing\n{}", wanted.len(), cluster.logs())) }
        })
        .await;
    }
}

impl Drop for Consumer {
    fn drop(&mut self) {
        let _ended = self.child.kill();
        let _reaped = self.child.wait();
    }
}

/// Enables CDC by a rolling restart: the replicas first, then the primary with a failover.
async fn restart_with_cdc(cluster: &mut Cluster) {
    for member in &cluster.members {
        member.engine.set_cdc_enabled(true);
    }
    for index in cluster.replicas() {
        cluster.members[index].stop().await;
        cluster.members[index].host.start(&cluster.members[index].engine).await;
        cluster.follow(index, true).await;
    }
    cluster.wait_attached(0).await;
    let old = cluster.primary;
    cluster.members[old].stop().await;
    cluster.fail_over().await;
    cluster.rejoin(old).await;
    cluster.wait_attached(0).await;
}

/// Simulates agent restarts by recreating the engine objects while the servers keep running.
async fn restart_agents(cluster: &mut Cluster) {
    for member in &mut cluster.members {
        member.engine = Postgres::new(config(&member.host, member.id, member.port)).expect("an engine");
        member.engine.set_cdc_enabled(true);
    }
    for member in &cluster.members {
        member.publish_tls(&cluster.members).await;
    }
    for index in cluster.replicas() {
        cluster.follow(index, true).await;
    }
}

/// Waits until `sql` returns `wanted` on the primary. Meanwhile it polls the attached replicas, as the agent does.
async fn wait_for_value(cluster: &Cluster, sql: &'static str, wanted: &str) {
    let primary = &cluster.members[cluster.primary];
    until(sql, async || {
        primary.engine.connected_replicas(TIMEOUT).await.expect("list replicas");
        let row = sqlx::raw_sql(sql).fetch_one(&mut superuser(primary.port).await).await.expect("an answer");
        let answer = row.get_unchecked::<String, _>(0);
        if answer == wanted { Ok(()) } else { Err(format!("{answer}\n{}", cluster.logs())) }
    })
    .await;
}

/// Fails over after a kill (round 0), a hang like that of a lost machine (1), or a clean shutdown.
async fn replace_primary(cluster: &mut Cluster, round: usize) {
    let old = cluster.primary;
    match round {
        0 => {
            cluster.members[old].kill_tree();
            cluster.fail_over().await;
        }
        1 => {
            cluster.members[old].signal_tree(Signal::STOP);
            for index in cluster.replicas() {
                let port = cluster.members[index].port;
                until("an unanswered request", async || {
                    let sql = "SELECT coalesce(max(wait_event), '') FROM pg_stat_activity WHERE backend_type = 'slotsync worker'";
                    let row = sqlx::raw_sql(sql)
                        .fetch_one(&mut superuser(port).await)
                        .await
                        .expect("query the slotsync worker's wait event");
                    let event = row.get_unchecked::<String, _>(0);
                    if event.starts_with("Libpqwalreceiver") { Ok(()) } else { Err(event) }
                })
                .await;
            }
            cluster.fail_over().await;
            cluster.members[old].kill_tree();
        }
        _ => {
            let mut admin = superuser(cluster.members[old].port).await;
            sqlx::raw_sql(CREATE_LOCAL_SLOT).execute(&mut admin).await.expect("create a non-failover slot");
            cluster.members[old].engine.demote(TIMEOUT).await.expect("demote");
            cluster.members[old].stop().await;
            cluster.fail_over().await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cdc_consumer_gets_exactly_the_committed_rows_across_failovers() {
    let mut cluster = Cluster::new("pg-cdc", 3).await;
    restart_with_cdc(&mut cluster).await;
    let mut admin = login(cluster.members[cluster.primary].port, "regent", "ad'min\\1").await.expect("connect as the superuser");
    sqlx::raw_sql(CREATE_FAILOVER_SLOT).execute(&mut admin).await.expect("create a failover slot");
    restart_agents(&mut cluster).await;
    wait_for_value(&cluster, "SELECT count(*)::text FROM pg_replication_slots WHERE active AND slot_name ~ '^regent_m'", "2")
        .await;
    let received = Arc::default();
    let mut consumer = Consumer::start(&cluster, &received);
    let writers = Writers::new(cluster.members[cluster.primary].port, 3);
    for round in 0..3 {
        writers.wait_for_writes(200, "before the kill").await;
        for index in cluster.replicas() {
            let port = cluster.members[index].port;
            until("a copy of the slot", async || {
                cluster.members[cluster.primary].engine.connected_replicas(TIMEOUT).await.expect("list replicas");
                let sql = "SELECT count(*) FROM pg_replication_slots WHERE synced AND NOT temporary AND slot_name = 'reader'";
                let row = sqlx::raw_sql(sql).fetch_one(&mut superuser(port).await).await.expect("slots");
                if row.get_unchecked::<i64, _>(0) == 1 { Ok(()) } else { Err(cluster.logs()) }
            })
            .await;
        }
        let old = cluster.primary;
        replace_primary(&mut cluster, round).await;
        writers.port.store(u64::from(cluster.members[cluster.primary].port), Ordering::Relaxed);
        let written = writers.acknowledged.lock().expect("lock").clone();
        consumer.wait_for(&cluster, &written).await;
        let followed = cluster.rejoin(old).await;
        println!("round {round}: {} rows were read, the old primary followed: {followed}", written.len());
        let mut replica = superuser(cluster.members[old].port).await;
        let left = "SELECT count(*) FROM pg_replication_slots WHERE slot_type = 'logical' AND NOT synced";
        let left = sqlx::raw_sql(left).fetch_one(&mut replica).await.expect("slots").get_unchecked::<i64, _>(0);
        assert_eq!(left, 0, "an unused slot is left on a former primary");
    }
    let acknowledged = Arc::clone(&writers.acknowledged);
    writers.stop_and_verify().await;
    let written = acknowledged.lock().expect("lock").clone();
    consumer.wait_for(&cluster, &written).await;
    let mut client = connect_app(cluster.members[cluster.primary].port).await.expect("connect");
    let rows = sqlx::raw_sql("SELECT n FROM t").fetch_all(&mut client).await.expect("the table");
    let stored: BTreeSet<i64> = rows.iter().map(|row| row.get_unchecked(0)).collect();
    let phantoms = received.lock().expect("lock").difference(&stored).count();
    assert_eq!(phantoms, 0, "the consumer read rows that were lost in a failover");

    for member in &cluster.members {
        member.engine.set_cdc_enabled(false);
    }
    for index in cluster.replicas() {
        cluster.follow(index, true).await;
    }
    let left = "SELECT count(*) || current_setting('synchronized_standby_slots') FROM pg_replication_slots WHERE slot_name ~ '^regent_m'";
    wait_for_value(&cluster, left, "0").await;
}
