//! A server's address and connection mode: verified TLS, unverified TLS or plaintext.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::future::BoxFuture;
use regent_core::{EngineKind, MemberId};
use sqlx::ConnectOptions;
use sqlx::mysql::{MySqlConnectOptions, MySqlConnection, MySqlSslMode};
use tokio::time::Instant;

use super::{CONNECT_TIMEOUT, Call, Session, SqlError};
use crate::config::{Config, Secret};
use crate::error::Fault;
use crate::mysql_family::session_setup::{NO_BINLOG, SESSION_SETUP};
use crate::replication_tls::{Tunnel, UNVERIFIED_SERVER_MESSAGE};

/// A server's address and login.
#[derive(Clone)]
pub(crate) struct Target {
    options: MySqlConnectOptions,
    password: Secret,
    /// Runs at the start of each session.
    setup_sql: String,
    /// Set if the server has no usable certificate. Connections then skip TLS, and encrypt the password with the server's RSA
    /// public key.
    uses_plaintext: Arc<AtomicBool>,
    /// Verifies the certificate of another member's server.
    tunnel: Option<Tunnel>,
    /// Refuses to connect without `tunnel`.
    must_verify: bool,
}

impl Target {
    /// Connects with TLS, without verifying the certificate. Falls back to plaintext if there is none, or it is X.509 version 1.
    pub(crate) fn new(host: &str, port: u16, user: &str, password: &Secret) -> Self {
        let options = MySqlConnectOptions::new()
            .username(user)
            .host(host)
            .port(port)
            .ssl_mode(MySqlSslMode::Required)
            .statement_cache_capacity(0)
            // Skips sqlx's own SET round trip. `setup_sql` sets what is needed.
            .pipes_as_concat(false)
            .no_engine_substitution(false)
            .timezone(None)
            .set_names(false)
            // Statements carry passwords.
            .disable_statement_logging();
        Self {
            options,
            password: password.clone(),
            setup_sql: SESSION_SETUP.to_owned(),
            uses_plaintext: Arc::default(),
            tunnel: None,
            must_verify: false,
        }
    }

    /// Another member's server, as `user` with the replication password. Its certificate is verified if possible.
    pub(crate) fn to_member(config: &Config, member: MemberId, (host, port): (&str, u16), user: &str) -> Self {
        let tunnel = config.wire.tunnel(EngineKind::Mysql, member, host, port);
        Self { tunnel, ..Self::new(host, port, user, &config.replication_password) }
    }

    /// The same server for another account, with only the default session setup.
    pub(crate) fn for_user(&self, user: &str, password: &Secret) -> Self {
        Self {
            options: self.options.clone().username(user),
            password: password.clone(),
            setup_sql: SESSION_SETUP.to_owned(),
            ..self.clone()
        }
    }

    pub(crate) fn password(&self) -> &Secret {
        &self.password
    }

    /// Connects through a verifying tunnel, if there is one.
    pub(crate) fn with_tunnel(self, tunnel: Option<Tunnel>) -> Self {
        Self { tunnel, ..self }
    }

    /// With `must_verify`, nothing is sent to a server whose certificate cannot be verified.
    pub(crate) fn only_verified(self, must_verify: bool) -> Self {
        Self { must_verify, ..self }
    }

    /// Disables binary logging in its sessions. The account needs the privilege for that.
    pub(crate) fn unlogged(self) -> Self {
        self.with_setup(NO_BINLOG)
    }

    /// With one more statement after connecting.
    pub(crate) fn with_setup(mut self, statement: &str) -> Self {
        self.setup_sql.push_str("; ");
        self.setup_sql.push_str(statement);
        self
    }

    /// Without TLS: for a server that has no certificate and an account that needs none (`mysql_native_password`).
    pub(crate) fn without_tls(mut self) -> Self {
        self.options = self.options.ssl_mode(MySqlSslMode::Disabled);
        self
    }

    pub(crate) fn with_socket(mut self, socket: &std::path::Path) -> Self {
        self.options = self.options.socket(socket).database("mysql");
        self
    }

    /// Skips the session setup. Preflight checks need this to see where each variable was set: after a `SET`, the server reports
    /// this session as the variable's origin.
    pub(crate) fn without_setup(mut self) -> Self {
        "DO 0".clone_into(&mut self.setup_sql);
        self
    }

