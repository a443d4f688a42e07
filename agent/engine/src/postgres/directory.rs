//! Creates, clones and inspects the data directory while its server is stopped.

use std::path::PathBuf;
use std::time::Duration;

use regent_core::position::{Lsn, WalPosition};
use regent_core::{MemberId, Position};
use regent_supervisor::protocol::{Ask, Done, FileContent, Hello, Job, StopMode, Tool};

use super::copy_slot::{COPY_SLOT, drop_slots, why_it_ended};
use super::copy_watch::{Reads, watch};
use super::session::{Call, Lease, Target, identifier, literal};
use super::{Postgres, settings, tablespaces, tls};
use crate::bootstrap;
use crate::config::{Application, replication_account};
use crate::error::{EngineError, Fault, last_lines};
use crate::host::Host;
use crate::types::Donor;

/// Longest `initdb`: on a volume that is slow at first it takes minutes, and to begin anew would not help.
const INITDB_LIMIT: Duration = Duration::from_secs(12 * 3600);

/// Longest wait for the server to answer after its first start.
const FIRST_START: Duration = Duration::from_secs(3600);

/// The supervisor answers within this.
const ANSWER: Duration = Duration::from_secs(3);

/// For tools that are watched: they are given up when they come no further.
pub(super) const WATCHED: Duration = Duration::from_secs(30 * 24 * 3600);

/// A donor is reached within this, and answers small questions.
const DONOR: Duration = Duration::from_secs(10);
/// One with many files looks at each of them to say how large it is. The next time it knows them.
const SIZES: Duration = Duration::from_secs(300);

/// In the run directory while a tool reads from a donor.
const DONOR_CA: &str = "donor-ca.pem";

/// Room for the WAL that is streamed beside a copy, bytes.
const WAL_ROOM: u64 = 64 << 20;

/// Whom a copy is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CopyPurpose {
    /// This member. One that `follows` streams from the donor afterwards, which keeps the WAL for it.
    Member { follows: bool },
    /// A private server beside it.
    Private,
}

// === impl Postgres ===

/// Who makes what is in the application's database.
fn owner_of(application: &Application) -> &str {
    application.owner.as_ref().map_or(&application.user, |owner| &owner.user)
}

/// Whatever the owner makes, now or later, others may read, and the application may write.
fn shared_with_others(application: &Application) -> String {
    let owner = identifier(owner_of(application));
    let writes = application.owner.iter().map(|_| (&application.user, "SELECT, INSERT, UPDATE, DELETE", "SELECT, USAGE, UPDATE"));
    let reads = application.reader.iter().map(|reader| (&reader.user, "SELECT", "SELECT"));
    let grant = |(role, tables, sequences): (&String, &str, &str)| {
        let (role, by) = (identifier(role), format!("ALTER DEFAULT PRIVILEGES FOR ROLE {owner} GRANT"));
        format!("{by} {tables} ON TABLES TO {role}; {by} {sequences} ON SEQUENCES TO {role}; {by} USAGE ON SCHEMAS TO {role};")
    };
    writes.chain(reads).map(grant).collect()
}

impl Postgres {
    pub(super) async fn initialise_now(&self, host: &dyn Host, members: &[MemberId]) -> Result<(), EngineError> {
        self.look_at_programs(host, true).await?;
        bootstrap::begin(host).await?;
        self.initdb(host).await?;
        ask(host, Ask::Start(settings::first_primary(&self.config, self.major())), Duration::from_secs(30)).await?;
        let created = self.fill(host, members).await;
        let stopped = stop_cleanly(host, "initialise").await;
        created?;
        stopped?;
        bootstrap::end(host).await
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
        // Of an option that is there twice the last one counts.
        args.extend(self.config.initdb_args.iter().cloned());
        let secrets = vec![FileContent { path: secret, text: format!("{}\n", self.config.admin_password.reveal()) }];
        run_tool(host, "run initdb", Tool::Initdb, args, Vec::new(), secrets, INITDB_LIMIT).await.map(drop)
    }

    /// Accounts, and what the user's scripts make.
    async fn fill(&self, host: &dyn Host, members: &[MemberId]) -> Result<(), EngineError> {
        self.create_accounts(host, members).await?;
        if let Err(error) = self.forget_guesses(host).await {
            tracing::warn!(%error, "postgresql.conf keeps initdb's small max_wal_size: set it in server_settings");
        }
        let found = bootstrap::find(host, &self.config).await?;
        if found.folder.is_none() {
            return Ok(());
        }
        // In the images the application's account is the superuser.
        self.make_superuser(host, true).await?;
        bootstrap::run_scripts(host, &found, self.scripts()).await?;
        self.make_superuser(host, false).await
    }

