//! Configures and starts a test cluster.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use regent_core::settings::DEFAULT_STALL_TOLERANCE_MS;
use regent_core::settings::Durability;
use regent_core::state::Tags;
use regent_core::{EngineKind, MemberId, Settings};

use super::binaries::{Binaries, ServerBinary};
use super::cleanup::Teardown;
use super::layout::{Isolation, Layout, MEMBERS_MAX, Member, NETNS_MEMBERS_MAX, Ports};
use super::restarter::{ProcessSpec, Restarter};
use super::scratch::{MARKER_VAR, random_marker};
use super::slot::{Resources, Slot, runtime_dir};
use super::{Cluster, command, disk, files, network};

/// Prepares the servers' root file system (their chroot). It mounts the cluster's directory at the same path inside it, plus
/// `/proc`, `/dev/shm` and optionally a small data volume. The script runs in the supervisor's private mount namespace, so the
/// cached root file system stays unchanged.
pub(super) const MOUNT_SCRIPT: &str = r#"set -e
root=$1 base=$2 volume=$3 mib=$4; shift 4
if [ -n "$volume" ]; then
  mount -t tmpfs -o "size=${mib}m,mode=700" regent "$volume"
  chown --reference="${volume%/*}/run" "$volume"
fi
first=/$(printf %s "${base#/}" | cut -d/ -f1)
mkdir -p "$root$first" "$root/dev/shm"
mount -t tmpfs -o mode=1777 regent "$root$first"
mkdir -p "$root$base"
mount --rbind "$base" "$root$base"
mount -t tmpfs -o mode=1777 regent "$root/dev/shm"
mount -t proc proc "$root/proc"
exec "$@""#;

/// The user of unprivileged agents.
const AGENT_UID: u32 = 990;

/// The lease duration and the timings derived from it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Profile {
    /// Lease 3 s.
    #[default]
    Default,
    /// Lease 1 s.
    Fast,
    /// Lease 10 s.
    Slow,
    /// Lease 3 s, with `stall_tolerance_ms` set to 0, as in clusters created before Regent 0.2.
    Classic,
}

#[derive(Clone, Debug)]
pub struct Builder {
    engine: EngineKind,
    database_count: usize,
    witness: bool,
    settings: Settings,
    max_backlog_ms: Option<u64>,
    isolation: Isolation,
    binaries: Option<Binaries>,
    regent_binary: Option<PathBuf>,
    runtime_dir: PathBuf,
    restart_delay: Duration,
    keep_files: bool,
    log_filter: String,
    json_logs: bool,
    server_settings: BTreeMap<String, String>,
    last_member_joins: bool,
    manual_start: bool,
    volume_sizes_mib: BTreeMap<MemberId, u32>,
    separate_disks: bool,
    unprivileged: bool,
    /// For a second cluster: the offset of its member IDs, and the first cluster's secrets directory.
    second_site: Option<(u64, PathBuf)>,
}

impl Profile {
    #[must_use]
    pub fn settings(self) -> Settings {
        match self {
            Self::Default => Settings::default().with_stall_tolerance(DEFAULT_STALL_TOLERANCE_MS),
            Self::Classic => Settings::default(),
            Self::Fast => Settings::fast(),
            Self::Slow => Settings::with_lease(10_000),
        }
    }
}

impl std::str::FromStr for Profile {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        match text {
            "default" => Ok(Self::Default),
            "classic" => Ok(Self::Classic),
            "fast" => Ok(Self::Fast),
            "slow" => Ok(Self::Slow),
            other => bail!("unknown profile '{other}': use default, classic, fast or slow"),
        }
    }
}

impl Builder {
    pub(crate) fn new(engine: EngineKind) -> Self {
        Self {
            engine,
            database_count: 3,
            witness: false,
            settings: Profile::Default.settings(),
            max_backlog_ms: None,
            isolation: Isolation::default(),
            binaries: None,
            regent_binary: None,
            runtime_dir: runtime_dir(),
            restart_delay: Duration::from_millis(100),
            keep_files: false,
            log_filter: "info".into(),
            json_logs: false,
            server_settings: BTreeMap::new(),
            last_member_joins: false,
            manual_start: false,
            volume_sizes_mib: BTreeMap::new(),
            separate_disks: false,
            unprivileged: false,
            second_site: None,
        }
    }

    /// Makes this a second cluster with the passwords of `other` and distinct member IDs.
    #[must_use]
    pub fn second_site_of(mut self, other: &Cluster) -> Self {
        self.second_site = Some((100, other.layout.base_dir.join("secrets")));
        self
    }

