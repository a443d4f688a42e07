//! Finds the old server's process by its working directory, queries it over its socket, and shuts it down cleanly.

use std::collections::BTreeSet;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::os::unix::fs::OpenOptionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail, ensure};
use regent_core::EngineKind;
use regent_engine::examine::examine_with_options;
use regent_engine::{Finding, PreflightReport, Secret, SocketLogin};
use regent_node::config::read_user_password;
use regent_sys::fs::{self, OpenOptions};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{Gid, OFlags, Uid};
use rustix::process::{Pid, PidfdFlags, Signal};

use super::mounted_config;

const SERVER_BINARIES: [&str; 4] = ["mysqld", "mariadbd", "postgres", "postmaster"];
/// A clean shutdown may have to flush everything in memory.
const STOP_TIMEOUT: Duration = Duration::from_secs(1800);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

pub(super) struct OldServer {
    pub(super) pid: i32,
    /// The systemd unit that it belongs to.
    pub(super) unit: Option<String>,
    /// The process's user ID and group ID.
    owner: (u32, u32),
    /// Its listening sockets, as paths in its own mount namespace.
    sockets: Vec<PathBuf>,
}

/// Finds the server whose working directory is `dir`. Compares inodes, because the server may know it under another path.
pub(super) fn find(dir: &Path) -> Option<OldServer> {
    let dir_id = device_and_inode(dir)?;
    let pids = fs::read_dir("/proc").ok()?.flatten().filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok());
    let runs_in_dir = |pid: &i32| is_server(*pid) && device_and_inode(&proc_path(*pid, "cwd")) == Some(dir_id);
    let all: BTreeSet<i32> = pids.filter(runs_in_dir).collect();
    // The postmaster is the parent of all other PostgreSQL processes.
    let pid = all.iter().copied().find(|pid| parent_pid(*pid).is_none_or(|parent| !all.contains(&parent)))?;
    let owner = fs::metadata(format!("/proc/{pid}")).ok()?;
    Some(OldServer { pid, unit: systemd_unit(pid), owner: (owner.uid(), owner.gid()), sockets: listening_sockets(pid) })
}

pub(super) fn systemctl(arguments: &[&str]) -> anyhow::Result<()> {
    let output = Command::new("systemctl").args(arguments).output().context("cannot run systemctl")?;
    ensure!(output.status.success(), "systemctl {}: {}", arguments.join(" "), String::from_utf8_lossy(&output.stderr).trim());
    Ok(())
}

impl OldServer {
    /// Inspects the server with read-only queries.
    pub(super) fn inspect(
        &self,
        kind: EngineKind,
        login: Option<&str>,
        password: Option<&Path>,
    ) -> anyhow::Result<PreflightReport> {
        let is_postgres = kind == EngineKind::Postgres;
        let is_sql_socket = |socket: &&PathBuf| {
            let name = socket.file_name().unwrap_or_default().to_string_lossy().into_owned();
            if is_postgres { name.starts_with(".s.PGSQL.") } else { !name.contains("mysqlx") }
        };
        let socket = self.sockets.iter().find(is_sql_socket).context("the old server has no Unix socket: configure one")?;
        let (fd, directory) = self.open_dir(socket.parent().context("its socket has no directory")?)?;
        let password = password.map(read_user_password).transpose().map_err(|message| anyhow!(message))?;
        let access = SocketLogin {
            directory,
            socket: socket.file_name().unwrap_or_default().to_string_lossy().into_owned(),
            user: login.map_or_else(|| self.default_login(is_postgres), str::to_owned),
            password: password.unwrap_or_else(|| Secret::new("")),
        };
        // PostgreSQL's superuser uses peer authentication, so connect as the server's operating system user.
        let as_owner = (is_postgres && login.is_none() && rustix::process::geteuid().is_root()).then_some(self.owner);
        let options = if is_postgres { Ok(Vec::new()) } else { self.options() };
        let unread = options.as_ref().err().map(|error| {
            Finding::warning(format!("its option files were not read ({error:#})"), "compare them with the migrated parameters")
        });
        let worker = thread::Builder::new().name("ask".to_owned()).spawn(move || {
            as_owner.map_or(Ok(()), become_user)?;
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            anyhow::Ok(runtime.block_on(examine_with_options(kind, &access, &options.unwrap_or_default()))?)
        })?;
        let mut report = worker.join().map_err(|_| anyhow!("cannot query the old server"))??;
        drop(fd);
        report.findings.extend(unread);
        Ok(report)
    }

