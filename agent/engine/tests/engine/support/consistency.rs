//! Consistency checks of realistic tables between a MySQL or MariaDB primary and its replica.

use std::time::Duration;

use regent_core::EngineKind;
use regent_engine::Fault;

use super::checksums::{compare, row_count};
use super::cluster::{Cluster, ServerSpec};
use super::sql::{run, wait_for};
use super::wait::TIMEOUT;

/// Covers many key types, data types and odd names, and tables that cannot be scanned by key.
const CREATE_TABLES: &str = "
    CREATE TABLE `a ``b'\"` (`k ``'` VARCHAR(20) CHARACTER SET latin1, n INT, v TEXT, PRIMARY KEY (`k ``'`, n));
    INSERT INTO `a ``b'\"` VALUES ('ä', 1, 'x'), ('A', 1, NULL), ('a''; --', 2, ''), ('b', 1, 'y');
    CREATE TABLE many (id INT PRIMARY KEY, e ENUM('x', 'y'), s SET('a', 'b'), b BIT(9), f FLOAT, d DOUBLE, m DECIMAL(20, 5),
        at TIMESTAMP(6) NULL, t TIME, y YEAR, j JSON, g POINT, raw VARBINARY(20), doubled INT AS (id * 2) STORED, l LONGBLOB);
    INSERT INTO many (id, e, s, b, f, d, m, at, t, y, j, g, raw, l) VALUES (1, 'y', 'a,b', b'101', 0.1, 1e300, 1.5, NOW(6), '-1:00:00',
        2026, '{\"b\": 1, \"a\": [1.5, null]}', POINT(1, 2), X'00FF', REPEAT('x', 1000000)), (2, NULL, '', NULL, NULL, NULL, NULL, NULL,
        NULL, NULL, NULL, NULL, NULL, NULL);
    CREATE TABLE whole (v INT);
    INSERT INTO whole VALUES (1), (1), (NULL), (2);
    CREATE TABLE by_time (at DATETIME(6) NOT NULL, e ENUM('z', 'a') NOT NULL, raw BINARY(3) NOT NULL, PRIMARY KEY (at, e, raw))
        PARTITION BY KEY (at) PARTITIONS 3;
    INSERT INTO by_time VALUES ('2026-01-01', 'z', 'a'), ('2026-01-01', 'a', 'a'), ('2026-01-02', 'z', X'00');
    CREATE TABLE secondary (u INT NOT NULL, w INT, UNIQUE (u));
    INSERT INTO secondary VALUES (1, 1), (2, 2);
    CREATE TABLE nothing (id INT PRIMARY KEY);
    CREATE TABLE added (id BIGINT PRIMARY KEY AUTO_INCREMENT);
    CREATE VIEW seen AS SELECT * FROM whole;
    CREATE TABLE ids (id INT PRIMARY KEY, v VARCHAR(100));
    INSERT INTO ids WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 900) SELECT i, REPEAT('v', i MOD 90) FROM n;
    INSERT INTO ids SELECT id + 1000, v FROM ids; INSERT INTO ids SELECT id + 2000, v FROM ids; INSERT INTO ids SELECT id + 4000, v FROM ids";

/// One table with a key and one without.
const NON_TRANSACTIONAL_TABLES: &str = "
    CREATE TABLE bare (id INT PRIMARY KEY, v INT) ENGINE=MyISAM;
    INSERT INTO bare VALUES (1, 1), (2, 2), (3, 3);
    CREATE TABLE aria (v INT) ENGINE=Aria;
    INSERT INTO aria VALUES (1), (1)";

/// Checks that concurrent writes cause no false alarm, and that a trailing space in one of the replica's values is found.
/// `unlock` and `lock` are the SQL statements that turn the replica's write protection off and on.
pub(crate) async fn check(spec: &'static ServerSpec, test: &str, [unlock, lock]: [&str; 2]) {
    let cluster = Cluster::serving(spec, test, 2).await;
    cluster.enable_semi_sync().await;
    let mut app = cluster.client(0).await;
    run(&mut app, CREATE_TABLES).await.expect("the tables");
    let is_mariadb = spec.kind == EngineKind::Mariadb;
    if is_mariadb {
        run(&mut app, NON_TRANSACTIONAL_TABLES).await.expect("create non-transactional tables");
        let error = cluster.engine(0).check_latent_faults(TIMEOUT).await.expect_err("tables that are not crash-safe");
        assert!(error.fault == Fault::CrashUnsafe && error.detail.contains("app_db.bare (MyISAM)"), "{error}");
    }
    let mut replica = cluster.admin(1).await;
    wait_for(
        &mut replica,
        "SELECT COUNT(*) FROM information_schema.TABLES WHERE TABLE_SCHEMA = 'app_db' AND TABLE_NAME = 'ids'",
        1,
    )
    .await;
    wait_for(&mut replica, "SELECT COUNT(*) FROM ids", 7200).await;
    cluster.engine(1).admit_clients(true, TIMEOUT).await.expect("open the replica to readers");
    let readers = [0, 1].map(|index| cluster.engine(index).checksum_reader().expect("a reader"));
    let [on_primary, on_replica] = [&*readers[0], &*readers[1]];

    let writer = tokio::spawn(async move {
        for step in 0..100_000_u32 {
            // Toggle a value, delete and reinsert a row, and append rows.
            let id = 1 + step % 7;
            let sql = format!(
                "UPDATE ids SET v = {} WHERE id = {id}; DELETE FROM many WHERE id > 10; INSERT INTO many (id) VALUES (11); \
                 INSERT INTO added () VALUES ()",
                step % 2
            );
            if run(&mut app, &sql).await.is_err() {
                return;
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    });
    wait_for(&mut replica, "SELECT COUNT(*) > 50 FROM added", 1).await;
    let (differing, progress) = compare(on_primary, on_replica).await;
    assert!(differing.is_empty(), "a false alarm: {differing:?}, {progress:?}");
    println!("under writes: {progress:?}");
    assert!(progress.unproven.iter().all(|table| table.why.contains("change")), "{progress:?}");
    writer.abort();
    assert_eq!(row_count(on_primary, "", "app_db", "a `b'\"").await, Some(4));
    assert_eq!(row_count(on_primary, "", "app_db", "seen").await, None, "a view has no rows of its own");

    let mut drift = "UPDATE app_db.ids SET v = CONCAT(v, ' ') WHERE id = 4321".to_owned();
    let mut expected = vec!["app_db.ids"];
    if is_mariadb {
        drift.push_str("; DELETE FROM app_db.bare WHERE id = 2; INSERT INTO app_db.aria VALUES (1)");
        expected = vec!["app_db.aria", "app_db.bare", "app_db.ids"];
    }
    run(&mut replica, &format!("SET SESSION sql_log_bin = 0; {unlock}; {drift}; {lock}")).await.expect("an unreplicated change");
    let (differing, _) = compare(on_primary, on_replica).await;
    assert_eq!(differing, expected);
}
