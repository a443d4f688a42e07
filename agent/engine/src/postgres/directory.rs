//! Creates, clones and inspects the data directory while its server is stopped.

use std::path::PathBuf;
use std::time::Duration;

use regent_core::position::{Lsn, WalPosition};
use regent_core::{MemberId, Position};
use regent_supervisor::protocol::{FileContent, Hello, Job, Rpc, RpcReply, StopMode, Tool};
use tokio::time::{Instant, sleep};

use super::copy_slot::{CLONE_SLOT_SUFFIX, drop_slots, explain_abort};
use super::copy_watch::{CopyTool, run_monitored};
use super::passwords::verifier;
use super::session::{Call, SessionGuard, Target, identifier, literal};
use super::{Postgres, settings, tablespaces, tls};
use crate::bootstrap;
use crate::config::{Application, replication_account};
use crate::error::{EngineError, Fault, last_lines};
use crate::host::Host;
use crate::types::Donor;

/// Generous: on a cold volume `initdb` takes minutes, and starting over would not help.
const INITDB_TIMEOUT: Duration = Duration::from_secs(12 * 3600);

const FIRST_START_TIMEOUT: Duration = Duration::from_secs(3600);

const SUPERVISOR_TIMEOUT: Duration = Duration::from_secs(3);

/// Effectively unlimited, because monitored tools are aborted when they stall.
pub(super) const COPY_TIMEOUT: Duration = Duration::from_secs(30 * 24 * 3600);

/// For connecting to a donor, and for short queries.
const DONOR_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a base backup waits for the primary to enable this member's role.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(30);
const ADMISSION_POLL: Duration = Duration::from_millis(500);
/// Generous, because a donor stats every file to compute its size. After a timeout, the next attempt finds the file metadata
/// cached.
const SIZE_TIMEOUT: Duration = Duration::from_secs(300);

/// The CA file that verifies a donor. It is in the run directory while a tool reads from that donor.
const DONOR_CA: &str = "donor-ca.pem";

/// Bytes reserved for the WAL that is streamed during a copy.
const WAL_RESERVE: u64 = 64 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CopyPurpose {
    /// A clone for this member. With `follows`, it streams from the donor afterwards, so the donor retains WAL for it.
    Member { follows: bool },
    /// A copy for a temporary server.
    Temporary,
}

/// The role that creates the objects in the application's database.
fn owner_of(application: &Application) -> &str {
    application.owner.as_ref().map_or(&application.user, |owner| &owner.user)
}

/// SQL that lets the reader role read, and the application role write, every object that the owner creates.
fn default_privileges_sql(application: &Application) -> String {
    let owner = identifier(owner_of(application));
    let writes = application.owner.iter().map(|_| (&application.user, "SELECT, INSERT, UPDATE, DELETE", "SELECT, USAGE, UPDATE"));
    let reads = application.reader.iter().map(|reader| (&reader.user, "SELECT", "SELECT"));
    let grant = |(role, tables, sequences): (&String, &str, &str)| {
        let (role, alter) = (identifier(role), format!("ALTER DEFAULT PRIVILEGES FOR ROLE {owner} GRANT"));
        format!(
            "{alter} {tables} ON TABLES TO {role}; {alter} {sequences} ON SEQUENCES TO {role}; {alter} USAGE ON SCHEMAS TO {role};"
        )
    };
    writes.chain(reads).map(grant).collect()
}

impl Postgres {
    pub(super) async fn initialise_data_dir(&self, host: &dyn Host, members: &[MemberId]) -> Result<(), EngineError> {
        self.check_version(host, true).await?;
        bootstrap::begin_init(host).await?;
        self.initdb(host).await?;
        call_supervisor(host, Rpc::Start(settings::bootstrap_start(&self.config, self.major())), Duration::from_secs(30)).await?;
        let created = self.populate(host, members).await;
        let stopped = stop_cleanly(host, "initialise").await;
        created?;
        stopped?;
        bootstrap::finish_init(host).await
    }