    /// The options in its files and on its command line. Its binary runs as its own user, who may have chosen that binary.
    fn options(&self) -> anyhow::Result<Vec<String>> {
        let root = device_and_inode(&proc_path(self.pid, "root"));
        ensure!(root == device_and_inode(Path::new("/")), "it runs in a container or a chroot");
        let command_line = fs::read_to_string(proc_path(self.pid, "cmdline"))?;
        let arguments: Vec<&str> = command_line.split('\0').skip(1).collect();
        let binary = fs::read_link(proc_path(self.pid, "exe"))?;
        let mut command = Command::new("timeout");
        command.args(["30", binary.to_string_lossy().trim_end_matches(" (deleted)")]);
        if rustix::process::geteuid().is_root() {
            command.uid(self.owner.0).gid(self.owner.1);
        }
        let printed = mounted_config::print_defaults(command, &arguments).context("--print-defaults has failed")?;
        let given = arguments.iter().filter_map(|argument| argument.strip_prefix("--")).map(str::to_owned);
        Ok(mounted_config::split_options(&printed).chain(given).collect())
    }

    /// Opens `dir` in the server's own root or mount namespace. The returned path works for any user ID of this process.
    fn open_dir(&self, dir: &Path) -> anyhow::Result<(OwnedFd, PathBuf)> {
        let in_root = format!("/proc/{}/root{}", self.pid, dir.display());
        let flags = (OFlags::PATH | OFlags::DIRECTORY).bits().cast_signed();
        let open = |path: &Path| OpenOptions::new().read(true).custom_flags(flags).open(path).map(OwnedFd::from);
        let fd = open(Path::new(&in_root)).or_else(|_| open(dir));
        let fd = fd.with_context(|| format!("cannot reach the old server's socket in {}", dir.display()))?;
        let path = format!("/proc/self/fd/{}", fd.as_raw_fd()).into();
        Ok((fd, path))
    }

    fn default_login(&self, is_postgres: bool) -> String {
        if !is_postgres {
            return "root".to_owned();
        }
        let users = fs::read_to_string(format!("/proc/{}/root/etc/passwd", self.pid)).unwrap_or_default();
        user_name(&users, self.owner.0).unwrap_or("postgres").to_owned()
    }

    /// Warns if an AppArmor or SELinux profile may confine the server to its old directory.
    pub(super) fn check_security_profile(&self, to: &Path) -> Option<Finding> {
        let profile = fs::read_to_string(proc_path(self.pid, "attr/current")).ok()?;
        let profile = profile.trim_end_matches(['\0', '\n']);
        let is_enforced =
            profile.ends_with("(enforce)") || profile.contains(":object_r:") || profile.contains(":system_r:mysqld");
        is_enforced.then(|| {
            Finding::warning(
                format!("a security profile restricts the server's directories ({profile})"),
                format!("allow {} and its sibling directories in that profile", to.display()),
            )
        })
    }

    /// Shuts the server down cleanly, and disables its unit.
    pub(super) fn stop(&self, kind: EngineKind, unit: Option<&str>) -> anyhow::Result<()> {
        let pid = Pid::from_raw(self.pid).context("no process")?;
        let handle = rustix::process::pidfd_open(pid, PidfdFlags::empty()).context("the old server has just exited")?;
        match unit {
            Some(unit) => systemctl(&["disable", "--now", unit])?,
            None => {
                // Use SIGINT (fast shutdown) for PostgreSQL. After SIGTERM it would wait for its clients to disconnect.
                let signal = if kind == EngineKind::Postgres { Signal::INT } else { Signal::TERM };
                rustix::process::pidfd_send_signal(&handle, signal).context("the old server cannot be stopped")?;
            }
        }
        let started = Instant::now();
        let interval = Timespec { tv_sec: i64::try_from(PROGRESS_INTERVAL.as_secs())?, tv_nsec: 0 };
        while !matches!(poll(&mut [PollFd::new(&handle, PollFlags::IN)], Some(&interval)), Ok(1..)) {
            if started.elapsed() > STOP_TIMEOUT {
                bail!("the old server did not stop within {} min", STOP_TIMEOUT.as_secs() / 60);
            }
            println!("… still flushing to disk ({} s)", started.elapsed().as_secs());
        }
        Ok(())
    }
}

/// Switches the calling thread, and no other, to this user and group. Irreversible.
fn become_user((uid, gid): (u32, u32)) -> anyhow::Result<()> {
    let (uid, gid) = (Uid::from_raw(uid), Gid::from_raw(gid));
    rustix::thread::set_thread_groups(&[gid])?;
    rustix::thread::set_thread_res_gid(gid, gid, gid)?;
    rustix::thread::set_thread_res_uid(uid, uid, uid)?;
    Ok(())
}

