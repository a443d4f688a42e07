//! Supervisor startup: takes the lock, kills leftover processes and creates the PID namespace. This outer process stays outside
//! the namespace, forwards signals, and exits with the inner process. If it dies, so does the inner one.

use std::ffi::OsString;
use std::io::Read;
use std::os::fd::AsFd;
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode, Stdio};
use std::time::{Duration, Instant};

use regent_sys::fs::{self, File, OpenOptions};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::FlockOperation;
use rustix::process::{DumpableBehavior, Pid, PidfdFlags, Signal};
use rustix::thread::UnshareFlags;
use serde::{Deserialize, Serialize};

use crate::account::Account;
use crate::confine;
use crate::daemon::{self, Setup};
use crate::error::Error;
use crate::options::{Namespace, Options};
use crate::process_tree::KillScope;
use crate::{control_socket, data_dir, files, leftover};

/// The sub-command of the process inside the namespace.
pub(crate) const INNER_COMMAND: &str = "supervise-inner";

/// The subcommand that tests user namespaces in a throwaway process, because a partly failed setup cannot be undone.
pub(crate) const NAMESPACE_TEST_COMMAND: &str = "supervise-trial";

/// How long a supervisor that was just killed may still hold the lock and the socket.
pub(crate) const EXIT_GRACE: Duration = Duration::from_secs(1);

/// The arguments that the outer process passes to the inner one.
#[derive(Debug, Serialize, Deserialize)]
struct InnerSpec {
    options: Options,
    /// Optional features that the operating system denied.
    refused: Vec<String>,
    oom_score_adj: Option<i32>,
}

/// `regent supervise`.
pub(crate) fn run(options: &Options) -> ExitCode {
    supervise(options).unwrap_or_else(print_error)
}

/// `regent supervise-inner SPEC`: standard input is the lock, standard output a pipe that breaks when the outer process dies.
pub(crate) fn inner_main(args: &[OsString]) -> ExitCode {
    let spec = args.first().and_then(|text| serde_json::from_str::<InnerSpec>(text.to_str()?).ok());
    let Some(InnerSpec { options, mut refused, oom_score_adj }) = spec else {
        eprintln!("regent-supervisor: the sub-command {INNER_COMMAND} is used by the supervisor only");
        return ExitCode::FAILURE;
    };
    let prepare = || -> Result<Setup, Error> {
        rustix::process::set_parent_process_death_signal(Some(Signal::KILL))
            .map_err(Error::system("bind to the outer process"))?;
        if is_outer_process_dead() {
            return Err(Error::Refused("the outer process is dead".to_owned()));
        }
        let account = Account::of_server(&options)?;
        confine::set_up_mounts(&options, true, &mut refused)?;
        Ok(Setup {
            account,
            options,
            kill_scope: KillScope::Namespace,
            denied_features: refused,
            oom_score_adj,
            has_outer_process: true,
            in_container: false,
        })
    };
    prepare().and_then(daemon::run).unwrap_or_else(print_error)
}

/// `regent supervise-trial`: exits with success if this user can create a user namespace and a PID namespace.
pub(crate) fn test_user_namespace() -> ExitCode {
    confine::unshare_as_user().map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

#[allow(clippy::needless_pass_by_value, reason = "the form that unwrap_or_else wants")]
fn print_error(error: Error) -> ExitCode {
    eprintln!("regent-supervisor: {error}");
    ExitCode::FAILURE
}

fn supervise(options: &Options) -> Result<ExitCode, Error> {
    options.check()?;
    let account = Account::of_server(options)?;
    if options.root.is_some() && !rustix::process::geteuid().is_root() {
        return Err(Error::Options("only root can give the server another root directory (--root)".to_owned()));
    }
    data_dir::create_dirs(options, account.as_ref())?;
    let agent = Account::of_agent(options)?;
    if let Some(agent) = &agent {
        data_dir::share_run_dir(options, agent)?;
    }
    // An unprivileged user namespace maps no other uid, so the agent could not be identified. Use no namespace then.
    let no_namespace = agent.is_some() && !rustix::process::geteuid().is_root();
    // Warn if the server's user could replace the control socket. Skip the warning for a temporary server, whose directory is
    // private. The supervisor of a temporary server is recognized by its parent-death signal.
    let is_temporary = rustix::process::parent_process_death_signal().is_ok_and(|signal| signal.is_some());
    if let Some(dir) =
        account.as_ref().filter(|_| !is_temporary).and_then(|server| control_socket::insecure_dir(&options.socket, server))
    {
        eprintln!(
            "regent-supervisor: the server's user can replace the agent's socket, because it can modify {}: put --socket in a \
             directory that only root can modify",
            dir.display()
        );
    }
    let lock = lock(options)?;
    let killed = leftover::kill_all(options)?;
    if killed > 0 {
        eprintln!("regent-supervisor: killed {killed} processes that a dead supervisor left on {}", options.data_dir.display());
    }
    files::remove_secrets(options)?;
    let mut refused = Vec::new();
    let oom_score_adj = protect_from_oom(&mut refused);
    let is_init = rustix::process::getpid().is_init();
    if !is_init && !no_namespace && options.namespace == Namespace::Auto {
        match create_namespace(account.as_ref()) {
            Ok(()) => return run_inner(&InnerSpec { options: options.clone(), refused, oom_score_adj }, lock),
            Err(error) => refused.push(format!("a PID namespace: {error}")),
        }
    }
    confine::set_up_mounts(options, false, &mut refused)?;
    let kill_scope = if is_init { KillScope::Namespace } else { KillScope::Descendants };
    if !is_init {
        let own_pid = Some(rustix::process::getpid());
        rustix::process::set_child_subreaper(own_pid).map_err(Error::system("become a child subreaper"))?;
    }
    let in_container = is_init && !rustix::process::geteuid().is_root();
    if in_container && let Err(error) = rustix::process::set_dumpable_behavior(DumpableBehavior::NotDumpable) {
        refused.push(format!("protection from debuggers of the server's user: {error}"));
    }
    daemon::run(Setup {
        options: options.clone(),
        account,
        kill_scope,
        denied_features: refused,
        oom_score_adj,
        has_outer_process: false,
        in_container,
    })
}

/// Ensures one supervisor per data directory. The lock is released when its last holder exits, for any reason.
fn lock(options: &Options) -> Result<File, Error> {
    let path = options.sibling(".supervisor.lock");
    let mut opener = OpenOptions::new();
    opener.read(true).write(true).create(true).truncate(false).mode(0o600).custom_flags(crate::files::no_follow());
    let file = opener.open(&path).map_err(Error::path("open the lock", &path))?;
    let deadline = Instant::now() + EXIT_GRACE;
    loop {
        match rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => return Ok(file),
            Err(rustix::io::Errno::WOULDBLOCK | rustix::io::Errno::INTR) if Instant::now() < deadline => {
                std::thread::sleep(Duration::from_millis(20));
            }
            Err(rustix::io::Errno::WOULDBLOCK) => {
                return Err(Error::Refused(format!("another supervisor owns {}: stop it first", options.data_dir.display())));
            }
            Err(error) => return Err(Error::path("lock", &path)(error)),
        }
    }
}

