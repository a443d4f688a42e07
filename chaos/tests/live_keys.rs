//! All keys of a cluster are changed while clients write: nothing acknowledged is lost, nobody takes over, and whoever has only the old
//! keys is out. So is a member that was removed, and whoever merely answers at a member's address; one that is faulty harms no other.

#[path = "live/common.rs"]
mod common;
#[path = "live/database_ca.rs"]
mod database_ca;
#[path = "live/large.rs"]
mod large;
#[path = "live/scene.rs"]
mod scene;
#[path = "live/stranger.rs"]
mod stranger;

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Output};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use regent_chaos::cluster::{Cluster, Profile};
use regent_chaos::ensure_in_time;
use regent_chaos::record::Record;
use regent_chaos::workload::{FIRST_TABLE, Load, Session, Targets, Workload, prepare_table, verify};
use regent_consensus::{Tls, certs};
use regent_core::message::{Join, JoinReply, PeerReply, PeerRequest};
use regent_core::state::MemberInfo;
use regent_core::{EngineKind, MemberId};

/// For every agent to have taken new files.
const TAKEN: Duration = Duration::from_secs(60);
/// For one login.
const LOGIN: Duration = Duration::from_secs(2);
/// For clients to write before, between and after the steps.
const WRITES: Duration = Duration::from_secs(2);
/// Longest pause between two acknowledged writes of one client, while nothing but keys is changed.
const GAP_MS: u64 = 1500;

/// Something that needs a right and disturbs nobody.
const CHANGE: [&str; 3] = ["config", "set", "failover.max_lag=7"];

/// `regentctl` beside the agent's program, asking these members.
fn ask(addresses: &str, arguments: &[&str]) -> Result<Output> {
    let me = std::env::current_exe().context("find this program")?;
    let program = me.ancestors().nth(2).context("the directory of programs")?.join("regentctl");
    let mut command = Command::new(&program);
    command.args(["--address", addresses]).args(arguments).env("HOME", "/nowhere");
    command.output().with_context(|| format!("run {}", program.display()))
}

fn regentctl(cluster: &Cluster, arguments: &[&str]) -> Result<Output> {
    let addresses: Vec<String> = cluster.members().iter().map(regent_chaos::cluster::Member::api_address).collect();
    ask(&addresses.join(","), arguments)
}

fn done(output: &Output) -> Result<String> {
    let (out, err) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    ensure!(output.status.success(), "{}: {out}{err}", output.status);
    Ok(out.into_owned())
}

fn path(path: &Path) -> Result<&str> {
    path.to_str().context("a path of plain text")
}

async fn everything_is_changed(cluster: &Cluster, record: Arc<Record>) -> Result<()> {
    let before = cluster.wait_bootstrapped().await?;
    let targets = Arc::new(Targets::of(cluster)?);
    prepare_table(&targets, FIRST_TABLE).await?;
    let workload = Workload::start(&targets, &record, Load::light())?;
    tokio::time::sleep(WRITES).await;
    let began = record.now_ns();

    new_ca(cluster).await?;
    new_token(cluster)?;
    new_passwords(cluster, &targets).await?;

    tokio::time::sleep(WRITES).await;
    let acks = record.acks_since(began);
    let gap = acks.windows(2).map(|pair| pair[1].at_ns - pair[0].at_ns).max().unwrap_or(u64::MAX) / 1_000_000;
    workload.stop().await?;
    let after = cluster.wait_healthy(cluster.patience()).await?;
    ensure!((after.epoch, after.primary) == (before.epoch, before.primary), "somebody took over: {:?}", after.history.last());
    for one in verify(&targets, &record, &[1, 2, 3], 0, Duration::from_secs(120)).await? {
        one.ensure_intact()?;
    }
    common::say(&format!("{} writes acknowledged, 0 lost, no failover, longest gap {gap} ms", record.totals().acked));
    ensure_in_time!(gap < GAP_MS, "clients waited for {gap} ms");
    database_ca::verifies_every_member(cluster).await?;
    Ok(())
}

