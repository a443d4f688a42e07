//! Unarchived binlogs are retained past their expiry while disk space allows.

use std::time::Duration;

use regent_engine::ArchivedLog;

use super::cluster::{Cluster, ServerSpec};
use super::sql::{query_int, run};
use super::wait::TIMEOUT;

const HOUR: i64 = 3600;

pub(crate) async fn check(spec: &'static ServerSpec, test: &str) {
    let cluster = Cluster::serving(spec, test, 1).await;
    let position = cluster.position(0).await;
    let archived =
        |hours: u64, free| ArchivedLog { position: position.clone(), age: Duration::from_secs(hours * 3600), room: Some(free) };
    let user_expiry = 30 * HOUR;
    let mut admin = cluster.admin(0).await;
    run(&mut admin, &format!("SET GLOBAL binlog_expire_logs_seconds = {user_expiry}")).await.expect("set the user's expiry");
    // An expiry that Regent raised is 7 seconds past a whole hour, so that a restarted agent can tell it from the user's.
    for (archived, expected, case) in [
        (Some(archived(1, 1 << 40)), user_expiry, "the user's expiry suffices"),
        (Some(archived(72, 1 << 40)), 74 * HOUR + 7, "the backup repository is down for three days"),
        (Some(archived(72, 1)), user_expiry, "the volume is nearly full"),
        (Some(archived(72, 1 << 40)), 74 * HOUR + 7, "disk space is free again"),
        (None, user_expiry, "there are no backups any more"),
    ] {
        cluster.engine(0).retain_unarchived_log(archived.as_ref(), TIMEOUT).await.expect("set the binlog retention");
        let expiry = query_int(&mut admin, "SELECT @@GLOBAL.binlog_expire_logs_seconds").await;
        assert_eq!(expiry, expected, "{case}");
    }
}
