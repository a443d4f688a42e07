//! Faults, as methods of the cluster. Each is injected from outside: by signals, by packet filters.

use std::collections::BTreeSet;
use std::fs::OpenOptions;
use std::io::{ErrorKind, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use regent_core::MemberId;
use rustix::process::Signal;

use super::keeper::Keeper;
use super::layout::{Isolation, Layout};
use super::network::{self, Cut};
use super::processes::{self, Process};
use super::{Cluster, Member};

/// For a process to be gone after SIGKILL: only ends a hang.
const GONE: Duration = Duration::from_secs(120);

/// A part of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// The database server with all its processes.
    Server,
    /// The database server's first process only.
    ServerMain,
    /// The agent.
    Agent,
    /// The supervisor.
    Supervisor,
}

/// Which packets a cut drops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// Both ways.
    Both,
    /// Those that the first side sends to the second.
    To,
}

/// What was killed, and when.
#[derive(Clone, Debug)]
pub struct Killed {
    /// Whose.
    pub member: MemberId,
    /// The processes.
    pub pids: Vec<i32>,
    /// Just before the first signal.
    pub at: Instant,
}

/// Kills a member's server whenever it appears, until it is stopped or dropped.
pub struct CrashLoop {
    over: Arc<AtomicBool>,
    kills: Arc<AtomicU32>,
    thread: Option<JoinHandle<()>>,
}

/// What is needed to find a member's server in `/proc`.
#[derive(Clone)]
struct Finder {
    supervisor: i32,
    regent: PathBuf,
    data_parent: PathBuf,
}

// === impl Cluster: processes ===

impl Cluster {
    /// SIGKILL to every process of a member's server.
    ///
    /// # Errors
    /// When no server runs.
    pub fn kill_server(&self, id: MemberId) -> Result<Killed> {
        self.signal(id, Part::Server, Signal::KILL)
    }

    /// SIGKILL to the agent alone; it is started again.
    ///
    /// # Errors
    /// When no agent runs.
    pub fn kill_agent(&self, id: MemberId) -> Result<Killed> {
        self.signal(id, Part::Agent, Signal::KILL)
    }

    /// The loss of the database's container: the supervisor by SIGKILL, with which the server ends; started again after `down`.
    ///
    /// # Errors
    /// When no supervisor runs, or it does not end.
    pub fn kill_supervisor(&self, id: MemberId, down: Duration) -> Result<Killed> {
        let supervisor = self.supervisor(id)?;
        let server = self.finder(id)?.server();
        let run = supervisor.hold(Some(down));
        let mut killed = self.signal(id, Part::Supervisor, Signal::KILL)?;
        supervisor.wait_ended(run, GONE)?;
        killed.pids.extend(server.iter().map(|process| process.pid));
        Ok(killed)
    }

    /// The loss of a pod: agent, supervisor and server by SIGKILL, started again after `down`.
    ///
    /// # Errors
    /// When a process cannot be killed.
    pub fn kill_member(&self, id: MemberId, down: Duration) -> Result<Killed> {
        self.kill_all_of(&[id], Some(down)).map(|mut killed| killed.remove(0))
    }

    /// A power cut: every process of every member at once, all started again after `down`.
    ///
    /// # Errors
    /// When a process cannot be killed.
    pub fn power_cycle_all(&self, down: Duration) -> Result<Vec<Killed>> {
        let all: Vec<MemberId> = self.members().iter().map(|member| member.id).collect();
        self.kill_all_of(&all, Some(down))
    }

    /// Ends a member as a power cut would and keeps it down until [`Cluster::start_member`].
    ///
    /// # Errors
    /// When a process cannot be killed.
    pub fn stop_member(&self, id: MemberId) -> Result<Killed> {
        self.kill_all_of(&[id], None).map(|mut killed| killed.remove(0))
    }

    /// Asks supervisor and agent by SIGTERM, as the kubelet does, and keeps the member down. Waits until both are gone.
    ///
    /// # Errors
    /// When one is not gone within `grace`.
    pub async fn terminate_member(&self, id: MemberId, grace: Duration) -> Result<()> {
        let keepers = self.keepers_of(id)?;
        let mut runs = Vec::new();
        for keeper in &keepers {
            runs.push((keeper.name().to_owned(), keeper.hold(None)));
            keeper.signal(Signal::TERM)?;
        }
        let teardown = Arc::clone(&self.teardown);
        let wait = move || {
            let run = |keeper: &Keeper| runs.iter().find(|(name, _)| name == keeper.name()).map(|(_, run)| *run);
            let mut waited = teardown.keepers().iter().filter_map(|keeper| Some((keeper, run(keeper)?)));
            waited.try_for_each(|(keeper, run)| keeper.wait_ended(run, grace))
        };
        tokio::task::spawn_blocking(wait).await.context("wait for the member's end")?
    }

