//! User accounts: an owner that is separate from the application, and password rotation with a grace period.

use regent_core::{EngineKind, MemberId};
use regent_engine::config::{Application, ExtraAccount};
use regent_engine::traits::{Lifecycle as _, Replication as _};
use regent_engine::{Fault, Login, NewPassword, Postgres, Secret, SyncRule, UserAccounts as _};
use sqlx::postgres::PgConnection;
use sqlx::{AssertSqlSafe, Row as _};

use super::cluster::{Cluster, config, login};
use crate::support::ports::Ports;
use crate::support::wait::TIMEOUT;
use crate::support::{TestDir, TestHost, scripts};

const NOW: u64 = 1_800_000_000;

async fn query_text(client: &mut PgConnection, sql: &str) -> String {
    sqlx::raw_sql(AssertSqlSafe(sql)).fetch_one(client).await.expect("a row").get_unchecked::<String, _>(0)
}

async fn sql_succeeds(client: &mut PgConnection, sql: &str) -> bool {
    sqlx::raw_sql(AssertSqlSafe(sql)).execute(client).await.is_ok()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_password_works_until_expiry_across_failover() {
    let cluster = Cluster::new("pg-accounts", 2).await;
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).expect("the current time").as_secs();
    let change = |password: &str, grace: Option<u64>| NewPassword {
        account: "app".to_owned(),
        password: Secret::new(password),
        keep_until: grace.map(|grace| now + grace),
        now,
    };
    let [first, second] = [0, 1].map(|index| (&cluster.members[index].engine, cluster.members[index].port));
    let mut app = login(first.1, "app", "app3").await.expect("the first password");
    assert!(
        sql_succeeds(&mut app, "ALTER ROLE app SET work_mem = '7MB'; ALTER ROLE app SET search_path = \"$user\", public, 'a,b'")
            .await
    );
    let result = first.0.renew_password(&change("it's-new.1", Some(3600)), TIMEOUT).await.expect("a new password");
    assert_eq!((result.user.as_str(), result.old_until), ("app_2", Some(now + 3600)));
    assert_eq!(
        first.0.renew_password(&change("it's-new.1", Some(7200)), TIMEOUT).await.expect("repeat the change"),
        Login { is_new: false, ..result }
    );
    let third =
        first.0.renew_password(&change("third-one", Some(60)), TIMEOUT).await.expect_err("the first password is still in use");
    assert_eq!(third.fault, Fault::Refused, "{third}");

    cluster.members[0].kill_tree();
    cluster.members[1].freeze_receiver().await;
    second.0.promote(&SyncRule::none(), TIMEOUT).await.expect("promote");
    login(second.1, "app", "app3").await.expect("the old password after a failover");
    let mut app = login(second.1, "app_2", "it's-new.1").await.expect("log in with the new password after a failover");
    let session =
        "SELECT concat_ws(' ', session_user, current_user, current_setting('work_mem'), current_setting('search_path'))";
    assert_eq!(query_text(&mut app, session).await, "app_2 app 7MB \"$user\", public, \"a,b\"");
    assert!(sql_succeeds(&mut app, "DISCARD ALL").await, "DISCARD ALL, which poolers send, succeeds");
    assert!(sql_succeeds(&mut app, "INSERT INTO t VALUES (1); CREATE TABLE made (n int)").await);
    assert_eq!(query_text(&mut app, "SELECT tableowner::text FROM pg_tables WHERE tablename = 'made'").await, "app");

    let result =
        second.0.renew_password(&NewPassword { account: "app_2".to_owned(), ..change("third-one", None) }, TIMEOUT).await;
    assert_eq!(result.expect("a change that revokes all other passwords").user, "app_2");
    for (user, password, is_valid) in [("app", "app3", false), ("app_2", "it's-new.1", false), ("app_2", "third-one", true)] {
        assert_eq!(login(second.1, user, password).await.is_ok(), is_valid, "{user} {password}");
    }
    let fourth = second.0.renew_password(&change("fourth-one", Some(1)), TIMEOUT).await.expect("the two roles alternate");
    assert_eq!(fourth.user, "app");
    login(second.1, "app", "fourth-one").await.expect("log in as the first role again");
    crate::support::wait::until("the old password to expire", async || match login(second.1, "app_2", "third-one").await {
        Err(_) => Ok(()),
        Ok(_) => Err("still valid".to_owned()),
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn owner_runs_ddl_and_application_can_use_new_tables() {
    let (dir, ports) = (TestDir::new(EngineKind::Postgres, "pg-owner"), Ports::reserve());
    let host = TestHost::new(&dir, "m1");
    let mut config = config(&host, MemberId(1), ports.server(0));
    let account =
        |user: &str, password: Option<&str>| Some(ExtraAccount { user: user.to_owned(), password: password.map(Secret::new) });
    config.application = Some(Application {
        user: "app".to_owned(),
        password: Secret::new("app3"),
        database: "app".to_owned(),
        owner: account("owner", Some("it's own")),
        reader: account("reader", None),
    });
    let script = "CREATE EXTENSION pg_stat_statements; CREATE SCHEMA sales; CREATE TABLE sales.orders (n serial, x int);";
    config.init_scripts = Some(scripts::script_dir(&host, &[("10.sql", script)]));
    let engine = Postgres::new(config).expect("an engine");
    engine.initialise(&host, &[MemberId(1)]).await.expect("initialise");
    host.start(&engine).await;
    engine.freeze_receiver(&host, None, TIMEOUT).await.expect("stop the receiver");
    engine.promote(&SyncRule::none(), TIMEOUT).await.expect("promote");
    let port = ports.server(0);
    let (mut app, mut owner) =
        (login(port, "app", "app3").await.expect("the application"), login(port, "owner", "it's own").await.expect("the owner"));
    assert!(
        sql_succeeds(&mut app, "INSERT INTO sales.orders (x) VALUES (1)").await,
        "the application can write to tables from the init scripts"
    );
    assert!(
        sql_succeeds(&mut owner, "CREATE TABLE later (n int)").await
            && sql_succeeds(&mut app, "INSERT INTO later VALUES (1)").await
    );
    assert!(!sql_succeeds(&mut app, "CREATE TABLE more (n int)").await && !sql_succeeds(&mut app, "DROP TABLE later").await);
    assert!(!sql_succeeds(&mut owner, "CREATE ROLE another").await, "superuser only while the init scripts run");
    let owners = "SELECT string_agg(DISTINCT tableowner, ',') FROM pg_tables WHERE tablename IN ('orders', 'later')";
    assert_eq!(query_text(&mut owner, owners).await, "owner");

    assert!(login(port, "reader", "").await.is_err(), "the account has no password");
    let change =
        NewPassword { account: "reader".to_owned(), password: Secret::new("told-now"), keep_until: Some(NOW * 2), now: NOW };
    let result = engine.renew_password(&change, TIMEOUT).await.expect("a first password");
    assert_eq!((result.user.as_str(), result.old_until), ("reader", None));
    let mut reader = login(port, "reader", "told-now").await.expect("the read-only account");
    assert!(
        sql_succeeds(&mut reader, "SELECT * FROM sales.orders, later").await
            && !sql_succeeds(&mut reader, "DELETE FROM later").await
    );
    assert!(!sql_succeeds(&mut reader, "SELECT rolpassword FROM pg_authid").await, "password hashes are unreadable");
}
