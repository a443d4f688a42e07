//! Starts a pod's old server with its original binary, configuration and files, but without network access.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use regent_core::EngineKind;
use regent_engine::{EngineError, Fault};
use regent_node::config::Config;
use regent_node::pod;
use regent_sys::fs;
use rustix::process::{Pid, Signal, kill_process};

use super::{mounted, old_server, rules};

/// The rules for clients with which the old server of PostgreSQL starts; with people's own it might not.
const FOR_US: &str = "local all all trust\n";
/// In its folder.
const RULES: &str = "regent-hba.conf";
/// Between two questions.
const AGAIN: Duration = Duration::from_millis(500);
/// How often it is said that it still starts.
const SAY_AGAIN: Duration = Duration::from_secs(30);
/// Whoever refuses for so long is up, and means it.
const PATIENCE: Duration = Duration::from_secs(20);

/// A server that runs for questions alone. Dropped, it is stopped in order.
pub(super) struct InspectionServer {
    child: Child,
    folder: PathBuf,
    engine: EngineKind,
    /// People's own rules for clients, unless others count (PostgreSQL).
    rules: Option<PathBuf>,
}

/// The program of the pod's old server, and those of its arguments that come first.
pub(super) fn command_of(config: &Config) -> anyhow::Result<Vec<String>> {
    let program = config.supervisor.iter().flat_map(|supervisor| supervisor.command.iter().cloned());
    Ok(program.chain(pod::old_arguments()?).collect())
}

/// The name that the server's pid file had by these `options`: MariaDB names a binary log after it that has no name of its own.
fn pid_file(options: &str, host: &str) -> String {
    let last = |wanted: &str| {
        let all = options.split_whitespace().filter_map(|option| option.strip_prefix("--")?.split_once('='));
        all.rev().find(|(name, _)| name.replace('_', "-") == wanted).map(|(_, value)| value)
    };
    let given = last("pid-file").and_then(|path| path.rsplit('/').next());
    given.map_or_else(|| format!("{}.pid", last("log-basename").unwrap_or(host)), str::to_owned)
}

// === impl InspectionServer ===

impl InspectionServer {
    pub(super) fn start(config: &Config, data: &Path) -> anyhow::Result<Self> {
        let database = config.database.as_ref().context("a witness has no database")?;
        let words = command_of(config)?;
        let Some((program, first)) = words.split_first() else { bail!("the pod does not specify the server binary") };
        let folder = database.run_dir.with_file_name("old");
        fs::create_dir_all(&folder).with_context(|| format!("cannot create {}", folder.display()))?;
        let mut command = Command::new(program);
        command.args(first).current_dir(data);
        let given = database.server_settings.iter().map(|(name, value)| format!("{name}={value}"));
        let mut people = None;
        if config.engine == EngineKind::Postgres {
            close_to_group(data)?;
            if !database.client_rules_file.as_ref().is_some_and(|file| rules::are_given(config, file, true)) {
                let mut asked = Command::new(program);
                asked.args(first).arg("-D").arg(data).args(given.clone().flat_map(|setting| ["-c".to_owned(), setting]));
                let told = asked.args(["-C", "hba_file"]).output().context("cannot locate the old server's pg_hba.conf")?;
                // A script that starts the server may say something first.
                people =
                    Some(PathBuf::from(String::from_utf8_lossy(&told.stdout).lines().next_back().unwrap_or_default().trim()));
            }
            fs::write(folder.join(RULES), FOR_US).context("cannot write the client authentication rules")?;
            let own = [
                "listen_addresses=".to_owned(),
                format!("unix_socket_directories={}", folder.display()),
                format!("hba_file={}", folder.join(RULES).display()),
                "logging_collector=off".to_owned(),
            ];
            // An old replica tells what it has, and gets no more.
            let alone = ["primary_conninfo=", "restore_command="].map(str::to_owned);
            let alone = alone.into_iter().filter(|_| data.join("standby.signal").exists());
            command.arg("-D").arg(data);
            command.args(given.chain(own).chain(alone).flat_map(|setting| ["-c".to_owned(), setting]));
        } else {
            let options = [mounted::said(config).unwrap_or_default(), first.join(" ")]
                .into_iter()
                .chain(given.clone().map(|one| format!("--{one}")));
            let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
            let own = [
                format!("datadir={}", data.display()),
                format!("socket={}", folder.join("old.sock").display()),
                format!("pid-file={}", folder.join(pid_file(&options.collect::<Vec<_>>().join(" "), &host)).display()),
                "skip-networking".to_owned(),
                "loose-skip-slave-start".to_owned(),
                "loose-skip-replica-start".to_owned(),
            ];
            command.args(given.chain(own).map(|setting| format!("--{setting}")));
        }
        let child = command.spawn().with_context(|| format!("cannot start {program}"))?;
        Ok(Self { child, folder, engine: config.engine, rules: people })
    }

