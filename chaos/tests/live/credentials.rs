//! Rotates all credentials under load: no acknowledged write is lost, no failover happens, and the old credentials stop working.
//! Removed members and foreign servers at a member's address are rejected too, and a faulty member cannot harm the others.

mod database_ca;
mod foreign_server;
mod large_requests;

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Output};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use regent_chaos::cluster::{Cluster, Profile};
use regent_chaos::ensure_in_time;
use regent_chaos::record::WriteLog;
use regent_chaos::workload::{Load, Session, TABLE_TIMEOUT, Targets, Workload, prepare_table, verify};
use regent_consensus::{Tls, certs};
use regent_core::message::{Join, JoinReply, PeerReply, PeerRequest};
use regent_core::state::MemberInfo;
use regent_core::{EngineKind, MemberId};

use crate::{common, scenario};

/// Time for every agent to load new certificate or password files.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(60);
const LOGIN_TIMEOUT: Duration = Duration::from_secs(2);
/// How long clients write before, between and after the steps.
const WRITE_PERIOD: Duration = Duration::from_secs(2);
/// Longest allowed pause between two acknowledged writes of one client during the rotation.
const MAX_GAP_MS: u64 = 1500;

/// A harmless command that needs authorization.
const CONFIG_CHANGE_ARGS: [&str; 3] = ["config", "set", "failover.max_lag=7"];

/// Runs the `regentctl` next to the agent binary against these addresses.
fn regentctl_at(addresses: &str, arguments: &[&str]) -> Result<Output> {
    let binary = crate::common::regentctl();
    let mut command = Command::new(&binary);
    command.args(["--address", addresses]).args(arguments).env("HOME", "/nowhere");
    command.output().with_context(|| format!("run {}", binary.display()))
}

fn regentctl(cluster: &Cluster, arguments: &[&str]) -> Result<Output> {
    let addresses: Vec<String> = cluster.members().iter().map(regent_chaos::cluster::Member::api_address).collect();
    regentctl_at(&addresses.join(","), arguments)
}

fn ok_stdout(output: &Output) -> Result<String> {
    let (out, err) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    ensure!(output.status.success(), "{}: {out}{err}", output.status);
    Ok(out.into_owned())
}

fn path_str(path: &Path) -> Result<&str> {
    path.to_str().context("a UTF-8 path")
}

async fn rotate_credentials(cluster: &Cluster, write_log: Arc<WriteLog>) -> Result<()> {
    let before = cluster.wait_bootstrapped().await?;
    let targets = Arc::new(Targets::of(cluster)?);
    prepare_table(&targets, TABLE_TIMEOUT).await?;
    let workload = Workload::start(&targets, &write_log, Load::light())?;
    tokio::time::sleep(WRITE_PERIOD).await;
    let start_ns = write_log.now_ns();

    rotate_ca(cluster).await?;
    rotate_token(cluster)?;
    rotate_passwords(cluster, &targets).await?;

    tokio::time::sleep(WRITE_PERIOD).await;
    let acks = write_log.acks_since(start_ns);
    let gap = acks.windows(2).map(|pair| pair[1].at_ns - pair[0].at_ns).max().unwrap_or(u64::MAX) / 1_000_000;
    workload.stop().await?;
    let after = cluster.wait_healthy(cluster.failover_timeout()).await?;
    ensure!((after.epoch, after.primary) == (before.epoch, before.primary), "the primary changed: {:?}", after.history.last());
    for rows in verify(&targets, &write_log, &[1, 2, 3], 0, Duration::from_secs(120)).await? {
        rows.ensure_intact()?;
    }
    common::log(&format!("{} writes acknowledged, 0 lost, no failover, longest gap {gap} ms", write_log.totals().acked));
    ensure_in_time!(gap < MAX_GAP_MS, "clients waited for {gap} ms");
    database_ca::verify_member_certificates(cluster).await?;
    Ok(())
}

/// Changes a setting, authenticating with the certificate `name` in `dir`.
fn change_with_cert(cluster: &Cluster, member: MemberId, dir: &Path, name: &str) -> Result<Output> {
    let file = |name: String| dir.join(name).display().to_string();
    let (ca, cert, key) = (file("ca.pem".to_owned()), file(format!("{name}.pem")), file(format!("{name}.key")));
    let server = format!("regent-{member}");
    let tls = ["--cacert", &ca, "--cert", &cert, "--key", &key, "--server-name", &server];
    regentctl_at(&cluster.member(member)?.api_address(), &[&tls[..], &CONFIG_CHANGE_ARGS].concat())
}