    /// Runs agents as a separate unprivileged user, like the shipped systemd units. Needs root.
    #[must_use]
    pub fn unprivileged(mut self, unprivileged: bool) -> Self {
        self.unprivileged = unprivileged;
        self
    }

    /// All members but the last bootstrap the cluster, and the last joins it. A member that loses its directory joins again.
    /// Agents issue their own certificates.
    #[must_use]
    pub fn last_member_joins(mut self, joining: bool) -> Self {
        self.last_member_joins = joining;
        self
    }

    /// Starts no member: each waits for [`Cluster::start_member`].
    #[must_use]
    pub fn manual_start(mut self, manual: bool) -> Self {
        self.manual_start = manual;
        self
    }

    /// Puts one member's data on a tmpfs that tests can fill. It is lost when the supervisor exits. Needs a root file system.
    #[must_use]
    pub fn small_volume(mut self, member: MemberId, mib: u32) -> Self {
        self.volume_sizes_mib.insert(member, mib);
        self
    }

    /// Gives each member its own disk, for [`Cluster::cut_power`]. Needs a root file system.
    #[must_use]
    pub fn separate_disks(mut self, disks: bool) -> Self {
        self.separate_disks = disks;
        self
    }

    /// How many members have a database; 3 by default.
    #[must_use]
    pub fn members(mut self, databases: usize) -> Self {
        self.database_count = databases;
        self
    }

    /// Adds a member that only votes.
    #[must_use]
    pub fn witness(mut self, witness: bool) -> Self {
        self.witness = witness;
        self
    }

    /// Sets the lease and its derived timings. It overwrites all settings, so call it first.
    #[must_use]
    pub fn profile(mut self, profile: Profile) -> Self {
        self.settings = profile.settings();
        self
    }

    #[must_use]
    pub fn durability(mut self, durability: Durability) -> Self {
        self.settings.durability = durability;
        self
    }

    /// Edits the initial cluster settings.
    #[must_use]
    pub fn settings(mut self, change: impl FnOnce(&mut Settings)) -> Self {
        change(&mut self.settings);
        self
    }

    /// The members' network isolation; [`Isolation::Loopback`] by default.
    #[must_use]
    pub fn isolation(mut self, isolation: Isolation) -> Self {
        self.isolation = isolation;
        self
    }

    /// The location of the server binaries; detected by default.
    #[must_use]
    pub fn binaries(mut self, binaries: Binaries) -> Self {
        self.binaries = Some(binaries);
        self
    }

    /// The `regent` binary. The default is `REGENT_BIN`, or `regent` next to the current executable.
    #[must_use]
    pub fn regent_binary(mut self, binary: impl Into<PathBuf>) -> Self {
        self.regent_binary = Some(binary.into());
        self
    }

    /// Parent of the cluster's directory. The path must be short, because it contains Unix sockets.
    #[must_use]
    pub fn runtime_dir(mut self, dir: impl Into<PathBuf>) -> Self {
        self.runtime_dir = dir.into();
        self
    }

    /// Delay before an exited process is restarted; 100 ms by default.
    #[must_use]
    pub fn restart_delay(mut self, delay: Duration) -> Self {
        self.restart_delay = delay;
        self
    }

    /// Keeps the files when the cluster ends.
    #[must_use]
    pub fn keep_files(mut self, keep: bool) -> Self {
        self.keep_files = keep;
        self
    }

    /// `RUST_LOG` of agents and supervisors; `info` by default.
    #[must_use]
    pub fn log_filter(mut self, filter: impl Into<String>) -> Self {
        self.log_filter = filter.into();
        self
    }

    /// Agents log JSON instead of text.
    #[must_use]
    pub fn json_logs(mut self, json: bool) -> Self {
        self.json_logs = json;
        self
    }

    /// Sets the replica backlog at which commits are throttled. `Some(0)` turns throttling off. Setting 0 in [`Settings`] does
    /// not, because 0 is not serialized, and a new cluster then uses its default limit.
    #[must_use]
    pub(crate) fn max_backlog_ms(mut self, limit: Option<u64>) -> Self {
        self.max_backlog_ms = limit;
        self
    }

    /// Sets a database parameter on all servers.
    #[must_use]
    pub fn server_setting(mut self, name: &str, value: impl std::fmt::Display) -> Self {
        self.server_settings.insert(name.to_owned(), value.to_string());
        self
    }