    async fn forget_guesses(&self, host: &dyn Host) -> Result<(), EngineError> {
        let row =
            connect_when_up(host, self.control.target()).await?.row("SELECT pg_read_file('postgresql.conf') AS text").await?;
        ask(host, Ask::Write { files: vec![settings::without_guesses(row.text("text"))] }, bootstrap::SYNCED).await.map(drop)
    }

    async fn make_superuser(&self, host: &dyn Host, yes: bool) -> Result<(), EngineError> {
        let Some(application) = &self.config.application else { return Ok(()) };
        let target = self.control.target().clone();
        let mut session = connect_when_up(host, &target).await?;
        let right = if yes { "SUPERUSER" } else { "NOSUPERUSER" };
        session.run(&format!("ALTER ROLE {} {right}", identifier(owner_of(application)))).await
    }

    /// For the scripts of the first start: sessions of `regent`, who alone is let in, in the role of the application's account.
    fn scripts(&self) -> bootstrap::Scripts {
        let secret = self.config.run_dir.join("init-scripts.pgpass");
        let application = self.config.application.as_ref();
        let database = self.config.first_database().unwrap_or("postgres");
        let mut env = vec![
            ("PGHOST", self.config.run_dir.display().to_string()),
            ("PGPORT", self.config.port.to_string()),
            ("PGUSER", "regent".to_owned()),
            ("PGDATABASE", database.to_owned()),
            ("PGPASSFILE", secret.display().to_string()),
            // By these the scripts of the images know where and who they are.
            ("POSTGRES_USER", "regent".to_owned()),
            ("POSTGRES_DB", database.to_owned()),
        ];
        // What they make belongs to whoever people know.
        let people = self.config.root_password.as_ref().map(|_| "postgres");
        if let Some(role) = application.map(owner_of).or(people) {
            let role = role.replace('\\', "\\\\").replace(' ', "\\ ");
            env.push(("PGOPTIONS", format!("-c role={role}")));
        }
        bootstrap::Scripts {
            engine: "postgres",
            start: None,
            env: env.into_iter().map(|(name, value)| (name.to_owned(), value)).collect(),
            secrets: vec![FileContent { path: secret, text: settings::pass_line("regent", &self.config.admin_password) }],
        }
    }

    async fn create_accounts(&self, host: &dyn Host, members: &[MemberId]) -> Result<(), EngineError> {
        let target = self.control.target().clone().with("statement_timeout", "60000");
        let mut session = connect_when_up(host, &target).await?;
        if let Some(application) = &self.config.application {
            for role in [&application.owner, &application.reader].into_iter().flatten() {
                // Without a password nobody gets in.
                let password = role.password.iter().map(|password| format!(" PASSWORD {}", literal(password.reveal())));
                session.run(&format!("CREATE ROLE {} LOGIN{}", identifier(&role.user), password.collect::<String>())).await?;
            }
            let (user, database) = (identifier(&application.user), identifier(&application.database));
            let owner = identifier(owner_of(application));
            let exists = format!("SELECT 1 FROM pg_roles WHERE rolname = {}", literal(&application.user));
            let verb = if session.rows(&exists).await?.is_empty() { "CREATE" } else { "ALTER" };
            session.run(&format!("{verb} ROLE {user} LOGIN PASSWORD {}", literal(application.password.reveal()))).await?;
            let exists = format!("SELECT 1 FROM pg_database WHERE datname = {}", literal(&application.database));
            if session.rows(&exists).await?.is_empty() {
                session.run(&format!("CREATE DATABASE {database} OWNER {owner}")).await?;
            } else {
                session.run(&format!("ALTER DATABASE {database} OWNER TO {owner}")).await?;
            }
            let shared = shared_with_others(application);
            if !shared.is_empty() {
                let inside = target.clone().in_database(&application.database);
                inside.connect(session.call()).await?.run(&shared).await?;
            }
        }
        let mut all = format!("BEGIN; {}", self.own_roles(members));
        if let Some(password) = &self.config.root_password {
            all += &format!("CREATE ROLE postgres SUPERUSER LOGIN PASSWORD {};", literal(password.reveal()));
        }
        session.run(&(all + "COMMIT")).await?;
        let Some(database) = self.config.database.as_deref().filter(|_| self.config.application.is_none()) else { return Ok(()) };
        let owner = if self.config.root_password.is_some() { "postgres" } else { "regent" };
        session.run(&format!("CREATE DATABASE {} OWNER {owner}", identifier(database))).await
    }