    async fn initdb(&self, host: &dyn Host) -> Result<(), EngineError> {
        let secret = self.config.run_dir.join("initdb.password");
        let text = |value: &str| value.to_owned();
        let mut args = vec![
            text("-D"),
            self.config.data_dir.display().to_string(),
            text("--username=regent"),
            format!("--pwfile={}", secret.display()),
            text("--auth=scram-sha-256"),
            text("--encoding=UTF8"),
            text("--locale=C.UTF-8"),
            text("--data-checksums"),
            format!("--wal-segsize={}", settings::SEGMENT_MB),
        ];
        // If an option is repeated, the last one wins.
        args.extend(self.config.initdb_args.iter().cloned());
        let secrets = vec![FileContent { path: secret, text: format!("{}\n", self.config.admin_password.reveal()) }];
        run_tool(host, "run initdb", Tool::Initdb, args, Vec::new(), secrets, INITDB_TIMEOUT).await.map(drop)
    }

    /// Creates the accounts and runs the user's init scripts.
    async fn populate(&self, host: &dyn Host, members: &[MemberId]) -> Result<(), EngineError> {
        self.create_accounts(host, members).await?;
        if let Err(error) = self.clear_initdb_sizes(host).await {
            tracing::warn!(%error, "postgresql.conf keeps initdb's small max_wal_size: set it in server_settings");
        }
        let found = bootstrap::find_scripts(host, &self.config).await?;
        if found.dir.is_none() {
            return Ok(());
        }
        // Make the application's role a superuser while the scripts run, as it is in the official container images.
        self.set_superuser(host, true).await?;
        bootstrap::run_scripts(host, &found, self.script_context()).await?;
        self.set_superuser(host, false).await
    }

    async fn clear_initdb_sizes(&self, host: &dyn Host) -> Result<(), EngineError> {
        let row =
            connect_when_up(host, self.control.target()).await?.row("SELECT pg_read_file('postgresql.conf') AS text").await?;
        call_supervisor(
            host,
            Rpc::Write { files: vec![settings::without_initdb_sizes(row.text("text"))] },
            bootstrap::SYNC_TIMEOUT,
        )
        .await
        .map(drop)
    }

    async fn set_superuser(&self, host: &dyn Host, enabled: bool) -> Result<(), EngineError> {
        let Some(application) = &self.config.application else { return Ok(()) };
        let target = self.control.target().clone();
        let mut session = connect_when_up(host, &target).await?;
        let attribute = if enabled { "SUPERUSER" } else { "NOSUPERUSER" };
        session.run(&format!("ALTER ROLE {} {attribute}", identifier(owner_of(application)))).await
    }

    /// The environment of the init scripts. They log in as `regent`, the only admitted role, and act as the application's role.
    fn script_context(&self) -> bootstrap::ScriptContext {
        let secret = self.config.run_dir.join("init-scripts.pgpass");
        let application = self.config.application.as_ref();
        let database = self.config.initial_database().unwrap_or("postgres");
        let mut env = vec![
            ("PGHOST", self.config.run_dir.display().to_string()),
            ("PGPORT", self.config.port.to_string()),
            ("PGUSER", "regent".to_owned()),
            ("PGDATABASE", database.to_owned()),
            ("PGPASSFILE", secret.display().to_string()),
            // Scripts written for the official images read these.
            ("POSTGRES_USER", "regent".to_owned()),
            ("POSTGRES_DB", database.to_owned()),
        ];
        // Set a role, so that the objects that the scripts create belong to a user's role and not to `regent`.
        let superuser = self.config.root_password.as_ref().map(|_| "postgres");
        if let Some(role) = application.map(owner_of).or(superuser) {
            let role = role.replace('\\', "\\\\").replace(' ', "\\ ");
            env.push(("PGOPTIONS", format!("-c role={role}")));
        }
        bootstrap::ScriptContext {
            engine: "postgres",
            start: None,
            env: env.into_iter().map(|(name, value)| (name.to_owned(), value)).collect(),
            secrets: vec![FileContent { path: secret, text: settings::pgpass_line("regent", &self.config.admin_password) }],
        }
    }

