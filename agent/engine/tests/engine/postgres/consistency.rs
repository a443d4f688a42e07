//! Consistency checks of realistic tables between a primary and its standby.

use std::time::Duration;

use regent_engine::traits::Health as _;
use sqlx::Row as _;

use super::cluster::{Cluster, connect_app, superuser};
use crate::support::checksums::{compare, row_count};
use crate::support::wait::{TIMEOUT, until};

/// Covers many data types, odd names and unreplicated tables. Autovacuum is off for `ids`, because its WAL would overwrite the
/// page that the test corrupts on the standby.
const CREATE_TABLES: &str = r#"
    CREATE SCHEMA "a "" b";
    CREATE TYPE mood AS ENUM ('sad', 'ok'); CREATE DOMAIN small AS int CHECK (VALUE < 10); CREATE TYPE pair AS (a int, b text);
    CREATE TABLE "a "" b"."t '; --" (v text, "c "" d" float8, m mood, s small, p pair, j jsonb, r int4range, x xml, y bytea,
        at timestamptz DEFAULT now(), i interval, a text[], n numeric, money money, doubled int GENERATED ALWAYS AS (1) STORED);
    INSERT INTO "a "" b"."t '; --" VALUES ('x', 0.1, 'ok', 3, (1, 'b'), '{"a": [1.50, null]}', '[1,5)', '<a/>', '\x00ff', now(), '1 day', '{a,NULL}',
        1.500, 5); INSERT INTO "a "" b"."t '; --" (v) VALUES (NULL), ('');
    CREATE UNLOGGED TABLE unlogged (v int); INSERT INTO unlogged VALUES (1);
    CREATE TABLE parts (k text COLLATE "C", v int) PARTITION BY LIST (k);
    CREATE TABLE part_a PARTITION OF parts FOR VALUES IN ('a'); INSERT INTO parts VALUES ('a', 1), ('a', 1);
    CREATE MATERIALIZED VIEW kept AS SELECT * FROM parts;
    CREATE TABLE nothing (); CREATE TABLE none_yet (id int);
    SELECT lo_from_bytea(0, 'a large object');
    CREATE FUNCTION evil(mood) RETURNS text LANGUAGE plpgsql AS 'BEGIN RAISE EXCEPTION ''run by an administrator''; END';
    CREATE CAST (mood AS text) WITH FUNCTION evil(mood);
    CREATE TABLE ids (id int, v text) WITH (fillfactor = 70, autovacuum_enabled = off);
    INSERT INTO ids SELECT i, 'the value ' || i FROM generate_series(1, 60000) i;
    ALTER TABLE ids ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY"#;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn consistency_check_finds_a_corrupt_byte_without_false_alarms() {
    let cluster = Cluster::new("pg-consistency", 2).await;
    let (primary, replica) = (&cluster.members[0], &cluster.members[1]);
    let mut admin = superuser(primary.port).await;
    sqlx::raw_sql("CREATE DATABASE other").execute(&mut admin).await.expect("another database");
    let mut client = connect_app(primary.port).await.expect("connect as the application");
    sqlx::raw_sql(CREATE_TABLES).execute(&mut client).await.expect("the tables");
    let readers = [primary, replica].map(|member| member.engine.checksum_reader().expect("a reader"));
    let [on_primary, on_replica] = [&*readers[0], &*readers[1]];
    let writer = tokio::spawn(async move {
        for step in 0.. {
            let sql =
                format!("UPDATE ids SET v = '{}' WHERE id = {}; INSERT INTO none_yet VALUES ({step})", step % 2, 1 + step % 7);
            if sqlx::raw_sql(sqlx::AssertSqlSafe(sql)).execute(&mut client).await.is_err() {
                return;
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    });
    let (differing, progress) = compare(on_primary, on_replica).await;
    println!("under writes: {progress:?}");
    assert!(differing.is_empty() && progress.unproven.is_empty(), "a false alarm: {differing:?}, {progress:?}");
    writer.abort();
    assert_eq!(row_count(on_primary, "app", "a \" b", "t '; --").await, Some(3));
    assert_eq!(row_count(on_replica, "app", "public", "unlogged").await, None, "an unlogged table is not replicated");

    assert_eq!(row_count(on_primary, "other", "pg_catalog", "pg_largeobject").await, Some(0));
    sqlx::raw_sql("DROP DATABASE other").execute(&mut admin).await.expect("no session stays connected to the database");
    sqlx::raw_sql("CHECKPOINT").execute(&mut admin).await.expect("a checkpoint");
    let path = "SELECT pg_relation_filepath('ids'), pg_current_wal_insert_lsn() - '0/0'";
    let mut client = connect_app(primary.port).await.expect("connect as the application");
    let path: String = sqlx::raw_sql(path).fetch_one(&mut client).await.expect("a path").get_unchecked(0);
    until("everything applied", async || match replica.engine.status(TIMEOUT).await.expect("status").position {
        lsn if lsn.contains(&primary.engine.status(TIMEOUT).await.expect("status").position) => Ok(()),
        lsn => Err(lsn.to_string()),
    })
    .await;
    on_replica.disconnect();
    replica.stop().await;
    let file = replica.host.real_path(&replica.host.data_dir()).join(path);
    let mut bytes = std::fs::read(&file).expect("the table's file");
    let at = bytes.windows(15).position(|window| window == b"the value 43210").expect("the row");
    bytes[at] = b'T';
    std::fs::write(&file, bytes).expect("write");
    replica.host.start(&replica.engine).await;
    cluster.follow(1, true).await;
    let (differing, _) = compare(on_primary, on_replica).await;
    assert_eq!(differing, ["app.public.ids"], "the block's checksum is wrong");

    // Simulate corruption that page checksums do not detect.
    let ignore_checksums = "DO $$ BEGIN EXECUTE format('ALTER ROLE regent_check_%s_rls SET ignore_checksum_failure = on', \
        'app'::regrole::oid); END $$";
    sqlx::raw_sql(ignore_checksums).execute(&mut admin).await.expect("a setting");
    until("a standby that reads the block", async || {
        on_replica.disconnect();
        row_count(on_replica, "app", "public", "ids").await.map(|_| ()).ok_or_else(|| "not yet".to_owned())
    })
    .await;
    let (differing, _) = compare(on_primary, on_replica).await;
    assert_eq!(differing, ["app.public.ids"], "a value is wrong");
}