    pub(super) async fn reclone_now(&self, host: &dyn Host, donor: &Donor) -> Result<(), EngineError> {
        // A slot that nobody sees to would hold the log of people's own server for ever.
        self.copy_now(host, donor, CopyPurpose::Member { follows: donor.keeps_log }).await
    }

    pub(super) async fn copy_now(&self, host: &dyn Host, donor: &Donor, whom: CopyPurpose) -> Result<(), EngineError> {
        let doing = "reclone";
        if self.major() == 0 {
            // A newcomer has started no server yet, and its tools are to insist on how the password is proven.
            self.look_at_programs(host, false).await?;
        }
        let before = free(host, doing).await?;
        // An older copy, or one that was interrupted, goes first and makes room.
        ask(host, Ask::Run(Job::PrepareNew), Duration::from_secs(600)).await?;
        let free = free(host, doing).await?.max(before);
        let account = replication_account(self.config.member);
        let primary = Target::to_member(&self.config, Some(donor.member), &donor.host, donor.port);
        let (all, bytes) = match (whom, donor.bytes) {
            // Its tablespaces come into its data directory.
            (CopyPurpose::Private, _) => sizes_of(&primary).await.map(|(all, _)| (all, all))?,
            (_, Some(bytes)) => (bytes, bytes),
            (_, None) => sizes_of(&primary).await?,
        };
        let mut session = primary.connect(Call::new(doing, DONOR)).await.map_err(locked_out)?;
        // Left by a copy that was interrupted.
        drop_slots(&mut session, &format!("slot_name = '{account}{COPY_SLOT}'")).await;
        if free < bytes + bytes / 20 + WAL_ROOM {
            let detail = format!("the copy needs about {} MiB, {} MiB are free", (bytes + WAL_ROOM) >> 20, free >> 20);
            return Err(EngineError::new(doing, Fault::DiskFull, detail));
        }
        let dirs = tablespaces::places(&mut session, &self.config.data_dir).await?;
        drop(session);
        let mappings = match whom {
            CopyPurpose::Private => tablespaces::into_copy(&dirs, &self.new_dir()),
            CopyPurpose::Member { .. } => tablespaces::expect(host, &primary, dirs).await?,
        };
        let copy = self.basebackup(host, donor, &account, (whom, mappings));
        if let Err(error) = watch(host, &primary, Reads::Copy(all), copy).await {
            return Err(why_it_ended(&primary, &account, error).await);
        }
        host.progress(1.0, "copied");
        Ok(())
    }

    async fn basebackup(
        &self,
        host: &dyn Host,
        donor: &Donor,
        account: &str,
        (whom, mappings): (CopyPurpose, Vec<String>),
    ) -> Result<(), EngineError> {
        let secret = self.config.run_dir.join("basebackup.pgpass");
        let conninfo = self.donor_conninfo(donor, account);
        let mut args = vec!["-D".to_owned(), self.new_dir().display().to_string(), format!("--dbname={conninfo}")];
        args.extend(["--wal-method=stream", "--checkpoint=fast", "--no-password", "--progress"].map(str::to_owned));
        args.extend(mappings);
        if whom == (CopyPurpose::Member { follows: true }) {
            args.extend(["--create-slot".to_owned(), format!("--slot={account}{COPY_SLOT}")]);
        }
        let env = vec![("PGPASSFILE".to_owned(), secret.display().to_string())];
        let mut secrets =
            vec![FileContent { path: secret, text: settings::pass_line(account, &self.config.replication_password) }];
        secrets.extend(self.donor_anchors(donor));
        run_tool(host, "run pg_basebackup", Tool::PgBasebackup, args, env, secrets, WATCHED).await.map(drop)
    }

    /// For the tools that read from another server. It gives them longer than clients to take what it sends: their disk may stall.
    pub(super) fn donor_conninfo(&self, donor: &Donor, account: &str) -> String {
        format!(
            "host='{}' port={} user={account} {} gssencmode=disable connect_timeout=5 keepalives=1 \
             keepalives_idle=5 keepalives_interval=2 keepalives_count=3 tcp_user_timeout=10000 \
             options='-c idle_session_timeout=0 -c tcp_user_timeout=60s'",
            donor.host.replace('\\', "\\\\").replace('\'', "\\'"),
            donor.port,
            tls::words(&self.config, self.major(), Some(donor.member), &self.config.run_dir.join(DONOR_CA)),
        )
    }