/// A member's certificate authorizes changes only until the member is removed.
async fn removed_member_is_rejected(cluster: &Cluster) -> Result<()> {
    let primary = cluster.wait_bootstrapped().await?.primary.context("a primary")?;
    let removed = (1..=3).map(MemberId).find(|id| *id != primary).context("a replica")?;
    let name = cluster.member(removed)?.name.clone();
    let try_change = || change_with_cert(cluster, primary, &cluster.tls_dir(), &name);
    ok_stdout(&try_change()?).context("use the certificate before the member's removal")?;
    let token = cluster.token_file();
    ok_stdout(&regentctl(cluster, &["--token-file", path_str(&token)?, "member", "remove", &name, "--force", "--yes"])?)?;
    let refused = try_change()?;
    ensure!(refused.status.code() == Some(4), "the certificate of a removed member changes the cluster: {refused:?}");
    check_join_refused(cluster, removed).await
}

/// Checks that a removed member cannot join under another name, which would give it all privileges back.
async fn check_join_refused(cluster: &Cluster, removed: MemberId) -> Result<()> {
    let files = certs::files(&cluster.tls_dir(), removed);
    let tls = Tls::load(&files.ca, &files.cert, &files.key)?;
    let info = MemberInfo {
        name: "somebody".to_owned(),
        peer_address: cluster.member(removed)?.peer_address(),
        ..MemberInfo::default()
    };
    let join = Join {
        directory: 7,
        id: None,
        info,
        engine: cluster.engine(),
        reads_all_settings: true,
        brakes: true,
        knows_stall_tolerance: true,
    };
    let request = PeerRequest::Join(Box::new(join));
    let deadline = Instant::now() + RELOAD_TIMEOUT;
    loop {
        for member in cluster.members().iter().filter(|member| member.id != removed) {
            let replies = regent_consensus::call_address(&tls, &member.peer_address(), &request, LOGIN_TIMEOUT)
                .await
                .map_err(anyhow::Error::msg)?;
            match replies.into_iter().next() {
                Some((_, Ok(PeerReply::Failed(reason)))) if reason.contains("was removed") => {
                    return check_details_withheld(&tls, &member.peer_address()).await;
                }
                // Retry, because only the Raft leader can answer, and it may have just been elected.
                None | Some((_, Err(_) | Ok(PeerReply::Join(JoinReply::NotYet(_))))) => {}
                Some((_, Ok(reply))) => bail!("a join with a removed member's certificate succeeded: {reply:?}"),
            }
        }
        ensure_in_time!(Instant::now() < deadline, "the join request got no reply");
        tokio::time::sleep(Duration::from_millis(300)).await;
    }
}

/// Checks that the agent at `peer` redacts the cluster's status message when it replies to a removed member.
async fn check_details_withheld(removed: &Tls, peer: &str) -> Result<()> {
    let replies = regent_consensus::call_address(removed, peer, &PeerRequest::ClusterStatus, LOGIN_TIMEOUT)
        .await
        .map_err(anyhow::Error::msg)?;
    let Some((_, Ok(PeerReply::Cluster(view)))) = replies.first() else { bail!("a removed member gets no status: {replies:?}") };
    ensure!(view.status.contains("details withheld"), "a removed member reads the details: {}", view.status);
    Ok(())
}

/// Rotates the CA while one member is down. That member must rejoin with the new certificate files.
async fn rotate_ca(cluster: &Cluster) -> Result<()> {
    let (tls, stolen) = (cluster.tls_dir(), cluster.base_dir().join("stolen"));
    fs::create_dir(&stolen)?;
    for file in ["ca.pem", "client.pem", "client.key"] {
        fs::copy(tls.join(file), stolen.join(file))?;
    }
    let primary = cluster.primary().await?;
    let stopped = (1..=3).map(MemberId).find(|id| *id != primary).context("a replica")?;
    let name = cluster.member(stopped)?.name.clone();
    let try_stolen = || change_with_cert(cluster, primary, &stolen, "client");
    ok_stdout(&try_stolen()?).context("use the old certificate before the rotation")?;

    cluster.stop_member(stopped)?;
    let dir = path_str(&tls)?;
    let output = regentctl(cluster, &["certs", "rotate", "--dir", dir, "--yes", "--without", &name, "--dry-run"])?;
    ensure!(ok_stdout(&output)?.contains("would create a new CA"), "{output:?}");
    let rotated = regentctl(cluster, &["certs", "rotate", "--dir", dir, "--yes", "--without", &name, "--wait", "60s"])?;
    let stdout = ok_stdout(&rotated)?;
    ensure!(stdout.contains("all members trust only CA"), "{stdout}");
    cluster.start_member(stopped)?;
    let one_ca = |view: &regent_core::view::ClusterView| {
        let mut cas = view.members.iter().filter_map(|member| member.certificate.as_ref().map(|cert| cert.believes.clone()));
        let first = cas.next();
        view.members.len() == 3 && first.as_ref().is_some_and(|first| first.len() == 1) && cas.all(|other| Some(other) == first)
    };
    cluster.wait_until("all members to trust only the new CA", RELOAD_TIMEOUT, one_ca).await?;
    cluster.wait_healthy(cluster.failover_timeout()).await?;
    let output = try_stolen()?;
    ensure!(!output.status.success(), "the old CA's certificate still changes the cluster");
    Ok(())
}