    async fn create_accounts(&self, host: &dyn Host, members: &[MemberId]) -> Result<(), EngineError> {
        let target = self.control.target().clone().with_setting("statement_timeout", "60000");
        let mut session = connect_when_up(host, &target).await?;
        if let Some(application) = &self.config.application {
            for role in [&application.owner, &application.reader].into_iter().flatten() {
                // A role without a configured password is still created, but cannot log in.
                let password = role.password.iter().map(|password| format!(" PASSWORD {}", verifier(password.reveal())));
                session.run(&format!("CREATE ROLE {} LOGIN{}", identifier(&role.user), password.collect::<String>())).await?;
            }
            let (user, database) = (identifier(&application.user), identifier(&application.database));
            let owner = identifier(owner_of(application));
            let exists = format!("SELECT 1 FROM pg_roles WHERE rolname = {}", literal(&application.user));
            let verb = if session.rows(&exists).await?.is_empty() { "CREATE" } else { "ALTER" };
            session.run(&format!("{verb} ROLE {user} LOGIN PASSWORD {}", verifier(application.password.reveal()))).await?;
            let exists = format!("SELECT 1 FROM pg_database WHERE datname = {}", literal(&application.database));
            if session.rows(&exists).await?.is_empty() {
                session.run(&format!("CREATE DATABASE {database} OWNER {owner}")).await?;
            } else {
                session.run(&format!("ALTER DATABASE {database} OWNER TO {owner}")).await?;
            }
            let grants = default_privileges_sql(application);
            if !grants.is_empty() {
                let app_target = target.clone().in_database(&application.database);
                app_target.connect(session.call()).await?.run(&grants).await?;
            }
        }
        let mut sql = format!("BEGIN; {}", self.member_roles_sql(members));
        if let Some(password) = &self.config.root_password {
            sql += &format!("CREATE ROLE postgres SUPERUSER LOGIN PASSWORD {};", verifier(password.reveal()));
        }
        session.run(&(sql + "COMMIT")).await?;
        let Some(database) = self.config.database.as_deref().filter(|_| self.config.application.is_none()) else { return Ok(()) };
        let owner = if self.config.root_password.is_some() { "postgres" } else { "regent" };
        session.run(&format!("CREATE DATABASE {} OWNER {owner}", identifier(database))).await
    }

    pub(super) async fn reclone_member(&self, host: &dyn Host, donor: &Donor) -> Result<(), EngineError> {
        // Create a replication slot only if the donor's agent will drop it later. On a server outside this cluster, the slot
        // would retain WAL forever.
        self.copy_from_donor(host, donor, CopyPurpose::Member { follows: donor.keeps_log }).await
    }

    pub(super) async fn copy_from_donor(&self, host: &dyn Host, donor: &Donor, purpose: CopyPurpose) -> Result<(), EngineError> {
        let action = "reclone";
        if self.major() == 0 {
            // A joining member has not detected its version yet. The tools need it to enforce the authentication method.
            self.check_version(host, false).await?;
        }
        let before = free_space(host, action).await?;
        // Remove an older or interrupted copy first, to free its space.
        call_supervisor(host, Rpc::Run(Job::PrepareNew), Duration::from_secs(600)).await?;
        let free = free_space(host, action).await?.max(before);
        let account = replication_account(self.config.member);
        let primary = Target::to_member(&self.config, Some(donor.member), &donor.host, donor.port);
        let (total, bytes) = match (purpose, donor.bytes) {
            // A temporary server needs space for the total, because tablespaces are copied into its data directory.
            (CopyPurpose::Temporary, _) => donor_sizes_once_admitted(&primary).await.map(|(total, _)| (total, total))?,
            (_, Some(bytes)) => (bytes, bytes),
            (_, None) => donor_sizes(&primary).await?,
        };
        let mut session = primary.connect(Call::new(action, DONOR_TIMEOUT)).await.map_err(explain_lockout)?;
        // Drop any slot left by an interrupted copy.
        drop_slots(&mut session, &format!("slot_name = '{account}{CLONE_SLOT_SUFFIX}'")).await;
        if free < bytes + bytes / 20 + WAL_RESERVE {
            let detail = format!("the copy needs about {} MiB, {} MiB are free", (bytes + WAL_RESERVE) >> 20, free >> 20);
            return Err(EngineError::new(action, Fault::DiskFull, detail));
        }
        let dirs = tablespaces::locations(&mut session, &self.config.data_dir).await?;
        drop(session);
        let mappings = match purpose {
            CopyPurpose::Temporary => tablespaces::nested_mappings(&dirs, &self.new_dir()),
            CopyPurpose::Member { .. } => tablespaces::stage(host, &primary, dirs).await?,
        };
        let copy = self.basebackup(host, donor, &account, (purpose, mappings));
        if let Err(error) = run_monitored(host, &primary, CopyTool::Basebackup(total), copy).await {
            return Err(explain_abort(&primary, &account, error).await);
        }
        host.report_progress(1.0, "copied");
        Ok(())
    }

