//! Fault injection from outside the product, with signals and packet filters.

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

use super::layout::{Isolation, Layout};
use super::network::{self, DropRule};
use super::processes::{self, Process};
use super::restarter::Restarter;
use super::{Cluster, Member};

/// Time for a process to exit after SIGKILL. Only guards against a hang.
const KILL_TIMEOUT: Duration = Duration::from_secs(120);

/// The processes of a member that a fault targets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Component {
    /// The database server with all its processes.
    Server,
    /// Only the database server's main process.
    ServerMain,
    Agent,
    Supervisor,
}

/// Which packets a partition drops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    Both,
    /// Only packets from the first side to the second.
    OneWay,
}

/// The processes that received a signal.
#[derive(Clone, Debug)]
pub struct SignalledProcesses {
    pub member: MemberId,
    pub pids: Vec<i32>,
    /// The time just before the first signal was sent.
    pub signalled_at: Instant,
}

/// Kills a member's server whenever it appears, until it is stopped or dropped.
pub struct CrashLoop {
    stopped: Arc<AtomicBool>,
    kills: Arc<AtomicU32>,
    thread: Option<JoinHandle<()>>,
}

/// Finds a member's server processes in `/proc`.
#[derive(Clone)]
struct ServerFinder {
    supervisor_pid: i32,
    regent_binary: PathBuf,
    volume_dir: PathBuf,
}

impl Cluster {
    /// Sends SIGKILL to every process of a member's server. Fails if none is running.
    pub fn kill_server(&self, id: MemberId) -> Result<SignalledProcesses> {
        self.signal(id, Component::Server, Signal::KILL)
    }

    /// Sends SIGKILL to the agent only, which is then restarted. Fails if it is not running.
    pub fn kill_agent(&self, id: MemberId) -> Result<SignalledProcesses> {
        self.signal(id, Component::Agent, Signal::KILL)
    }

    /// Simulates the loss of the database container: kills the supervisor, and so the server. Restarts it after `downtime`.
    pub fn kill_supervisor(&self, id: MemberId, downtime: Duration) -> Result<SignalledProcesses> {
        let supervisor = self.supervisor_restarter(id)?;
        let server = self.server_finder(id)?.processes();
        let run = supervisor.pause_restarts(Some(downtime));
        let mut killed = self.signal(id, Component::Supervisor, Signal::KILL)?;
        supervisor.wait_exited(run, KILL_TIMEOUT)?;
        killed.pids.extend(server.iter().map(|process| process.pid));
        Ok(killed)
    }

    /// Simulates the loss of a pod: kills agent, supervisor and server, and restarts them after `downtime`.
    pub fn kill_member(&self, id: MemberId, downtime: Duration) -> Result<SignalledProcesses> {
        self.kill_members(&[id], Some(downtime)).map(|mut killed| killed.remove(0))
    }

    /// Kills all processes of all members at once, and restarts them after `downtime`.
    pub fn kill_all_members(&self, downtime: Duration) -> Result<Vec<SignalledProcesses>> {
        let all: Vec<MemberId> = self.members().iter().map(|member| member.id).collect();
        self.kill_members(&all, Some(downtime))
    }

    /// Kills all processes of a member, and keeps it down until [`Cluster::start_member`].
    pub fn stop_member(&self, id: MemberId) -> Result<SignalledProcesses> {
        self.kill_members(&[id], None).map(|mut killed| killed.remove(0))
    }

    /// Sends SIGTERM to supervisor and agent, like the kubelet, and keeps the member down. Fails unless both exit within `grace`.
    pub async fn terminate_member(&self, id: MemberId, grace: Duration) -> Result<()> {
        let restarters = self.restarters_of(id)?;
        let mut runs = Vec::new();
        for restarter in &restarters {
            runs.push((restarter.name().to_owned(), restarter.pause_restarts(None)));
            restarter.signal(Signal::TERM)?;
        }
        let teardown = Arc::clone(&self.teardown);
        let wait = move || {
            let run = |restarter: &Restarter| runs.iter().find(|(name, _)| name == restarter.name()).map(|(_, run)| *run);
            let mut pending = teardown.restarters().iter().filter_map(|restarter| Some((restarter, run(restarter)?)));
            pending.try_for_each(|(restarter, run)| restarter.wait_exited(run, grace))
        };
        tokio::task::spawn_blocking(wait).await.context("wait for the member's end")?
    }

