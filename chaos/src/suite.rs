//! The live suite: one cluster of real servers, one fault after the other, the ack record running through all of them.
//!
//! ```text
//!   healthy ─► writers on ─► fault ─► what must happen happens ─► heal ─► healthy ─► writers off ─► judge
//!                                     (each wait has a deadline)                       lost? second writer? same rows?
//! ```
//!
//! Each fault prints one line. A fault that misses its deadline counts as stuck: views and logs are printed, and the next
//! one starts on a new cluster.

mod batch;
mod control;
mod crowd;
mod durability;
mod failover;
mod network;
mod power;
mod processes;
mod quorum;
mod round;
mod stage;
mod switchover;

use std::future::Future;
use std::io::Write as _;
use std::path::PathBuf;
use std::pin::Pin;

use anyhow::{Result, bail};
use regent_core::EngineKind;
use regent_core::settings::Durability;

pub use control::{change_settings, compare, force_failover, recover, remove, switch_over};
pub use round::Round;
pub use stage::{Shape, Stage};

use crate::cluster::{Part, Profile};
use crate::report::{EventReport, Report, events_table, summary_table};

/// Clients write for so long before a fault, s: what grows under load has grown.
pub const AT_WORK: u64 = 5;

/// What to run.
#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    /// The engine: mysql, mariadb or postgres.
    #[arg(long)]
    pub engine: EngineKind,
    /// Only the fault of this name; without one, all whose name contains it.
    #[arg(long)]
    pub only: Option<String>,
    /// Power cuts, of machines with disks of their own whose replicas acknowledge from memory (MySQL, MariaDB; needs root).
    #[arg(long)]
    pub power: bool,
    /// Only each second fault: the first, third … with 0, the others with 1.
    #[arg(long, value_parser = clap::value_parser!(u8).range(0..2))]
    pub half: Option<u8>,
    /// Chooses the random instants; a failure prints it.
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Lease and what follows from it: default, classic, fast or slow.
    #[arg(long, default_value = "default")]
    pub profile: Profile,
    /// How many clients write without pause, beside the one that measures.
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u32).range(0..=90))]
    pub clients: u32,
    /// For so many seconds before each fault.
    #[arg(long, value_name = "SECONDS", default_value_t = AT_WORK)]
    pub at_work: u64,
    /// All of them together write no more rows in a second than this; 0: as many as the primary takes.
    #[arg(long, value_name = "ROWS", default_value_t = 0)]
    pub rate: u32,
    /// The cluster's setting of this name (MySQL, MariaDB). 0 leaves the default of a new cluster.
    #[arg(long, default_value_t = 0)]
    pub max_backlog_ms: u64,
    /// Repeats all faults this often.
    #[arg(long, default_value_t = 1)]
    pub repeat: u32,
    /// Writes the report as JSON.
    #[arg(long)]
    pub report: Option<PathBuf>,
    /// Keeps logs and data when the run ends.
    #[arg(long)]
    pub keep: bool,
}

type Running<'r> = Pin<Box<dyn Future<Output = Result<()>> + 'r>>;

/// A fault of the suite.
pub struct Fault {
    /// Its name, unique.
    pub name: &'static str,
    /// What the cluster must be like.
    pub durability: Durability,
    /// Whether it cuts networks.
    pub network: bool,
    /// Whether it cuts power.
    pub power: bool,
    run: for<'r, 'a> fn(&'r mut Round<'a>) -> Running<'r>,
}

