//! Two sites: one cluster follows the other, takes its place, and is followed by it.
//!
//! ```text
//!   a serves, b follows ─► primaries of a are killed in turns, and members of b ─► b takes over: a follows it
//!     ─► every row, once ─► b is lost: a takes over ─► b comes back, and follows ─► the same the other way round
//!     ─► both are away in turns, and each serves alone: whoever comes back last stops ─► a planned change back
//!     ─► a is restored to an earlier instant: b copies it
//! ```

mod restored;

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use regent_core::message::Role;
use regent_core::view::{ClusterView, MemberView};
use regent_core::{EngineKind, MemberId};
use serde_json::json;

use super::ledger::ROW_COUNTS;
use super::move_in::{Writers, change_settings, every_row, regentctl, words};
use super::postgres;
use super::snapshot::Way;
use crate::cluster::Cluster;
use crate::ensure_in_time;
use crate::options::ClusterOptions;
use crate::verdict::{Verdict, worst};
use restored::restore;

/// For all members of a cluster to have copied, or to be whole again.
const WHOLE: Duration = Duration::from_secs(180);
/// Nobody may be kept from writing for longer by a planned change; on a machine that has nothing else to do it is a tenth of this.
const GAP: Duration = Duration::from_secs(10);
/// What may be lost with a site: the writes of so long.
const LATE: Duration = Duration::from_secs(3);

/// Options of `regent-chaos second-site`.
#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    /// Both clusters.
    #[command(flatten)]
    pub cluster: ClusterOptions,
    /// So often the primary of the first site is killed.
    #[arg(long, default_value_t = 2)]
    pub kills: u32,
    /// Only this part of what follows.
    #[arg(long, value_enum)]
    pub only: Option<Part>,
}

/// What becomes of the sites.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Part {
    /// They change places in order.
    Change,
    /// One is lost, and comes back.
    Loss,
    /// Each serves while the other one is away.
    Meeting,
    /// The one that is followed is brought back to an earlier instant.
    Restore,
}

/// Runs the scenario.
///
/// # Errors
/// What went wrong, with the ends of the logs.
pub async fn run(options: &Options) -> Result<Verdict> {
    let one = options.cluster.builder()?.idle(true).start().await.context("prepare the first site")?;
    let two = options.cluster.builder()?.idle(true).beside(&one).start().await.context("prepare the second site")?;
    let played = play(&one, &two, options).await;
    if played.is_err() {
        eprintln!("{}", two.tails(40));
    }
    let ended = two.shut_down().await;
    one.conclude(worst(played, ended)).await
}

async fn play(one: &Cluster, two: &Cluster, options: &Options) -> Result<()> {
    let began = Instant::now();
    let say = |text: &str| println!("{:5.1} s  {text}", began.elapsed().as_secs_f64());
    let root = one.base().join("root-password");
    std::fs::write(&root, postgres::PASSWORD)?;
    for cluster in [one, two] {
        change_settings(cluster, |settings| {
            if !settings["database"].is_null() {
                settings["database"]["root_password_file"] = json!(root);
            }
        })?;
    }
    start(one)?;
    one.wait_healthy(WHOLE).await.context("the first site")?;
    let way = Way::application(one, routers(one)[0]);
    way.texts("CREATE TABLE moved (writer int, number int)").await.context("make a table")?;
    say("the first site serves");

    name(two, one)?;
    start(two)?;
    let writers = Writers::start(one, &[routers(one), routers(two)].concat());
    two.wait_until("the second site follows", WHOLE, |view| follow(view, two.databases().count())).await?;
    say("the second site follows it, and takes no writes");
    ensure!(Way::application(two, two.members()[0].ports.database).texts("INSERT INTO moved VALUES (0, 0)").await.is_err());
    for args in [&["switchover", "--yes"][..], &["failover", "--allow-data-loss", "--yes"]] {
        let refused = regentctl(two, args)?;
        ensure!(!refused.status.success() && words(&refused).contains("take-over"), "{args:?}: {}", words(&refused));
    }
    // Its own way back.
    name(one, two)?;
    for member in one.members() {
        one.kill_agent(member.id)?;
    }
    one.wait_healthy(WHOLE).await?;

    let copies = copied(two);
    for number in 0..options.kills {
        let (view, primary) = (one.view().await?, one.primary().await?);
        one.kill_server(primary)?;
        one.wait_served_after(view.epoch, WHOLE).await?;
        let other = two.members()[number as usize % two.members().len()].id;
        two.kill_member(other, Duration::from_secs(1))?;
        writers.go_on().await?;
        one.wait_healthy(WHOLE).await?;
        two.wait_until("the second site follows on", WHOLE, |view| follow(view, two.databases().count())).await?;
        say(&format!("{primary} was killed, and {other} of the second site: both go on"));
    }
    ensure!(copied(two) == copies, "a member of the second site was copied anew");

    match options.only {
        Some(Part::Change) => exchange(two, one, writers, &say).await,
        Some(Part::Loss) => {
            writers.stop().await?;
            lose(two, one, &say).await
        }
        Some(Part::Meeting) => {
            writers.stop().await?;
            meet(two, one, &say).await
        }
        Some(Part::Restore) => {
            writers.stop().await?;
            restore(one, two, &say).await
        }
        None => {
            exchange(two, one, writers, &say).await?;
            lose(one, two, &say).await?;
            lose(two, one, &say).await?;
            meet(one, two, &say).await?;
            let writers = begin(two, one).await?;
            exchange(one, two, writers, &say).await?;
            restore(one, two, &say).await
        }
    }
}