    async fn basebackup(
        &self,
        host: &dyn Host,
        donor: &Donor,
        account: &str,
        (purpose, mappings): (CopyPurpose, Vec<String>),
    ) -> Result<(), EngineError> {
        let secret = self.config.run_dir.join("basebackup.pgpass");
        let conninfo = self.donor_conninfo(donor, account);
        let mut args = vec!["-D".to_owned(), self.new_dir().display().to_string(), format!("--dbname={conninfo}")];
        args.extend(["--wal-method=stream", "--checkpoint=fast", "--no-password", "--progress"].map(str::to_owned));
        args.extend(mappings);
        if purpose == (CopyPurpose::Member { follows: true }) {
            args.extend(["--create-slot".to_owned(), format!("--slot={account}{CLONE_SLOT_SUFFIX}")]);
        }
        let env = vec![("PGPASSFILE".to_owned(), secret.display().to_string())];
        let mut secrets =
            vec![FileContent { path: secret, text: settings::pgpass_line(account, &self.config.replication_password) }];
        secrets.extend(self.donor_ca(donor));
        run_tool(host, "run pg_basebackup", Tool::PgBasebackup, args, env, secrets, COPY_TIMEOUT).await.map(drop)
    }

    /// The connection string for tools that read from a donor. It raises the donor's TCP timeout, because a tool may stall on its
    /// disk.
    pub(super) fn donor_conninfo(&self, donor: &Donor, account: &str) -> String {
        format!(
            "host='{}' port={} user={account} {} gssencmode=disable connect_timeout=5 keepalives=1 \
             keepalives_idle=5 keepalives_interval=2 keepalives_count=3 tcp_user_timeout=10000 \
             options='-c idle_session_timeout=0 -c tcp_user_timeout=60s'",
            donor.host.replace('\\', "\\\\").replace('\'', "\\'"),
            donor.port,
            tls::conninfo_options(&self.config, self.major(), Some(donor.member), &self.config.run_dir.join(DONOR_CA)),
        )
    }

    /// The CA file with which `pg_basebackup` and `pg_rewind` verify the donor.
    pub(super) fn donor_ca(&self, donor: &Donor) -> Option<FileContent> {
        let text = self.config.wire.anchors(donor.member)?;
        Some(FileContent { path: self.config.run_dir.join(DONOR_CA), text })
    }

    async fn read_control_file(&self, host: &dyn Host) -> Result<String, EngineError> {
        let args = vec!["-D".to_owned(), self.config.data_dir.display().to_string()];
        run_tool_for_output(host, "run pg_controldata", Tool::PgControldata, args).await
    }

    /// A standby stores its primary's limits in the control file before it pauses for them. SQL does not show those.
    pub(super) async fn is_below_primary(&self, host: &dyn Host, call: Call) -> Result<bool, EngineError> {
        let control = self.read_control_file(host).await?;
        let is_lower = |line: &str| {
            let (label, required) = line.split_once(" setting:")?;
            let name = label.replace("xact", "transaction");
            let required: u64 =
                required.trim().parse().ok().filter(|_| settings::STANDBY_MINIMUM_PARAMETERS.contains(&&*name))?;
            Some(format!(" OR current_setting('{name}')::bigint < {required}"))
        };
        let sql = format!("SELECT (false{})::text AS is_lower", control.lines().filter_map(is_lower).collect::<String>());
        Ok(self.status.lock(call).await?.row(&sql).await?.flag("is_lower"))
    }

    pub(super) async fn read_shutdown_position(&self, host: &dyn Host) -> Result<Option<Position>, EngineError> {
        let Some((timeline, checkpoint)) = shutdown_checkpoint(&self.read_control_file(host).await?) else { return Ok(None) };
        // The history file cannot be read while the server is stopped, so use the cached history.
        let ancestors = match timeline {
            1 => Vec::new(),
            _ => match self.state().ancestors_of(timeline) {
                Some(ancestors) => ancestors,
                None => return Ok(None),
            },
        };
        // Return the LSN one byte into the shutdown checkpoint record. A replica reaches that LSN only by replaying the whole
        // record. The record's exact end is not computed, because it depends on the server version and on page boundaries.
        Ok(checkpoint.0.checked_add(1).map(|lsn| Position::Postgres(WalPosition { timeline, lsn: Lsn(lsn), ancestors })))
    }

