//! Connection parameters: address, role and session settings.

use std::path::PathBuf;

use regent_core::{EngineKind, MemberId};
use regent_supervisor::protocol::FileContent;
use sqlx::ConnectOptions as _;
use sqlx::postgres::{PgConnectOptions, PgConnection, PgSslMode};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpStream, UnixStream};
use tokio::time::timeout_at;

use super::fault::from_sqlx;
use super::{Call, TOOL_OPTIONS, defaults};
use crate::config::{Config, Secret, replication_account};
use crate::error::{EngineError, Fault};
use crate::postgres::settings::pass_line;
use crate::replication_tls::{POSTGRES_REQUEST, Tunnel, UNVERIFIED};

/// The environment and the password file of a client program.
pub(crate) type ToolLogin = (Vec<(String, String)>, FileContent);

/// Where to connect, and as whom.
#[derive(Clone)]
pub(crate) struct Target {
    host: String,
    port: u16,
    /// The server's socket, used instead of the port wherever it can be seen from here.
    socket: Option<PathBuf>,
    user: String,
    password: Secret,
    settings: Vec<(&'static str, String)>,
    database: String,
    /// To another member's server.
    way: Option<Tunnel>,
    /// By no other.
    only_so: bool,
    /// By TLS where the server speaks it: it may let members in by nothing else.
    prefers_tls: bool,
}

// === impl Target ===

impl Target {
    /// A server on `host:port`; each session gets the settings that keep our own statements bounded and unlogged.
    pub(crate) fn new(host: &str, port: u16, user: &str, password: &Secret) -> Self {
        let settings = vec![
            ("role", "none".to_owned()),
            ("standard_conforming_strings", "on".to_owned()),
            ("statement_timeout", "30000".to_owned()),
            ("lock_timeout", "2000".to_owned()),
            ("idle_in_transaction_session_timeout", "5000".to_owned()),
            ("idle_session_timeout", "0".to_owned()),
            // What people set for all roles: a standby refuses whatever is serializable.
            ("default_transaction_isolation", "read committed".to_owned()),
            ("default_transaction_read_only", "off".to_owned()),
            ("search_path", "pg_catalog".to_owned()),
            // A refused statement is an answer, and no end.
            ("exit_on_error", "off".to_owned()),
            // Compiled code, or workers for every little question, would cost a failover its time.
            ("jit", "off".to_owned()),
            ("max_parallel_workers_per_gather", "0".to_owned()),
            ("password_encryption", "scram-sha-256".to_owned()),
            // The list of WAL segments has room.
            ("work_mem", "4MB".to_owned()),
            // A library that is missing keeps everybody out.
            ("local_preload_libraries", String::new()),
        ];
        Self {
            host: host.to_owned(),
            port,
            socket: None,
            user: user.to_owned(),
            password: password.clone(),
            settings,
            database: "postgres".to_owned(),
            way: None,
            only_so: false,
            prefers_tls: false,
        }
    }

    /// Another member's server, as a replica of this member: verified, where that can be; else it must know the password itself. Outside
    /// of the cluster the rules are people's.
    pub(crate) fn to_member(config: &Config, member: Option<MemberId>, host: &str, port: u16) -> Self {
        let way = member.and_then(|member| {
            let verified = config.wire.way(EngineKind::Postgres, member, host, port);
            verified.or_else(|| (!member.is_outside()).then(|| Tunnel::wary(host, port)))
        });
        let prefers_tls = way.is_none();
        Self { way, prefers_tls, ..Self::new(host, port, &replication_account(config.member), &config.replication_password) }
    }

    /// While it cannot be verified nobody is sent anything.
    pub(crate) fn only_verified(self, only_so: bool) -> Self {
        Self { only_so, ..self }
    }

    /// As somebody else.
    pub(crate) fn for_user(mut self, user: &str, password: &Secret) -> Self {
        user.clone_into(&mut self.user);
        self.password = password.clone();
        self
    }