/// Changes a setting with the certificate that lies under this name in a directory.
fn by_certificate(cluster: &Cluster, at: MemberId, dir: &Path, name: &str) -> Result<Output> {
    let file = |name: String| dir.join(name).display().to_string();
    let (ca, cert, key) = (file("ca.pem".to_owned()), file(format!("{name}.pem")), file(format!("{name}.key")));
    let server = format!("regent-{at}");
    let tls = ["--cacert", &ca, "--cert", &cert, "--key", &key, "--server-name", &server];
    ask(&cluster.member(at)?.api_address(), &[&tls[..], &CHANGE].concat())
}

/// A member's certificate gives a right, and none once the member was removed.
async fn who_was_removed_is_out(cluster: &Cluster) -> Result<()> {
    let primary = cluster.wait_bootstrapped().await?.primary.context("a primary")?;
    let gone = (1..=3).map(MemberId).find(|id| *id != primary).context("a replica")?;
    let name = cluster.member(gone)?.name.clone();
    let by_its_own = || by_certificate(cluster, primary, &cluster.tls_dir(), &name);
    done(&by_its_own()?).context("a member's certificate is good")?;
    let token = cluster.token_file();
    done(&regentctl(cluster, &["--token-file", path(&token)?, "member", "remove", &name, "--force", "--yes"])?)?;
    let refused = by_its_own()?;
    ensure!(refused.status.code() == Some(4), "the certificate of a removed member changes the cluster: {refused:?}");
    takes_nobody_in(cluster, gone).await
}

/// Whoever could be taken in by it under another name would be back, with all rights.
async fn takes_nobody_in(cluster: &Cluster, gone: MemberId) -> Result<()> {
    let files = certs::files(&cluster.tls_dir(), gone);
    let tls = Tls::load(&files.ca, &files.cert, &files.key)?;
    let info =
        MemberInfo { name: "somebody".to_owned(), peer_address: cluster.member(gone)?.peer_address(), ..MemberInfo::default() };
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
    let until = Instant::now() + TAKEN;
    loop {
        for member in cluster.members().iter().filter(|member| member.id != gone) {
            let asked = regent_consensus::ask(&tls, &member.peer_address(), &request, LOGIN).await.map_err(anyhow::Error::msg)?;
            match asked.into_iter().next() {
                Some((_, Ok(PeerReply::Failed(why)))) if why.contains("was removed") => {
                    return reads_no_details(&tls, &member.peer_address()).await;
                }
                // Others than the leader know nothing, and it may be a new one.
                None | Some((_, Err(_) | Ok(PeerReply::Join(JoinReply::NotYet(_))))) => {}
                Some((_, Ok(reply))) => bail!("the certificate of a removed member takes somebody in: {reply:?}"),
            }
        }
        ensure_in_time!(Instant::now() < until, "nobody says what becomes of the question to be taken in");
        tokio::time::sleep(Duration::from_millis(300)).await;
    }
}

async fn reads_no_details(removed: &Tls, peer: &str) -> Result<()> {
    let asked = regent_consensus::ask(removed, peer, &PeerRequest::ClusterStatus, LOGIN).await.map_err(anyhow::Error::msg)?;
    let Some((_, Ok(PeerReply::Cluster(view)))) = asked.first() else { bail!("a removed member gets no status: {asked:?}") };
    ensure!(view.status.contains("details withheld"), "a removed member reads the details: {}", view.status);
    Ok(())
}

/// One member is away meanwhile, and comes back by the new files.
async fn new_ca(cluster: &Cluster) -> Result<()> {
    let (tls, stolen) = (cluster.tls_dir(), cluster.base().join("stolen"));
    fs::create_dir(&stolen)?;
    for file in ["ca.pem", "client.pem", "client.key"] {
        fs::copy(tls.join(file), stolen.join(file))?;
    }
    let primary = cluster.primary().await?;
    let away = (1..=3).map(MemberId).find(|id| *id != primary).context("a replica")?;
    let name = cluster.member(away)?.name.clone();
    let by_the_stolen = || by_certificate(cluster, primary, &stolen, "client");
    done(&by_the_stolen()?).context("the certificate is good before")?;

    cluster.stop_member(away)?;
    let dir = path(&tls)?;
    let refused = regentctl(cluster, &["certs", "rotate", "--dir", dir, "--yes", "--without", &name, "--dry-run"])?;
    ensure!(done(&refused)?.contains("would create a new CA"), "{refused:?}");
    let rotated = regentctl(cluster, &["certs", "rotate", "--dir", dir, "--yes", "--without", &name, "--wait", "60s"])?;
    let said = done(&rotated)?;
    ensure!(said.contains("all members trust only CA"), "{said}");
    cluster.start_member(away)?;
    let one_ca = |view: &regent_core::view::ClusterView| {
        let mut cas = view.members.iter().filter_map(|member| member.certificate.as_ref().map(|has| has.believes.clone()));
        let first = cas.next();
        view.members.len() == 3 && first.as_ref().is_some_and(|first| first.len() == 1) && cas.all(|other| Some(other) == first)
    };
    cluster.wait_until("all members to believe the new CA alone", TAKEN, one_ca).await?;
    cluster.wait_healthy(cluster.patience()).await?;
    let refused = by_the_stolen()?;
    ensure!(!refused.status.success(), "the old CA's certificate still changes the cluster");
    Ok(())
}

