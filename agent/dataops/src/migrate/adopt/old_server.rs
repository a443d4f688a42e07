//! Finds the old server's process by its working directory, queries it over its socket, and shuts it down cleanly.

use std::collections::BTreeSet;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail, ensure};
use regent_core::EngineKind;
use regent_engine::examine::examine;
use regent_engine::{Access, Examined, Finding, Secret};
use regent_node::config::read_given;
use regent_sys::fs::{self, OpenOptions};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{Gid, OFlags, Uid};
use rustix::process::{Pid, PidfdFlags, Signal};

/// Programs that count as servers.
const SERVERS: [&str; 4] = ["mysqld", "mariadbd", "postgres", "postmaster"];
/// Longest orderly stop: everything that is in memory may have to be written.
const STOP: Duration = Duration::from_secs(1800);
/// How often it is said that it takes long.
const SAY_AGAIN: Duration = Duration::from_secs(10);

/// A running server.
pub(super) struct OldServer {
    pub(super) pid: i32,
    /// The systemd unit that it belongs to.
    pub(super) unit: Option<String>,
    owner: (u32, u32),
    /// Where it listens, as it sees them.
    sockets: Vec<PathBuf>,
}

/// The server that works in `dir`, whatever it calls that directory.
pub(super) fn find(dir: &Path) -> Option<OldServer> {
    let place = identity(dir)?;
    let numbers = fs::read_dir("/proc").ok()?.flatten().filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok());
    let works_here = |pid: &i32| is_server(*pid) && identity(&proc(*pid, "cwd")) == Some(place);
    let all: BTreeSet<i32> = numbers.filter(works_here).collect();
    // PostgreSQL's first process has all others as children.
    let pid = all.iter().copied().find(|pid| parent(*pid).is_none_or(|parent| !all.contains(&parent)))?;
    let owner = fs::metadata(format!("/proc/{pid}")).ok()?;
    Some(OldServer { pid, unit: unit(pid), owner: (owner.uid(), owner.gid()), sockets: sockets(pid) })
}

// === impl OldServer ===

impl OldServer {
    /// Everything that it tells. Nothing is changed.
    pub(super) fn ask(&self, kind: EngineKind, login: Option<&str>, password: Option<&Path>) -> anyhow::Result<Examined> {
        let is_postgres = kind == EngineKind::Postgres;
        let fits = |socket: &&PathBuf| {
            let name = socket.file_name().unwrap_or_default().to_string_lossy().into_owned();
            if is_postgres { name.starts_with(".s.PGSQL.") } else { !name.contains("mysqlx") }
        };
        let socket = self.sockets.iter().find(fits).context("the old server has no Unix socket: configure one")?;
        let (held, directory) = self.reach(socket.parent().context("its socket has no directory")?)?;
        let password = password.map(read_given).transpose().map_err(|message| anyhow!(message))?;
        let access = Access {
            directory,
            socket: socket.file_name().unwrap_or_default().to_string_lossy().into_owned(),
            user: login.map_or_else(|| self.usual_login(is_postgres), str::to_owned),
            password: password.unwrap_or_else(|| Secret::new("")),
        };
        // PostgreSQL knows its superuser by the system's user.
        let as_owner = (is_postgres && login.is_none() && rustix::process::geteuid().is_root()).then_some(self.owner);
        let asking = thread::Builder::new().name("ask".to_owned()).spawn(move || {
            as_owner.map_or(Ok(()), become_user)?;
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            Ok(runtime.block_on(examine(kind, &access))?)
        })?;
        let told = asking.join().map_err(|_| anyhow!("cannot query the old server"))?;
        drop(held);
        told
    }