    /// By which those tools verify it.
    pub(super) fn donor_anchors(&self, donor: &Donor) -> Option<FileContent> {
        let text = self.config.wire.anchors(donor.member)?;
        Some(FileContent { path: self.config.run_dir.join(DONOR_CA), text })
    }

    pub(super) async fn stopped_position_now(&self, host: &dyn Host) -> Result<Option<Position>, EngineError> {
        let args = vec!["-D".to_owned(), self.config.data_dir.display().to_string()];
        let text = run_tool_for_output(host, "run pg_controldata", Tool::PgControldata, args).await?;
        let Some((timeline, checkpoint)) = clean_end(&text) else { return Ok(None) };
        // The history file cannot be read without the server; it was while the server ran.
        let ancestors = match timeline {
            1 => Vec::new(),
            _ => match self.memory().ancestors_of(timeline) {
                Some(ancestors) => ancestors,
                None => return Ok(None),
            },
        };
        // One byte into the shutdown checkpoint: who has the whole record, and only that, lies beyond it. Its exact end
        // depends on the server's version and on page borders.
        Ok(Some(Position::Postgres(WalPosition { timeline, lsn: Lsn(checkpoint.0 + 1), ancestors })))
    }

    fn new_dir(&self) -> PathBuf {
        let mut path = self.config.data_dir.clone().into_os_string();
        path.push(".new");
        path.into()
    }
}

pub(super) async fn ask(host: &dyn Host, what: Ask, deadline: Duration) -> Result<Done, EngineError> {
    host.ask(what, deadline).await
}

/// Bytes that are free on the data directory's volume.
async fn free(host: &dyn Host, doing: &'static str) -> Result<u64, EngineError> {
    match ask(host, Ask::Run(Job::Inspect), Duration::from_secs(60)).await? {
        Done::Inspected { free_bytes, .. } => Ok(free_bytes),
        other => Err(EngineError::new(doing, Fault::Tool, format!("the supervisor answered {other:?}"))),
    }
}

/// Ends a server that was started for a moment. It writes all that is in its memory first, and a kill would have all begin anew.
pub(super) async fn stop_cleanly(host: &dyn Host, doing: &'static str) -> Result<(), EngineError> {
    let kill_after_ms = u64::try_from(bootstrap::STOP.as_millis()).unwrap_or(u64::MAX);
    match ask(host, Ask::Stop { how: StopMode::Fast, kill_after_ms }, bootstrap::STOP + Duration::from_secs(30)).await? {
        Done::Stopped(Some(exit)) if exit.code == Some(0) => Ok(()),
        other => Err(EngineError::new(doing, Fault::Server, format!("the server did not stop cleanly: {other:?}"))),
    }
}

/// Returns what the tool said last.
pub(super) async fn run_tool(
    host: &dyn Host,
    doing: &'static str,
    tool: Tool,
    args: Vec<String>,
    env: Vec<(String, String)>,
    secrets: Vec<FileContent>,
    limit: Duration,
) -> Result<String, EngineError> {
    let timeout_ms = u64::try_from(limit.as_millis()).unwrap_or(u64::MAX);
    let job = Job::Tool { tool, args, env, secrets, stdout: None, stdin: None, timeout_ms };
    run_job(host, doing, job, limit + Duration::from_secs(10)).await
}

pub(super) async fn run_job(host: &dyn Host, doing: &'static str, job: Job, deadline: Duration) -> Result<String, EngineError> {
    match ask(host, Ask::Run(job), deadline).await? {
        Done::JobDone { code: 0, tail } => Ok(tail),
        Done::JobDone { code, tail } => {
            let full = tail.contains("No space left on device");
            let fault = if full { Fault::DiskFull } else { Fault::Tool };
            let how = match code {
                -1 => format!("it was killed, or took longer than {} min", deadline.as_secs().div_ceil(60)),
                code => format!("exit code {code}"),
            };
            // `pg_restore` prints the whole failed statement after its error.
            let error = tail.split_once("Command was: ").map_or(&*tail, |(error, _)| error);
            // The server's error precedes its hint and context.
            let lines =
                error.lines().rev().take(12).position(|line| line.contains("ERROR:")).map_or(4, |after| (after + 1).max(4));
            Err(EngineError::new(doing, fault, format!("{how}: {}", last_lines(error, lines))))
        }
        other => Err(EngineError::new(doing, Fault::Tool, format!("the supervisor answered {other:?}"))),
    }
}

