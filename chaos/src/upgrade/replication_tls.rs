//! The last step of an upgrade: once all agents are upgraded, servers verify each other's certificates and members must log in
//! over TLS.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use regent_core::{EngineKind, MemberId};
use sqlx::ConnectOptions as _;
use sqlx::mysql::{MySqlConnectOptions, MySqlSslMode};
use sqlx::postgres::{PgConnectOptions, PgSslMode};
use tokio::time::{sleep, timeout};

use crate::cluster::Cluster;
use crate::ensure_in_time;

/// Time for the TLS requirement to change. TLS becomes mandatory 30 s after the last member reports that it verifies certificates.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Waits until `primary` refuses members without TLS and no TLS warning remains. Returns the time taken.
pub(super) async fn wait_tls_required(cluster: &Cluster, primary: MemberId) -> Result<Duration> {
    let started = Instant::now();
    loop {
        let refusal = try_plain_login(cluster, primary).await?;
        let view = cluster.view().await?;
        let mut warnings = view.members.iter().flat_map(|member| &member.warnings);
        let warning = warnings.find(|warning| warning.contains("TLS") || warning.contains("certificate"));
        match (&refusal, warning) {
            (Some(error), None) if is_access_denied(error) => return Ok(started.elapsed()),
            _ => ensure!(
                started.elapsed() < CHANGE_TIMEOUT,
                "{primary} accepts members without TLS: {refusal:?}, warning {warning:?}"
            ),
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Waits until `primary` accepts members without TLS because one agent is older. Returns the time taken.
pub(super) async fn wait_tls_optional(cluster: &Cluster, primary: MemberId) -> Result<Duration> {
    let started = Instant::now();
    while let Some(error) = try_plain_login(cluster, primary).await? {
        ensure_in_time!(started.elapsed() < CHANGE_TIMEOUT, "{primary} refuses older agents: {error}");
        sleep(POLL_INTERVAL).await;
    }
    Ok(started.elapsed())
}

fn is_access_denied(error: &str) -> bool {
    ["pg_hba.conf rejects", "Access denied"].iter().any(|text| error.contains(text))
}

/// Logs in with a member's account, without TLS. Returns the error message, or `None` on success.
async fn try_plain_login(cluster: &Cluster, primary: MemberId) -> Result<Option<String>> {
    let member = cluster.member(primary)?;
    let password = std::fs::read_to_string(cluster.base_dir().join("secrets/replication")).context("read the password")?;
    let (host, port, user) = (member.host.to_string(), member.ports.database, format!("regent_{primary}"));
    let login = async {
        if cluster.engine() == EngineKind::Postgres {
            let options = PgConnectOptions::new_without_pgpass().host(&host).port(port).username(&user).password(&password);
            return options.database("postgres").ssl_mode(PgSslMode::Disable).connect().await.map(drop);
        }
        let options = MySqlConnectOptions::new().host(&host).port(port).username(&user).password(&password);
        options.ssl_mode(MySqlSslMode::Disabled).connect().await.map(drop)
    };
    let login = timeout(CONNECT_TIMEOUT, login).await.context("the primary's server does not answer")?;
    Ok(login.err().map(|error| error.to_string()))
}