    /// The same local server and database, for a role that is no superuser. The settings are those of [`Self::new`].
    pub(crate) fn unprivileged(&self, user: &str, password: &Secret) -> Self {
        Self { socket: self.socket.clone(), ..Self::new(&self.host, self.port, user, password).in_database(&self.database) }
    }

    pub(crate) fn password(&self) -> &Secret {
        &self.password
    }

    /// The same login for a client program. `options` come from [`super::Lease::default_options`].
    pub(crate) fn for_tool(&self, pass_file: PathBuf, options: &str) -> ToolLogin {
        let kept = self.settings.iter().filter(|(name, _)| matches!(*name, "idle_session_timeout" | "session_replication_role"));
        let kept: String = kept.map(|(name, value)| format!(" -c {name}={value}")).collect();
        let env = [
            ("PGHOST", self.host.clone()),
            ("PGPORT", self.port.to_string()),
            ("PGUSER", self.user.clone()),
            ("PGDATABASE", self.database.clone()),
            ("PGPASSFILE", pass_file.display().to_string()),
            ("PGOPTIONS", format!("{options}{TOOL_OPTIONS}{kept}")),
        ];
        let env = env.map(|(name, value)| (name.to_owned(), value)).into();
        (env, FileContent { path: pass_file, text: pass_line(&self.user, &self.password) })
    }

    /// Over this unix socket when it exists.
    pub(crate) fn with_socket(mut self, socket: PathBuf) -> Self {
        self.socket = Some(socket);
        self
    }

    /// In another database.
    pub(crate) fn in_database(mut self, name: &str) -> Self {
        name.clone_into(&mut self.database);
        self
    }

    /// With another value of a setting.
    pub(crate) fn with(self, name: &'static str, value: &str) -> Self {
        let mut other = self.without(name);
        other.settings.push((name, value.to_owned()));
        other
    }

    /// With the server's own value of a setting.
    pub(crate) fn without(mut self, name: &str) -> Self {
        self.settings.retain(|(known, _)| *known != name);
        self
    }

    /// Settings that only a superuser may have: our statements never wait for a replica and never reach the server's log.
    pub(crate) fn for_superuser(self) -> Self {
        self.with("synchronous_commit", "local")
            .with("log_statement", "none")
            .with("log_min_duration_statement", "-1")
            .with("log_min_error_statement", "panic")
            // Errors are told apart by their words, too.
            .with("lc_messages", "C")
            .with("session_preload_libraries", "")
            .with("temp_file_limit", "-1")
    }

    /// By TCP only, as a client connects.
    pub(crate) fn by_tcp(mut self) -> Self {
        self.socket = None;
        self
    }

    fn options(&self, password: &str) -> PgConnectOptions {
        let options = PgConnectOptions::new_without_pgpass()
            .host(&self.host)
            .port(self.port)
            .username(&self.user)
            .password(password)
            .database(&self.database)
            .application_name("regent")
            .ssl_mode(PgSslMode::Disable)
            .options(self.settings.iter().map(|(name, value)| (*name, value.as_str())))
            .disable_statement_logging();
        match self.visible_socket() {
            Some(socket) => options.socket(socket),
            None => options,
        }
    }

    /// The directory of the socket, if the server's socket can be seen from here.
    fn visible_socket(&self) -> Option<PathBuf> {
        let directory = self.socket.as_ref()?;
        directory.join(format!(".s.PGSQL.{}", self.port)).exists().then(|| directory.clone())
    }

    pub(super) async fn open(&self, call: &Call) -> Result<PgConnection, EngineError> {
        let open = |password: String| async move {
            match self.open_by(&password, call).await {
                // The timeout ended the session before it could be lifted. So this server knows the parameter.
                Err(error) if error.sqlstate() == Some("25P04") => {
                    self.clone().with("transaction_timeout", "0").open_by(&password, call).await
                }
                opened => opened,
            }
        };
        self.password.try_all(open, |refused: &EngineError| refused.fault == Fault::Denied).await
    }