fn rotate_token(cluster: &Cluster) -> Result<()> {
    let (file, old) = (cluster.token_file(), cluster.base_dir().join("old-token"));
    fs::copy(&file, &old)?;
    let try_token = |token: &Path| -> Result<Output> {
        regentctl(cluster, &[&["--token-file", path_str(token)?][..], &CONFIG_CHANGE_ARGS].concat())
    };
    ok_stdout(&try_token(&old)?).context("use the old token before the rotation")?;
    let new = "0123456789abcdef0123456789abcdef";
    fs::write(&file, format!("{new}\n{}", fs::read_to_string(&old)?))?;
    for token in [&old, &file] {
        ok_stdout(&try_token(token)?).context("use both tokens during the rotation")?;
    }
    fs::write(&file, new)?;
    ok_stdout(&try_token(&file)?).context("use the new token after the rotation")?;
    ensure!(try_token(&old)?.status.code() == Some(4), "the old token was not rejected after the rotation");
    Ok(())
}

/// Rotates the password files, which all members share here. Waits until the server accepts only the new password.
async fn rotate_passwords(cluster: &Cluster, targets: &Targets) -> Result<()> {
    let file = |name: &str| cluster.token_file().with_file_name(name);
    let (admin, replication) = (file("admin"), file("replication"));
    let old = fs::read_to_string(&replication)?.trim().to_owned();
    let primary = cluster.primary().await?;
    let replica = (1..=3).map(MemberId).find(|id| *id != primary).context("a replica")?;
    let address: SocketAddr = cluster.member(primary)?.database_address().parse()?;
    let database = if targets.engine == EngineKind::Postgres { "postgres" } else { "information_schema" };
    let login = |password: &str| Targets {
        user: format!("regent_{replica}"),
        password: password.to_owned(),
        database: database.to_owned(),
        ..targets.clone()
    };
    let old_login = login(&old);
    Session::open(&old_login, address, LOGIN_TIMEOUT).await.context("log in with the old password")?;
    let args = ["passwords", "rotate", "--yes", "--file", path_str(&admin)?, "--file", path_str(&replication)?];
    ok_stdout(&regentctl(cluster, &args)?)?;
    let new = fs::read_to_string(&replication)?.lines().next().unwrap_or_default().to_owned();
    ensure!(new != old, "the password did not change");
    let new_login = login(&new);
    let deadline = Instant::now() + RELOAD_TIMEOUT;
    while Session::open(&new_login, address, LOGIN_TIMEOUT).await.is_err()
        || Session::open(&old_login, address, LOGIN_TIMEOUT).await.is_ok()
    {
        ensure_in_time!(
            Instant::now() < deadline,
            "the accounts have not changed after {RELOAD_TIMEOUT:?}: {:?}",
            cluster.view().await?.members
        );
        tokio::time::sleep(Duration::from_millis(300)).await;
    }
    Ok(())
}

#[test]
fn every_key_is_rotated_while_clients_write() {
    let cluster = |engine| Cluster::builder(engine).profile(Profile::Default);
    scenario::on_each_engine("live credentials", cluster, scenario::with_write_log(rotate_credentials));
}

#[test]
fn a_removed_members_certificate_is_rejected() {
    let cluster = |engine| Cluster::builder(engine).profile(Profile::Default);
    // The agents reject the certificate, not the database, so testing one engine is enough.
    scenario::on_engines(&common::engines()[..1], "live removal", cluster, removed_member_is_rejected);
}

async fn foreign_server_at_member_address(cluster: &Cluster) -> Result<()> {
    cluster.wait_bootstrapped().await?;
    ok_stdout(&regentctl(cluster, &["--token-file", path_str(&cluster.token_file())?, "pause"])?)?;
    foreign_server::check_no_credentials_leak(cluster).await
}

#[test]
fn foreign_server_at_member_address_receives_no_user_name() {
    let cluster = |engine| Cluster::builder(engine).profile(Profile::Default);
    scenario::on_each_engine("live foreign server", cluster, foreign_server_at_member_address);
}

async fn check_large_requests(cluster: &Cluster) -> Result<()> {
    let peak = large_requests::check_memory_limit(cluster).await?;
    common::log(&format!("large requests of one member: its agent takes at most {peak:.0} MiB"));
    Ok(())
}

#[test]
fn large_requests_from_a_peer_do_not_exhaust_agent_memory() {
    let cluster = |engine| Cluster::builder(engine).profile(Profile::Default);
    scenario::on_engines(&common::engines()[..1], "live large requests", cluster, check_large_requests);
}