    fn new_dir(&self) -> PathBuf {
        let mut path = self.config.data_dir.clone().into_os_string();
        path.push(".new");
        path.into()
    }
}

pub(super) async fn call_supervisor(host: &dyn Host, message: Rpc, deadline: Duration) -> Result<RpcReply, EngineError> {
    host.call_supervisor(message, deadline).await
}

/// Bytes that are free on the data directory's volume.
async fn free_space(host: &dyn Host, action: &'static str) -> Result<u64, EngineError> {
    match call_supervisor(host, Rpc::Run(Job::Inspect), Duration::from_secs(60)).await? {
        RpcReply::Inspected { free_bytes, .. } => Ok(free_bytes),
        other => Err(EngineError::new(action, Fault::Tool, format!("the supervisor answered {other:?}"))),
    }
}

/// Stops a server that was started for one operation, such as a bootstrap or a rewind. The server gets time to flush all its
/// buffers, because that operation would have to start over after a kill.
pub(super) async fn stop_cleanly(host: &dyn Host, action: &'static str) -> Result<(), EngineError> {
    let kill_after_ms = u64::try_from(bootstrap::STOP_TIMEOUT.as_millis()).unwrap_or(u64::MAX);
    match call_supervisor(
        host,
        Rpc::Stop { how: StopMode::Fast, kill_after_ms },
        bootstrap::STOP_TIMEOUT + Duration::from_secs(30),
    )
    .await?
    {
        RpcReply::Stopped(Some(exit)) if exit.code == Some(0) => Ok(()),
        other => Err(EngineError::new(action, Fault::Server, format!("the server did not stop cleanly: {other:?}"))),
    }
}

/// Runs a tool as a supervisor job, and returns the tail of its output.
pub(super) async fn run_tool(
    host: &dyn Host,
    action: &'static str,
    tool: Tool,
    args: Vec<String>,
    env: Vec<(String, String)>,
    secrets: Vec<FileContent>,
    timeout: Duration,
) -> Result<String, EngineError> {
    let timeout_ms = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
    let job = Job::Tool { tool, args, env, secrets, stdout: None, stdin: None, timeout_ms };
    run_job(host, action, job, timeout + Duration::from_secs(10)).await
}

pub(super) async fn run_job(host: &dyn Host, action: &'static str, job: Job, deadline: Duration) -> Result<String, EngineError> {
    match call_supervisor(host, Rpc::Run(job), deadline).await? {
        RpcReply::JobDone { code: 0, tail } => Ok(tail),
        RpcReply::JobDone { code, tail } => {
            let is_disk_full = tail.contains("No space left on device");
            let fault = if is_disk_full { Fault::DiskFull } else { Fault::Tool };
            let status = match code {
                -1 => format!("it was killed, or took longer than {} min", deadline.as_secs().div_ceil(60)),
                code => format!("exit code {code}"),
            };
            // Cut off the failed statement, which `pg_restore` prints in full after its error.
            let error = tail.split_once("Command was: ").map_or(&*tail, |(error, _)| error);
            // Keep enough lines to include the server's `ERROR:` line, which precedes its hint and context.
            let lines =
                error.lines().rev().take(12).position(|line| line.contains("ERROR:")).map_or(4, |after| (after + 1).max(4));
            Err(EngineError::new(action, fault, format!("{status}: {}", last_lines(error, lines))))
        }
        other => Err(EngineError::new(action, Fault::Tool, format!("the supervisor answered {other:?}"))),
    }
}

pub(super) async fn run_tool_for_output(
    host: &dyn Host,
    action: &'static str,
    tool: Tool,
    args: Vec<String>,
) -> Result<String, EngineError> {
    let env = vec![("LC_ALL".to_owned(), "C".to_owned())];
    let job = Job::Tool { tool, args, env, secrets: Vec::new(), stdout: None, stdin: None, timeout_ms: 5_000 };
    run_job(host, action, job, Duration::from_secs(6)).await
}

