//! Connection parameters: address, role and session settings.

use std::path::PathBuf;

use futures_util::future::BoxFuture;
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
use crate::postgres::settings::pgpass_line;
use crate::replication_tls::{POSTGRES_SSL_REQUEST, Tunnel, UNVERIFIED_SERVER_MESSAGE};

/// The environment and the password file of a client program.
pub(crate) type ToolLogin = (Vec<(String, String)>, FileContent);

/// Where to connect, and as whom.
#[derive(Clone)]
pub(crate) struct Target {
    host: String,
    port: u16,
    /// The server's socket directory, preferred to TCP if the socket is visible to this process.
    socket: Option<PathBuf>,
    user: String,
    password: Secret,
    settings: Vec<(&'static str, String)>,
    database: String,
    /// The tunnel to another member's server.
    tunnel: Option<Tunnel>,
    /// Refuse to connect without the tunnel.
    must_verify: bool,
    /// Use TLS if the server supports it, since it may admit members only over TLS.
    prefers_tls: bool,
}

impl Target {
    /// A server on `host:port`; each session gets timeouts, and overrides for user settings that could break Regent's SQL.
    pub(crate) fn new(host: &str, port: u16, user: &str, password: &Secret) -> Self {
        let settings = vec![
            ("role", "none".to_owned()),
            ("standard_conforming_strings", "on".to_owned()),
            ("statement_timeout", "30000".to_owned()),
            ("lock_timeout", "2000".to_owned()),
            ("idle_in_transaction_session_timeout", "5000".to_owned()),
            ("idle_session_timeout", "0".to_owned()),
            // Overrides what users set for all roles: a standby rejects serializable transactions.
            ("default_transaction_isolation", "read committed".to_owned()),
            ("default_transaction_read_only", "off".to_owned()),
            ("search_path", "pg_catalog".to_owned()),
            // A failed statement must not end the session.
            ("exit_on_error", "off".to_owned()),
            // JIT compilation or parallel workers for small queries would slow down a failover.
            ("jit", "off".to_owned()),
            ("max_parallel_workers_per_gather", "0".to_owned()),
            ("password_encryption", "scram-sha-256".to_owned()),
            // Enough memory for the queries that list WAL segments.
            ("work_mem", "4MB".to_owned()),
            // A missing library would prevent every login.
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
            tunnel: None,
            must_verify: false,
            prefers_tls: false,
        }
    }

    /// Another member's server, with this member's replication account. Its certificate is verified if possible. Otherwise the
    /// server must prove through SCRAM that it knows the password, unless it is external and the user controls its
    /// authentication.
    pub(crate) fn to_member(config: &Config, member: Option<MemberId>, host: &str, port: u16) -> Self {
        let tunnel = member.and_then(|member| {
            let verified = config.wire.tunnel(EngineKind::Postgres, member, host, port);
            verified.or_else(|| (!member.is_source()).then(|| Tunnel::scram_only(host, port)))
        });
        let prefers_tls = tunnel.is_none();
        Self { tunnel, prefers_tls, ..Self::new(host, port, &replication_account(config.member), &config.replication_password) }
    }

    /// With `must_verify`, nothing is sent to a server that cannot be verified.
    pub(crate) fn only_verified(self, must_verify: bool) -> Self {
        Self { must_verify, ..self }
    }

    pub(crate) fn for_user(mut self, user: &str, password: &Secret) -> Self {
        user.clone_into(&mut self.user);
        self.password = password.clone();
        self
    }

    /// The same local server and database, for a non-superuser role. The settings are those of [`Self::new`].
    pub(crate) fn unprivileged(&self, user: &str, password: &Secret) -> Self {
        Self { socket: self.socket.clone(), ..Self::new(&self.host, self.port, user, password).in_database(&self.database) }
    }

    pub(crate) fn password(&self) -> &Secret {
        &self.password
    }

    /// This login as the environment and password file of a client program. `options` come from
    /// [`super::SessionGuard::default_options`].
    pub(crate) fn for_tool(&self, pass_file: PathBuf, options: &str) -> ToolLogin {
        let inherited =
            self.settings.iter().filter(|(name, _)| matches!(*name, "idle_session_timeout" | "session_replication_role"));
        let inherited: String = inherited.map(|(name, value)| format!(" -c {name}={value}")).collect();
        let env = [
            ("PGHOST", self.host.clone()),
            ("PGPORT", self.port.to_string()),
            ("PGUSER", self.user.clone()),
            ("PGDATABASE", self.database.clone()),
            ("PGPASSFILE", pass_file.display().to_string()),
            ("PGOPTIONS", format!("{options}{TOOL_OPTIONS}{inherited}")),
        ];
        let env = env.map(|(name, value)| (name.to_owned(), value)).into();
        (env, FileContent { path: pass_file, text: pgpass_line(&self.user, &self.password) })
    }

    /// Connects through the Unix socket in this directory if the socket exists, and over TCP otherwise.
    pub(crate) fn with_socket(mut self, socket: PathBuf) -> Self {
        self.socket = Some(socket);
        self
    }

    pub(crate) fn in_database(mut self, name: &str) -> Self {
        name.clone_into(&mut self.database);
        self
    }

    /// Sets a session parameter.
    pub(crate) fn with_setting(self, name: &'static str, value: &str) -> Self {
        let mut other = self.without_setting(name);
        other.settings.push((name, value.to_owned()));
        other
    }