    /// Starts all processes; does not wait until the cluster is healthy.
    ///
    /// # Errors
    /// If this machine lacks a prerequisite. Anything already started is stopped.
    pub async fn start(self) -> Result<Cluster> {
        tokio::task::spawn_blocking(move || self.start_blocking()).await.context("wait for the start")?
    }

    fn start_blocking(self) -> Result<Cluster> {
        self.settings.check().context("check the settings")?;
        let regent = self.regent_binary.clone().map_or_else(regent_binary, Ok)?;
        let binaries = match self.binaries.clone() {
            Some(binaries) => binaries,
            None => Binaries::for_this_machine(self.engine)?,
        };
        let binary = binaries.find_server(self.engine)?;
        if binary.root.is_none() && (self.separate_disks || !self.volume_sizes_mib.is_empty()) {
            bail!("volumes and disks need root and a root file system");
        }
        let slot = Slot::acquire(&runtime_dir(), &self.runtime_dir)?;
        let layout = self.layout(&slot)?;
        let marker = random_marker();
        let use_netns = self.isolation == Isolation::Namespaces;
        let resources = Resources {
            env_marker: format!("{MARKER_VAR}={marker}"),
            base: layout.base_dir.clone(),
            namespaces: layout.members.iter().filter(|_| use_netns).map(|member| layout.namespace(member)).collect(),
            links: if use_netns { network::link_names(&layout) } else { Vec::new() },
        };
        let teardown = Teardown::prepare(slot, resources, self.keep_files)?;
        files::create_directories(&layout, &binary, self.separate_disks)?;
        let regent = files::copy_binary(&layout, &regent)?;
        let application = files::write_secrets(&layout, self.second_site.as_ref().map(|(_, secrets)| &**secrets))?;
        let settings = files::initial_settings(&self.settings, self.max_backlog_ms)?;
        files::write_configs(&layout, &settings, &self.server_settings, &binary, self.last_member_joins)?;
        create_certificates(&regent, &layout)?;
        if self.unprivileged {
            files::chown_agent_files(&layout, AGENT_UID)?;
        }
        if use_netns {
            network::build(&layout)?;
        }
        if self.separate_disks {
            disk::sync(&layout)?;
        }
        let mut restarters = Vec::new();
        for member in &layout.members {
            let volume = self.volume_sizes_mib.get(&member.id).copied();
            for (kind, command) in
                member_commands(&layout, member, &regent, &binary, volume, self.separate_disks, self.unprivileged)
            {
                let name = format!("{}-{kind}", member.name);
                let spec = ProcessSpec {
                    command,
                    env: vec![
                        (MARKER_VAR.to_owned(), marker.clone()),
                        ("RUST_LOG".to_owned(), self.log_filter.clone()),
                        ("REGENT_LOG_FORMAT".to_owned(), if self.json_logs { "json" } else { "text" }.to_owned()),
                        ("NO_COLOR".to_owned(), "1".to_owned()),
                        ("RUST_BACKTRACE".to_owned(), "1".to_owned()),
                    ],
                    log: layout.log_dir().join(format!("{name}.log")),
                    restart_delay: self.restart_delay,
                    manual_start: self.manual_start,
                };
                restarters.push(Restarter::start(name, spec)?);
            }
        }
        teardown.set_restarters(restarters);
        Ok(Cluster { layout, settings: self.settings, binaries, application, teardown, regent_binary: regent })
    }

    fn layout(&self, slot: &Slot) -> Result<Layout> {
        let count = self.database_count + usize::from(self.witness);
        let max = if self.isolation == Isolation::Namespaces { NETNS_MEMBERS_MAX } else { MEMBERS_MAX };
        if self.database_count == 0 || count > max {
            bail!("a cluster has 1 to {MEMBERS_MAX} members, witness included; {NETNS_MEMBERS_MAX} in network namespaces");
        }
        let members = (0..count)
            .map(|index| {
                let index = u16::try_from(index).context("count the members")?;
                let id = MemberId(u64::from(index) + 1 + self.second_site.as_ref().map_or(0, |(offset, _)| *offset));
                Ok(Member {
                    id,
                    name: format!("m{}", id.0),
                    witness: usize::from(index) >= self.database_count,
                    host: Layout::host(self.isolation, slot.number, id),
                    ports: Ports::for_member(slot.first_port, index),
                    tags: Tags::default(),
                })
            })
            .collect::<Result<_>>()?;
        let (engine, isolation) = (self.engine, self.isolation);
        let layout = Layout { engine, isolation, slot: slot.number, base_dir: slot.base_dir.clone(), members };
        let longest = layout.run_dir(&layout.members[0]).join(".s.PGSQL.21005.lock");
        if longest.as_os_str().len() > 100 {
            bail!("{} is too long for unix sockets: choose a shorter XDG_RUNTIME_DIR", self.runtime_dir.display());
        }
        Ok(layout)
    }
}

