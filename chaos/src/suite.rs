//! The live suite: injects faults one by one into a cluster of real servers, and records all acknowledged writes.
//!
//! ```text
//!   healthy ─► writers on ─► fault ─► expected reaction ─► heal ─► healthy ─► writers off ─► verify
//!                                     (each wait has a deadline)               lost writes? split brain? same rows?
//! ```
//!
//! Each fault prints one line. If a fault times out, cluster views and logs are printed, and the next fault starts on a new
//! cluster.
//!
//! After a completed switchover, the next status must show it on each member that names the same Raft leader and answers within
//! 500 ms.

mod client_waits;
mod control;
mod failover;
mod network;
mod power;
mod processes;
mod quorum;
mod round;
mod savepoints;
mod switchover;
mod testbed;

use std::future::Future;
use std::io::Write as _;
use std::path::PathBuf;
use std::pin::Pin;

use anyhow::{Result, bail};
use regent_core::EngineKind;
use regent_core::settings::Durability;

pub use control::{change_settings, force_failover, recover, remove_member, switch_over, verify_replica};
pub use round::Round;
pub use testbed::{Testbed, TestbedSpec};

use crate::cluster::{Component, Profile};
use crate::report::{EventReport, Report, events_table, summary_table};

/// Seconds of client load before a fault, so that replicas can build up a backlog of unapplied transactions.
pub const WARM_UP_S: u64 = 5;

#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    /// The engine: mysql, mariadb or postgres.
    #[arg(long)]
    pub engine: EngineKind,
    /// Runs only the fault with this name or, if there is none, all faults whose name contains it.
    #[arg(long)]
    pub only: Option<String>,
    /// Runs the power cuts: each machine has its own disk, and replicas acknowledge from memory (MySQL, MariaDB; needs root).
    #[arg(long)]
    pub power: bool,
    /// Runs every other fault: the first, third … with 0, the rest with 1.
    #[arg(long, value_parser = clap::value_parser!(u8).range(0..2))]
    pub half: Option<u8>,
    /// Seed for the random fault times. Printed on failure.
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Timing profile (the lease and derived timeouts): default, classic, fast or slow.
    #[arg(long, default_value = "default")]
    pub profile: Profile,
    /// Number of clients that write continuously, in addition to the measuring writer.
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u32).range(0..=90))]
    pub clients: u32,
    /// Warm-up: how long those clients write before each fault.
    #[arg(long, value_name = "SECONDS", default_value_t = WARM_UP_S)]
    pub at_work: u64,
    /// Maximum rows per second of all those clients together. 0 means unlimited.
    #[arg(long, value_name = "ROWS", default_value_t = 0)]
    pub rate: u32,
    /// Flow control limit (MySQL, MariaDB). 0 turns it off. Default: that of a new cluster.
    #[arg(long)]
    pub max_backlog_ms: Option<u64>,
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

type FaultFuture<'r> = Pin<Box<dyn Future<Output = Result<()>> + 'r>>;

/// A fault of the suite.
pub struct Fault {
    /// Unique name.
    pub name: &'static str,
    /// The durability mode that the cluster must have.
    pub durability: Durability,
    pub partitions_network: bool,
    pub cuts_power: bool,
    run: for<'r, 'a> fn(&'r mut Round<'a>) -> FaultFuture<'r>,
}