/// All faults in the order in which they run; those of one durability and lease stand together, because they share a cluster.
pub const FAULTS: &[Fault] = &[
    sync("server killed", |round| Box::pin(processes::server_killed(round))),
    sync("supervisor killed", |round| Box::pin(processes::supervisor_killed(round))),
    sync("agent and server killed", |round| Box::pin(processes::member_killed(round))),
    sync("agent of the primary told to stop", |round| Box::pin(processes::primary_told_to_stop(round, Part::Agent))),
    sync("supervisor of the primary told to stop", |round| Box::pin(processes::primary_told_to_stop(round, Part::Supervisor))),
    sync("replica's server killed", |round| Box::pin(processes::replica_killed(round))),
    sync("replica's supervisor killed while its server starts", |round| Box::pin(processes::supervisor_killed_at_start(round))),
    sync("server frozen", |round| Box::pin(processes::server_frozen(round))),
    sync("agent frozen", |round| Box::pin(processes::agent_frozen(round))),
    sync("server crash-loops", |round| Box::pin(processes::crash_loop(round))),
    cut("primary isolated", |round| Box::pin(network::primary_isolated(round))),
    cut("primary's database cut from its replicas", |round| Box::pin(network::databases_cut(round))),
    sync("switchover there and back", |round| Box::pin(switchover::there_and_back(round))),
    sync("switchover, saturated", |round| Box::pin(switchover::saturated(round))),
    sync("appointed member killed before it serves", |round| Box::pin(failover::appointed_killed(round))),
    sync("successor lost as the former primary comes back", |round| Box::pin(failover::successor_lost(round))),
    sync("coordinator killed in a failover", |round| Box::pin(failover::coordinator_killed(round))),
    sync("replica evicted, then the primary killed", |round| Box::pin(quorum::evicted_then_killed(round))),
    sync("replica back from long absence, then the primary killed", |round| Box::pin(quorum::returned_then_killed(round))),
    sync("degraded and back", |round| Box::pin(quorum::degraded_and_back(round))),
    sync("two of three members gone", |round| Box::pin(quorum::two_gone(round))),
    sync("all members restarted at once", |round| Box::pin(quorum::all_restarted(round))),
    sync("killed in a transaction of 100 steps", |round| Box::pin(batch::killed(round))),
    sync("all members lost in a transaction of 100 steps", |round| Box::pin(batch::all_lost(round))),
    sync("agent of the primary killed", |round| Box::pin(processes::primary_agent_killed(round))),
    sync("coordinator killed", |round| Box::pin(processes::coordinator_killed(round))),
    Fault {
        durability: Durability::Async,
        ..sync("async: agent and server killed", |round| Box::pin(durability::async_member_killed(round)))
    },
];

/// What `--power` plays.
pub const POWER: &[Fault] = &[
    power("power cut of a replica", |round| Box::pin(power::replica(round))),
    power("power cut of the primary and a replica", |round| Box::pin(power::primary_and_replica(round))),
    power("power cut of all members", |round| Box::pin(power::all(round))),
    power("power cut of the only copy, then the primary lost", |round| Box::pin(power::only_copy(round))),
];

/// One switchover under light load: for figures; the suite goes there and back.
pub const SWITCHOVER: Fault = sync("switchover", |round| Box::pin(switchover::once(round)));

/// A fault of the suite by its name.
#[must_use]
pub fn fault(name: &str) -> Option<&'static Fault> {
    FAULTS.iter().find(|fault| fault.name == name)
}

const fn sync(name: &'static str, run: for<'r, 'a> fn(&'r mut Round<'a>) -> Running<'r>) -> Fault {
    Fault { name, durability: Durability::Sync, network: false, power: false, run }
}

const fn cut(name: &'static str, run: for<'r, 'a> fn(&'r mut Round<'a>) -> Running<'r>) -> Fault {
    Fault { network: true, ..sync(name, run) }
}

const fn power(name: &'static str, run: for<'r, 'a> fn(&'r mut Round<'a>) -> Running<'r>) -> Fault {
    Fault { power: true, ..sync(name, run) }
}

/// The faults that are asked for, in their order.
#[must_use]
pub fn chosen(options: &Options) -> Vec<&'static Fault> {
    let asked = |named: &&Fault| match options.only.as_deref() {
        None => true,
        Some(only) if fault(only).is_some() => named.name == only,
        Some(part) => named.name.contains(part),
    };
    let half = |(place, _): &(usize, &Fault)| options.half.is_none_or(|half| place % 2 == usize::from(half));
    let all = if options.power { POWER } else { FAULTS };
    let faults = || all.iter().enumerate().filter(half).map(|(_, fault)| fault).filter(asked);
    (0..options.repeat).flat_map(|_| faults()).collect()
}

