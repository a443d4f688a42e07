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

use super::{mounted_config, old_server, rules};

/// The `pg_hba.conf` for the inspection. The server might not start with the user's own.
const TRUST_LOCAL: &str = "local all all trust\n";
/// In the inspection server's run directory.
const HBA_FILE: &str = "regent-hba.conf";
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(30);
/// Give up if the server rejects logins for this long. By then, the cause is no longer that the server is starting.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(20);

/// A server that runs only to be inspected. Dropping it shuts it down cleanly.
pub(super) struct InspectionServer {
    child: Child,
    run_dir: PathBuf,
    engine: EngineKind,
    /// PostgreSQL: the user's own `pg_hba.conf`, unless configured rules replace it.
    user_hba_file: Option<PathBuf>,
}

/// The binary of the pod's old server, and its leading arguments.
pub(super) fn old_server_command(config: &Config) -> anyhow::Result<Vec<String>> {
    let binary = config.supervisor.iter().flat_map(|supervisor| supervisor.command.iter().cloned());
    Ok(binary.chain(pod::old_arguments()?).collect())
}

/// The pid file's name under these `options`. MariaDB derives the default binlog name from it.
fn pid_file(options: &str, host: &str) -> String {
    let last = |wanted: &str| {
        let all = options.split_whitespace().filter_map(|option| option.strip_prefix("--")?.split_once('='));
        all.rev().find(|(name, _)| name.replace('_', "-") == wanted).map(|(_, value)| value)
    };
    let given = last("pid-file").and_then(|path| path.rsplit('/').next());
    given.map_or_else(|| format!("{}.pid", last("log-basename").unwrap_or(host)), str::to_owned)
}

impl InspectionServer {
    pub(super) fn start(config: &Config, data: &Path) -> anyhow::Result<Self> {
        let database = config.database.as_ref().context("a witness has no database")?;
        let argv = old_server_command(config)?;
        let Some((binary, args)) = argv.split_first() else { bail!("the pod does not specify the server binary") };
        let run_dir = database.run_dir.with_file_name("old");
        fs::create_dir_all(&run_dir).with_context(|| format!("cannot create {}", run_dir.display()))?;
        let mut command = Command::new(binary);
        command.args(args).current_dir(data);
        let settings = database.server_settings.iter().map(|(name, value)| format!("{name}={value}"));
        let mut user_hba = None;
        if config.engine == EngineKind::Postgres {
            restrict_permissions(data)?;
            if !database.client_rules_file.as_ref().is_some_and(|file| rules::are_user_supplied(config, file, true)) {
                let mut probe = Command::new(binary);
                probe.args(args).arg("-D").arg(data).args(settings.clone().flat_map(|setting| ["-c".to_owned(), setting]));
                let output = probe.args(["-C", "hba_file"]).output().context("cannot locate the old server's pg_hba.conf")?;
                // Take the last line, because a wrapper script may print other lines first.
                user_hba =
                    Some(PathBuf::from(String::from_utf8_lossy(&output.stdout).lines().next_back().unwrap_or_default().trim()));
            }
            fs::write(run_dir.join(HBA_FILE), TRUST_LOCAL).context("cannot write the client authentication rules")?;
            let overrides = [
                "listen_addresses=".to_owned(),
                format!("unix_socket_directories={}", run_dir.display()),
                format!("hba_file={}", run_dir.join(HBA_FILE).display()),
                "logging_collector=off".to_owned(),
            ];
            // If the old server is a replica, keep it from receiving more WAL.
            let detach = ["primary_conninfo=", "restore_command="].map(str::to_owned);
            let detach = detach.into_iter().filter(|_| data.join("standby.signal").exists());
            command.arg("-D").arg(data);
            command.args(settings.chain(overrides).chain(detach).flat_map(|setting| ["-c".to_owned(), setting]));
        } else {
            let options = [mounted_config::read_options(config).unwrap_or_default(), args.join(" ")]
                .into_iter()
                .chain(settings.clone().map(|one| format!("--{one}")));
            let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
            let overrides = [
                format!("datadir={}", data.display()),
                format!("socket={}", run_dir.join("old.sock").display()),
                format!("pid-file={}", run_dir.join(pid_file(&options.collect::<Vec<_>>().join(" "), &host)).display()),
                "skip-networking".to_owned(),
                "loose-skip-slave-start".to_owned(),
                "loose-skip-replica-start".to_owned(),
            ];
            command.args(settings.chain(overrides).map(|setting| format!("--{setting}")));
        }
        let child = command.spawn().with_context(|| format!("cannot start {binary}"))?;
        Ok(Self { child, run_dir, engine: config.engine, user_hba_file: user_hba })
    }