    /// Starts a stopped member again.
    ///
    /// # Errors
    /// When the cluster has no such member.
    pub fn start_member(&self, id: MemberId) -> Result<()> {
        for keeper in self.keepers_of(id)? {
            keeper.release();
        }
        Ok(())
    }

    /// Freezes a part of a member.
    ///
    /// # Errors
    /// When it does not run.
    pub fn freeze(&self, id: MemberId, part: Part) -> Result<Killed> {
        self.signal(id, part, Signal::STOP)
    }

    /// Lets a frozen part go on.
    ///
    /// # Errors
    /// When it does not run any more.
    pub fn thaw(&self, id: MemberId, part: Part) -> Result<Killed> {
        self.signal(id, part, Signal::CONT)
    }

    /// Sends any signal to a part of a member.
    ///
    /// # Errors
    /// When it does not run.
    pub fn signal(&self, id: MemberId, part: Part, signal: Signal) -> Result<Killed> {
        let keeper = match part {
            Part::Agent => self.agent(id)?,
            Part::Supervisor => self.supervisor(id)?,
            Part::Server | Part::ServerMain => return self.signal_server(id, part, signal),
        };
        let (pids, at) = (keeper.pid().into_iter().collect(), Instant::now());
        if !keeper.signal(signal)? {
            bail!("{} does not run", keeper.name());
        }
        Ok(Killed { member: id, pids, at })
    }

    /// Kills a member's server whenever it appears.
    ///
    /// # Errors
    /// When the member has no supervisor.
    pub fn crash_loop(&self, id: MemberId) -> Result<CrashLoop> {
        CrashLoop::start(self.finder(id)?)
    }

    /// The processes of a member's server, its first process first.
    ///
    /// # Errors
    /// When the member has no running supervisor.
    pub fn server_pids(&self, id: MemberId) -> Result<Vec<i32>> {
        Ok(self.finder(id)?.server().iter().map(|process| process.pid).collect())
    }

    /// The processes of a member's supervisor: the one that was started, and the one that it has started in a namespace of its own.
    ///
    /// # Errors
    /// When the member has no running supervisor.
    pub fn supervisor_pids(&self, id: MemberId) -> Result<Vec<i32>> {
        let Finder { supervisor, regent, .. } = self.finder(id)?;
        let inner = super::processes::below(supervisor).into_iter().filter(|process| process.runs(&regent));
        Ok(std::iter::once(supervisor).chain(inner.map(|process| process.pid)).collect())
    }

    /// How often a member's agent or supervisor was started; the server's starts are the agent's business.
    ///
    /// # Errors
    /// When the cluster has no such process.
    pub fn starts(&self, id: MemberId, part: Part) -> Result<u32> {
        match part {
            Part::Agent => Ok(self.agent(id)?.starts()),
            Part::Supervisor => Ok(self.supervisor(id)?.starts()),
            Part::Server | Part::ServerMain => bail!("the starts of a server are not counted here"),
        }
    }

    /// Fills a member's volume to the last byte; see [`super::Builder::small_volume`].
    ///
    /// # Errors
    /// When the volume cannot be written for another reason than that it is full.
    pub fn fill_volume(&self, id: MemberId) -> Result<()> {
        fill(&self.filler(id)?)
    }

    /// The same for a disk that has all files of a member, the agent's too; see [`super::Builder::disks`].
    ///
    /// # Errors
    /// As [`Cluster::fill_volume`].
    pub fn fill_disk(&self, id: MemberId) -> Result<()> {
        fill(&self.layout.member_dir(self.member(id)?).join("filler"))
    }

    /// Takes away what [`Cluster::fill_disk`] put there.
    ///
    /// # Errors
    /// When there is nothing.
    pub fn free_disk(&self, id: MemberId) -> Result<()> {
        std::fs::remove_file(self.layout.member_dir(self.member(id)?).join("filler")).context("remove the filler")
    }

    /// Takes away what [`Cluster::fill_volume`] put there.
    ///
    /// # Errors
    /// When there is nothing.
    pub fn free_volume(&self, id: MemberId) -> Result<()> {
        let path = self.filler(id)?;
        std::fs::remove_file(&path).with_context(|| format!("remove {}", path.display()))
    }