/// All faults in run order. Faults with the same durability and lease are adjacent, because they share a cluster.
pub const FAULTS: &[Fault] = &[
    sync_fault("server killed", |round| Box::pin(processes::server_killed(round))),
    sync_fault("supervisor killed", |round| Box::pin(processes::supervisor_killed(round))),
    sync_fault("agent and server killed", |round| Box::pin(processes::member_killed(round))),
    sync_fault("agent of the primary told to stop", |round| Box::pin(processes::primary_terminated(round, Component::Agent))),
    sync_fault("supervisor of the primary told to stop", |round| {
        Box::pin(processes::primary_terminated(round, Component::Supervisor))
    }),
    sync_fault("replica's server killed", |round| Box::pin(processes::replica_killed(round))),
    sync_fault("replica's supervisor killed while its server starts", |round| {
        Box::pin(processes::supervisor_killed_at_start(round))
    }),
    sync_fault("server frozen", |round| Box::pin(processes::server_frozen(round))),
    sync_fault("agent frozen", |round| Box::pin(processes::agent_frozen(round))),
    sync_fault("server crash-loops", |round| Box::pin(processes::crash_loop(round))),
    partition_fault("primary isolated", |round| Box::pin(network::primary_isolated(round))),
    partition_fault("primary's database cut from its replicas", |round| Box::pin(network::databases_partitioned(round))),
    sync_fault("switchover there and back", |round| Box::pin(switchover::round_trip(round))),
    sync_fault("switchover, saturated", |round| Box::pin(switchover::under_full_load(round))),
    sync_fault("appointed member killed before it serves", |round| Box::pin(failover::candidate_killed(round))),
    sync_fault("successor lost as the former primary comes back", |round| Box::pin(failover::successor_lost(round))),
    sync_fault("coordinator killed in a failover", |round| Box::pin(failover::coordinator_killed(round))),
    sync_fault("replica evicted, then the primary killed", |round| Box::pin(quorum::failover_after_eviction(round))),
    sync_fault("replica back from long absence, then the primary killed", |round| Box::pin(quorum::failover_after_rejoin(round))),
    sync_fault("degraded and back", |round| Box::pin(quorum::degrade_and_recover(round))),
    sync_fault("two of three members gone", |round| Box::pin(quorum::majority_lost(round))),
    sync_fault("all members restarted at once", |round| Box::pin(quorum::all_restarted(round))),
    sync_fault("killed in a transaction of 100 steps", |round| Box::pin(savepoints::primary_killed(round))),
    sync_fault("all members lost in a transaction of 100 steps", |round| Box::pin(savepoints::all_members_killed(round))),
    sync_fault("agent of the primary killed", |round| Box::pin(processes::primary_agent_killed(round))),
    sync_fault("coordinator killed", |round| Box::pin(processes::coordinator_killed(round))),
    Fault {
        durability: Durability::Async,
        ..sync_fault("async: agent and server killed", |round| Box::pin(processes::member_killed(round)))
    },
];

/// The faults that `--power` runs.
pub const POWER_FAULTS: &[Fault] = &[
    power_fault("power cut of a replica", |round| Box::pin(power::power_off_replica(round))),
    power_fault("power cut of the primary and a replica", |round| Box::pin(power::power_off_primary_and_replica(round))),
    power_fault("power cut of all members", |round| Box::pin(power::power_off_all_members(round))),
    power_fault("power cut of the only copy, then the primary lost", |round| Box::pin(power::power_off_acking_replica(round))),
];

/// A single switchover under light load, for benchmarks. Unlike the suite's switchover fault, it does not switch back.
pub const SWITCHOVER: Fault = sync_fault("switchover", |round| Box::pin(switchover::to_replica(round)));

/// A fault of the suite by its name.
#[must_use]
pub fn find_fault(name: &str) -> Option<&'static Fault> {
    FAULTS.iter().chain(POWER_FAULTS).find(|fault| fault.name == name)
}

/// A fault that runs on a cluster with `sync` durability, and needs neither a network partition nor a power cut.
const fn sync_fault(name: &'static str, run: for<'r, 'a> fn(&'r mut Round<'a>) -> FaultFuture<'r>) -> Fault {
    Fault { name, durability: Durability::Sync, partitions_network: false, cuts_power: false, run }
}

const fn partition_fault(name: &'static str, run: for<'r, 'a> fn(&'r mut Round<'a>) -> FaultFuture<'r>) -> Fault {
    Fault { partitions_network: true, ..sync_fault(name, run) }
}

const fn power_fault(name: &'static str, run: for<'r, 'a> fn(&'r mut Round<'a>) -> FaultFuture<'r>) -> Fault {
    Fault { cuts_power: true, ..sync_fault(name, run) }
}

/// The faults that `options` select, in run order.
#[must_use]
pub fn selected_faults(options: &Options) -> Vec<&'static Fault> {
    let is_selected = |candidate: &&Fault| match options.only.as_deref() {
        None => true,
        Some(only) if find_fault(only).is_some() => candidate.name == only,
        Some(part) => candidate.name.contains(part),
    };
    let in_half = |(index, _): &(usize, &Fault)| options.half.is_none_or(|half| index % 2 == usize::from(half));
    let all = if options.power { POWER_FAULTS } else { FAULTS };
    let faults = || all.iter().enumerate().filter(in_half).map(|(_, fault)| fault).filter(is_selected);
    (0..options.repeat).flat_map(|_| faults()).collect()
}

