//! The demo from its start to the verdict.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use regent_core::EngineKind;
use regent_core::view::ClusterView;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

use super::addresses::Addresses;
use super::arrivals::Arrivals;
use super::controllers::Killer;
use super::figures::Figures;
use super::kubectl::Kubectl;
use super::round::Round;
use super::setting::{Pod, Setting};
use super::slice::SliceWatch;
use super::{Fault, Options, consent, made, memory};
use crate::judge::Judge;
use crate::record::{Attempt, Record};
use crate::report::{Conditions, EventReport, Report, events_table, summary_table, write_json};
use crate::verdict::Verdict;
use crate::workload::{Load, TABLE, Targets, Workload, address_number, clear_table, prepare_table, server_version};

/// Longest time until new pods are a whole cluster.
const FIRST_HEALTH: Duration = Duration::from_secs(600);
/// Longest time until every member has applied all it received.
const CATCH_UP: Duration = Duration::from_secs(300);
/// Longest time until the Service leads to the first primary.
const SERVICE: Duration = Duration::from_secs(300);

/// Most rounds whose lines are printed at the end; a soak's are in its report.
const ROWS_MAX: usize = 60;

/// Times without an acknowledgement that are told beside the longest.
const GAPS: usize = 5;

/// A running demo.
struct Demo {
    setting: Setting,
    record: Arc<Record>,
    targets: Arc<Targets>,
    slice: SliceWatch,
    arrivals: Arrivals,
    stop: CancellationToken,
    report: Report,
    judge: Judge,
    addresses: Addresses,
    random: StdRng,
    folder: Folder,
}

/// A folder of this run that goes with it, unless something was found.
struct Folder {
    path: std::path::PathBuf,
    keep: bool,
}

/// Runs the scenario. It passes only if nothing was lost, doubled or stuck.
///
/// # Errors
/// When the cluster cannot be found or asked.
pub async fn run(options: Options) -> Result<Verdict> {
    let kubectl = Kubectl::new(&options.namespace)?;
    let faults = consent::faults(&kubectl, &options).await?;
    let setting = match &options.apply {
        Some(file) if !options.dry_run => made::make(kubectl, file, &options).await?,
        _ => Setting::find(kubectl, &options).await?,
    };
    if options.dry_run {
        return plan(&setting, &faults, &options).await;
    }
    let seed = options.seed.unwrap_or_else(rand::random);
    let mut demo = Demo::start(setting, seed).await?;
    let killer = options.kill_controllers.then(|| Killer::start(demo.setting.kubectl.of(&options.system), seed));
    let writers = Workload::start(&demo.targets, &demo.record, Load::light())?;
    println!(
        "A writer sends one row every 2 ms through the ClusterIP of {}-primary, {}.\n",
        options.cluster, demo.setting.service
    );
    // All faults in turn: the next kind finds what the last one has left, and the kubelet forgets its pauses when pods are made anew.
    'all: for number in 1..=options.rounds {
        for fault in &faults {
            if !demo.round(*fault, number, &options).await {
                break 'all;
            }
        }
    }
    if let Some(killer) = killer {
        println!("Controllers that were killed meanwhile: {}.", killer.count());
    }
    let stopped = writers.stop().await;
    if demo.stop.is_cancelled() {
        bail!("interrupted by a signal: nothing was compared; what was switched off is on again");
    }
    // Data that could not be compared may be lost, so even a timeout fails here.
    let verdict = demo.finish(&options).await.unwrap_or_else(|error| Verdict::Failed(format!("{error:#}")));
    Ok(verdict.and(Verdict::of(stopped)))
}

/// Told by SIGINT or SIGTERM.
fn stop_signals() -> Result<CancellationToken> {
    let stop = CancellationToken::new();
    let (told, mut terminate) = (stop.clone(), signal(SignalKind::terminate()).context("listen to SIGTERM")?);
    tokio::spawn(async move {
        tokio::select! {
            _ = tokio::signal::ctrl_c() => {}
            _ = terminate.recv() => {}
        }
        eprintln!("Interrupted: taking back what was switched off.");
        told.cancel();
    });
    Ok(stop)
}

/// Says what would be done.
async fn plan(setting: &Setting, faults: &[Fault], options: &Options) -> Result<Verdict> {
    let pods = setting.pods().await?;
    let view = setting.view(&pods).await?;
    println!("{} of {}, clients at {}:", setting.cluster, setting.engine, setting.service);
    for pod in &pods {
        let member = view.members.iter().find(|member| member.name == pod.name);
        let role = member.map_or_else(|| "no member".into(), |member| format!("{:?}", member.role).to_lowercase());
        println!("  {} on {}: {role}{}", pod.name, pod.node, if pod.ready { "" } else { ", not ready" });
    }
    println!("{} times, one after the other, the cluster whole in between:", options.rounds);
    faults.iter().for_each(|fault| println!("{}", fault.line()));
    println!("A table {TABLE} is made in the application's database, emptied, and filled. Nothing was changed now.");
    Ok(Verdict::Passed)
}