/// Makes the supervisor the OOM killer's last victim. Returns the previous score, to restore for the server.
fn protect_from_oom(denied_features: &mut Vec<String>) -> Option<i32> {
    let before = fs::read_to_string("/proc/self/oom_score_adj").ok()?.trim().parse().ok()?;
    match fs::write("/proc/self/oom_score_adj", "-1000") {
        Ok(()) => Some(before),
        Err(error) => {
            denied_features.push(format!("protection from the OOM killer (oom_score_adj): {error}"));
            None
        }
    }
}

/// Creates a PID namespace for the next child.
fn create_namespace(account: Option<&Account>) -> Result<(), Error> {
    let Err(error) = confine::unshare(UnshareFlags::NEWPID) else { return Ok(()) };
    if account.is_some() {
        return Err(Error::system("unshare")(error));
    }
    let mut probe = Command::new("/proc/self/exe");
    probe.arg(NAMESPACE_TEST_COMMAND).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    let works = probe.status().is_ok_and(|status| status.success());
    if !works {
        return Err(Error::Refused(format!("{error}, and no user namespace either")));
    }
    confine::unshare_as_user()
}

/// Starts the inner process, forwards SIGTERM and SIGINT to it, and waits for its exit.
fn run_inner(spec: &InnerSpec, lock: File) -> Result<ExitCode, Error> {
    let text = serde_json::to_string(spec).map_err(|error| Error::Options(format!("pass the options on: {error}")))?;
    let mut signals = daemon::signal_pipe(&[signal_hook::consts::SIGTERM, signal_hook::consts::SIGINT])?;
    let (alive_reader, alive_writer) = std::io::pipe().map_err(Error::system("create a pipe"))?;
    let mut command = Command::new("/proc/self/exe");
    command.arg(INNER_COMMAND).arg(text).stdin(lock).stdout(alive_writer).process_group(0);
    let mut child = command.spawn().map_err(Error::system("start the inner supervisor"))?;
    drop(command);
    let pid = Pid::from_child(&child);
    let pidfd = rustix::process::pidfd_open(pid, PidfdFlags::empty()).map_err(Error::system("watch the inner supervisor"))?;
    loop {
        let mut fds = [PollFd::new(&pidfd, PollFlags::IN), PollFd::new(&signals, PollFlags::IN)];
        let _ = poll(&mut fds, None::<&Timespec>);
        if !fds[0].revents().is_empty() {
            break;
        }
        if take_signal(&mut signals) {
            let _ = rustix::process::pidfd_send_signal(&pidfd, Signal::TERM);
        }
    }
    let status = child.wait().map_err(Error::system("wait for the inner supervisor"))?;
    drop(alive_reader);
    match status.code() {
        Some(code) => Ok(ExitCode::from(u8::try_from(code).unwrap_or(1))),
        None => Err(Error::Refused(format!("the inner supervisor was killed ({status}), and the server with it"))),
    }
}

/// Whether a signal has arrived since the last call.
pub(crate) fn take_signal(signals: &mut UnixStream) -> bool {
    let mut any = false;
    while matches!(signals.read(&mut [0_u8; 64]), Ok(1..)) {
        any = true;
    }
    any
}

/// Whether the outer process has died. Valid only in the inner process, whose standard output is a pipe to the outer one.
pub(crate) fn is_outer_process_dead() -> bool {
    let stdout = std::io::stdout();
    let mut fds = [PollFd::from_borrowed_fd(stdout.as_fd(), PollFlags::empty())];
    let no_wait = Timespec { tv_sec: 0, tv_nsec: 0 };
    matches!(poll(&mut fds, Some(&no_wait)), Ok(1..))
}