    /// As the supervisor sees it: the volume is mounted for it alone.
    fn filler(&self, id: MemberId) -> Result<PathBuf> {
        let supervisor = self.supervisor(id)?.pid().with_context(|| format!("{id} has no running supervisor"))?;
        let volume = self.layout.volume(self.member(id)?);
        let below = volume.strip_prefix("/").context("use an absolute path")?;
        Ok(PathBuf::from(format!("/proc/{supervisor}/root")).join(below).join("filler"))
    }

    fn signal_server(&self, id: MemberId, part: Part, signal: Signal) -> Result<Killed> {
        let server = self.finder(id)?.server();
        let count = if part == Part::ServerMain { 1 } else { server.len() };
        let at = Instant::now();
        let mut pids = Vec::new();
        for process in server.iter().take(count) {
            if process.signal(signal)? {
                pids.push(process.pid);
            }
        }
        if pids.is_empty() {
            bail!("{id} has no running server");
        }
        Ok(Killed { member: id, pids, at })
    }

    fn kill_all_of(&self, ids: &[MemberId], down: Option<Duration>) -> Result<Vec<Killed>> {
        let mut plan = Vec::new();
        for id in ids {
            let keepers = self.keepers_of(*id)?;
            let server = self.finder(*id).map(|finder| finder.server()).unwrap_or_default();
            plan.push((*id, keepers, server));
        }
        let at = Instant::now();
        let (mut killed, mut runs) = (Vec::new(), Vec::new());
        for (id, keepers, server) in &plan {
            let mut pids: Vec<i32> = server.iter().map(|process| process.pid).collect();
            for keeper in keepers {
                runs.push((*keeper, keeper.hold(down)));
                pids.extend(keeper.pid());
                keeper.signal(Signal::KILL)?;
            }
            for process in server {
                process.signal(Signal::KILL)?;
            }
            killed.push(Killed { member: *id, pids, at });
        }
        runs.iter().try_for_each(|(keeper, run)| keeper.wait_ended(*run, GONE))?;
        Ok(killed)
    }

    pub(super) fn keepers_of(&self, id: MemberId) -> Result<Vec<&Keeper>> {
        let agent = self.agent(id)?;
        Ok(if self.member(id)?.witness { vec![agent] } else { vec![self.supervisor(id)?, agent] })
    }

    fn finder(&self, id: MemberId) -> Result<Finder> {
        let data = self.layout.data_dir(self.member(id)?);
        let supervisor = self.supervisor(id)?.pid().with_context(|| format!("{id} has no running supervisor"))?;
        let data_parent = data.parent().context("find the data directory's parent")?.to_owned();
        Ok(Finder { supervisor, regent: self.supervisor(id)?.in_place_of(&self.regent), data_parent })
    }
}

// === impl Cluster: network ===

impl Cluster {
    /// Cuts one member from all others; from clients too if asked.
    ///
    /// # Errors
    /// When the members share one network.
    pub fn isolate(&self, id: MemberId, clients_too: bool) -> Result<()> {
        let others: Vec<MemberId> = self.members().iter().map(|member| member.id).filter(|other| *other != id).collect();
        self.partition(&[id], &others, Direction::Both)?;
        if clients_too { self.cut_clients(id) } else { Ok(()) }
    }

    /// Cuts one set of members from another; those in neither set reach both.
    ///
    /// # Errors
    /// When the members share one network.
    pub fn partition(&self, one: &[MemberId], other: &[MemberId], direction: Direction) -> Result<()> {
        self.cut(one, other, direction, None)
    }

    /// Cuts only the agents' port between two sets of members: databases go on replicating.
    ///
    /// # Errors
    /// When the members share one network.
    pub fn partition_agents(&self, one: &[MemberId], other: &[MemberId]) -> Result<()> {
        self.cut(one, other, Direction::Both, Some(|member| member.ports.peer))
    }

    /// Cuts only the databases' port between two sets of members: agents go on talking.
    ///
    /// # Errors
    /// When the members share one network.
    pub fn partition_databases(&self, one: &[MemberId], other: &[MemberId]) -> Result<()> {
        self.cut(one, other, Direction::Both, Some(|member| member.ports.database))
    }

    /// Cuts one member from clients and observers in the root namespace.
    ///
    /// # Errors
    /// When the members share one network.
    pub fn cut_clients(&self, id: MemberId) -> Result<()> {
        self.needs_namespaces()?;
        let namespace = self.layout.namespace(self.member(id)?);
        let other = Layout::client_host(self.layout.slot);
        network::cut(&[true, false].map(|inbound| Cut { namespace: namespace.clone(), other, inbound, port: None }))
    }

