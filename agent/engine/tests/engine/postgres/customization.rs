//! Hardening and configuration changes by administrators that Regent must tolerate.

use std::fs::OpenOptions;
use std::io::Write as _;

use regent_engine::traits::{Health as _, Replication as _, SyncReplication as _, WalRecovery as _, WalRetention as _};
use sqlx::Row as _;
use sqlx::postgres::PgConnection;

use super::cluster::{Cluster, Member, connect_app, superuser};
use crate::support::wait::{TIMEOUT, until};

/// Restrictions for all roles. Regent's accounts must keep working.
const HARDENING_SQL: &str = "
    REVOKE CONNECT ON DATABASE postgres FROM PUBLIC;
    ALTER ROLE ALL SET default_transaction_isolation = 'serializable';
    ALTER ROLE ALL SET default_transaction_read_only = on;
    ALTER ROLE ALL SET search_path = 'nowhere';
    SET default_transaction_read_only = off;
    DO $$ BEGIN IF current_setting('server_version_num')::int >= 170000 THEN
        CREATE FUNCTION public.deny() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN RAISE EXCEPTION ''not today''; END';
        CREATE EVENT TRIGGER deny ON login EXECUTE FUNCTION public.deny();
        ALTER EVENT TRIGGER deny ENABLE ALWAYS;
    END IF; END $$";

async fn wait_no_slots(primary: &Member, admin: &mut PgConnection) {
    until("the slots to be dropped", async || {
        primary.engine.connected_replicas(TIMEOUT).await.expect("list replicas");
        let left = sqlx::raw_sql("SELECT slot_name FROM pg_replication_slots").fetch_all(&mut *admin).await.expect("the slots");
        if left.is_empty() { Ok(()) } else { Err(format!("{} left", left.len())) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_tolerates_hardening_a_bad_config_file_and_a_busy_primary() {
    let cluster = Cluster::new("pg-routine", 2).await;
    let (primary, replica) = (&cluster.members[0], &cluster.members[1]);
    let mut admin = superuser(primary.port).await;
    sqlx::raw_sql(HARDENING_SQL).execute(&mut admin).await.expect("harden the server");
    replica.stop().await;

    // The primary keeps only 64 MiB of WAL, so without a slot it would remove WAL that the clone needs.
    cluster.reclone(1).await;
    // Add the slot of a removed member.
    let orphan = "SELECT pg_create_physical_replication_slot('regent_m9_copy', true)";
    sqlx::raw_sql(orphan).execute(&mut admin).await.expect("another slot");
    primary.engine.set_sync_rule(&primary.sync_rule(1, 2), TIMEOUT).await.expect("reapply the same sync rule");
    let write = "SELECT count(pg_logical_emit_message(false, 'x', repeat('x', 1000000))) FROM generate_series(1, 200)";
    for sql in [write, "CHECKPOINT", write, "CHECKPOINT"] {
        sqlx::raw_sql(sql).execute(&mut admin).await.expect(sql);
    }
    // With enough free space for the retained WAL, the clone's slot is kept.
    primary.engine.set_free_space(1 << 30);
    primary.engine.connected_replicas(TIMEOUT).await.expect("list replicas");
    cluster.follow(1, true).await;
    cluster.wait_attached(0).await;
    wait_no_slots(primary, &mut admin).await;
    // The slot of a clone that never finishes is dropped once it retains more WAL than there is free space.
    let stuck = "SELECT pg_create_physical_replication_slot('regent_m8_copy', true), pg_logical_emit_message(false, 'x', repeat('x', 99999))";
    sqlx::raw_sql(stuck).execute(&mut admin).await.expect("a slot");
    primary.engine.set_free_space(9999);
    wait_no_slots(primary, &mut admin).await;

    let file = replica.host.real_path(&replica.host.data_dir()).join("postgresql.conf");
    let mut file = OpenOptions::new().append(true).open(file).expect("open the configuration file");
    file.write_all(b"\nstatement_timeout = 55s\nhouse.rule = quiet\nwork_memm = 8MB\n").expect("append a misspelt parameter");
    replica.engine.probe_connect(TIMEOUT).await.expect("a new session");
    primary.kill_tree();
    replica.freeze_receiver().await;
    replica.engine.promote(&replica.sync_rule(0, 2), TIMEOUT).await.expect("promote");
    assert!(replica.engine.status(TIMEOUT).await.expect("status").open);
    let mut client = connect_app(replica.port).await.expect("an admitted client");
    // The file's valid settings apply too, even those that Regent's own sessions do not see.
    let sql = "SELECT current_setting('statement_timeout') || ' ' || current_setting('house.rule')";
    let settings = sqlx::raw_sql(sql).fetch_one(&mut client).await.expect("the settings");
    assert_eq!(settings.get_unchecked::<String, _>(0), "55s quiet");

    replica.kill_tree();
    replica.host.launch(&replica.engine).await;
    until("the server to exit", async || replica.host.pid().map_or(Ok(()), |pid| Err(format!("{pid} runs")))).await;
    replica.engine.record_start_failure(&replica.host.log_tail());
    replica.host.start(&replica.engine).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clone_that_lost_its_wal_reports_max_slot_wal_keep_size() {
    let cluster =
        Cluster::with_settings("pg-limited", 2, |_| vec![("max_slot_wal_keep_size".to_owned(), "32MB".to_owned())]).await;
    let (primary, replica) = (&cluster.members[0], &cluster.members[1]);
    replica.stop().await;
    cluster.reclone(1).await;
    // Write more than the slot limit, and more than the 64 MiB that `wal_keep_size` retains without a slot.
    let write = "SELECT count(pg_logical_emit_message(false, 'x', repeat('x', 1000000))) FROM generate_series(1, 100)";
    let mut admin = superuser(primary.port).await;
    for sql in [write, "CHECKPOINT"] {
        sqlx::raw_sql(sql).execute(&mut admin).await.expect(sql);
    }
    cluster.follow(1, true).await;
    let error = until("divergence", async || match replica.engine.status(TIMEOUT).await.expect("status").receiver {
        Some(receiver) if receiver.diverged => Ok(receiver.error),
        other => Err(format!("{other:?}\n{}", cluster.logs())),
    })
    .await;
    assert!(error.contains("max_slot_wal_keep_size (32MB)"), "{error}");
}