/// Runs the suite and prints as it goes. The report tells whether it passed, and is written also when the run fails.
///
/// # Errors
/// If the report cannot be written, or no fault has the name that was asked for.
pub async fn run(options: &Options) -> Result<Report> {
    crate::workload::install_logging();
    let chosen = chosen(options);
    if chosen.is_empty() {
        let names: Vec<&str> = FAULTS.iter().map(|fault| fault.name).collect();
        bail!("no fault is named like that; there are: {}", names.join(", "));
    }
    let mut report = Report { engine: options.engine.to_string(), ..Report::default() };
    let played = play(options, &chosen, &mut report).await;
    if let Err(error) = &played {
        say(&format!("{error:#}"));
        report.count_error(error);
    }
    say(&format!("{}\n{}", events_table(&report.events), summary_table(&report)));
    say(&format!("{}\n{}: {}", report.conditions.line(), options.engine, report.summary()));
    if let Some(path) = &options.report {
        report.write(path)?;
    }
    Ok(report)
}

async fn play(options: &Options, chosen: &[&Fault], report: &mut Report) -> Result<()> {
    let mut stage: Option<Stage> = None;
    for fault in chosen {
        let shape = Shape::of(options, fault);
        if fault.network && !shape.namespaces {
            say(&format!("{:<44} SKIPPED: cutting networks needs root", fault.name));
            report.skipped += 1;
            continue;
        }
        if stage.as_ref().is_some_and(|stage| stage.shape() != &shape)
            && let Some(old) = stage.take()
        {
            old.end(report).await?;
        }
        let current = match &mut stage {
            Some(current) => current,
            None => stage.insert(Box::pin(Stage::build(shape, options.seed)).await?),
        };
        report.conditions = current.conditions().await;
        let played = Box::pin(current.play(fault, report)).await;
        say(&line(report.events.last()));
        if let Err(error) = played {
            say(&format!("{error:#}\nseed {}\n{}", options.seed, current.story().await));
            if let Some(broken) = stage.take() {
                broken.end(report).await?;
            }
        }
    }
    match stage {
        Some(stage) => stage.end(report).await,
        None => Ok(()),
    }
}

fn line(event: Option<&EventReport>) -> String {
    let Some(event) = event else { return String::new() };
    let again = event.healthy_again_ms.map_or_else(|| "-".to_owned(), |ms| format!("{:.1} s", ms / 1000.0));
    let change = format!("{} -> {}", event.member, event.successor);
    format!("{:<44} gap {:>7.1} ms  {change:<9} healthy again {again:>7}  {}", event.kind, event.gap_ms, event.verdict)
}

/// Prints past the capture of the test harness: a suite of minutes that says nothing is no use.
pub(crate) fn say(text: &str) {
    let mut out = std::io::stdout().lock();
    // Nobody listens any more: the run goes on, its report counts.
    let _unheard = writeln!(out, "{text}").and_then(|()| out.flush());
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_fault_has_a_name_of_its_own() {
        let names: BTreeSet<&str> = FAULTS.iter().map(|fault| fault.name).collect();
        assert_eq!(names.len(), FAULTS.len());
    }

    fn names(only: Option<&str>, half: Option<u8>, repeat: u32) -> Vec<&'static str> {
        let options = Options {
            engine: EngineKind::Mysql,
            only: only.map(str::to_owned),
            power: false,
            half,
            seed: 1,
            profile: Profile::Default,
            clients: 0,
            at_work: 0,
            rate: 0,
            max_backlog_ms: 0,
            repeat,
            report: None,
            keep: false,
        };
        chosen(&options).iter().map(|fault| fault.name).collect()
    }

    #[test]
    fn a_whole_name_asks_for_one_fault_and_a_part_for_all_that_have_it() {
        assert_eq!(names(Some("server killed"), None, 2), ["server killed", "server killed"]);
        assert_eq!(names(Some("switchover"), None, 1), ["switchover there and back", "switchover, saturated"]);
        assert!(names(Some("no such fault"), None, 1).is_empty());
    }

    #[test]
    fn two_halves_are_the_whole_catalogue() {
        let halves: Vec<&str> = [0, 1].iter().flat_map(|half| names(None, Some(*half), 1)).collect();
        assert_eq!(halves.len(), FAULTS.len());
        assert_eq!(halves.into_iter().collect::<BTreeSet<_>>().len(), FAULTS.len());
    }
}