fn routers(cluster: &Cluster) -> Vec<u16> {
    cluster.databases().map(|member| member.ports.read_write).collect()
}

/// Writers that count from one again, where `serves` does.
async fn begin(serves: &Cluster, other: &Cluster) -> Result<Writers> {
    Way::application(serves, routers(serves)[0]).texts("TRUNCATE TABLE moved").await?;
    let writers = Writers::start(serves, &[routers(serves), routers(other)].concat());
    writers.go_on().await?;
    Ok(writers)
}

/// `one` takes over from `two` in order, and is followed by it.
async fn exchange(one: &Cluster, two: &Cluster, writers: Writers, say: &impl Fn(&str)) -> Result<()> {
    writers.longest_gap();
    change(one, "take-over", &["take-over", "--yes"]).await?;
    writers.go_on().await.context("at the other site")?;
    let gap = writers.longest_gap();
    one.wait_healthy(WHOLE).await?;
    two.wait_until("the site that served follows", WHOLE, |view| follow(view, two.databases().count())).await?;
    say(&format!("the sites have changed places; no writer waited longer than {:.2} s", gap.as_secs_f64()));
    let told = writers.stop().await?;
    say(&every_row(&Way::application(one, routers(one)[0]), &told).await?);
    ensure_in_time!(gap < GAP, "nobody could write for {gap:?}");
    Ok(())
}

/// The site that serves, `two`, is gone at once; it comes back later.
async fn lose(one: &Cluster, two: &Cluster, say: &impl Fn(&str)) -> Result<()> {
    let writers = begin(two, one).await?;
    let refused = regentctl(one, &["take-over", "--lost", "--yes"])?;
    ensure!(!refused.status.success(), "a site that answers was given up: {}", words(&refused));
    // Some rows must be too old to be lost, or the check below could not fail.
    tokio::time::sleep(2 * LATE).await;
    let unreplicated_since = Instant::now() - LATE;
    for member in two.members() {
        two.stop_member(member.id)?;
    }
    let at = Instant::now();
    change(one, "take-over --lost", &["take-over", "--lost", "--yes"]).await?;
    writers.go_on().await.context("at the first site")?;
    say(&format!("the site that served was lost, and the other one serves after {:.1} s", at.elapsed().as_secs_f64()));
    let copies = copied(two);
    start(two)?;
    let keeps = |member: &&MemberView| member.why_not.contains("regentctl reinit");
    let has_compared = |view: &ClusterView| follow(view, two.databases().count() - view.members.iter().filter(keeps).count());
    let view = two.wait_until("each member of the lost site follows, or keeps its data", WHOLE, has_compared).await?;
    ensure!(copied(two) == copies, "unreplicated writes were discarded without a command");
    for member in view.members.iter().filter(keeps) {
        let given_up = regentctl(two, &["reinit", &member.id.to_string(), "--force", "--yes"])?;
        ensure!(given_up.status.success(), "regentctl reinit {}: {}", member.id, words(&given_up));
        say(&format!("{} kept its unreplicated writes until `regentctl reinit`", member.id));
    }
    two.wait_until("the lost site follows", WHOLE, |view| follow(view, two.databases().count())).await?;
    one.wait_healthy(WHOLE).await?;
    let told = writers.stop().await?;
    let way = Way::application(one, routers(one)[0]);
    let lost = told.check(&way.texts(ROW_COUNTS).await?, Some(unreplicated_since..at))?;
    say(&format!("it came back, and follows: {lost} of {} acknowledged rows were lost with it", told.acknowledged.len()));
    same_rows(one, two).await
}

