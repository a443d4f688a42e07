//! User accounts: an owner that is separate from the application, and password rotation with a grace period.

use std::time::Duration;

use regent_core::EngineKind;
use regent_engine::config::{Application, ExtraAccount};
use regent_engine::{Config, Fault, Login, NewPassword, Secret, SyncRule};
use sqlx::Row as _;

use super::cluster::{Cluster, ServerSpec};
use super::scripts::script_dir;
use super::sql::{connect, query_int, run};
use super::wait::TIMEOUT;

const NOW: u64 = 1_800_000_000;

fn password_change(password: &str, keep_until: Option<u64>) -> NewPassword {
    NewPassword { account: "app".to_owned(), password: Secret::new(password), keep_until, now: NOW }
}

/// Checks the privileges of the application, owner and reader accounts on MySQL or MariaDB. Then checks password rotation across
/// a failover.
pub(crate) async fn check(spec: &'static ServerSpec, test: &str) {
    let mut cluster = Cluster::empty(spec, test, 2);
    for member in &mut cluster.members {
        let account = |user: &str| Some(ExtraAccount { user: user.to_owned(), password: Some(Secret::new("it's Other.1")) });
        let application = Application {
            user: "app".into(),
            password: Secret::new("app"),
            database: "app_db".into(),
            owner: account("owner"),
            reader: account("reader"),
        };
        let scripts = [
            ("10-schema.sql", "CREATE TABLE t (id BIGINT PRIMARY KEY); CREATE VIEW seen AS SELECT id FROM t;"),
            ("20-rights.sql", "CREATE USER batch@'%' IDENTIFIED BY 'Batch.1'; GRANT SELECT ON app_db.t TO batch@'%';"),
        ];
        let init_scripts = Some(script_dir(&member.host, &scripts));
        let config = Config { application: Some(application), init_scripts, ..member.config.clone() };
        member.engine = (spec.new_engine)(config.clone()).expect("an engine");
        member.config = config;
    }
    cluster.bootstrap().await;
    cluster.enable_semi_sync().await;
    let client = async |index: usize, user: &str, password: &str| {
        connect(&cluster.members[index].config, spec.ssl, user, password, true).await
    };

    let mut app = client(0, "app", "app").await.expect("the application");
    run(&mut app, "INSERT INTO t VALUES (1)").await.expect("the application writes");
    assert!(run(&mut app, "CREATE TABLE more (id INT)").await.is_err(), "the application cannot run DDL");
    let mut owner = client(0, "owner", "it's Other.1").await.expect("the owner");
    run(&mut owner, "CREATE TABLE later (id INT)").await.expect("run DDL as the owner");
    assert!(run(&mut owner, "CREATE USER another@'%'").await.is_err(), "the scripts' privileges are revoked");
    let definer = "SELECT definer FROM information_schema.views WHERE table_name = 'seen'";
    let definer = sqlx::raw_sql(definer).fetch_one(&mut owner).await.expect("the view").get_unchecked::<String, _>(0);
    assert_eq!(definer, "owner@%", "the owner owns the scripts' objects");
    run(&mut app, "INSERT INTO later VALUES (1)").await.expect("the application writes to a table created later");
    let mut reader = client(0, "reader", "it's Other.1").await.expect("the read-only account");
    assert_eq!(query_int(&mut reader, "SELECT COUNT(*) FROM seen, later").await, 1);
    assert!(run(&mut reader, "INSERT INTO t VALUES (2)").await.is_err());

    let users = cluster.engine(0).user_accounts();
    let login = users.renew_password(&password_change("it's-New.1", Some(NOW + 60)), TIMEOUT).await.expect("a new password");
    assert_eq!((login.user.as_str(), login.old_until), ("app", Some(NOW + 60)));
    assert_eq!(
        users.renew_password(&password_change("it's-New.1", Some(NOW + 90)), TIMEOUT).await.expect("repeat the change"),
        Login { is_new: false, ..login }
    );
    let third = users
        .renew_password(&password_change("Third.123", Some(NOW + 60)), TIMEOUT)
        .await
        .expect_err("the first password is still in use");
    assert_eq!(third.fault, Fault::Refused, "{third}");
    assert_eq!(users.end_old_passwords(NOW + 59, TIMEOUT).await.expect("the next expiry"), Some(NOW + 60));
    let unknown = NewPassword { account: "nobody".to_owned(), ..password_change("Third.123", None) };
    assert_eq!(users.renew_password(&unknown, TIMEOUT).await.expect_err("no account").fault, Fault::Missing);

    cluster.members[0].host.kill9();
    cluster.wait_promotable(1).await;
    cluster.engine(1).promote(&SyncRule::none(), TIMEOUT).await.expect("promote");
    for password in ["app", "it's-New.1"] {
        client(1, "app", password).await.unwrap_or_else(|error| panic!("{password} after a failover: {error}"));
    }
    let users = cluster.engine(1).user_accounts();
    assert_eq!(users.end_old_passwords(NOW + 60, TIMEOUT).await.expect("expire old passwords"), None);
    assert!(client(1, "app", "app").await.is_err(), "the old password has expired");
    client(1, "app", "it's-New.1").await.expect("log in with the new password");
    users.renew_password(&password_change("Third.123", Some(NOW + 60)), TIMEOUT).await.expect("set a third password");
    let login = users
        .renew_password(&password_change("Fourth.123", None), TIMEOUT)
        .await
        .expect("a change that revokes all other passwords");
    assert_eq!(login.old_until, None);
    for (password, is_valid) in [("it's-New.1", false), ("Third.123", false), ("Fourth.123", true)] {
        assert_eq!(client(1, "app", password).await.is_ok(), is_valid, "{password}");
    }
    if spec.kind == EngineKind::Mysql {
        cluster.engine(1).set_sync_rule(&cluster.sync_rule(1), TIMEOUT).await.expect("set the sync rule");
        let fifth = users.renew_password(&password_change("Fifth.123", None), Duration::from_secs(2)).await;
        assert!(fifth.is_err(), "the change waits without a replica's acknowledgement: {fifth:?}");
        client(1, "app", "Fourth.123").await.expect("accounts are not locked, so a replica can come back");
    }
}
