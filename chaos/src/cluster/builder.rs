//! How a cluster is to be, and its start.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use regent_core::settings::DEFAULT_STALL_TOLERANCE_MS;
use regent_core::settings::Durability;
use regent_core::state::Tags;
use regent_core::{EngineKind, MemberId, Settings};

use super::cleanup::Teardown;
use super::keeper::{Keeper, Recipe};
use super::layout::{Isolation, Layout, MEMBERS_APART_MAX, MEMBERS_MAX, Member, Ports};
use super::scratch::{MARK, draw_mark};
use super::slot::{Ledger, Slot, runtime_dir};
use super::source::{Program, Source};
use super::{Cluster, command, disk, files, network};

/// Runs in the supervisor's own mount namespace, which ends with it: puts the cluster's directory at the same path inside the
/// root file system, with `/proc` and `/dev/shm` and, where asked for, a small volume for the data, and leaves the cached root file system itself as it was.
pub(super) const MOUNTS: &str = r#"set -e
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

/// The user of agents that run apart from their supervisors.
const AGENT: u32 = 990;

/// Lease and what follows from it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Profile {
    /// Lease 3 s.
    #[default]
    Default,
    /// Lease 1 s.
    Fast,
    /// Lease 10 s.
    Slow,
    /// A lease of three seconds and no stall tolerance, as in clusters from before 0.2.
    Classic,
}

/// How a cluster is to be.
#[derive(Clone, Debug)]
pub struct Builder {
    engine: EngineKind,
    databases: usize,
    witness: bool,
    settings: Settings,
    isolation: Isolation,
    source: Option<Source>,
    regent: Option<PathBuf>,
    runtime: PathBuf,
    backoff: Duration,
    keep: bool,
    log: String,
    json_logs: bool,
    tags: BTreeMap<MemberId, Tags>,
    server_settings: BTreeMap<String, String>,
    joining: bool,
    idle: bool,
    volumes: BTreeMap<MemberId, u32>,
    disks: bool,
    apart: bool,
    /// Of a cluster beside another one: the highest id there, and its secrets.
    other: Option<(u64, PathBuf)>,
}

// === impl Profile ===

impl Profile {
    /// Its settings.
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
            other => bail!("unknown profile '{other}': say default, classic, fast or slow"),
        }
    }
}

// === impl Builder ===

impl Builder {
    pub(crate) fn new(engine: EngineKind) -> Self {
        Self {
            engine,
            databases: 3,
            witness: false,
            settings: Profile::Default.settings(),
            isolation: Isolation::default(),
            source: None,
            regent: None,
            runtime: runtime_dir(),
            backoff: Duration::from_millis(100),
            keep: false,
            log: "info".into(),
            json_logs: false,
            tags: BTreeMap::new(),
            server_settings: BTreeMap::new(),
            joining: false,
            idle: false,
            volumes: BTreeMap::new(),
            disks: false,
            apart: false,
            other: None,
        }
    }

    /// A second cluster with the passwords of `other`, whose members have ids of their own.
    #[must_use]
    pub fn beside(mut self, other: &Cluster) -> Self {
        self.other = Some((100, other.layout.base.join("secrets")));
        self
    }

    /// Agents run as a user of their own, who has no rights beside it, as the units that are shipped have it. Needs root.
    #[must_use]
    pub fn apart(mut self, apart: bool) -> Self {
        self.apart = apart;
        self
    }

    /// All members but the last found the cluster, the last one joins it; a member whose directory is lost joins anew. Agents
    /// issue their own certificates.
    #[must_use]
    pub fn joining(mut self, joining: bool) -> Self {
        self.joining = joining;
        self
    }

    /// Starts no member: each waits for [`Cluster::start_member`].
    #[must_use]
    pub fn idle(mut self, idle: bool) -> Self {
        self.idle = idle;
        self
    }

    /// A volume of this size for one member's data, in memory: it can be filled, and is gone when the supervisor ends. Needs a
    /// root file system.
    #[must_use]
    pub fn small_volume(mut self, member: MemberId, mib: u32) -> Self {
        self.volumes.insert(member, mib);
        self
    }

    /// A disk of its own for each member, so that it can lose power: [`Cluster::cut_power`]. Needs a root file system.
    #[must_use]
    pub fn disks(mut self, disks: bool) -> Self {
        self.disks = disks;
        self
    }

    /// How many members have a database; 3 by default.
    #[must_use]
    pub fn members(mut self, databases: usize) -> Self {
        self.databases = databases;
        self
    }

    /// Adds a member that only votes.
    #[must_use]
    pub fn witness(mut self, witness: bool) -> Self {
        self.witness = witness;
        self
    }

    /// Lease and what follows from it. Sets all settings: call it before the others.
    #[must_use]
    pub fn profile(mut self, profile: Profile) -> Self {
        self.settings = profile.settings();
        self
    }

    /// What a commit waits for.
    #[must_use]
    pub fn durability(mut self, durability: Durability) -> Self {
        self.settings.durability = durability;
        self
    }

    /// Changes any setting.
    #[must_use]
    pub fn settings(mut self, change: impl FnOnce(&mut Settings)) -> Self {
        change(&mut self.settings);
        self
    }