    /// A directory as the server sees it, which may be in a root or in mounts of its own; by a path that any user of this process may take.
    fn reach(&self, dir: &Path) -> anyhow::Result<(OwnedFd, PathBuf)> {
        let theirs = format!("/proc/{}/root{}", self.pid, dir.display());
        let flags = (OFlags::PATH | OFlags::DIRECTORY).bits().cast_signed();
        let open = |path: &Path| OpenOptions::new().read(true).custom_flags(flags).open(path).map(OwnedFd::from);
        let held = open(Path::new(&theirs)).or_else(|_| open(dir));
        let held = held.with_context(|| format!("cannot reach the old server's socket in {}", dir.display()))?;
        let path = format!("/proc/self/fd/{}", held.as_raw_fd()).into();
        Ok((held, path))
    }

    fn usual_login(&self, is_postgres: bool) -> String {
        if !is_postgres {
            return "root".to_owned();
        }
        let users = fs::read_to_string(format!("/proc/{}/root/etc/passwd", self.pid)).unwrap_or_default();
        name_of(&users, self.owner.0).unwrap_or("postgres").to_owned()
    }

    /// Programs that may use the old place only.
    pub(super) fn confinement(&self, to: &Path) -> Option<Finding> {
        let profile = fs::read_to_string(proc(self.pid, "attr/current")).ok()?;
        let profile = profile.trim_end_matches(['\0', '\n']);
        let is_enforced =
            profile.ends_with("(enforce)") || profile.contains(":object_r:") || profile.contains(":system_r:mysqld");
        is_enforced.then(|| {
            Finding::tell(
                format!("a security profile restricts the server's directories ({profile})"),
                format!("allow {} and its sibling directories in that profile", to.display()),
            )
        })
    }

    /// Stops it in order, and its unit for good.
    pub(super) fn stop(&self, kind: EngineKind, unit: Option<&str>) -> anyhow::Result<()> {
        let pid = Pid::from_raw(self.pid).context("no process")?;
        let handle = rustix::process::pidfd_open(pid, PidfdFlags::empty()).context("the old server has just exited")?;
        match unit {
            Some(unit) => {
                let done = Command::new("systemctl").args(["disable", "--now", unit]).output().context("cannot run systemctl")?;
                ensure!(
                    done.status.success(),
                    "systemctl disable --now {unit}: {}",
                    String::from_utf8_lossy(&done.stderr).trim()
                );
            }
            None => {
                // PostgreSQL would wait for its clients to leave.
                let signal = if kind == EngineKind::Postgres { Signal::INT } else { Signal::TERM };
                rustix::process::pidfd_send_signal(&handle, signal).context("the old server cannot be stopped")?;
            }
        }
        let begun = Instant::now();
        let turn = Timespec { tv_sec: i64::try_from(SAY_AGAIN.as_secs())?, tv_nsec: 0 };
        while !matches!(poll(&mut [PollFd::new(&handle, PollFlags::IN)], Some(&turn)), Ok(1..)) {
            if begun.elapsed() > STOP {
                bail!("the old server did not stop within {} min", STOP.as_secs() / 60);
            }
            println!("… still flushing to disk ({} s)", begun.elapsed().as_secs());
        }
        Ok(())
    }
}

/// This thread only, and for good.
fn become_user((uid, gid): (u32, u32)) -> anyhow::Result<()> {
    let (uid, gid) = (Uid::from_raw(uid), Gid::from_raw(gid));
    rustix::thread::set_thread_groups(&[gid])?;
    rustix::thread::set_thread_res_gid(gid, gid, gid)?;
    rustix::thread::set_thread_res_uid(uid, uid, uid)?;
    Ok(())
}

fn identity(path: &Path) -> Option<(u64, u64)> {
    fs::metadata(path).ok().map(|meta| (meta.dev(), meta.ino()))
}

fn proc(pid: i32, file: &str) -> PathBuf {
    format!("/proc/{pid}/{file}").into()
}

fn is_server(pid: i32) -> bool {
    let exe = fs::read_link(proc(pid, "exe")).unwrap_or_default();
    let name = exe.file_name().unwrap_or_default().to_string_lossy().into_owned();
    // The program may have been replaced by an upgrade while it ran.
    SERVERS.contains(&name.trim_end_matches(" (deleted)"))
}