fn device_and_inode(path: &Path) -> Option<(u64, u64)> {
    fs::metadata(path).ok().map(|meta| (meta.dev(), meta.ino()))
}

fn proc_path(pid: i32, file: &str) -> PathBuf {
    format!("/proc/{pid}/{file}").into()
}

fn is_server(pid: i32) -> bool {
    let exe = fs::read_link(proc_path(pid, "exe")).unwrap_or_default();
    let name = exe.file_name().unwrap_or_default().to_string_lossy().into_owned();
    // The kernel appends " (deleted)" to the path if a package upgrade has replaced the running binary.
    SERVER_BINARIES.contains(&name.trim_end_matches(" (deleted)"))
}

fn parent_pid(pid: i32) -> Option<i32> {
    let status = fs::read_to_string(proc_path(pid, "status")).ok()?;
    status.lines().find_map(|line| line.strip_prefix("PPid:")?.trim().parse().ok())
}

fn systemd_unit(pid: i32) -> Option<String> {
    parse_unit(&fs::read_to_string(proc_path(pid, "cgroup")).ok()?).map(str::to_owned)
}

/// The systemd service in a `/proc/PID/cgroup` text. Login session scopes do not count.
fn parse_unit(groups: &str) -> Option<&str> {
    let names = groups.lines().filter(|line| line.contains("/system.slice/")).filter_map(|line| line.rsplit('/').next());
    names.into_iter().find(|name| name.ends_with(".service"))
}

fn user_name(users: &str, uid: u32) -> Option<&str> {
    let mut all = users.lines().map(|line| line.split(':').collect::<Vec<_>>());
    all.find(|fields| fields.get(2).is_some_and(|number| number.parse() == Ok(uid))).and_then(|fields| fields.first().copied())
}

fn listening_sockets(pid: i32) -> Vec<PathBuf> {
    let open = fs::read_dir(proc_path(pid, "fd")).into_iter().flatten().flatten();
    let inode = |link: PathBuf| Some(link.to_str()?.strip_prefix("socket:[")?.trim_end_matches(']').to_owned());
    let own: BTreeSet<String> = open.filter_map(|entry| inode(fs::read_link(entry.path()).ok()?)).collect();
    let cwd = fs::read_link(proc_path(pid, "cwd")).unwrap_or_default();
    let table = fs::read_to_string(proc_path(pid, "net/unix")).unwrap_or_default();
    table.lines().filter_map(|line| parse_listening_socket(line, &own)).map(|path| cwd.join(path)).collect()
}

/// The path in a `/proc/net/unix` line, if the socket is listening and its inode is in `own`.
fn parse_listening_socket<'a>(line: &'a str, own: &BTreeSet<String>) -> Option<&'a str> {
    const LISTENING_FLAG: &str = "00010000";
    let fields: Vec<&str> = line.split_whitespace().collect();
    let [_, _, _, flags, _, _, inode, path] = fields.as_slice() else { return None };
    (*flags == LISTENING_FLAG && own.contains(*inode) && !path.starts_with('@')).then_some(*path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn systemd_unit_is_found_for_services_but_not_login_sessions() {
        assert_eq!(
            parse_unit("0::/system.slice/system-postgresql.slice/postgresql@15-main.service\n"),
            Some("postgresql@15-main.service")
        );
        assert_eq!(parse_unit("0::/user.slice/user-0.slice/session-1.scope\n"), None);
        assert_eq!(parse_unit("0::/\n"), None);
    }

    #[test]
    fn only_the_servers_listening_sockets_are_selected() {
        let own = BTreeSet::from(["42".to_owned()]);
        let line = |flags, inode, path| format!("0000: 00000002 00000000 {flags} 0001 01 {inode} {path}");
        assert_eq!(
            parse_listening_socket(&line("00010000", "42", "/run/mysqld/mysqld.sock"), &own),
            Some("/run/mysqld/mysqld.sock")
        );
        assert_eq!(parse_listening_socket(&line("00010000", "43", "/run/other.sock"), &own), None);
        assert_eq!(parse_listening_socket(&line("00000000", "42", "/run/mysqld/mysqld.sock"), &own), None);
    }

    #[test]
    fn user_name_is_looked_up_by_uid() {
        assert_eq!(user_name("root:x:0:0::/root:/bin/sh\npostgres:x:105:110::/:/bin/sh\n", 105), Some("postgres"));
        assert_eq!(user_name("root:x:0:0::/root:/bin/sh\n", 105), None);
    }

    #[test]
    fn no_server_is_found_in_an_unused_directory() {
        assert!(find(tempfile::tempdir().unwrap().path()).is_none());
    }
}