    async fn open_by(&self, password: &str, call: &Call) -> Result<PgConnection, EngineError> {
        let bridge = match &self.way {
            Some(way) => Some(way.open().await.map_err(|error| call.error(Fault::Unreachable, error.to_string()))?),
            None if self.only_so => return Err(call.error(Fault::Refused, UNVERIFIED)),
            None => None,
        };
        let options = self.options(password);
        let options = match &bridge {
            Some(bridge) => options.host("127.0.0.1").port(bridge.port),
            None => options,
        };
        let connect = async {
            if self.prefers_tls
                && let Ok(connection) = regent_login::connect(&options.clone().ssl_mode(PgSslMode::Prefer)).await
            {
                return Ok(connection);
            }
            regent_login::connect(&options).await
        };
        match timeout_at(call.until, connect).await {
            Err(_) => Err(call.error(Fault::Timeout, "the connection timed out")),
            Ok(Err(error)) => match bridge.and_then(|bridge| bridge.failure()) {
                Some(failure) => Err(call.error(Fault::Unreachable, failure)),
                None => Err(from_sqlx(call, &error)),
            },
            Ok(Ok(mut connection)) => {
                // A server that does not know the name would refuse the connection.
                let no_timeout =
                    if connection.server_version_num() >= Some(170_000) { "SET transaction_timeout = 0;" } else { "" };
                let setup =
                    sqlx::raw_sql(sqlx::AssertSqlSafe(format!("{no_timeout}{}", defaults::RESET))).execute(&mut connection);
                match timeout_at(call.until, setup).await {
                    Err(_) => Err(call.error(Fault::Timeout, "no answer in time")),
                    Ok(Err(error)) => Err(from_sqlx(call, &error)),
                    Ok(Ok(_)) => Ok(connection),
                }
            }
        }
    }

    /// Returns when a new process of the server asks for the password, which it does not get: it ends without a word in its log. Whatever
    /// else it says is heard by a login.
    pub(crate) async fn knock(&self, call: Call) -> Result<(), EngineError> {
        let asked = async { is_asked_for_password(TcpStream::connect((self.host.as_str(), self.port)).await?, self).await };
        match timeout_at(call.until, asked).await {
            Ok(Ok(true)) => Ok(()),
            Ok(_) => self.connect(call).await.map(drop),
            Err(_) => Err(call.error(Fault::Timeout, "the server answers no new connection")),
        }
    }

    /// Returns when the postmaster has acted on every signal that it was sent before this call: it forks nobody for a new
    /// connection before that, and the child answers a request for TLS without any authentication.
    pub(crate) async fn barrier(&self, call: &Call) -> Result<(), EngineError> {
        let answer = async {
            match self.visible_socket() {
                Some(socket) => ask_for_tls(UnixStream::connect(socket.join(format!(".s.PGSQL.{}", self.port))).await?).await,
                None => ask_for_tls(TcpStream::connect((self.host.as_str(), self.port)).await?).await,
            }
        };
        match timeout_at(call.until, answer).await {
            Err(_) => Err(call.error(Fault::Timeout, "the postmaster accepts no connection")),
            Ok(Err(error)) => Err(call.error(Fault::Unreachable, error.to_string())),
            Ok(Ok(())) => Ok(()),
        }
    }
}

async fn is_asked_for_password(mut stream: TcpStream, target: &Target) -> std::io::Result<bool> {
    let startup = format!("\0\x03\0\0user\0{}\0database\0{}\0\0", target.user, target.database);
    let length = u32::try_from(startup.len() + 4).map_err(std::io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes(), startup.as_bytes()].concat()).await?;
    // All of it: what stays unread makes the end a reset, which is logged.
    let mut answer = [0; 256];
    Ok(stream.read(&mut answer).await? > 0 && answer[0] == b'R')
}

async fn ask_for_tls(mut stream: impl AsyncRead + AsyncWrite + Unpin) -> std::io::Result<()> {
    stream.write_all(&POSTGRES_REQUEST).await?;
    let mut answer = [0];
    stream.read_exact(&mut answer).await.map(|_| ())
}