    /// Starts a stopped member again.
    pub fn start_member(&self, id: MemberId) -> Result<()> {
        for restarter in self.restarters_of(id)? {
            restarter.resume_restarts();
        }
        Ok(())
    }

    /// Sends SIGSTOP.
    pub fn freeze(&self, id: MemberId, component: Component) -> Result<SignalledProcesses> {
        self.signal(id, component, Signal::STOP)
    }

    /// Sends SIGCONT.
    pub fn thaw(&self, id: MemberId, component: Component) -> Result<SignalledProcesses> {
        self.signal(id, component, Signal::CONT)
    }

    /// Sends `signal` to one component of a member. Fails if the component is not running.
    pub fn signal(&self, id: MemberId, component: Component, signal: Signal) -> Result<SignalledProcesses> {
        let restarter = match component {
            Component::Agent => self.agent_restarter(id)?,
            Component::Supervisor => self.supervisor_restarter(id)?,
            Component::Server | Component::ServerMain => return self.signal_server(id, component, signal),
        };
        let (pids, signalled_at) = (restarter.pid().into_iter().collect(), Instant::now());
        if !restarter.signal(signal)? {
            bail!("{} does not run", restarter.name());
        }
        Ok(SignalledProcesses { member: id, pids, signalled_at })
    }

    /// Kills a member's server whenever it appears.
    pub fn crash_loop(&self, id: MemberId) -> Result<CrashLoop> {
        CrashLoop::start(self.server_finder(id)?)
    }

    /// The PIDs of a member's server, main process first. Fails if the supervisor is not running.
    pub fn server_pids(&self, id: MemberId) -> Result<Vec<i32>> {
        Ok(self.server_finder(id)?.processes().iter().map(|process| process.pid).collect())
    }

    /// The PIDs of a member's running supervisor: the process that the test started, and its child in a separate PID namespace.
    pub fn supervisor_pids(&self, id: MemberId) -> Result<Vec<i32>> {
        let ServerFinder { supervisor_pid: supervisor, regent_binary: regent, .. } = self.server_finder(id)?;
        let inner = super::processes::descendants(supervisor).into_iter().filter(|process| process.runs_binary(&regent));
        Ok(std::iter::once(supervisor).chain(inner.map(|process| process.pid)).collect())
    }

    /// How often a member's agent or supervisor was started. Server starts are up to the agent, and are not counted.
    pub fn start_count(&self, id: MemberId, component: Component) -> Result<u32> {
        match component {
            Component::Agent => Ok(self.agent_restarter(id)?.start_count()),
            Component::Supervisor => Ok(self.supervisor_restarter(id)?.start_count()),
            Component::Server | Component::ServerMain => bail!("the starts of a server are not counted here"),
        }
    }

    /// Fills a member's volume to the last byte; see [`super::Builder::small_volume`].
    pub fn fill_volume(&self, id: MemberId) -> Result<()> {
        fill_file_system(&self.filler_path(id)?)
    }

    /// Fills the disk that has all of a member's files, including the agent's; see [`super::Builder::separate_disks`].
    pub fn fill_disk(&self, id: MemberId) -> Result<()> {
        fill_file_system(&self.layout.member_dir(self.member(id)?).join("filler"))
    }

    /// Undoes [`Cluster::fill_disk`].
    pub fn free_disk(&self, id: MemberId) -> Result<()> {
        std::fs::remove_file(self.layout.member_dir(self.member(id)?).join("filler")).context("remove the filler")
    }

    /// Undoes [`Cluster::fill_volume`].
    pub fn free_volume(&self, id: MemberId) -> Result<()> {
        let path = self.filler_path(id)?;
        std::fs::remove_file(&path).with_context(|| format!("remove {}", path.display()))
    }