    /// Waits until it answers, and tells by whose name and password. Recovery may be in that.
    pub(super) fn login(&mut self, config: &Config, data: &Path) -> anyhow::Result<(String, Option<PathBuf>)> {
        let database = config.database.as_ref().context("a witness has no database")?;
        let application = database.application.as_ref().map(|application| application.user.clone());
        let logins: Vec<(String, Option<PathBuf>)> = if config.engine == EngineKind::Postgres {
            ["postgres".to_owned()].into_iter().chain(application).map(|user| (user, None)).collect()
        } else {
            let given = database.root_password_file.clone().map(Some);
            given.into_iter().chain([None]).map(|password| ("root".to_owned(), password)).collect()
        };
        let (mut refused, mut told) = (None, Instant::now());
        loop {
            if let Some(status) = self.child.try_wait()? {
                bail!("the old server no longer starts ({status}): see its output above");
            }
            let Some(server) = old_server::find(data) else {
                sleep(AGAIN);
                continue;
            };
            let mut last = None;
            for (user, password) in &logins {
                match server.ask(config.engine, Some(user), password.as_deref()) {
                    Ok(_) => {
                        self.show_rules()?;
                        return Ok((user.clone(), password.clone()));
                    }
                    Err(error) => last = Some(error),
                }
            }
            if let Some(error) = last.filter(means_it) {
                let since = *refused.get_or_insert_with(Instant::now);
                if since.elapsed() > PATIENCE {
                    let remedy = match self.engine {
                        EngineKind::Postgres => {
                            "POSTGRES_USER in the pod template must name its superuser, if that is not postgres"
                        }
                        _ => "set the current root password in the pod template, as MYSQL_ROOT_PASSWORD or MARIADB_ROOT_PASSWORD",
                    };
                    return Err(error.context(format!("cannot log in to the old server as a superuser: {remedy}")));
                }
            }
            if told.elapsed() > SAY_AGAIN {
                told = Instant::now();
                println!("… the old server is still starting");
            }
            sleep(AGAIN);
        }
    }

    /// The server goes by the rules that it has read, and tells from here on what people's own say; what is wrong with them, too, by line.
    fn show_rules(&self) -> anyhow::Result<()> {
        let Some(theirs) = &self.rules else { return Ok(()) };
        let text = fs::read(theirs).with_context(|| format!("cannot read the old server's rules in '{}'", theirs.display()))?;
        // They may name files that lie beside them.
        for entry in theirs.parent().and_then(|dir| fs::read_dir(dir).ok()).into_iter().flatten().flatten() {
            let _there = fs::symlink(entry.path(), self.folder.join(entry.file_name()));
        }
        fs::write(self.folder.join(RULES), text).context("cannot write the client authentication rules")
    }
}

impl Drop for InspectionServer {
    fn drop(&mut self) {
        if matches!(self.child.try_wait(), Ok(None)) {
            // PostgreSQL would wait for its clients to leave.
            let signal = if self.engine == EngineKind::Postgres { Signal::INT } else { Signal::TERM };
            let _gone = kill_process(Pid::from_child(&self.child), signal);
            let _ended = self.child.wait();
        }
        let _removed = fs::remove_dir_all(&self.folder);
    }
}

/// A server that starts cannot be reached, or says that it starts.
fn means_it(error: &anyhow::Error) -> bool {
    let fault = error.downcast_ref::<EngineError>().map(|error| error.fault);
    !matches!(fault, None | Some(Fault::Unreachable | Fault::Timeout)) && !format!("{error:#}").contains("starting up")
}

/// PostgreSQL refuses a data directory that its group may write; a volume is given to the pod's group when it is mounted.
fn close_to_group(data: &Path) -> anyhow::Result<()> {
    let mode = fs::metadata(data).with_context(|| format!("cannot inspect {}", data.display()))?.permissions().mode();
    if mode & 0o027 != 0 {
        let closed = fs::Permissions::from_mode(mode & !0o027);
        fs::set_permissions(data, closed).with_context(|| format!("cannot remove group access from {}", data.display()))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pid_file_keeps_its_name_for_the_sake_of_the_binary_log() {
        let options = ["--log-bin", "--log-basename=db", "--pid-file=/a.pid --log-basename=db --pid_file=/run/mysqld/mysqld.pid"];
        assert_eq!(options.map(|options| pid_file(options, "old-0")), ["old-0.pid", "db.pid", "mysqld.pid"]);
    }
}