    /// How the members are kept apart; [`Isolation::Loopback`] by default.
    #[must_use]
    pub fn isolation(mut self, isolation: Isolation) -> Self {
        self.isolation = isolation;
        self
    }

    /// Where the servers' programs come from; what fits the machine by default.
    #[must_use]
    pub fn source(mut self, source: Source) -> Self {
        self.source = Some(source);
        self
    }

    /// The agent's program; `REGENT_BIN`, or `regent` beside this program, by default.
    #[must_use]
    pub fn regent(mut self, program: impl Into<PathBuf>) -> Self {
        self.regent = Some(program.into());
        self
    }

    /// Directory of the cluster's directory; a short path, because unix sockets are below it.
    #[must_use]
    pub fn runtime_dir(mut self, dir: impl Into<PathBuf>) -> Self {
        self.runtime = dir.into();
        self
    }

    /// Pause before an ended process is started again; 100 ms by default.
    #[must_use]
    pub fn backoff(mut self, pause: Duration) -> Self {
        self.backoff = pause;
        self
    }

    /// Keeps the files when the cluster ends.
    #[must_use]
    pub fn keep(mut self, keep: bool) -> Self {
        self.keep = keep;
        self
    }

    /// `RUST_LOG` of agents and supervisors; `info` by default.
    #[must_use]
    pub fn log(mut self, filter: impl Into<String>) -> Self {
        self.log = filter.into();
        self
    }

    /// Agents log JSON instead of text.
    #[must_use]
    pub fn json_logs(mut self, json: bool) -> Self {
        self.json_logs = json;
        self
    }

    /// Tags of one member.
    #[must_use]
    pub fn tags(mut self, member: MemberId, tags: Tags) -> Self {
        self.tags.insert(member, tags);
        self
    }

    /// A setting of all servers.
    #[must_use]
    pub fn server_setting(mut self, name: &str, value: impl std::fmt::Display) -> Self {
        self.server_settings.insert(name.to_owned(), value.to_string());
        self
    }

    /// Starts all processes; does not wait until the cluster is healthy.
    ///
    /// # Errors
    /// What is missing on this machine. What was started until then is ended again.
    pub async fn start(self) -> Result<Cluster> {
        tokio::task::spawn_blocking(move || self.start_blocking()).await.context("wait for the start")?
    }

    fn start_blocking(self) -> Result<Cluster> {
        self.settings.check().context("check the settings")?;
        let regent = self.regent.clone().map_or_else(regent_program, Ok)?;
        let source = match self.source.clone() {
            Some(source) => source,
            None => Source::for_this_machine(self.engine)?,
        };
        let program = source.program(self.engine)?;
        if program.root.is_none() && (self.disks || !self.volumes.is_empty()) {
            bail!("volumes and disks need root and a root file system");
        }
        let slot = Slot::take(&runtime_dir(), &self.runtime)?;
        let layout = self.layout(&slot)?;
        let mark = draw_mark();
        let cut = self.isolation == Isolation::Namespaces;
        let ledger = Ledger {
            mark: format!("{MARK}={mark}"),
            base: layout.base.clone(),
            namespaces: layout.members.iter().filter(|_| cut).map(|member| layout.namespace(member)).collect(),
            links: if cut { network::links(&layout) } else { Vec::new() },
        };
        let teardown = Teardown::prepare(slot, ledger, self.keep)?;
        files::make_directories(&layout, &program, self.disks)?;
        let regent = files::copy_program(&layout, &regent)?;
        let application = files::write_secrets(&layout, self.other.as_ref().map(|(_, secrets)| &**secrets))?;
        files::write_settings(&layout, &self.settings, &self.server_settings, &program, self.joining)?;
        make_certificates(&regent, &layout)?;
        if self.apart {
            files::give_to_agents(&layout, AGENT)?;
        }
        if cut {
            network::build(&layout)?;
        }
        if self.disks {
            disk::sync(&layout)?;
        }
        let mut keepers = Vec::new();
        for member in &layout.members {
            let volume = self.volumes.get(&member.id).copied();
            for (kind, command) in commands(&layout, member, &regent, &program, volume, self.disks, self.apart) {
                let name = format!("{}-{kind}", member.name);
                let recipe = Recipe {
                    command,
                    env: vec![
                        (MARK.to_owned(), mark.clone()),
                        ("RUST_LOG".to_owned(), self.log.clone()),
                        ("REGENT_LOG_FORMAT".to_owned(), if self.json_logs { "json" } else { "text" }.to_owned()),
                        ("NO_COLOR".to_owned(), "1".to_owned()),
                        ("RUST_BACKTRACE".to_owned(), "1".to_owned()),
                    ],
                    log: layout.log_dir().join(format!("{name}.log")),
                    backoff: self.backoff,
                    idle: self.idle,
                };
                keepers.push(Keeper::start(name, recipe)?);
            }
        }
        teardown.give(keepers);
        Ok(Cluster { layout, settings: self.settings, source, application, teardown, regent })
    }

