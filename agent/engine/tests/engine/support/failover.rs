//! Failover of MySQL and MariaDB under load.

use std::time::Instant;

use regent_engine::Upstream;

use super::cluster::{Cluster, ServerSpec};
use super::sql::{ids, insert, run};
use super::wait::TIMEOUT;

pub(crate) async fn check(spec: &'static ServerSpec, test: &str) {
    let cluster = Cluster::serving(spec, test, 3).await;
    cluster.enable_semi_sync().await;
    let writers = cluster.writers(0, 4);
    writers.wait_for_writes(200).await;
    cluster.members[0].host.kill9();
    let acknowledged = writers.join().await;

    let ((second, freeze2), (third, freeze3)) = tokio::join!(cluster.timed_freeze_receiver(1), cluster.timed_freeze_receiver(2));
    let (best, other) = if second.position.contains(&third.position) { (1, 2) } else { (2, 1) };
    let (chosen, rest) = if best == 1 { (&second, &third) } else { (&third, &second) };
    assert!(chosen.position.contains(&rest.position), "{chosen:?} {rest:?}");
    cluster.wait_promotable(best).await;

    let started = Instant::now();
    let upstream = Upstream { primary_position: Some(chosen.position.clone()), ..cluster.upstream(best, true) };
    let rule = cluster.sync_rule(best);
    let follow = async {
        let started = Instant::now();
        cluster.engine(other).follow(&upstream, TIMEOUT).await.expect("follow the new primary");
        started.elapsed()
    };
    let promote = async {
        let started = Instant::now();
        cluster.engine(best).promote(&rule, TIMEOUT).await.expect("promote");
        started.elapsed()
    };
    let (promote, follow) = tokio::join!(promote, follow);
    let mut app = cluster.client(best).await;
    insert(&mut app, 1).await.expect("a write on the new primary");
    println!(
        "{} acknowledged; freeze {freeze2:.1?} and {freeze3:.1?}, promote {promote:.1?}, follow {follow:.1?}, \
         first acknowledged write {:.1?} after the decision",
        acknowledged.len(),
        started.elapsed()
    );
    let ids = ids(&mut app).await;
    let lost: Vec<&u64> = acknowledged.iter().filter(|id| !ids.contains(id)).collect();
    assert!(lost.is_empty(), "lost {lost:?}");

    cluster.rejoin(0, best).await;
    let others: Vec<(u64, bool)> = (1..=3).filter(|id| *id != best as u64 + 1).map(|id| (id, true)).collect();
    cluster.wait_attached(best, &others).await;
    // The new primary has dropped its replication channel.
    cluster.wait_receiver(best, |receiver| receiver.is_none()).await;
}

/// The batch of a dead agent ends with a start of the receiver.
pub(crate) async fn check_late_start(spec: &'static ServerSpec, test: &str) {
    let cluster = Cluster::serving(spec, test, 2).await;
    let passwords = hex::encode([spec.admin_password, spec.replication_password].join("\n"));
    // An older agent takes only the first lock, and a client can keep any agent from taking that one.
    for lock in ["'regent_follow'".to_owned(), format!("CONCAT('regent_follow_', LEFT(SHA2(X'{passwords}', 256), 16))")] {
        let mut earlier = cluster.admin(1).await;
        run(&mut earlier, &format!("DO GET_LOCK({lock}, 0)")).await.expect("begin to follow");
        let batch = async move {
            run(&mut earlier, "DO SLEEP(0.5); STOP REPLICA IO_THREAD; START REPLICA IO_THREAD").await.expect("follow");
        };
        tokio::join!(batch, cluster.freeze_receiver(1, None));
        let receiver = cluster.status(1).await.receiver;
        assert!(receiver.as_ref().is_none_or(|receiver| receiver.stopped), "{lock}: {receiver:?}");
    }
}
