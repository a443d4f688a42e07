//! Tables as people make them, compared between a primary and its standby.

use std::time::Duration;

use regent_engine::Engine as _;
use sqlx::Row as _;

use super::cluster::{Cluster, app, superuser};
use super::support::contents::{compare, rows};
use super::support::wait::{LONG, until};

/// Values of every kind, names of every kind; and what is in no standby. A vacuum would bring the damaged page of `ids` anew.
const TABLES: &str = r#"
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
async fn a_changed_byte_on_a_standbys_disk_is_found_and_writes_give_no_false_alarm() {
    let cluster = Cluster::new("pg-compared", 2).await;
    let (primary, replica) = (&cluster.members[0], &cluster.members[1]);
    let mut admin = superuser(primary.port).await;
    sqlx::raw_sql("CREATE DATABASE other").execute(&mut admin).await.expect("another database");
    let mut client = app(primary.port).await.expect("connect as the application");
    sqlx::raw_sql(TABLES).execute(&mut client).await.expect("the tables");
    let readers = [primary, replica].map(|member| member.engine.contents().expect("a reader"));
    let [ours, theirs] = [&*readers[0], &*readers[1]];
    let busy = tokio::spawn(async move {
        for step in 0.. {
            let sql =
                format!("UPDATE ids SET v = '{}' WHERE id = {}; INSERT INTO none_yet VALUES ({step})", step % 2, 1 + step % 7);
            if sqlx::raw_sql(sqlx::AssertSqlSafe(sql)).execute(&mut client).await.is_err() {
                return;
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    });
    let (found, place) = compare(ours, theirs).await;
    println!("under writes: {place:?}");
    assert!(found.is_empty() && place.unproven.is_empty(), "a false alarm: {found:?}, {place:?}");
    busy.abort();
    assert_eq!(rows(ours, "app", "a \" b", "t '; --").await, Some(3));
    assert_eq!(rows(theirs, "app", "public", "unlogged").await, None, "not in the WAL");

    assert_eq!(rows(ours, "other", "pg_catalog", "pg_largeobject").await, Some(0));
    sqlx::raw_sql("DROP DATABASE other").execute(&mut admin).await.expect("nobody stays in a database");
    sqlx::raw_sql("CHECKPOINT").execute(&mut admin).await.expect("a checkpoint");
    let path = "SELECT pg_relation_filepath('ids'), pg_current_wal_insert_lsn() - '0/0'";
    let mut client = app(primary.port).await.expect("connect as the application");
    let path: String = sqlx::raw_sql(path).fetch_one(&mut client).await.expect("a path").get_unchecked(0);
    until("everything applied", async || match replica.engine.status(LONG).await.expect("status").position {
        held if held.contains(&primary.engine.status(LONG).await.expect("status").position) => Ok(()),
        held => Err(held.to_string()),
    })
    .await;
    theirs.disconnect();
    replica.stop().await;
    let file = replica.host.outside(&replica.host.data_dir()).join(path);
    let mut bytes = std::fs::read(&file).expect("the table's file");
    let at = bytes.windows(15).position(|window| window == b"the value 43210").expect("the row");
    bytes[at] = b'T';
    std::fs::write(&file, bytes).expect("written");
    replica.host.start(&replica.engine).await;
    cluster.follow(1, true).await;
    let (found, _) = compare(ours, theirs).await;
    assert_eq!(found, ["app.public.ids"], "the block's checksum is wrong");

    // As on a disk whose errors no checksum tells.
    let blind = "ALTER ROLE regent_check SET ignore_checksum_failure = on";
    sqlx::raw_sql(blind).execute(&mut admin).await.expect("a setting");
    until("a standby that reads the block", async || {
        theirs.disconnect();
        rows(theirs, "app", "public", "ids").await.map(|_| ()).ok_or_else(|| "not yet".to_owned())
    })
    .await;
    let (found, _) = compare(ours, theirs).await;
    assert_eq!(found, ["app.public.ids"], "a value is wrong");
}