    /// The file that fills the volume. Its path goes through `/proc`, as only the supervisor's namespace mounts the volume.
    fn filler_path(&self, id: MemberId) -> Result<PathBuf> {
        let supervisor = self.supervisor_restarter(id)?.pid().with_context(|| format!("{id} has no running supervisor"))?;
        let volume = self.layout.volume_dir(self.member(id)?);
        let relative = volume.strip_prefix("/").context("use an absolute path")?;
        Ok(PathBuf::from(format!("/proc/{supervisor}/root")).join(relative).join("filler"))
    }

    fn signal_server(&self, id: MemberId, component: Component, signal: Signal) -> Result<SignalledProcesses> {
        let server = self.server_finder(id)?.processes();
        let count = if component == Component::ServerMain { 1 } else { server.len() };
        let signalled_at = Instant::now();
        let mut pids = Vec::new();
        for process in server.iter().take(count) {
            if process.signal(signal)? {
                pids.push(process.pid);
            }
        }
        if pids.is_empty() {
            bail!("{id} has no running server");
        }
        Ok(SignalledProcesses { member: id, pids, signalled_at })
    }

    fn kill_members(&self, ids: &[MemberId], downtime: Option<Duration>) -> Result<Vec<SignalledProcesses>> {
        let mut plan = Vec::new();
        for id in ids {
            let restarters = self.restarters_of(*id)?;
            let server = self.server_finder(*id).map(|finder| finder.processes()).unwrap_or_default();
            plan.push((*id, restarters, server));
        }
        let signalled_at = Instant::now();
        let (mut killed, mut runs) = (Vec::new(), Vec::new());
        for (id, restarters, server) in &plan {
            let mut pids: Vec<i32> = server.iter().map(|process| process.pid).collect();
            for restarter in restarters {
                runs.push((*restarter, restarter.pause_restarts(downtime)));
                pids.extend(restarter.pid());
                restarter.signal(Signal::KILL)?;
            }
            for process in server {
                process.signal(Signal::KILL)?;
            }
            killed.push(SignalledProcesses { member: *id, pids, signalled_at });
        }
        runs.iter().try_for_each(|(restarter, run)| restarter.wait_exited(*run, KILL_TIMEOUT))?;
        Ok(killed)
    }

    pub(super) fn restarters_of(&self, id: MemberId) -> Result<Vec<&Restarter>> {
        let agent = self.agent_restarter(id)?;
        Ok(if self.member(id)?.witness { vec![agent] } else { vec![self.supervisor_restarter(id)?, agent] })
    }

    fn server_finder(&self, id: MemberId) -> Result<ServerFinder> {
        let data = self.layout.data_dir(self.member(id)?);
        let supervisor = self.supervisor_restarter(id)?.pid().with_context(|| format!("{id} has no running supervisor"))?;
        let volume_dir = data.parent().context("find the data directory's parent")?.to_owned();
        Ok(ServerFinder {
            supervisor_pid: supervisor,
            regent_binary: self.supervisor_restarter(id)?.resolve_path(&self.regent_binary),
            volume_dir,
        })
    }
}

impl Cluster {
    /// Partitions one member from all others, and optionally from clients. All partitions need network namespaces.
    pub fn isolate(&self, id: MemberId, clients_too: bool) -> Result<()> {
        let others: Vec<MemberId> = self.members().iter().map(|member| member.id).filter(|other| *other != id).collect();
        self.partition(&[id], &others, Direction::Both)?;
        if clients_too { self.block_clients(id) } else { Ok(()) }
    }

    /// Partitions two sets of members. Members in neither set reach both.
    pub fn partition(&self, left: &[MemberId], right: &[MemberId], direction: Direction) -> Result<()> {
        self.block_traffic(left, right, direction, None)
    }

    /// Blocks only the agents' port between two sets of members. Replication continues.
    pub fn partition_agents(&self, left: &[MemberId], right: &[MemberId]) -> Result<()> {
        self.block_traffic(left, right, Direction::Both, Some(|member| member.ports.peer))
    }

    /// Blocks only the database port between two sets of members. The agents stay connected.
    pub fn partition_databases(&self, left: &[MemberId], right: &[MemberId]) -> Result<()> {
        self.block_traffic(left, right, Direction::Both, Some(|member| member.ports.database))
    }

