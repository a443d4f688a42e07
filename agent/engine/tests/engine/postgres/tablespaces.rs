//! Tablespaces outside of the data directory.

use regent_engine::traits::{Reclone as _, Replication as _, SyncReplication as _};
use regent_engine::{Fault, Host as _, Postgres, SyncRule};
use regent_supervisor::protocol::{Job, Rpc};
use sqlx::postgres::PgConnection;
use sqlx::{AssertSqlSafe, Row as _};

use super::cluster::{Cluster, Member, config, connect_app, superuser};
use crate::support::wait::{TIMEOUT, until};

/// Two members on one machine share a tablespace directory, so a clone would overwrite the primary's files.
async fn check_shared_dir_is_refused(cluster: &Cluster, admin: &mut PgConnection) {
    let shared = cluster.dir.subdir("shared");
    let sql = format!("CREATE TABLESPACE shared LOCATION '{}'", shared.display());
    sqlx::raw_sql(AssertSqlSafe(sql)).execute(&mut *admin).await.expect("a tablespace");
    let replica = &cluster.members[1];
    let links = replica.host.real_path(&replica.host.data_dir().join("pg_tblspc"));
    until("the replica's tablespace", async || {
        let count = std::fs::read_dir(&links).map_or(0, Iterator::count);
        if count == 1 { Ok(()) } else { Err(format!("{count} of them")) }
    })
    .await;
    replica.stop().await;
    let rows = "CREATE TABLE kept TABLESPACE shared AS SELECT generate_series(1, 1000) AS n";
    sqlx::raw_sql(rows).execute(&mut *admin).await.expect("write rows to the tablespace");
    let refused =
        replica.engine.reclone(&replica.host, &cluster.donor()).await.expect_err("the directory belongs to the primary");
    assert_eq!(refused.fault, Fault::Refused, "{refused}");
    assert!(refused.detail.contains(&shared.display().to_string()), "{refused}");
    for sql in ["DROP TABLE kept", "DROP TABLESPACE shared"] {
        sqlx::raw_sql(sql).execute(&mut *admin).await.expect("remove it");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clone_includes_tablespaces_and_replaces_existing_ones() {
    let mut cluster = Cluster::new("pg-tablespaces", 2).await;
    let primary = &cluster.members[0];
    primary.engine.set_sync_rule(&SyncRule::none(), TIMEOUT).await.expect("switch to async");
    let mut admin = superuser(primary.port).await;
    check_shared_dir_is_refused(&cluster, &mut admin).await;
    // Use a second machine, because a tablespace has the same path on every member.
    let other = cluster.dir.another_machine();
    let dir = cluster.dir.subdir("space");
    assert_eq!(other.subdir("space"), dir);
    for sql in [format!("CREATE TABLESPACE fast LOCATION '{}'", dir.display()), "GRANT CREATE ON TABLESPACE fast TO app".into()] {
        sqlx::raw_sql(AssertSqlSafe(sql)).execute(&mut admin).await.expect("a tablespace");
    }
    let mut writer = connect_app(primary.port).await.expect("connect as the application");
    sqlx::raw_sql("CREATE TABLE spaced (n int) TABLESPACE fast")
        .execute(&mut writer)
        .await
        .expect("create a table in the tablespace");

    let port = cluster.members[1].port;
    cluster.members[1] = Member::new(&other, 1, Postgres::new, |host, id| config(host, id, port));

    for round in 1..=2 {
        sqlx::raw_sql("INSERT INTO spaced SELECT generate_series(1, 1000)").execute(&mut writer).await.expect("write");
        cluster.reclone(1).await;
        cluster.follow(1, true).await;
        cluster.wait_attached(0).await;
        let replica = &cluster.members[1];
        replica.engine.admit_clients(true, TIMEOUT).await.expect("admit clients");
        let mut reader = connect_app(port).await.expect("connect to the replica");
        let row = sqlx::raw_sql("SELECT count(*) FROM spaced").fetch_one(&mut reader).await.expect("count");
        assert_eq!(row.get_unchecked::<i64, _>(0), 1000 * round);
        replica.host.call_supervisor(Rpc::Run(Job::RemoveOld), TIMEOUT).await.expect("remove the old data");
        let left = std::fs::read_dir(other.real_path(&dir)).expect("the tablespace").count();
        assert_eq!(left, 2, "the server's directory and the owner marker");
        replica.stop().await;
    }
}