    /// Leaves a parameter at the server's value.
    pub(crate) fn without_setting(mut self, name: &str) -> Self {
        self.settings.retain(|(key, _)| *key != name);
        self
    }

    /// Adds superuser-only parameters, so that statements never wait for a replica and are never logged.
    pub(crate) fn for_superuser(self) -> Self {
        self.with_setting("synchronous_commit", "local")
            .with_setting("log_statement", "none")
            .with_setting("log_min_duration_statement", "-1")
            .with_setting("log_min_duration_sample", "-1")
            .with_setting("log_transaction_sample_rate", "0")
            .with_setting("log_min_error_statement", "panic")
            // Keep messages in English, because errors are also classified by their text.
            .with_setting("lc_messages", "C")
            .with_setting("session_preload_libraries", "")
            .with_setting("temp_file_limit", "-1")
    }

    /// Uses only TCP, as a client does.
    pub(crate) fn tcp_only(mut self) -> Self {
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
        // The driver takes only the directory. A link that appears after this check gets no more than the start of a login.
        let socket = regent_sys::fs::pin(directory.join(format!(".s.PGSQL.{}", self.port))).ok()?;
        socket.as_ref().exists().then(|| directory.clone())
    }

    /// Boxed, because the future of almost every engine call would otherwise contain this large one.
    pub(super) fn open<'a>(&'a self, call: &'a Call) -> BoxFuture<'a, Result<PgConnection, EngineError>> {
        let open = move |password: String| async move {
            match self.open_with(&password, call).await {
                // `transaction_timeout` expired before the session could disable it. That proves that the server has this
                // parameter, so retry with it disabled in the startup options.
                Err(error) if error.sqlstate() == Some("25P04") => {
                    self.clone().with_setting("transaction_timeout", "0").open_with(&password, call).await
                }
                opened => opened,
            }
        };
        Box::pin(self.password.try_all(open, |refused: &EngineError| refused.fault == Fault::Denied))
    }

    async fn open_with(&self, password: &str, call: &Call) -> Result<PgConnection, EngineError> {
        let bridge = match &self.tunnel {
            Some(tunnel) => Some(tunnel.open().await.map_err(|error| call.error(Fault::Unreachable, error.to_string()))?),
            None if self.must_verify => return Err(call.error(Fault::Refused, UNVERIFIED_SERVER_MESSAGE)),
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
        match timeout_at(call.deadline, connect).await {
            Err(_) => Err(call.error(Fault::Timeout, "the connection timed out")),
            Ok(Err(error)) => match bridge.and_then(|bridge| bridge.cause_of(&error)) {
                Some(failure) => Err(call.error(Fault::Unreachable, failure)),
                None => Err(from_sqlx(call, &error)),
            },
            Ok(Ok(mut connection)) => {
                // Use `SET`, not a startup option, because a server without `transaction_timeout` would refuse the connection.
                let no_timeout =
                    if connection.server_version_num() >= Some(170_000) { "SET transaction_timeout = 0;" } else { "" };
                let setup = sqlx::raw_sql(sqlx::AssertSqlSafe(format!("{no_timeout}{}", defaults::RESET_SETTINGS_SQL)))
                    .execute(&mut connection);
                match timeout_at(call.deadline, setup).await {
                    Err(_) => Err(call.error(Fault::Timeout, "no answer in time")),
                    Ok(Err(error)) => Err(from_sqlx(call, &error)),
                    Ok(Ok(_)) => Ok(connection),
                }
            }
        }
    }

    /// Checks that a new backend asks for a password, then disconnects, which the server does not log. After any other reply, it
    /// tries a full login to get the error.
    pub(crate) async fn probe(&self, call: Call) -> Result<(), EngineError> {
        let challenge = async { is_asked_for_password(TcpStream::connect((self.host.as_str(), self.port)).await?, self).await };
        match timeout_at(call.deadline, challenge).await {
            Ok(Ok(true)) => Ok(()),
            Ok(_) => self.connect(call).await.map(drop),
            Err(_) => Err(call.error(Fault::Timeout, "the server answers no new connection")),
        }
    }

    /// Waits until the postmaster has handled all signals sent before this call, such as a reload. It does so by opening a
    /// connection: the postmaster forks a backend only after handling them, and the backend answers a TLS request without
    /// authentication.
    pub(crate) async fn wait_for_postmaster(&self, call: &Call) -> Result<(), EngineError> {
        let reply = async {
            match self.visible_socket() {
                Some(socket) => request_tls(UnixStream::connect(socket.join(format!(".s.PGSQL.{}", self.port))).await?).await,
                None => request_tls(TcpStream::connect((self.host.as_str(), self.port)).await?).await,
            }
        };
        match timeout_at(call.deadline, reply).await {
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
    // Read the whole reply. Closing with unread data causes a TCP reset, which the server logs.
    let mut reply = [0; 256];
    Ok(stream.read(&mut reply).await? > 0 && reply[0] == b'R')
}

async fn request_tls(mut stream: impl AsyncRead + AsyncWrite + Unpin) -> std::io::Result<()> {
    stream.write_all(&POSTGRES_SSL_REQUEST).await?;
    let mut reply = [0];
    stream.read_exact(&mut reply).await.map(|_| ())
}