    pub(crate) async fn connect(&self, call: &Call) -> Result<Session, SqlError> {
        let call = &call.within(CONNECT_TIMEOUT);
        let connection = match tokio::time::timeout_at(call.deadline, self.open(call)).await {
            Err(_) => return Err(call.timed_out("the connection timed out")),
            Ok(opened) => opened?,
        };
        let mut session = Session { connection: Some(connection), busy: false, last_used: Instant::now() };
        session.run(call, &self.setup_sql).await?;
        Ok(session)
    }

    /// Connects through `tunnel`, with no fallback to an unverified connection.
    async fn open_verified(
        &self,
        tunnel: &Tunnel,
        options: MySqlConnectOptions,
        call: &Call,
    ) -> Result<MySqlConnection, SqlError> {
        let unreachable = |detail: String| SqlError { number: 0, error: call.error(Fault::Unreachable, detail) };
        let bridge = tunnel.open().await.map_err(|error| unreachable(error.to_string()))?;
        let options = options.host("127.0.0.1").port(bridge.port).ssl_mode(MySqlSslMode::Required);
        options.connect().await.map_err(|error| match bridge.cause_of(&error) {
            Some(failure) => unreachable(failure),
            None => SqlError::from_sqlx(call, &error),
        })
    }

    /// Boxed, because the future of almost every engine call would otherwise contain this large one.
    fn open<'a>(&'a self, call: &'a Call) -> BoxFuture<'a, Result<MySqlConnection, SqlError>> {
        let open = move |password: String| async move { self.open_with(&password, call).await };
        Box::pin(self.password.try_all(open, |refused: &SqlError| refused.error.fault == Fault::Denied))
    }

    async fn open_with(&self, password: &str, call: &Call) -> Result<MySqlConnection, SqlError> {
        // For an account without a password, the password must be omitted rather than empty.
        let options = self.options.clone();
        let options = if password.is_empty() { options } else { options.password(password) };
        let socket = options.get_socket().map(regent_sys::fs::pin).transpose();
        let socket = socket.map_err(|error| SqlError::from_sqlx(call, &error.into()))?;
        let options = socket.iter().fold(options, MySqlConnectOptions::socket);
        if let Some(tunnel) = &self.tunnel {
            return self.open_verified(tunnel, options, call).await;
        }
        if self.must_verify {
            return Err(SqlError { number: 0, error: call.error(Fault::Refused, UNVERIFIED_SERVER_MESSAGE) });
        }
        if matches!(options.get_ssl_mode(), MySqlSslMode::Disabled) {
            return options.connect().await.map_err(|error| SqlError::from_sqlx(call, &error));
        }
        let plain = self.uses_plaintext.load(Ordering::Relaxed);
        let mode = |plain| if plain { MySqlSslMode::Disabled } else { MySqlSslMode::Required };
        let first = match options.clone().ssl_mode(mode(plain)).connect().await {
            Ok(connection) => return Ok(connection),
            Err(error) if plain || is_tls_error(&error) => error,
            Err(error) => return Err(SqlError::from_sqlx(call, &error)),
        };
        match options.clone().ssl_mode(mode(!plain)).connect().await {
            Ok(connection) => {
                tracing::info!(tls = plain, error = %first, "Connecting to the server with another TLS mode");
                self.uses_plaintext.store(!plain, Ordering::Relaxed);
                Ok(connection)
            }
            // Neither mode works, so an operator must act.
            Err(second) if is_tls_error(&first) || is_tls_error(&second) => {
                let (tls, without) = if plain { (second, first) } else { (first, second) };
                let detail = format!(
                    "cannot connect with TLS ({tls}) or without ({}): give the server an X.509 version 3 certificate and \
                     a key that it can read (ssl_cert, ssl_key)",
                    SqlError::from_sqlx(call, &without).error.detail
                );
                Err(SqlError { number: 0, error: call.error(Fault::Denied, detail) })
            }
            Err(_) => Err(SqlError::from_sqlx(call, &first)),
        }
    }
}

/// Whether the server responded, but TLS could not be established. Network errors have other kinds.
fn is_tls_error(error: &sqlx::Error) -> bool {
    match error {
        sqlx::Error::Tls(_) => true,
        sqlx::Error::Io(io) => io.kind() == io::ErrorKind::InvalidData,
        _ => false,
    }
}
