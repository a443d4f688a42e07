//! A table is dropped, and the whole cluster is brought back to the instant before.
//!
//! ```text
//!   three members, each with `regent archive` ─► a base, verified ─► primary killed ─► T ─► more writes ─► DROP TABLE
//!     ─► the table alone, out of the backup into the cluster that runs: beside, into a file, and where it was
//!     ─► all stopped ─► restored in place to T on one member ─► the others copy ─► judge ─► taken back, if asked for
//! ```
//!
//! With `--running` nothing is stopped: the members exchange their data by themselves.
//!
//! Judged by what the writer was told: every row that was acknowledged before T is there, and none that was sent after it.

pub(crate) mod archives;
mod bucket;
mod judge;
mod lost;
pub mod measure;
mod one_table;
mod running;
mod scratch;
pub mod soak;

use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use jiff::Timestamp;
use regent_core::{MemberId, Position};
use tokio::time::sleep;

use crate::cluster::{Cluster, run_shown};
use crate::ensure_in_time;
use crate::options::ClusterOptions;
use crate::record::Record;
use crate::verdict::{Verdict, worst};
use crate::workload::{FIRST_TABLE, Load, Session, TABLE, Targets, Workload, prepare_table};
use archives::{Archives, Place};
pub use lost::Lost;
use scratch::regent;

/// Three new members, or one that was restored and two that copy it.
const HEALTH: Duration = Duration::from_secs(180);
/// A first base is made, stored and verified within this; and the log is in the store.
const STORED: Duration = Duration::from_secs(180);
/// Between two questions whether it has.
const AGAIN: Duration = Duration::from_millis(500);
/// How long clients write before each step.
const WRITES: Duration = Duration::from_secs(2);
/// A member ends in order within this.
const ENDS: Duration = Duration::from_secs(60);

/// Options of `regent-chaos restore`.
#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    /// The cluster.
    #[command(flatten)]
    pub cluster: ClusterOptions,
    /// Where the backups go; a directory of the cluster's own by default.
    #[arg(long)]
    pub store: Option<String>,
    /// Leaves the primary alive before the accident: the log of one epoch is restored.
    #[arg(long)]
    pub no_kill: bool,
    /// Restores to before the transaction that dropped the table, and not to an instant.
    #[arg(long)]
    pub by_transaction: bool,
    /// Restores while the cluster runs, as `regentctl restore` does it.
    #[arg(long)]
    pub running: bool,
    /// Loses the machine of the member that restores, while it exchanges its data.
    #[arg(long, value_enum, requires = "running")]
    pub lose: Option<Lost>,
    /// Takes the restore back in the end, and looks whether all is as it was before.
    #[arg(long)]
    pub undo: bool,
}

struct Scene {
    cluster: Cluster,
    targets: Arc<Targets>,
    record: Arc<Record>,
    options: Options,
}

/// Runs the scenario. It passes only if exactly the rows are there that must be.
///
/// # Errors
/// What went wrong, with the ends of the logs.
pub async fn run(options: &Options) -> Result<Verdict> {
    println!("Starting {} members of {}.", options.cluster.members, options.cluster.engine);
    let cluster = options.cluster.builder()?.start().await.context("start the cluster")?;
    let scene = Scene {
        targets: Arc::new(Targets::of(&cluster)?),
        record: Arc::new(Record::create(cluster.base().join("acknowledgements"))?),
        cluster,
        options: options.clone(),
    };
    let played = scene.play(options.store.as_deref()).await;
    if let Err(error) = &played {
        eprintln!("{}\n{error:#}", scene.cluster.tails(40));
        scene.cluster.keep_files();
    }
    let ended = scene.cluster.shut_down().await;
    worst(played, ended).map(|()| Verdict::Passed)
}

// === impl Scene ===

impl Scene {
    async fn play(&self, store: Option<&str>) -> Result<()> {
        self.cluster.wait_healthy(HEALTH).await?;
        prepare_table(&self.targets, FIRST_TABLE).await?;
        let archives = Archives::start(&self.cluster, &Place::of(&self.cluster, store)?, 1)?;
        let writers = Workload::start(&self.targets, &self.record, Load::light())?;
        let began = Instant::now();
        self.wait_for(&["--latest"], "MiB, verified").await?;
        say("first backup, under load: copied, started, read, stored, verified", began);
        sleep(WRITES).await;
        if !self.options.no_kill {
            let began = Instant::now();
            let epoch = self.cluster.view().await?.epoch;
            self.cluster.kill_server(self.cluster.primary().await?)?;
            self.cluster.wait_served_after(epoch, HEALTH).await?;
            say("the primary was killed, another one serves", began);
            sleep(WRITES).await;
        }
        let (at, mut last) = self.next_second().await;
        sleep(WRITES).await;
        writers.stop().await?;
        let before = self.held().await?;
        self.drop_the_table().await?;
        let dropped = self.held().await?;
        println!("Table {TABLE} is dropped. All was well at {at}.");
        let began = Instant::now();
        self.wait_for(&["--at", &at.to_string()], "dry run").await?;
        say("until the store had everything up to that instant", began);
        self.bring_back_alone(&at.to_string(), last).await?;
        let mut wish = format!("--at={at}");
        if self.options.by_transaction {
            wish = format!("--before={}", first_after(&before, &dropped).context("name the transaction")?);
            last = self.record.now_ns();
            self.wait_for(&[&wish], "dry run").await?;
            println!("Everything before transaction {wish} is wanted.");
        }
        if self.options.running {
            return self.bring_back_running(&wish, last).await;
        }
        drop(archives);
        self.bring_back(&[&wish]).await?;
        judge::judge(&self.targets, &self.record, last).await?;
        if self.options.undo {
            return self.take_back().await;
        }
        for member in self.cluster.databases() {
            self.regent(member.id, &["restore", "--done"]).await?;
        }
        Ok(())
    }