    /// Partitions one member from clients and observers in the root namespace.
    pub fn block_clients(&self, id: MemberId) -> Result<()> {
        self.ensure_namespaces()?;
        let namespace = self.layout.namespace(self.member(id)?);
        let peer = Layout::client_host(self.layout.slot);
        network::add_rules(&[true, false].map(|inbound| DropRule { namespace: namespace.clone(), peer, inbound, port: None }))
    }

    /// Removes all partitions.
    pub fn heal_partitions(&self) -> Result<()> {
        self.ensure_namespaces()?;
        self.members().iter().try_for_each(|member| network::clear_rules(&self.layout, member))
    }

    fn block_traffic(
        &self,
        left: &[MemberId],
        right: &[MemberId],
        direction: Direction,
        port: Option<fn(&Member) -> u16>,
    ) -> Result<()> {
        self.ensure_namespaces()?;
        let mut rules = Vec::new();
        for (from, to) in left.iter().flat_map(|from| right.iter().map(move |to| (*from, *to))) {
            let (from, to) = (self.member(from)?, self.member(to)?);
            let ports: Vec<Option<u16>> = match port {
                Some(port) => vec![Some(port(from)), Some(port(to))],
                None => vec![None],
            };
            for port in ports {
                rules.push(DropRule { namespace: self.layout.namespace(to), peer: from.host, inbound: true, port });
                if direction == Direction::Both {
                    rules.push(DropRule { namespace: self.layout.namespace(from), peer: to.host, inbound: true, port });
                }
            }
        }
        network::add_rules(&rules)
    }

    fn ensure_namespaces(&self) -> Result<()> {
        if self.layout.isolation != Isolation::Namespaces {
            bail!("members on one loopback cannot be cut apart: build the cluster with Isolation::Namespaces");
        }
        Ok(())
    }
}

impl ServerFinder {
    /// The server's processes, parents first: the supervisor's descendants other than `regent` itself, and orphans whose working
    /// directory is on the member's volume.
    fn processes(&self) -> Vec<Process> {
        let mut server: Vec<Process> = processes::descendants(self.supervisor_pid);
        let descendants: BTreeSet<i32> = server.iter().map(|process| process.pid).collect();
        let orphans = processes::all().into_iter().filter(|process| !descendants.contains(&process.pid));
        server.extend(orphans.filter(|process| process.has_cwd_in(&self.volume_dir)));
        server
            .retain(|process| !process.zombie && process.pid != self.supervisor_pid && !process.runs_binary(&self.regent_binary));
        server
    }
}

impl CrashLoop {
    fn start(finder: ServerFinder) -> Result<Self> {
        let (stopped, kills) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU32::new(0)));
        let (stop_flag, counter) = (Arc::clone(&stopped), Arc::clone(&kills));
        let work = move || {
            while !stop_flag.load(Ordering::Relaxed) {
                let server = finder.processes();
                if server.iter().filter(|process| process.signal(Signal::KILL).unwrap_or(false)).count() > 0 {
                    counter.fetch_add(1, Ordering::Relaxed);
                }
                // Poll, because a process that does not exist yet cannot be waited for.
                std::thread::sleep(Duration::from_millis(20));
            }
        };
        let thread = std::thread::Builder::new().name("crash loop".into()).spawn(work).context("start the crash loop")?;
        Ok(Self { stopped, kills, thread: Some(thread) })
    }

    /// Number of kills so far.
    #[must_use]
    pub fn kill_count(&self) -> u32 {
        self.kills.load(Ordering::Relaxed)
    }

    /// Stops killing the server, and returns the number of kills.
    pub fn stop(mut self) -> u32 {
        self.stop_thread();
        self.kill_count()
    }

    fn stop_thread(&mut self) {
        self.stopped.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            let _joined = thread.join();
        }
    }
}

impl Drop for CrashLoop {
    fn drop(&mut self) {
        self.stop_thread();
    }
}

/// Grows the file until no space is left. Most space is allocated without writing, because the disk may be a sparse file.
fn fill_file_system(path: &Path) -> Result<()> {
    let mut file = OpenOptions::new().create(true).append(true).open(path).context("create the filler")?;
    let (mut size, mut offset) = (1_u64 << 30, 0);
    while size >= 1 << 20 {
        match rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), offset, size) {
            Ok(()) => offset += size,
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
