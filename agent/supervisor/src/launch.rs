//! `regent launch SPEC`: drops privileges, ties the process to the supervisor's lifetime, and executes the server or tool.
//!
//! This is a separate process because code between fork and exec would be `unsafe`.

use std::ffi::OsString;
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use regent_sys::fs::{self, File, OpenOptions};
use rustix::process::Signal;
use serde::{Deserialize, Serialize};

use crate::account::Account;
use crate::error::Error;

pub(crate) const SUBCOMMAND: &str = "launch";

/// The exit code if the binary could not be started, as in a shell.
const EXIT_NOT_STARTED: u8 = 127;

/// Prefixed to environment variables until the final exec. This process is still root, and an `LD_PRELOAD` from the agent would
/// otherwise run code in it.
const DEFERRED_PREFIX: &str = "REGENT_DEFERRED_";

/// The process to execute.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct LaunchSpec {
    pub(crate) root: Option<PathBuf>,
    pub(crate) account: Option<Account>,
    /// The supervisor's pid. If this process has another parent, the supervisor has died.
    pub(crate) parent: u32,
    /// The `oom_score_adj` for the program: the supervisor's value from before it exempted itself from the OOM killer.
    pub(crate) oom_score_adj: Option<i32>,
    /// The nice value for the program, which must not inherit the supervisor's priority.
    pub(crate) nice: Option<i32>,
    pub(crate) cwd: PathBuf,
    /// A file or FIFO in the run directory.
    pub(crate) stdin: Option<PathBuf>,
    /// A file or FIFO in the run directory.
    pub(crate) stdout: Option<PathBuf>,
    pub(crate) program: PathBuf,
    pub(crate) args: Vec<String>,
    /// The parameters that Regent manages, see [`crate::protocol::Start::owned`]. If set, `cwd` is the data directory.
    pub(crate) owned: Vec<String>,
}

/// The name under which a variable passes through `regent launch`. `REGENT_*` names are unchanged, because the launcher reads them.
pub(crate) fn env_name(name: &str) -> String {
    if name.starts_with("REGENT_") { name.to_owned() } else { format!("{DEFERRED_PREFIX}{name}") }
}

/// A command that runs `program` as the server's `user`, who is looked up in `root`. With `chroot`, `root` is also its root
/// directory. The process is killed when the calling thread ends.
///
/// # Errors
/// The user does not exist.
pub fn command_as(user: Option<&str>, root: Option<&Path>, chroot: bool, program: &Path) -> Result<Command, Error> {
    let account = Account::look_up(user.filter(|_| fs::is_root()), root)?;
    let root = root.filter(|_| chroot).map(Path::to_owned);
    if account.is_none() && root.is_none() {
        return Ok(Command::new(program));
    }
    let spec = LaunchSpec {
        root,
        account,
        parent: std::process::id(),
        cwd: "/".into(),
        program: program.to_owned(),
        ..LaunchSpec::default()
    };
    let text = serde_json::to_string(&spec).map_err(|error| Error::Refused(format!("cannot serialize the program: {error}")))?;
    let mut command = Command::new("/proc/self/exe");
    command.arg(SUBCOMMAND).arg(text);
    Ok(command)
}

/// Runs the sub-command. Arguments after the first go to the program.
pub(crate) fn main(args: &[OsString]) -> ExitCode {
    let spec = args.first().and_then(|text| serde_json::from_str::<LaunchSpec>(text.to_str()?).ok());
    let Some(spec) = spec else {
        eprintln!("regent launch: this sub-command is used by the supervisor only");
        return ExitCode::from(EXIT_NOT_STARTED);
    };
    let Err(error) = exec_spec(&spec, &args[1..]);
    eprintln!("regent launch: cannot start {}: {error}", spec.program.display());
    ExitCode::from(EXIT_NOT_STARTED)
}

fn exec_spec(spec: &LaunchSpec, more_args: &[OsString]) -> Result<std::convert::Infallible, Error> {
    // Start a new session, so that the program and its children can be killed as one process group.
    rustix::process::setsid().map_err(Error::system("create a session"))?;
    if let Some(value) = spec.oom_score_adj {
        fs::write("/proc/self/oom_score_adj", value.to_string()).map_err(Error::system("reset oom_score_adj"))?;
    }
    if let Some(nice) = spec.nice {
        // Only a sandbox forbids a lower priority, and the program runs without it too.
        let _ = rustix::process::setpriority_process(None, nice);
    }
    if let Some(root) = &spec.root {
        rustix::process::chroot(root).map_err(Error::path("change the root directory to", root))?;
        rustix::process::chdir("/").map_err(Error::system("enter the root directory"))?;
    }
    // Open these before dropping privileges, so that their owner does not matter. A FIFO blocks here until its other end is opened.
    let stdin = spec.stdin.as_deref().map(|path| open(path, OpenOptions::new().read(true))).transpose()?;
    let stdout =
        spec.stdout.as_deref().map(|path| open(path, OpenOptions::new().write(true).create(true).truncate(true))).transpose()?;
    if let Some(account) = &spec.account {
        drop_privileges(account).map_err(Error::system("change the user"))?;
    }
    rustix::process::chdir(&spec.cwd).map_err(Error::path("enter", &spec.cwd))?;
    // Set the parent-death signal last, because changing the user clears it. Then check whether the parent has already died.
    rustix::process::set_parent_process_death_signal(Some(Signal::KILL)).map_err(Error::system("bind to the supervisor"))?;
    let parent = rustix::process::getppid().map_or(0, |pid| pid.as_raw_nonzero().get().unsigned_abs());
    if parent != spec.parent {
        return Err(Error::Refused("the supervisor is dead".to_owned()));
    }
    crate::sandbox::enter_requested()?;
    let mut command = Command::new(&spec.program);
    command.args(&spec.args).args(more_args);
    for (name, value) in std::env::vars_os() {
        if let Some(plain) = name.to_str().and_then(|name| name.strip_prefix(DEFERRED_PREFIX)) {
            command.env_remove(&name).env(plain, value);
        }
    }
    if !spec.owned.is_empty() {
        let (persisted, warning) = crate::persisted::arguments(&spec.cwd, &spec.owned);
        if !persisted.is_empty() {
            let file = spec.cwd.join(crate::persisted::FILE);
            eprintln!("applying SET PERSIST values: if one keeps the server from starting, delete {}", file.display());
        }
        command.args(persisted);
        if let Some(warning) = warning {
            eprintln!("{warning}");
        }
    }
    if let Some(file) = stdin {
        command.stdin(file);
    }
    if let Some(file) = stdout {
        command.stdout(file);
    }
    Err(Error::path("run", &spec.program)(command.exec()))
}

/// Switches to the user and groups of `account`. Sets the groups first, because only root can change them. These system calls
/// affect only the calling thread, but the process has no other.
fn drop_privileges(account: &Account) -> rustix::io::Result<()> {
    let groups: Vec<_> = account.groups.iter().copied().map(rustix::fs::Gid::from_raw).collect();
    rustix::thread::set_thread_groups(&groups)?;
    rustix::thread::set_thread_res_gid(account.gid(), account.gid(), account.gid())?;
    rustix::thread::set_thread_res_uid(account.uid(), account.uid(), account.uid())
}

/// Opens a file or FIFO in the run directory. The server's user owns that directory, so a symbolic link there must not be
/// followed with the supervisor's privileges.
fn open(path: &Path, options: &mut OpenOptions) -> Result<File, Error> {
    options.allow_fifo().mode(0o600).custom_flags(crate::files::no_follow()).open(path).map_err(Error::path("open", path))
}
