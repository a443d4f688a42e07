//! Tablespaces outside of the data directory.

use regent_engine::{Engine as _, Fault, Host as _, Postgres, SyncRule};
use regent_supervisor::protocol::{Ask, Job};
use sqlx::postgres::PgConnection;
use sqlx::{AssertSqlSafe, Row as _};

use super::cluster::{Cluster, Member, app, config, superuser};
use super::support::TestHost;
use super::support::wait::{LONG, until};

/// Two members on one machine: a standby takes part in its primary's tablespace, and a copy would take the place of it.
async fn refuses_its_donors_own(cluster: &Cluster, admin: &mut PgConnection) {
    let shared = cluster._dir.folder("shared");
    let sql = format!("CREATE TABLESPACE shared LOCATION '{}'", shared.display());
    sqlx::raw_sql(AssertSqlSafe(sql)).execute(&mut *admin).await.expect("a tablespace");
    let replica = &cluster.members[1];
    let links = replica.host.outside(&replica.host.data_dir().join("pg_tblspc"));
    until("the replica's tablespace", async || {
        let count = std::fs::read_dir(&links).map_or(0, Iterator::count);
        if count == 1 { Ok(()) } else { Err(format!("{count} of them")) }
    })
    .await;
    replica.stop().await;
    let rows = "CREATE TABLE kept TABLESPACE shared AS SELECT generate_series(1, 1000) AS n";
    sqlx::raw_sql(rows).execute(&mut *admin).await.expect("rows in it");
    let refused = replica.engine.reclone(&replica.host, &cluster.donor()).await.expect_err("it is the primary's");
    assert_eq!(refused.fault, Fault::Refused, "{refused}");
    assert!(refused.detail.contains(&shared.display().to_string()), "{refused}");
    for sql in ["DROP TABLE kept", "DROP TABLESPACE shared"] {
        sqlx::raw_sql(sql).execute(&mut *admin).await.expect("remove it");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_brings_its_tablespaces_and_replaces_those_that_were_there() {
    let mut cluster = Cluster::new("pg-spaced", 2).await;
    let primary = &cluster.members[0];
    primary.engine.set_rule(&SyncRule::none(), LONG).await.expect("release");
    let mut admin = superuser(primary.port).await;
    refuses_its_donors_own(&cluster, &mut admin).await;
    // A machine of its own: a tablespace lies at the same place on each.
    let other = cluster._dir.another_machine();
    let space = cluster._dir.folder("space");
    assert_eq!(other.folder("space"), space);
    for sql in [format!("CREATE TABLESPACE fast LOCATION '{}'", space.display()), "GRANT CREATE ON TABLESPACE fast TO app".into()]
    {
        sqlx::raw_sql(AssertSqlSafe(sql)).execute(&mut admin).await.expect("a tablespace");
    }
    let mut writer = app(primary.port).await.expect("connect as the application");
    sqlx::raw_sql("CREATE TABLE spaced (n int) TABLESPACE fast").execute(&mut writer).await.expect("a table in it");

    let (id, port) = (cluster.members[1].id, cluster.members[1].port);
    let host = TestHost::new(&other, "m2");
    let engine = Postgres::new(config(&host, id, port)).expect("a sound configuration");
    cluster.members[1] = Member { id, port, host, engine };

    for round in 1..=2 {
        sqlx::raw_sql("INSERT INTO spaced SELECT generate_series(1, 1000)").execute(&mut writer).await.expect("write");
        cluster.copy(1).await;
        cluster.follow(1, true).await;
        cluster.all_attached(0).await;
        let replica = &cluster.members[1];
        replica.engine.admit_clients(true, LONG).await.expect("admit");
        let mut reader = app(port).await.expect("connect to the replica");
        let row = sqlx::raw_sql("SELECT count(*) FROM spaced").fetch_one(&mut reader).await.expect("count");
        assert_eq!(row.get_unchecked::<i64, _>(0), 1000 * round);
        replica.host.ask(Ask::Run(Job::RemoveOld), LONG).await.expect("the copy follows");
        let left = std::fs::read_dir(other.outside(&space)).expect("the tablespace").count();
        assert_eq!(left, 2, "the server's directory, and whose it is");
        replica.stop().await;
    }
}