/// Returns `REGENT_BIN`, or `regent` next to the current executable. Test executables are one directory deeper.
pub(crate) fn regent_binary() -> Result<PathBuf> {
    if let Some(path) = std::env::var_os("REGENT_BIN") {
        return PathBuf::from(path).canonicalize().context("find the program that REGENT_BIN names");
    }
    let exe = std::env::current_exe().context("find this program")?;
    let found = exe.ancestors().skip(1).take(2).map(|dir| dir.join("regent")).find(|path| path.is_file());
    found.context("no `regent` beside this program: build it (`cargo build -p regent`) or set REGENT_BIN")
}

/// The `regentctl` beside [`regent_binary`].
pub(crate) fn regentctl_binary() -> Result<PathBuf> {
    Ok(regent_binary()?.with_file_name("regentctl"))
}

fn create_certificates(regent: &Path, layout: &Layout) -> Result<()> {
    let mut args: Vec<OsString> = vec!["certs".into(), "--dir".into(), layout.tls_dir().into()];
    args.extend(["--cluster".into(), "demo".into()]);
    for member in &layout.members {
        args.extend(["--member".into(), format!("{}={}", member.id.0, member.name).into()]);
    }
    command::run(regent, args).context("create the certificates")
}

/// The command lines of one member's supervisor and agent, in that order.
fn member_commands(
    layout: &Layout,
    member: &Member,
    regent: &Path,
    binary: &ServerBinary,
    volume_mib: Option<u32>,
    disks: bool,
    unprivileged: bool,
) -> Vec<(&'static str, Vec<OsString>)> {
    let netns = match layout.isolation {
        Isolation::Loopback | Isolation::Loopback6 => Vec::new(),
        Isolation::Namespaces => {
            vec!["nsenter".into(), format!("--net=/run/netns/{}", layout.namespace(member)).into()]
        }
    };
    // `--pdeathsig` kills the children when this process exits, for whatever reason. `setsid` puts each child in a separate
    // session, which gives it its own CPU share, as in a container or systemd unit.
    let wrapper: Vec<OsString> = ["setsid", "setpriv", "--pdeathsig", "KILL"].map(OsString::from).to_vec();
    let disk = if disks { disk::command_prefix(layout, member) } else { Vec::new() };
    let (user, mut agent_wrapper) = (AGENT_UID.to_string(), wrapper.clone());
    if unprivileged {
        agent_wrapper.extend(["--reuid", &user, "--regid", &user, "--clear-groups", "--no-new-privs"].map(OsString::from));
    }
    let agent = [
        netns.clone(),
        disk.clone(),
        agent_wrapper,
        vec![regent.into(), "agent".into(), "--config".into(), layout.config_file(member).into()],
    ];
    let agent = ("agent", agent.concat());
    if member.witness {
        return vec![agent];
    }
    let mut mounts: Vec<OsString> = Vec::new();
    if let Some(root) = &binary.root {
        mounts.extend(["unshare", "--mount", "--ipc", "--propagation", "private", "sh", "-c", MOUNT_SCRIPT].map(OsString::from));
        mounts.extend(["mounts".into(), root.into(), layout.base_dir.clone().into()]);
        let volume = volume_mib.map(|_| layout.volume_dir(member));
        mounts.extend([volume.unwrap_or_default().into(), volume_mib.unwrap_or_default().to_string().into()]);
    }
    let mut supervise: Vec<OsString> = vec![regent.into(), "supervise".into()];
    supervise.extend(["--socket".into(), layout.supervisor_socket(member).into()]);
    supervise.extend(["--data-dir".into(), layout.data_dir(member).into()]);
    supervise.extend(["--run-dir".into(), layout.run_dir(member).into()]);
    if unprivileged {
        supervise.extend(["--agent".into(), user.into()]);
    }
    for (option, value) in [("--user", binary.user.clone().map(OsString::from)), ("--root", binary.root.clone().map(Into::into))]
    {
        supervise.extend(value.into_iter().flat_map(|value| [option.into(), value]));
    }
    supervise.extend(["--".into(), binary.server.clone().into()]);
    vec![("supervisor", [netns, disk, mounts, wrapper, supervise].concat()), agent]
}