    /// What the primary holds: asked until it has said the same for a while, for it is asked now and then only.
    async fn held(&self) -> Result<Position> {
        // An idle primary of PostgreSQL may never stand still: its health is proven by a write each second.
        let (began, mut last, mut since) = (Instant::now(), None, Instant::now());
        loop {
            let view = self.cluster.view_of(self.cluster.primary().await?).await?;
            let held = view.members.iter().find(|member| Some(member.id) == view.primary).and_then(|member| member.held.clone());
            if held != last {
                (last, since) = (held, Instant::now());
            }
            if let Some(held) = last.clone().filter(|_| since.elapsed().max(began.elapsed() / 4) > AGAIN * 2) {
                return Ok(held);
            }
            sleep(AGAIN / 10).await;
        }
    }

    /// Each member has what it had before the restore; so the copy of the table is there again, which the restored cluster never had.
    async fn take_back(&self) -> Result<()> {
        let began = Instant::now();
        let members: Vec<MemberId> = self.cluster.databases().map(|member| member.id).collect();
        for id in members.iter().rev() {
            self.cluster.terminate_member(*id, ENDS).await?;
        }
        for id in &members {
            self.regent(*id, &["restore", "--undo"]).await?;
        }
        members.iter().try_for_each(|id| self.cluster.start_member(*id))?;
        self.cluster.wait_healthy(HEALTH).await?;
        self.see_the_copy().await?;
        say("taken back: all members are as they were before", began);
        Ok(())
    }

    /// An instant on which clocks of whole seconds agree, too; with the record's own time of it.
    async fn next_second(&self) -> (Timestamp, u64) {
        let now = Timestamp::now();
        let at = Timestamp::from_second(now.as_second() + 1).unwrap_or(now);
        let left = u64::try_from(at.duration_since(now).as_nanos()).unwrap_or(0);
        let last = self.record.now_ns() + left;
        sleep(Duration::from_nanos(left)).await;
        (at, last)
    }

    async fn drop_the_table(&self) -> Result<()> {
        for target in &self.targets.members {
            let Ok(mut session) = Session::open(&self.targets, target.router, Duration::from_secs(5)).await else { continue };
            return session.execute(format!("DROP TABLE {TABLE}")).await.context("drop the table");
        }
        bail!("no router answers")
    }

    /// As a person does it: all members stopped, one restored, the others told to copy it.
    async fn bring_back(&self, wish: &[&str]) -> Result<()> {
        let members: Vec<MemberId> = self.cluster.databases().map(|member| member.id).collect();
        let (first, others) = members.split_first().context("a member")?;
        let whole = Instant::now();
        let command = [&["restore", "--in-place"], wish].concat();
        ensure!(self.regent(*first, &command).await.is_err(), "a cluster that runs was restored in place");
        for id in members.iter().rev() {
            self.cluster.terminate_member(*id, ENDS).await?;
        }
        say("all members stopped", whole);
        let began = Instant::now();
        self.regent(*first, &command).await?;
        say("restored", began);
        for id in others {
            self.regent(*id, &["restore", "--follow"]).await?;
        }
        let began = Instant::now();
        members.iter().try_for_each(|id| self.cluster.start_member(*id))?;
        let serves = |view: &regent_core::view::ClusterView| view.phase == Some(regent_core::state::Phase::Serving);
        self.cluster.wait_until("a primary upon the restored data", HEALTH, serves).await?;
        say("served", began);
        self.cluster.wait_healthy(HEALTH).await?;
        say("all members whole again", began);
        say("in all", whole);
        Ok(())
    }

    /// Asks again and again what would be restored, until the answer has these words.
    async fn wait_for(&self, wish: &[&str], words: &str) -> Result<()> {
        let first = self.cluster.members().first().context("a member")?.id;
        let until = Instant::now() + STORED;
        loop {
            let settings = self.cluster.settings_file(first)?;
            let (_, said) = regent(&self.cluster, &settings, &[&["restore", "--dry-run"], wish].concat()).await?;
            if said.contains(words) {
                return Ok(());
            }
            ensure_in_time!(Instant::now() < until, "{wish:?} is not possible after {} s: {said}", STORED.as_secs());
            sleep(AGAIN).await;
        }
    }

    /// Runs the agent's program beside a member.
    async fn regent(&self, id: MemberId, args: &[&str]) -> Result<()> {
        let mut command: Command = self.cluster.regent_command()?;
        command.args(args).arg("--config").arg(self.cluster.settings_file(id)?);
        let said = tokio::task::spawn_blocking(move || run_shown(command)).await.context("wait for regent")??;
        said.lines().for_each(|line| println!("    {line}"));
        Ok(())
    }
}

/// The transaction that is in `after` and not in `before`, as `--before` takes it.
fn first_after(before: &Position, after: &Position) -> Option<String> {
    let (known, all) = (before.to_string(), after.to_string());
    match after {
        Position::Postgres(_) => known.split_once(':').map(|(_, lsn)| lsn.to_owned()),
        Position::Mariadb(gtids) => Some(gtids.newest_per_domain()),
        // Its number is the last one of the source that has grown.
        Position::Mysql(_) => all.split(',').map(str::trim).find(|source| !known.contains(*source)).and_then(|source| {
            let (name, numbers) = source.split_once(':')?;
            Some(format!("{name}:{}", numbers.rsplit([':', '-']).next()?))
        }),
    }
}

fn say(what: &str, since: Instant) {
    println!("  {:>6.1} s  {what}", since.elapsed().as_secs_f64());
}
