//! A replica that the old server had: its data are set aside before its member copies the cluster's.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use regent_core::{EngineKind, MemberId};

use super::old::OldServer;
use super::regent_of;
use crate::ensure_in_time;

/// On whose machine it runs.
const SECOND: MemberId = MemberId(2);
/// It has received everything within this.
const FOLLOWS: Duration = Duration::from_secs(30);

/// Has another ordinary server follow `old` from its first change on. PostgreSQL's would be made of its files.
pub(super) async fn follow<'a>(old: &OldServer<'a>) -> Result<Option<OldServer<'a>>> {
    let engine = old.cluster.engine();
    let Some(member) = old.cluster.databases().find(|member| member.id == SECOND && engine != EngineKind::Postgres) else {
        return Ok(None);
    };
    let data = old.cluster.data_dir(SECOND)?.with_file_name("old");
    let mut replica = OldServer::make_named(old.cluster, "replica", &data, member.ports.read_write)?;
    replica.start().await?;
    let (source, here) = (old.way()?, replica.way()?);
    source.texts("CREATE USER repl@'%' IDENTIFIED BY 'Secret-3'").await?;
    source.texts("GRANT REPLICATION SLAVE ON *.* TO repl@'%'").await?;
    let port = old.port()?;
    let logs = source.texts("SHOW BINARY LOGS").await?;
    let first = logs.first().and_then(|log| log.split(" | ").next()).context("a binary log")?;
    let (point, start) = match engine {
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
    for statement in ["SET GLOBAL server_id = 43", point.as_str(), start] {
        here.texts(statement).await.with_context(|| statement.to_owned())?;
    }
    Ok(Some(replica))
}

/// Refused while it could hold what no other has; then its data are kept under another name, as they were. `filled`: how long its primary
/// has written.
pub(super) async fn play(old: &OldServer<'_>, mut replica: OldServer<'_>, filled: Duration) -> Result<()> {
    let (here, until) = (replica.way()?, Instant::now() + FOLLOWS + filled * 3);
    // Millions of rows are counted when the last one is there.
    for question in ["SELECT MAX(id) FROM shop.orders", "SELECT COUNT(*) FROM shop.orders"] {
        let all = old.way()?.texts(question).await?;
        while here.texts(question).await.ok().as_ref() != Some(&all) {
            ensure_in_time!(Instant::now() < until, "it does not follow");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
    let aside = |more: &[&str]| {
        let output = regent_of(old.cluster, SECOND, &[&["--from", replica.data(), "--set-aside"], more].concat())?;
        let said = [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text).into_owned()).join("");
        anyhow::Ok((output.status.success(), said))
    };
    let (done, said) = aside(&["--stop"])?;
    ensure!(!done && said.contains("read_only"), "a writable server was set aside: {said}");
    here.texts("SET GLOBAL read_only = 1").await?;
    let (done, said) = aside(&["--dry-run"])?;
    ensure!(done && said.contains("would be stopped"), "{said}");
    let (done, said) = aside(&["--stop"])?;
    ensure!(done, "{said}");
    let kept = PathBuf::from(format!("{}.before-regent", replica.data()));
    ensure!(kept.join("ibdata1").exists() && !PathBuf::from(replica.data()).exists(), "its data are not where they should be");
    ensure!(!replica.runs()?, "it runs still");
    Ok(())
}
