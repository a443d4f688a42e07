//! The user's init scripts.

use regent_core::{EngineKind, MemberId};
use regent_engine::traits::{Lifecycle as _, Replication as _};
use regent_engine::{Fault, Postgres, Secret, SyncRule};
use regent_testkit::InTime as _;
use sqlx::postgres::{PgConnectOptions, PgSslMode};
use sqlx::{ConnectOptions as _, Row as _};

use super::{config, connect_app};
use crate::support::ports::Ports;
use crate::support::wait::TIMEOUT;
use crate::support::{TestDir, TestHost, scripts};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn init_scripts_run_as_the_application_user_with_superuser_privileges() {
    let (dir, ports) = (TestDir::new(EngineKind::Postgres, "pg-scripts"), Ports::reserve());
    let host = TestHost::new(&dir, "m1");
    let mut config = config(&host, MemberId(1), ports.server(0));
    config.root_password = Some(Secret::new("it's root"));
    config.init_scripts =
        Some(scripts::script_dir(&host, &[("10.sql", "CREATE TABLE made (n int);"), ("20-bad.sql", "NONSENSE;")]));
    let engine = Postgres::new(config).expect("an engine");
    let failed = engine.initialise(&host, &[MemberId(1)]).await.expect_err("a script fails");
    assert!(failed.fault == Fault::Tool && failed.detail.contains("20-bad.sql"), "{failed}");
    assert!(!failed.detail.contains("NONSENSE"), "{failed}");

    let all = [
        (
            "10.sql",
            "CREATE EXTENSION pg_stat_statements;\nCREATE TABLE made (n int);\n\\set one 1\nINSERT INTO made VALUES (:one);\n",
        ),
        ("20.sql", "INSERT INTO made VALUES (2);"),
        ("30-read.sh", "psql --username \"$POSTGRES_USER\" --dbname \"$POSTGRES_DB\" <<<'INSERT INTO made VALUES (3);'\n"),
        ("40-own.sh", "#!/bin/bash\npsql -c 'INSERT INTO made VALUES (4)'\n"),
        ("README", "nothing to run"),
    ];
    scripts::script_dir(&host, &all);
    engine.initialise(&host, &[MemberId(1)]).await.expect("initialise");
    host.start(&engine).await;
    engine.freeze_receiver(&host, None, TIMEOUT).await.expect("stop the receiver");
    engine.promote(&SyncRule::none(), TIMEOUT).await.expect("promote");
    let mut client = connect_app(ports.server(0)).await.expect("connect as the application");
    let sql = "SELECT sum(n)::bigint, (SELECT tableowner::text FROM pg_tables WHERE tablename = 'made'), \
               (SELECT rolsuper FROM pg_roles WHERE rolname = 'app'), (SELECT rolsuper FROM pg_roles WHERE rolname = 'postgres') \
               FROM made";
    let row = sqlx::query(sql).fetch_one(&mut client).await.expect("the objects of the init scripts");
    assert_eq!((row.get::<i64, _>(0), row.get::<String, _>(1)), (10, "app".to_owned()));
    assert_eq!((row.get::<bool, _>(2), row.get::<bool, _>(3)), (false, true), "superuser only while the init scripts run");
}

/// Initialisation behaves like that of the official Docker image when only POSTGRES_PASSWORD, POSTGRES_DB and
/// POSTGRES_INITDB_ARGS are set.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bootstrap_needs_no_application_account_and_initdb_args_set_the_locale() {
    let (dir, ports) = (TestDir::new(EngineKind::Postgres, "pg-superuser"), Ports::reserve());
    let host = TestHost::new(&dir, "m1");
    let mut config = config(&host, MemberId(1), ports.server(0));
    config.application = None;
    config.root_password = Some(Secret::new("root4"));
    config.database = Some("shop".to_owned());
    config.initdb_args = vec!["--locale=C".to_owned()];
    let engine = Postgres::new(config).expect("an engine");
    engine.initialise(&host, &[MemberId(1)]).await.expect("initialise");
    host.start(&engine).await;
    engine.freeze_receiver(&host, None, TIMEOUT).await.expect("stop the receiver");
    engine.promote(&SyncRule::none(), TIMEOUT).await.expect("promote");
    let options = PgConnectOptions::new_without_pgpass().host("127.0.0.1").port(ports.server(0)).ssl_mode(PgSslMode::Disable);
    let options = options.username("postgres").password("root4").database("shop");
    let mut client =
        tokio::time::timeout(TIMEOUT, options.connect()).await.in_time("the connection").expect("connect as the superuser");
    let sql = "SELECT pg_get_userbyid(datdba)::text, datcollate::text FROM pg_database WHERE datname = 'shop'";
    let row = sqlx::query(sql).fetch_one(&mut client).await.expect("the database");
    assert_eq!((row.get::<String, _>(0), row.get::<String, _>(1)), ("postgres".to_owned(), "C".to_owned()));
}