    /// Removes all cuts.
    ///
    /// # Errors
    /// When a packet filter cannot be changed.
    pub fn heal(&self) -> Result<()> {
        self.needs_namespaces()?;
        self.members().iter().try_for_each(|member| network::heal(&self.layout, member))
    }

    fn cut(&self, one: &[MemberId], other: &[MemberId], direction: Direction, port: Option<fn(&Member) -> u16>) -> Result<()> {
        self.needs_namespaces()?;
        let mut cuts = Vec::new();
        for (from, to) in one.iter().flat_map(|from| other.iter().map(move |to| (*from, *to))) {
            let (from, to) = (self.member(from)?, self.member(to)?);
            let ports: Vec<Option<u16>> = match port {
                Some(port) => vec![Some(port(from)), Some(port(to))],
                None => vec![None],
            };
            for port in ports {
                cuts.push(Cut { namespace: self.layout.namespace(to), other: from.host, inbound: true, port });
                if direction == Direction::Both {
                    cuts.push(Cut { namespace: self.layout.namespace(from), other: to.host, inbound: true, port });
                }
            }
        }
        network::cut(&cuts)
    }

    fn needs_namespaces(&self) -> Result<()> {
        if self.layout.isolation != Isolation::Namespaces {
            bail!("members on one loopback cannot be cut apart: build the cluster with Isolation::Namespaces");
        }
        Ok(())
    }
}

// === impl Finder ===

impl Finder {
    /// The server's processes, parents first: what is below the supervisor and is not the supervisor's own program, and
    /// orphans that work in the member's data directory.
    fn server(&self) -> Vec<Process> {
        let mut server: Vec<Process> = processes::below(self.supervisor);
        let below: BTreeSet<i32> = server.iter().map(|process| process.pid).collect();
        let orphans = processes::all().into_iter().filter(|process| !below.contains(&process.pid));
        server.extend(orphans.filter(|process| process.works_in(&self.data_parent)));
        server.retain(|process| !process.zombie && process.pid != self.supervisor && !process.runs(&self.regent));
        server
    }
}

// === impl CrashLoop ===

impl CrashLoop {
    fn start(finder: Finder) -> Result<Self> {
        let (over, kills) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU32::new(0)));
        let (mine, counted) = (Arc::clone(&over), Arc::clone(&kills));
        let work = move || {
            while !mine.load(Ordering::Relaxed) {
                let server = finder.server();
                if server.iter().filter(|process| process.signal(Signal::KILL).unwrap_or(false)).count() > 0 {
                    counted.fetch_add(1, Ordering::Relaxed);
                }
                // A server cannot be waited for before it exists.
                std::thread::sleep(Duration::from_millis(20));
            }
        };
        let thread = std::thread::Builder::new().name("crash loop".into()).spawn(work).context("start the crash loop")?;
        Ok(Self { over, kills, thread: Some(thread) })
    }

    /// How often it killed until now.
    #[must_use]
    pub fn kills(&self) -> u32 {
        self.kills.load(Ordering::Relaxed)
    }

    /// Ends it; returns how often it killed.
    pub fn stop(mut self) -> u32 {
        self.end();
        self.kills()
    }

    fn end(&mut self) {
        self.over.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            let _it_only_killed = thread.join();
        }
    }
}

impl Drop for CrashLoop {
    fn drop(&mut self) {
        self.end();
    }
}

/// Takes what is free, first without writing it: a disk may be a file with holes.
fn fill(path: &Path) -> Result<()> {
    let mut file = OpenOptions::new().create(true).append(true).open(path).context("make the filler")?;
    let (mut size, mut at) = (1_u64 << 30, 0);
    while size >= 1 << 20 {
        match rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), at, size) {
            Ok(()) => at += size,
            Err(rustix::io::Errno::NOSPC) => size /= 2,
            Err(error) => return Err(error).with_context(|| format!("fill {}", path.display())),
        }
    }
    for chunk in [vec![b'x'; 1 << 20], vec![b'x'; 4096]] {
        loop {
            match file.write_all(&chunk) {
                Ok(()) => {}
                Err(error) if error.kind() == ErrorKind::StorageFull => break,
                Err(error) => return Err(error).with_context(|| format!("fill {}", path.display())),
            }
        }
    }
    Ok(())
}