/// Until each member of `two` holds what `one` does, which serves.
async fn same_rows(one: &Cluster, two: &Cluster) -> Result<()> {
    let sum = "SELECT writer, count(*), sum(number) FROM moved GROUP BY writer ORDER BY writer";
    let (way, until) = (Way::application(one, routers(one)[0]), Instant::now() + WHOLE);
    for member in two.databases() {
        let back = Way::application(two, member.ports.database);
        while back.texts(sum).await.ok() != Some(way.texts(sum).await?) {
            ensure!(Instant::now() < until, "the two sites hold different rows: see {}", member.id);
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }
    Ok(())
}

/// `two` serves, then `one`, then `two` again, each while the other one is away. When `one` is back it takes no more writes, and gives nothing
/// up before a person says so.
async fn meet(one: &Cluster, two: &Cluster, say: &impl Fn(&str)) -> Result<()> {
    let stop = |cluster: &Cluster| cluster.members().iter().try_for_each(|member| cluster.stop_member(member.id).map(drop));
    stop(two)?;
    change(one, "take-over --lost", &["take-over", "--lost", "--yes"]).await?;
    write(one, 1001).await?;
    stop(one)?;
    start(two)?;
    two.wait_healthy(WHOLE).await.context("the site that was given up, alone")?;
    write(two, 1002).await?;
    let copies = copied(one);
    start(one)?;
    let keeps = |view: &ClusterView| {
        let kept = view.members.iter().filter(|member| member.why_not.contains("regentctl reinit")).count();
        view.primary.is_some_and(MemberId::is_outside) && kept >= one.databases().count()
    };
    one.wait_until("whoever comes back last stops, and keeps what it holds", WHOLE, keeps).await?;
    ensure!(copied(one) == copies, "what people had written there was given up");
    say("each site has served alone; the one that came back last takes no more writes, and keeps what it holds");
    for member in one.databases() {
        let given_up = regentctl(one, &["reinit", &member.id.to_string(), "--force", "--yes"])?;
        ensure!(given_up.status.success(), "regentctl reinit {}: {}", member.id, words(&given_up));
    }
    one.wait_until("it follows once a person has said so", WHOLE, |view| follow(view, one.databases().count())).await?;
    let rows = Way::application(two, routers(two)[0]).texts("SELECT DISTINCT writer FROM moved WHERE writer > 1000").await?;
    ensure!(rows == ["1002"], "the site that went on has {rows:?}");
    say("it follows the other one, as a person wanted");
    Ok(())
}

/// Its routers may have to hear first who serves. A row that is there twice does no harm here.
async fn write(cluster: &Cluster, writer: u32) -> Result<()> {
    let (way, until) = (Way::application(cluster, routers(cluster)[0]), Instant::now() + GAP);
    let insert = format!("INSERT INTO moved VALUES ({writer}, 1)");
    while let Err(error) = way.texts(&insert).await {
        ensure_in_time!(Instant::now() < until, "write to the site that is left: {error:#}");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    Ok(())
}

/// Names `other` as the site that `cluster` follows.
fn name(cluster: &Cluster, other: &Cluster) -> Result<()> {
    let api: Vec<String> = other.members().iter().map(|member| member.api_address()).collect();
    let login = if other.engine() == EngineKind::Postgres { "postgres" } else { "root" };
    let secret = if cluster.members()[0].id < other.members()[0].id { cluster.base() } else { other.base() };
    let move_in = json!({
        "site": { "api": api, "token_file": other.token_file(), "ca_file": other.tls_dir().join("ca.pem") },
        "login": login, "password_file": secret.join("root-password"),
    });
    change_settings(cluster, |settings| settings["move_in"] = move_in.clone())
}

fn start(cluster: &Cluster) -> Result<()> {
    cluster.members().iter().try_for_each(|member| cluster.start_member(member.id))
}

/// Repeated while it is refused for what passes.
async fn change(cluster: &Cluster, what: &str, args: &[&str]) -> Result<()> {
    let until = Instant::now() + WHOLE;
    loop {
        let done = regentctl(cluster, args)?;
        if done.status.success() {
            println!("         {}", words(&done).trim().replace('\n', "\n         "));
            return Ok(());
        }
        ensure_in_time!(Instant::now() < until, "regentctl {what}: {}", words(&done));
        println!("         refused: {}", words(&done).trim());
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

fn follow(view: &ClusterView, wanted: usize) -> bool {
    let follows = |member: &&regent_core::view::MemberView| {
        !member.id.is_outside() && member.role == Role::Replica && member.lag.is_some() && member.why_not.is_empty()
    };
    view.primary.is_some_and(MemberId::is_outside) && view.members.iter().filter(follows).count() >= wanted
}

/// How often a member was copied.
fn copied(cluster: &Cluster) -> usize {
    let logs = cluster.logs().into_iter().filter_map(|log| std::fs::read_to_string(log).ok());
    logs.map(|log| log.matches("The copy is in place").count()).sum()
}