    fn layout(&self, slot: &Slot) -> Result<Layout> {
        let count = self.databases + usize::from(self.witness);
        let most = if self.isolation == Isolation::Namespaces { MEMBERS_APART_MAX } else { MEMBERS_MAX };
        if self.databases == 0 || count > most {
            bail!("a cluster has 1 to {MEMBERS_MAX} members, witness included; {MEMBERS_APART_MAX} in network namespaces");
        }
        let members = (0..count)
            .map(|index| {
                let index = u16::try_from(index).context("count the members")?;
                let id = MemberId(u64::from(index) + 1 + self.other.as_ref().map_or(0, |(highest, _)| *highest));
                Ok(Member {
                    id,
                    name: format!("m{}", id.0),
                    witness: usize::from(index) >= self.databases,
                    host: Layout::host(self.isolation, slot.number, id),
                    ports: Ports::of(slot.first_port, index),
                    tags: self.tags.get(&id).cloned().unwrap_or_default(),
                })
            })
            .collect::<Result<_>>()?;
        let (engine, isolation) = (self.engine, self.isolation);
        let layout = Layout { engine, isolation, slot: slot.number, base: slot.base.clone(), members };
        let longest = layout.run_dir(&layout.members[0]).join(".s.PGSQL.21005.lock");
        if longest.as_os_str().len() > 100 {
            bail!("{} is too long for unix sockets: choose a shorter --base", self.runtime.display());
        }
        Ok(layout)
    }
}

/// The agent's program: `REGENT_BIN`, or beside this one (tests live one directory deeper).
pub(crate) fn regent_program() -> Result<PathBuf> {
    if let Some(path) = std::env::var_os("REGENT_BIN") {
        return PathBuf::from(path).canonicalize().context("find the program that REGENT_BIN names");
    }
    let me = std::env::current_exe().context("find this program")?;
    let beside = me.ancestors().skip(1).take(2).map(|dir| dir.join("regent")).find(|path| path.is_file());
    beside.context("no `regent` beside this program: build it (`cargo build -p regent`) or set REGENT_BIN")
}

fn make_certificates(regent: &Path, layout: &Layout) -> Result<()> {
    let mut args: Vec<OsString> = vec!["certs".into(), "--dir".into(), layout.tls_dir().into()];
    args.extend(["--cluster".into(), "demo".into()]);
    for member in &layout.members {
        args.extend(["--member".into(), format!("{}={}", member.id.0, member.name).into()]);
    }
    command::run(regent, args).context("make the certificates")
}

/// The processes of one member, the supervisor first.
fn commands(
    layout: &Layout,
    member: &Member,
    regent: &Path,
    program: &Program,
    volume_mib: Option<u32>,
    disks: bool,
    apart: bool,
) -> Vec<(&'static str, Vec<OsString>)> {
    let enter = match layout.isolation {
        Isolation::Loopback | Isolation::Loopback6 => Vec::new(),
        Isolation::Namespaces => {
            vec!["nsenter".into(), format!("--net=/run/netns/{}", layout.namespace(member)).into()]
        }
    };
    // However this process ends, what it started ends too.
    // A session of its own gives each its share of the processors, as a container or a unit has it.
    let die_with_us: Vec<OsString> = ["setsid", "setpriv", "--pdeathsig", "KILL"].map(OsString::from).to_vec();
    let disk = if disks { disk::enter(layout, member) } else { Vec::new() };
    let (user, mut dies) = (AGENT.to_string(), die_with_us.clone());
    if apart {
        dies.extend(["--reuid", &user, "--regid", &user, "--clear-groups", "--no-new-privs"].map(OsString::from));
    }
    let agent = [
        enter.clone(),
        disk.clone(),
        dies,
        vec![regent.into(), "agent".into(), "--config".into(), layout.settings_file(member).into()],
    ];
    let agent = ("agent", agent.concat());
    if member.witness {
        return vec![agent];
    }
    let mut mounts: Vec<OsString> = Vec::new();
    if let Some(root) = &program.root {
        mounts.extend(["unshare", "--mount", "--ipc", "--propagation", "private", "sh", "-c", MOUNTS].map(OsString::from));
        mounts.extend(["mounts".into(), root.into(), layout.base.clone().into()]);
        let volume = volume_mib.map(|_| layout.volume(member));
        mounts.extend([volume.unwrap_or_default().into(), volume_mib.unwrap_or_default().to_string().into()]);
    }
    let mut supervise: Vec<OsString> = vec![regent.into(), "supervise".into()];
    supervise.extend(["--socket".into(), layout.socket(member).into()]);
    supervise.extend(["--data-dir".into(), layout.data_dir(member).into()]);
    supervise.extend(["--run-dir".into(), layout.run_dir(member).into()]);
    if apart {
        supervise.extend(["--agent".into(), user.into()]);
    }
    for (option, value) in
        [("--user", program.user.clone().map(OsString::from)), ("--root", program.root.clone().map(Into::into))]
    {
        supervise.extend(value.into_iter().flat_map(|value| [option.into(), value]));
    }
    supervise.extend(["--".into(), program.server.clone().into()]);
    vec![("supervisor", [enter, disk, mounts, die_with_us, supervise].concat()), agent]
}