// === impl Demo ===

impl Demo {
    async fn start(setting: Setting, seed: u64) -> Result<Self> {
        let began = Instant::now();
        let (pods, view) = setting.healthy(FIRST_HEALTH, |_| None).await?;
        println!(
            "All {} members of {} are healthy after {:.1} s.",
            setting.replicas(),
            setting.cluster,
            began.elapsed().as_secs_f64()
        );
        let targets = Arc::new(setting.targets(&pods, &view));
        prepare_table(&targets, SERVICE).await?;
        clear_table(&targets, SERVICE).await?;
        let folder = Folder::create()?;
        let record = Arc::new(Record::create(folder.path.join("acknowledgements"))?);
        let mut conditions = Conditions::here().with(&setting.settings, Load::light(), seed);
        conditions.server = server_version(&targets).await.unwrap_or_default();
        conditions.members = setting.replicas();
        conditions.isolation = "pods of a Kubernetes, client outside of their nodes, through the ClusterIP".to_owned();
        let report = Report { engine: setting.engine.to_string(), conditions, ..Report::default() };
        let slice = SliceWatch::start(setting.kubectl.namespace(), &setting.cluster, &record);
        let arrivals = Arrivals::start(slice.changes(), Arc::clone(&targets), setting.service, Arc::clone(&record));
        let mut demo = Self {
            slice,
            arrivals,
            stop: stop_signals()?,
            setting,
            judge: Judge::new(&record),
            record,
            targets,
            report,
            addresses: Addresses::default(),
            random: StdRng::seed_from_u64(seed),
            folder,
        };
        demo.learn(&pods, &view, 0);
        Ok(demo)
    }

    /// One round; whether the cluster is whole again.
    async fn round(&mut self, fault: Fault, number: u32, options: &Options) -> bool {
        let pause = Duration::from_millis(self.random.random_range(1500..3000));
        tokio::time::sleep(pause).await;
        let event = EventReport { kind: fault.to_string(), verdict: "ok".into(), ..EventReport::default() };
        let (setting, record, slice, arrivals) = (&self.setting, &*self.record, &self.slice, &self.arrivals);
        let (struck_ns, more_gaps) = (record.now_ns(), Vec::new());
        let mut round = Round { setting, record, slice, arrivals, options, stop: &self.stop, fault, event, struck_ns, more_gaps };
        let played = round.play().await;
        let Round { mut event, struck_ns, more_gaps, .. } = round;
        if let Ok((pods, view)) = self.setting.healthy(Duration::ZERO, |_| None).await {
            self.learn(&pods, &view, struck_ns);
        }
        if let Err(error) = &played {
            event.verdict = Verdict::of_error(error).to_string();
            self.report.count_error(error);
            if !self.stop.is_cancelled() {
                self.keep_logs().await;
            }
        }
        println!("{number}/{} {}", options.rounds, line(&event, &more_gaps));
        self.report.add(event, played.is_ok());
        self.judge.count(&mut self.report);
        if let (Some(path), true) = (&options.report, played.is_ok()) {
            // A soak takes hours: what it has found so far is not lost with it.
            if let Err(error) = write_json(&Figures::of(&self.report, &BTreeMap::new()), path) {
                eprintln!("{error:#}");
            }
        }
        played.is_ok()
    }

    /// What the containers said last: for whoever looks into a round that failed.
    async fn keep_logs(&self) {
        let Ok(pods) = self.setting.pods().await else { return };
        for pod in pods {
            for container in [memory::AGENT, &self.setting.container] {
                let args = ["logs", &pod.name, "-c", container, "--tail=2000"];
                // A container that was started again has left its last words behind.
                let before = self.setting.kubectl.text(&[&args[..], &["--previous"]].concat()).await.unwrap_or_default();
                let text = self.setting.kubectl.text(&args).await.unwrap_or_else(|error| format!("{error:#}\n"));
                let path = self.folder.path.join(format!("{}-{container}.log", pod.name));
                if let Err(error) = std::fs::write(&path, before + &text) {
                    eprintln!("{} cannot be written: {error}", path.display());
                }
            }
        }
    }

    /// Keeps who was appointed when, and whose address is whose.
    fn learn(&mut self, pods: &[Pod], view: &ClusterView, since_ns: u64) {
        self.judge.learn(view, &mut self.report);
        let owner = |pod: &Pod| {
            let member = view.members.iter().find(|member| member.name == pod.name)?;
            let Some(IpAddr::V4(address)) = pod.address else { return None };
            Some((address_number(address), member.id.0))
        };
        self.addresses.learn(since_ns, pods.iter().filter_map(owner).collect());
    }