pub(super) async fn run_tool_for_output(
    host: &dyn Host,
    doing: &'static str,
    tool: Tool,
    args: Vec<String>,
) -> Result<String, EngineError> {
    let env = vec![("LC_ALL".to_owned(), "C".to_owned())];
    let job = Job::Tool { tool, args, env, secrets: Vec::new(), stdout: None, stdin: None, timeout_ms: 5_000 };
    run_job(host, doing, job, Duration::from_secs(6)).await
}

pub(super) async fn connect_when_up<'t>(host: &dyn Host, target: &'t Target) -> Result<Lease<'t>, EngineError> {
    let call = Call::new("reach the server that was just started", FIRST_START);
    loop {
        match target.connect(call).await {
            Err(error) if error.fault == Fault::Unreachable => {
                // Refused when it has ended: there is nothing to wait for.
                if ask(host, Ask::Listen, ANSWER).await.is_err_and(|error| error.fault == Fault::Tool) {
                    return Err(call.error(Fault::Server, format!("it exited: {}", last_words(host).await)));
                }
                call.pause(Duration::from_millis(50), &error.detail).await?;
            }
            result => return result,
        }
    }
}

/// Why the last server ended, in its own words.
async fn last_words(host: &dyn Host) -> String {
    let hello = ask(host, Ask::hello(), ANSWER).await;
    let Ok(Done::Hello(Hello { last_exit: Some(exit), .. })) = hello else { return "see the server log".to_owned() };
    let why = exit.tail.lines().find(|line| line.contains("could not bind") || line.contains("FATAL: "));
    why.map_or_else(|| last_lines(&exit.tail, 1), str::to_owned)
}

/// All that comes, and what of it takes room beside the data directory: tablespaces elsewhere do not. Bytes.
async fn sizes_of(donor: &Target) -> Result<(u64, u64), EngineError> {
    let sql = "SELECT sum(pg_database_size(oid))::bigint::text AS bytes, (SELECT coalesce(sum(pg_tablespace_size(oid)), 0) \
               FROM pg_tablespace WHERE pg_tablespace_location(oid) LIKE '/%')::bigint::text AS elsewhere FROM pg_database";
    let patient = donor.clone().with("statement_timeout", &SIZES.as_millis().to_string());
    let mut session = patient.connect(Call::new("reclone", DONOR)).await.map_err(locked_out)?;
    session.go_on(Call::new("read the database size", SIZES));
    let row = session.row(sql).await?;
    let size = |column| row.parse::<u64>(column).unwrap_or(0);
    Ok((size("bytes"), size("bytes").saturating_sub(size("elsewhere"))))
}

/// Timeline and place of the shutdown checkpoint; `None` when the server did not stop cleanly as a primary.
fn clean_end(controldata: &str) -> Option<(u32, Lsn)> {
    let value = |name: &str| value(controldata, name);
    if value("Database cluster state")? != "shut down" {
        return None;
    }
    let timeline = value("Latest checkpoint's TimeLineID")?.parse().ok()?;
    Some((timeline, value("Latest checkpoint location")?.parse().ok()?))
}

fn value(controldata: &str, name: &str) -> Option<String> {
    controldata.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')).map(|value| value.trim().to_owned())
}

/// Whether the data are those of a primary that was stopped, or died.
pub(super) fn was_primary(controldata: &str) -> bool {
    value(controldata, "Database cluster state")
        .is_some_and(|state| matches!(&*state, "shut down" | "shutting down" | "in production"))
}

/// A member that left the sync set is locked out until its copy may begin: that passes, and no password is wrong.
pub(super) fn locked_out(error: EngineError) -> EngineError {
    match error.detail.contains("is not permitted to log in") {
        true => EngineError::new(error.doing, Fault::Refused, "the primary does not admit this member yet"),
        false => error,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_primary_that_was_stopped_cleanly_has_a_final_position() {
        let text = "Database cluster state:               shut down\nLatest checkpoint location:           0/5000028\n\
                    Latest checkpoint's REDO location:    0/5000028\nLatest checkpoint's TimeLineID:       3\n";
        assert_eq!(clean_end(text), Some((3, Lsn(0x0500_0028))));
        assert_eq!(clean_end(&text.replace("shut down", "in production")), None);
        assert_eq!(clean_end(&text.replace("shut down", "shut down in recovery")), None);
    }
}