/// Runs the suite and prints progress. The report has the verdict, and is also written if the run fails.
///
/// # Errors
/// If the report cannot be written, or no fault has the requested name.
pub async fn run(options: &Options) -> Result<Report> {
    crate::workload::install_logging();
    let faults = selected_faults(options);
    if faults.is_empty() {
        let all = if options.power { POWER_FAULTS } else { FAULTS };
        let names: Vec<&str> = all.iter().map(|fault| fault.name).collect();
        bail!("no fault matches; choose from: {}", names.join(", "));
    }
    let mut report = Report { engine: options.engine.to_string(), ..Report::default() };
    let result = run_faults(options, &faults, &mut report).await;
    if let Err(error) = &result {
        print_progress(&format!("{error:#}"));
        report.count_error(error);
    }
    print_progress(&format!("{}\n{}", events_table(&report.events), summary_table(&report)));
    print_progress(&format!("{}\n{}: {}", report.conditions.summary(), options.engine, report.summary()));
    if let Some(path) = &options.report {
        report.write(path)?;
    }
    Ok(report)
}

async fn run_faults(options: &Options, faults: &[&Fault], report: &mut Report) -> Result<()> {
    let mut testbed: Option<Testbed> = None;
    for fault in faults {
        let spec = TestbedSpec::for_fault(options, fault);
        if fault.partitions_network && !spec.namespaces {
            print_progress(&format!("{:<44} SKIPPED: cutting networks needs root", fault.name));
            report.skipped += 1;
            continue;
        }
        if testbed.as_ref().is_some_and(|testbed| testbed.spec() != &spec)
            && let Some(old) = testbed.take()
        {
            old.shut_down(report).await?;
        }
        let current = match &mut testbed {
            Some(current) => current,
            None => testbed.insert(Box::pin(Testbed::build(spec, options.seed)).await?.checking_values()),
        };
        report.conditions = current.conditions().await;
        let result = Box::pin(current.run_fault(fault, report)).await;
        print_progress(&format_event(report.events.last()));
        if let Err(error) = result {
            print_progress(&format!("{error:#}\nseed {}\n{}", options.seed, current.diagnostics().await));
            if let Some(broken) = testbed.take() {
                broken.shut_down(report).await?;
            }
        }
    }
    match testbed {
        Some(testbed) => testbed.shut_down(report).await,
        None => Ok(()),
    }
}

fn format_event(event: Option<&EventReport>) -> String {
    let Some(event) = event else { return String::new() };
    let recovery = event.healthy_again_ms.map_or_else(|| "-".to_owned(), |ms| format!("{:.1} s", ms / 1000.0));
    let change = format!("{} -> {}", event.member, event.successor);
    format!("{:<44} gap {:>7.1} ms  {change:<9} healthy again {recovery:>7}  {}", event.kind, event.gap_ms, event.verdict)
}

/// Bypasses the test harness's output capture, so that a long suite shows progress.
pub(crate) fn print_progress(text: &str) {
    let mut out = std::io::stdout().lock();
    // Ignore a closed stdout, because the report still has the result.
    let _ignored = writeln!(out, "{text}").and_then(|()| out.flush());
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn fault_names_are_unique() {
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
            max_backlog_ms: None,
            repeat,
            report: None,
            keep: false,
        };
        selected_faults(&options).iter().map(|fault| fault.name).collect()
    }

    #[test]
    fn only_flag_selects_faults_by_exact_name_or_else_substring() {
        assert_eq!(names(Some("server killed"), None, 2), ["server killed", "server killed"]);
        assert_eq!(names(Some("switchover"), None, 1), ["switchover there and back", "switchover, saturated"]);
        assert!(names(Some("no such fault"), None, 1).is_empty());
    }

    #[test]
    fn power_faults_are_found_by_name() {
        assert!(find_fault("power cut of a replica").is_some());
    }

    #[test]
    fn half_flag_splits_the_faults_without_overlap_or_omission() {
        let halves: Vec<&str> = [0, 1].iter().flat_map(|half| names(None, Some(*half), 1)).collect();
        assert_eq!(halves.len(), FAULTS.len());
        assert_eq!(halves.into_iter().collect::<BTreeSet<_>>().len(), FAULTS.len());
    }
}