    /// Compares every member with what the writer was told, and prints the result.
    async fn finish(mut self, options: &Options) -> Result<Verdict> {
        self.judge.count(&mut self.report);
        let totals = self.record.totals();
        println!("\nThe writer has stopped. Comparing {} acknowledged writes with every member.", totals.acked);
        let pods = self.setting.pods().await?;
        let view = self.setting.view(&pods).await?;
        self.learn(&pods, &view, self.record.now_ns());
        let targets = self.setting.targets(&pods, &view);
        // A stuck cluster is judged by whoever serves, if anybody does.
        let stuck = self.report.stuck + self.report.failed > 0;
        let members: Vec<u64> = match stuck {
            false => targets.members.iter().map(|target| target.member).collect(),
            true => view.primary.map(|id| id.0).into_iter().collect(),
        };
        self.judge.compare(&targets, &members, CATCH_UP, &mut self.report).await.context("compare the members")?;
        let attempts = self.record.attempts()?.map(|attempt| attempt.map(|one| self.by_member(one)));
        self.judge.find_writers(attempts.collect::<Result<_, _>>()?, &mut self.report);
        if self.report.events.len() <= ROWS_MAX {
            println!("\n{}", events_table(&self.report.events));
        }
        println!("\n{}\n{}", summary_table(&self.report), self.report.summary());
        let memory = memory::agents(&self.setting, &pods).await.unwrap_or_else(|error| {
            println!("Memory of the agents: not told: {error:#}");
            BTreeMap::new()
        });
        let figures = Figures::of(&self.report, &memory);
        println!("{}", figures.lines().join("\n"));
        println!("{} writes of unknown outcome. {}", totals.unknown, self.report.conditions.line());
        if let Some(path) = &options.report {
            write_json(&figures, path)?;
            println!("The report is in {}.", path.display());
        }
        // Of a stuck round they were kept at once.
        if options.keep_logs || (!self.report.passed() && !stuck) {
            self.keep_logs().await;
        }
        self.folder.keep = options.keep_logs || !self.report.passed();
        Ok(self.report.verdict())
    }

    /// A PostgreSQL server is told by its address; the member is what the oracle knows.
    fn by_member(&self, mut attempt: Attempt) -> Attempt {
        if let (EngineKind::Postgres, Some(server)) = (self.setting.engine, &mut attempt.server) {
            server.member = self.addresses.owner(server.member, attempt.sent_ns).unwrap_or(server.member);
        }
        attempt
    }
}

/// A round in one line.
fn line(event: &EventReport, more_gaps: &[(f64, f64)]) -> String {
    let EventReport { kind, member, successor, gap_ms, verdict, .. } = event;
    let became = if member == successor { format!("{member} goes on") } else { format!("{member} -> {successor}") };
    let mut longest: Vec<&(f64, f64)> = more_gaps.iter().collect();
    longest.sort_by(|a, b| b.1.total_cmp(&a.1));
    let rest = longest.len().saturating_sub(GAPS);
    longest.truncate(GAPS);
    let mut more: Vec<String> = longest.iter().map(|(at, ms)| format!(" and {ms:.0} ms at +{:.1} s", at / 1000.0)).collect();
    more.extend((rest > 0).then(|| format!(" and {rest} shorter times")));
    let whole = event.healthy_again_ms.map_or_else(|| "never".to_owned(), |ms| format!("{:.1} s", ms / 1000.0));
    format!("{kind:<15} {became}; no write acknowledged for {gap_ms:.0} ms{}; healthy after {whole}; {verdict}", more.concat())
}

// === impl Folder ===

impl Folder {
    fn create() -> Result<Self> {
        let parent = std::env::var_os("REGENT_LOG_DIR").map_or_else(std::env::temp_dir, Into::into);
        let path = parent.join(format!("regent-kube-demo-{}", std::process::id()));
        std::fs::create_dir_all(&path).with_context(|| format!("make the folder {}", path.display()))?;
        Ok(Self { path, keep: true })
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        if self.keep {
            eprintln!("The record of all writes, and the containers' logs, are kept in {}.", self.path.display());
        } else if let Err(error) = std::fs::remove_dir_all(&self.path) {
            eprintln!("{} could not be removed: {error}", self.path.display());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_tells_who_took_over_and_every_gap() {
        let event = EventReport {
            kind: "force-delete".into(),
            member: "demo-0".into(),
            successor: "demo-1".into(),
            gap_ms: 120.4,
            healthy_again_ms: Some(4200.0),
            verdict: "ok".into(),
            ..EventReport::default()
        };
        let told = line(&event, &[(2000.0, 100.0)]);
        assert!(
            told.contains("demo-0 -> demo-1; no write acknowledged for 120 ms and 100 ms at +2.0 s; healthy after 4.2 s; ok"),
            "{told}"
        );
    }
}