pub(super) async fn connect_when_up<'t>(host: &dyn Host, target: &'t Target) -> Result<SessionGuard<'t>, EngineError> {
    let call = Call::new("reach the server that was just started", FIRST_START_TIMEOUT);
    loop {
        match target.connect(call).await {
            Err(error) if error.fault == Fault::Unreachable => {
                // The supervisor refuses this request if the server has exited, and then waiting is pointless.
                if call_supervisor(host, Rpc::Listen, SUPERVISOR_TIMEOUT).await.is_err_and(|error| error.fault == Fault::Tool) {
                    return Err(call.error(Fault::Server, format!("it exited: {}", exit_reason(host).await)));
                }
                call.pause(Duration::from_millis(50), &error.detail).await?;
            }
            result => return result,
        }
    }
}

/// The log line that explains the server's last exit.
async fn exit_reason(host: &dyn Host) -> String {
    let hello = call_supervisor(host, Rpc::hello(), SUPERVISOR_TIMEOUT).await;
    let Ok(RpcReply::Hello(Hello { last_exit: Some(exit), .. })) = hello else { return "see the server log".to_owned() };
    let reason = exit.tail.lines().find(|line| line.contains("could not bind") || line.contains("FATAL: "));
    reason.map_or_else(|| last_lines(&exit.tail, 1), str::to_owned)
}

/// A replica that was just cloned may begin a base backup a moment before the primary enables its role again.
async fn donor_sizes_once_admitted(donor: &Target) -> Result<(u64, u64), EngineError> {
    let deadline = Instant::now() + ADMISSION_TIMEOUT;
    loop {
        match donor_sizes(donor).await {
            Err(error) if error.fault == Fault::Refused && Instant::now() < deadline => sleep(ADMISSION_POLL).await,
            sizes => return sizes,
        }
    }
}

/// The donor's size in bytes: the total, and the part on the data volume, which excludes external tablespaces.
async fn donor_sizes(donor: &Target) -> Result<(u64, u64), EngineError> {
    let sql = "SELECT sum(pg_database_size(oid))::bigint::text AS bytes, (SELECT coalesce(sum(pg_tablespace_size(oid)), 0) \
               FROM pg_tablespace WHERE pg_tablespace_location(oid) LIKE '/%')::bigint::text AS elsewhere FROM pg_database";
    let target = donor.clone().with_setting("statement_timeout", &SIZE_TIMEOUT.as_millis().to_string());
    let mut session = target.connect(Call::new("reclone", DONOR_TIMEOUT)).await.map_err(explain_lockout)?;
    session.set_call(Call::new("read the database size", SIZE_TIMEOUT));
    let row = session.row(sql).await?;
    let size = |column| row.parse::<u64>(column).unwrap_or(0);
    Ok((size("bytes"), size("bytes").saturating_sub(size("elsewhere"))))
}

/// The timeline and LSN of the shutdown checkpoint, or `None` if the server did not stop cleanly as a primary.
fn shutdown_checkpoint(controldata: &str) -> Option<(u32, Lsn)> {
    let value = |name: &str| control_value(controldata, name);
    if value("Database cluster state")? != "shut down" {
        return None;
    }
    let timeline = value("Latest checkpoint's TimeLineID")?.parse().ok()?;
    Some((timeline, value("Latest checkpoint location")?.parse().ok()?))
}

fn control_value(controldata: &str, name: &str) -> Option<String> {
    controldata.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')).map(|value| value.trim().to_owned())
}

/// Whether the data are those of a primary that was stopped, or died.
pub(super) fn was_primary(controldata: &str) -> bool {
    control_value(controldata, "Database cluster state")
        .is_some_and(|state| matches!(&*state, "shut down" | "shutting down" | "in production"))
}

/// Maps a `NOLOGIN` error to a temporary refusal. The primary disables the role of a member that it removes from the synchronous
/// replicas, and enables the role again when that member may clone.
pub(super) fn explain_lockout(error: EngineError) -> EngineError {
    match error.detail.contains("is not permitted to log in") {
        true => EngineError::new(error.doing, Fault::Refused, "the primary does not admit this member yet"),
        false => error,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_cleanly_stopped_primary_has_a_final_position() {
        let text = "Database cluster state:               shut down\nLatest checkpoint location:           0/5000028\n\
                    Latest checkpoint's REDO location:    0/5000028\nLatest checkpoint's TimeLineID:       3\n";
        assert_eq!(shutdown_checkpoint(text), Some((3, Lsn(0x0500_0028))));
        assert_eq!(shutdown_checkpoint(&text.replace("shut down", "in production")), None);
        assert_eq!(shutdown_checkpoint(&text.replace("shut down", "shut down in recovery")), None);
    }
}
