//! Tests `regent adopt --set-aside`, which renames an existing replica's data directory so that a member can be cloned there.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use regent_core::{EngineKind, MemberId};

use super::old_server::OldServer;
use super::try_adopt_on;
use crate::ensure_in_time;

/// The member on whose machine the replica runs.
const SECOND_MEMBER: MemberId = MemberId(2);
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(30);

/// Starts a plain replica of `old` from its first binlog. Returns `None` on PostgreSQL, where a replica would need a base backup.
pub(super) async fn start<'a>(old: &OldServer<'a>) -> Result<Option<OldServer<'a>>> {
    let engine = old.cluster.engine();
    let Some(member) = old.cluster.database_members().find(|member| member.id == SECOND_MEMBER && engine != EngineKind::Postgres)
    else {
        return Ok(None);
    };
    let data = old.cluster.data_dir(SECOND_MEMBER)?.with_file_name("old");
    let mut replica = OldServer::create_named(old.cluster, "replica", &data, member.ports.read_write)?;
    replica.start().await?;
    let (source, replica_db) = (old.admin(), replica.admin());
    source.query("CREATE USER repl@'%' IDENTIFIED BY 'Secret-3'").await?;
    source.query("GRANT REPLICATION SLAVE ON *.* TO repl@'%'").await?;
    let port = old.port();
    let logs = source.query("SHOW BINARY LOGS").await?;
    let first = logs.first().and_then(|log| log.split(" | ").next()).context("a binary log")?;
    let (change_source, start_replica) = match engine {
        EngineKind::Mariadb => (
            format!(
                "CHANGE MASTER TO MASTER_HOST='127.0.0.1', MASTER_PORT={port}, MASTER_USER='repl', MASTER_PASSWORD='Secret-3', \
                 MASTER_USE_GTID=slave_pos"
            ),
            "START SLAVE",
        ),
        _ => (
            format!(
                "CHANGE REPLICATION SOURCE TO SOURCE_HOST='127.0.0.1', SOURCE_PORT={port}, SOURCE_USER='repl', \
                 SOURCE_PASSWORD='Secret-3', SOURCE_LOG_FILE='{first}', SOURCE_LOG_POS=4, GET_SOURCE_PUBLIC_KEY=1"
            ),
            "START REPLICA",
        ),
    };
    for statement in ["SET GLOBAL server_id = 43", change_source.as_str(), start_replica] {
        replica_db.query(statement).await.with_context(|| statement.to_owned())?;
    }
    Ok(Some(replica))
}

/// Checks that `--set-aside` refuses a writable replica, which could hold data that the primary lacks. Once the replica is
/// read-only, the command must stop it and rename its data directory. `fill_time` is how long the primary took to write the data,
/// and extends the replica's time to catch up.
pub(super) async fn check_set_aside(old: &OldServer<'_>, mut replica: OldServer<'_>, fill_time: Duration) -> Result<()> {
    let (replica_db, deadline) = (replica.admin(), Instant::now() + CATCH_UP_TIMEOUT + fill_time * 3);
    // Counting millions of rows is slow, so wait for the last row first.
    for query in ["SELECT MAX(id) FROM shop.orders", "SELECT COUNT(*) FROM shop.orders"] {
        let expected = old.admin().query(query).await?;
        while replica_db.query(query).await.ok().as_ref() != Some(&expected) {
            ensure_in_time!(Instant::now() < deadline, "it does not follow");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
    let set_aside = |args: &[&str]| {
        let output = try_adopt_on(old.cluster, SECOND_MEMBER, &[&["--from", replica.data_dir(), "--set-aside"], args].concat())?;
        let printed = [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text).into_owned()).join("");
        anyhow::Ok((output.status.success(), printed))
    };
    let (ok, printed) = set_aside(&["--stop"])?;
    ensure!(!ok && printed.contains("read_only"), "a writable server was set aside: {printed}");
    replica_db.query("SET GLOBAL read_only = 1").await?;
    let (ok, printed) = set_aside(&["--dry-run"])?;
    ensure!(ok && printed.contains("would be stopped"), "{printed}");
    let (ok, printed) = set_aside(&["--stop"])?;
    ensure!(ok, "{printed}");
    let renamed = PathBuf::from(format!("{}.before-regent", replica.data_dir()));
    ensure!(
        renamed.join("ibdata1").exists() && !PathBuf::from(replica.data_dir()).exists(),
        "its data are not where they should be"
    );
    ensure!(!replica.is_running()?, "it runs still");
    Ok(())
}