fn parent(pid: i32) -> Option<i32> {
    let status = fs::read_to_string(proc(pid, "status")).ok()?;
    status.lines().find_map(|line| line.strip_prefix("PPid:")?.trim().parse().ok())
}

fn unit(pid: i32) -> Option<String> {
    unit_in(&fs::read_to_string(proc(pid, "cgroup")).ok()?).map(str::to_owned)
}

/// A session's own scope is no service.
fn unit_in(groups: &str) -> Option<&str> {
    let names = groups.lines().filter(|line| line.contains("/system.slice/")).filter_map(|line| line.rsplit('/').next());
    names.into_iter().find(|name| name.ends_with(".service"))
}

fn name_of(users: &str, uid: u32) -> Option<&str> {
    let mut all = users.lines().map(|line| line.split(':').collect::<Vec<_>>());
    all.find(|fields| fields.get(2).is_some_and(|number| number.parse() == Ok(uid))).and_then(|fields| fields.first().copied())
}

fn sockets(pid: i32) -> Vec<PathBuf> {
    let open = fs::read_dir(proc(pid, "fd")).into_iter().flatten().flatten();
    let inode = |link: PathBuf| Some(link.to_str()?.strip_prefix("socket:[")?.trim_end_matches(']').to_owned());
    let own: BTreeSet<String> = open.filter_map(|entry| inode(fs::read_link(entry.path()).ok()?)).collect();
    let cwd = fs::read_link(proc(pid, "cwd")).unwrap_or_default();
    let table = fs::read_to_string(proc(pid, "net/unix")).unwrap_or_default();
    table.lines().filter_map(|line| listening(line, &own)).map(|path| cwd.join(path)).collect()
}

/// The path of a line of `/proc/net/unix`, if it is one of `own` that accepts connections.
fn listening<'a>(line: &'a str, own: &BTreeSet<String>) -> Option<&'a str> {
    const ACCEPTS: &str = "00010000";
    let fields: Vec<&str> = line.split_whitespace().collect();
    let [_, _, _, flags, _, _, inode, path] = fields.as_slice() else { return None };
    (*flags == ACCEPTS && own.contains(*inode) && !path.starts_with('@')).then_some(*path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_is_known_by_its_unit_and_not_by_a_persons_session() {
        assert_eq!(
            unit_in("0::/system.slice/system-postgresql.slice/postgresql@15-main.service\n"),
            Some("postgresql@15-main.service")
        );
        assert_eq!(unit_in("0::/user.slice/user-0.slice/session-1.scope\n"), None);
        assert_eq!(unit_in("0::/\n"), None);
    }

    #[test]
    fn only_its_own_sockets_on_which_it_listens_are_taken() {
        let own = BTreeSet::from(["42".to_owned()]);
        let line = |flags, inode, path| format!("0000: 00000002 00000000 {flags} 0001 01 {inode} {path}");
        assert_eq!(listening(&line("00010000", "42", "/run/mysqld/mysqld.sock"), &own), Some("/run/mysqld/mysqld.sock"));
        assert_eq!(listening(&line("00010000", "43", "/run/other.sock"), &own), None);
        assert_eq!(listening(&line("00000000", "42", "/run/mysqld/mysqld.sock"), &own), None);
    }

    #[test]
    fn the_superuser_goes_by_the_name_that_the_servers_system_has_for_its_user() {
        assert_eq!(name_of("root:x:0:0::/root:/bin/sh\npostgres:x:105:110::/:/bin/sh\n", 105), Some("postgres"));
        assert_eq!(name_of("root:x:0:0::/root:/bin/sh\n", 105), None);
    }

    #[test]
    fn a_directory_without_a_server_has_none() {
        assert!(find(tempfile::tempdir().unwrap().path()).is_none());
    }
}
