//! The end of an upgrade: servers verify each other, and members are let in by TLS only, as long as no agent is older.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use regent_core::{EngineKind, MemberId};
use sqlx::ConnectOptions as _;
use sqlx::mysql::{MySqlConnectOptions, MySqlSslMode};
use sqlx::postgres::{PgConnectOptions, PgSslMode};
use tokio::time::{sleep, timeout};

use crate::cluster::Cluster;
use crate::ensure_in_time;

/// The door closes half a minute after the last member says that it verifies.
const CLOSES: Duration = Duration::from_secs(90);
const POLL: Duration = Duration::from_millis(500);
const CONNECT: Duration = Duration::from_secs(5);

/// Waits until `primary` refuses members without TLS and nobody warns of it any more; how long that took.
pub(super) async fn closes(cluster: &Cluster, primary: MemberId) -> Result<Duration> {
    let begun = Instant::now();
    loop {
        let answer = enter(cluster, primary).await?;
        let view = cluster.view().await?;
        let mut warnings = view.members.iter().flat_map(|member| &member.warnings);
        let warning = warnings.find(|warning| warning.contains("TLS") || warning.contains("certificate"));
        match (&answer, warning) {
            (Some(refused), None) if is_closed(refused) => return Ok(begun.elapsed()),
            _ => ensure!(begun.elapsed() < CLOSES, "{primary} lets members in without TLS: {answer:?}, warning {warning:?}"),
        }
        sleep(POLL).await;
    }
}

/// Waits until `primary` lets members in without TLS, for an older agent is among them; how long that took.
pub(super) async fn opens(cluster: &Cluster, primary: MemberId) -> Result<Duration> {
    let begun = Instant::now();
    while let Some(refused) = enter(cluster, primary).await? {
        ensure_in_time!(begun.elapsed() < CLOSES, "{primary} shuts older agents out: {refused}");
        sleep(POLL).await;
    }
    Ok(begun.elapsed())
}

fn is_closed(refused: &str) -> bool {
    ["pg_hba.conf rejects", "Access denied"].iter().any(|words| refused.contains(words))
}

/// Logs in as a member, without TLS: why not, or `None`.
async fn enter(cluster: &Cluster, primary: MemberId) -> Result<Option<String>> {
    let member = cluster.member(primary)?;
    let password = std::fs::read_to_string(cluster.base().join("secrets/replication")).context("read the password")?;
    let (host, port, user) = (member.host.to_string(), member.ports.database, format!("regent_{primary}"));
    let entered = async {
        if cluster.engine() == EngineKind::Postgres {
            let options = PgConnectOptions::new_without_pgpass().host(&host).port(port).username(&user).password(&password);
            return options.database("postgres").ssl_mode(PgSslMode::Disable).connect().await.map(drop);
        }
        let options = MySqlConnectOptions::new().host(&host).port(port).username(&user).password(&password);
        options.ssl_mode(MySqlSslMode::Disabled).connect().await.map(drop)
    };
    let entered = timeout(CONNECT, entered).await.context("the primary's server does not answer")?;
    Ok(entered.err().map(|error| error.to_string()))
}