fn new_token(cluster: &Cluster) -> Result<()> {
    let (file, old) = (cluster.token_file(), cluster.base().join("old-token"));
    fs::copy(&file, &old)?;
    let by = |token: &Path| -> Result<Output> { regentctl(cluster, &[&["--token-file", path(token)?][..], &CHANGE].concat()) };
    done(&by(&old)?).context("the token is good before")?;
    let new = "0123456789abcdef0123456789abcdef";
    fs::write(&file, format!("{new}\n{}", fs::read_to_string(&old)?))?;
    for token in [&old, &file] {
        done(&by(token)?).context("both tokens are good meanwhile")?;
    }
    fs::write(&file, new)?;
    done(&by(&file)?).context("the new token is good after")?;
    ensure!(by(&old)?.status.code() == Some(4), "the old token is good after");
    Ok(())
}

/// The members' files are one here; the accounts are in force when the server refuses the old password.
async fn new_passwords(cluster: &Cluster, targets: &Targets) -> Result<()> {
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
    let by_old = login(&old);
    Session::open(&by_old, address, LOGIN).await.context("log in with the old password")?;
    let files = ["passwords", "rotate", "--yes", "--file", path(&admin)?, "--file", path(&replication)?];
    done(&regentctl(cluster, &files)?)?;
    let new = fs::read_to_string(&replication)?.lines().next().unwrap_or_default().to_owned();
    ensure!(new != old, "no new password was made");
    let by_new = login(&new);
    let until = Instant::now() + TAKEN;
    while Session::open(&by_new, address, LOGIN).await.is_err() || Session::open(&by_old, address, LOGIN).await.is_ok() {
        ensure_in_time!(
            Instant::now() < until,
            "the accounts have not changed after {TAKEN:?}: {:?}",
            cluster.view().await?.members
        );
        tokio::time::sleep(Duration::from_millis(300)).await;
    }
    Ok(())
}

#[test]
fn every_key_is_changed_while_clients_write() {
    let cluster = |engine| Cluster::builder(engine).profile(Profile::Default);
    scene::on_each_engine("live keys", cluster, scene::recorded(everything_is_changed));
}

#[test]
fn a_removed_members_certificate_opens_nothing() {
    let cluster = |engine| Cluster::builder(engine).profile(Profile::Default);
    // It is the agents' doing, whatever the engine.
    scene::on(&common::engines()[..1], "live removal", cluster, who_was_removed_is_out);
}

async fn a_stranger_answers(cluster: &Cluster) -> Result<()> {
    cluster.wait_bootstrapped().await?;
    done(&regentctl(cluster, &["--token-file", path(&cluster.token_file())?, "pause"])?)?;
    stranger::hears_nothing(cluster).await
}

#[test]
fn who_merely_answers_at_a_stopped_members_address_hears_no_name() {
    let cluster = |engine| Cluster::builder(engine).profile(Profile::Default);
    scene::on_each_engine("live stranger", cluster, a_stranger_answers);
}

async fn a_member_is_faulty(cluster: &Cluster) -> Result<()> {
    let most = large::bear(cluster).await?;
    common::say(&format!("large requests of one member: its agent takes at most {most:.0} MiB"));
    Ok(())
}

#[test]
fn large_requests_of_one_member_do_not_fill_anothers_memory() {
    let cluster = |engine| Cluster::builder(engine).profile(Profile::Default);
    scene::on(&common::engines()[..1], "live large requests", cluster, a_member_is_faulty);
}