    /// Waits until the server accepts a login, which may include crash recovery. Returns the user and the password file.
    pub(super) fn await_login(&mut self, config: &Config, data: &Path) -> anyhow::Result<(String, Option<PathBuf>)> {
        let database = config.database.as_ref().context("a witness has no database")?;
        let application = database.application.as_ref().map(|application| application.user.clone());
        let logins: Vec<(String, Option<PathBuf>)> = if config.engine == EngineKind::Postgres {
            ["postgres".to_owned()].into_iter().chain(application).map(|user| (user, None)).collect()
        } else {
            let given = database.root_password_file.clone().map(Some);
            given.into_iter().chain([None]).map(|password| ("root".to_owned(), password)).collect()
        };
        let (mut refused, mut reported) = (None, Instant::now());
        loop {
            if let Some(status) = self.child.try_wait()? {
                bail!("the old server no longer starts ({status}): see its output above");
            }
            let Some(server) = old_server::find(data) else {
                sleep(POLL_INTERVAL);
                continue;
            };
            let mut last = None;
            for (user, password) in &logins {
                match server.inspect(config.engine, Some(user), password.as_deref()) {
                    Ok(_) => {
                        self.expose_user_rules()?;
                        return Ok((user.clone(), password.clone()));
                    }
                    Err(error) => last = Some(error),
                }
            }
            if let Some(error) = last.filter(is_login_rejected) {
                let since = *refused.get_or_insert_with(Instant::now);
                if since.elapsed() > LOGIN_TIMEOUT {
                    let remedy = match self.engine {
                        EngineKind::Postgres => {
                            "POSTGRES_USER in the pod template must name its superuser, if that is not postgres"
                        }
                        _ => "set the current root password in the pod template, as MYSQL_ROOT_PASSWORD or MARIADB_ROOT_PASSWORD",
                    };
                    return Err(error.context(format!("cannot log in to the old server as a superuser: {remedy}")));
                }
            }
            if reported.elapsed() > PROGRESS_INTERVAL {
                reported = Instant::now();
                println!("… the old server is still starting");
            }
            sleep(POLL_INTERVAL);
        }
    }

    /// Overwrites the inspection server's `pg_hba.conf` with the user's, without a reload. The loaded `trust` rule still allows
    /// logins, while the inspection can query the user's rules and their errors from the file.
    fn expose_user_rules(&self) -> anyhow::Result<()> {
        let Some(path) = &self.user_hba_file else { return Ok(()) };
        let text = fs::read(path).with_context(|| format!("cannot read the old server's rules in '{}'", path.display()))?;
        // Link the sibling files too, because `pg_hba.conf` may refer to them.
        for entry in path.parent().and_then(|dir| fs::read_dir(dir).ok()).into_iter().flatten().flatten() {
            let _exists = fs::symlink(entry.path(), self.run_dir.join(entry.file_name()));
        }
        fs::write(self.run_dir.join(HBA_FILE), text).context("cannot write the client authentication rules")
    }
}

impl Drop for InspectionServer {
    fn drop(&mut self) {
        if matches!(self.child.try_wait(), Ok(None)) {
            // Use SIGINT (fast shutdown) for PostgreSQL. After SIGTERM it would wait for its clients to disconnect.
            let signal = if self.engine == EngineKind::Postgres { Signal::INT } else { Signal::TERM };
            let _gone = kill_process(Pid::from_child(&self.child), signal);
            let _ended = self.child.wait();
        }
        let _removed = fs::remove_dir_all(&self.run_dir);
    }
}

/// False for a server that is unreachable or still starting.
fn is_login_rejected(error: &anyhow::Error) -> bool {
    let fault = error.downcast_ref::<EngineError>().map(|error| error.fault);
    !matches!(fault, None | Some(Fault::Unreachable | Fault::Timeout)) && !format!("{error:#}").contains("starting up")
}

/// Removes the group write access that mounting a volume grants, because PostgreSQL rejects such a data directory.
fn restrict_permissions(data: &Path) -> anyhow::Result<()> {
    let mode = fs::metadata(data).with_context(|| format!("cannot inspect {}", data.display()))?.permissions().mode();
    if mode & 0o027 != 0 {
        let restricted = fs::Permissions::from_mode(mode & !0o027);
        fs::set_permissions(data, restricted).with_context(|| format!("cannot remove group access from {}", data.display()))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pid_file_keeps_its_name_because_the_binlog_name_depends_on_it() {
        let options = ["--log-bin", "--log-basename=db", "--pid-file=/a.pid --log-basename=db --pid_file=/run/mysqld/mysqld.pid"];
        assert_eq!(options.map(|options| pid_file(options, "old-0")), ["old-0.pid", "db.pid", "mysqld.pid"]);
    }
}
