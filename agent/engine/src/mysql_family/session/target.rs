//! A server's address and connection mode: verified TLS, unverified TLS or plaintext.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use regent_core::{EngineKind, MemberId};
use sqlx::ConnectOptions;
use sqlx::mysql::{MySqlConnectOptions, MySqlConnection, MySqlSslMode};
use tokio::time::Instant;

use super::{Call, HANDSHAKE, Session, SqlError};
use crate::config::{Config, Secret};
use crate::error::Fault;
use crate::mysql_family::setup::{SESSION, SILENT};
use crate::replication_tls::{Tunnel, UNVERIFIED};

/// Where to connect, and as whom.
#[derive(Clone)]
pub(crate) struct Target {
    options: MySqlConnectOptions,
    password: Secret,
    /// Said first in each session.
    setup: String,
    /// Set where the server shows no certificate that can be read: its key encrypts the password then.
    plain: Arc<AtomicBool>,
    /// To a server of another member's that is verified.
    way: Option<Tunnel>,
    /// By no other.
    only_so: bool,
}

// === impl Target ===

impl Target {
    /// A server on `host:port`, by TLS with whatever certificate it shows. Where that cannot be (a certificate of X.509 version 1, none
    /// at all), without.
    pub(crate) fn new(host: &str, port: u16, user: &str, password: &Secret) -> Self {
        let options = MySqlConnectOptions::new()
            .username(user)
            .host(host)
            .port(port)
            .ssl_mode(MySqlSslMode::Required)
            .statement_cache_capacity(0)
            // No SET round trip of sqlx's own; `my_setup` says what is needed.
            .pipes_as_concat(false)
            .no_engine_substitution(false)
            .timezone(None)
            .set_names(false)
            // Statements carry passwords.
            .disable_statement_logging();
        Self { options, password: password.clone(), setup: SESSION.to_owned(), plain: Arc::default(), way: None, only_so: false }
    }

    /// Another member's MySQL server, as `user` with the password of replication: verified, where that can be.
    pub(crate) fn to_member(config: &Config, member: MemberId, (host, port): (&str, u16), user: &str) -> Self {
        let way = config.wire.way(EngineKind::Mysql, member, host, port);
        Self { way, ..Self::new(host, port, user, &config.replication_password) }
    }

    /// The same server for another account, without this one's setup.
    pub(crate) fn for_user(&self, user: &str, password: &Secret) -> Self {
        Self {
            options: self.options.clone().username(user),
            password: password.clone(),
            setup: SESSION.to_owned(),
            ..self.clone()
        }
    }

    pub(crate) fn password(&self) -> &Secret {
        &self.password
    }

    /// By a way that verifies the server, where there is one.
    pub(crate) fn by(self, way: Option<Tunnel>) -> Self {
        Self { way, ..self }
    }

    /// While it cannot be verified nobody is sent anything.
    pub(crate) fn only_verified(self, only_so: bool) -> Self {
        Self { only_so, ..self }
    }

    /// What its sessions write is no history. For accounts that may say so.
    pub(crate) fn silent(self) -> Self {
        self.with_setup(SILENT)
    }

    /// With one more statement after connecting.
    pub(crate) fn with_setup(mut self, statement: &str) -> Self {
        self.setup.push_str("; ");
        self.setup.push_str(statement);
        self
    }

    /// Without TLS: for a server that has no certificate and an account that needs none (`mysql_native_password`).
    pub(crate) fn without_tls(mut self) -> Self {
        self.options = self.options.ssl_mode(MySqlSslMode::Disabled);
        self
    }

    /// By this unix socket.
    pub(crate) fn by_socket(mut self, socket: &std::path::Path) -> Self {
        self.options = self.options.socket(socket).database("mysql");
        self
    }

    /// Sessions that set nothing: a server tells of each setting who has set it last, and that would be the session.
    pub(crate) fn bare(mut self) -> Self {
        "DO 0".clone_into(&mut self.setup);
        self
    }

    /// Opens a connection.
    pub(crate) async fn connect(&self, call: &Call) -> Result<Session, SqlError> {
        let call = &call.within(HANDSHAKE);
        let connection = match tokio::time::timeout_at(call.until, self.open(call)).await {
            Err(_) => return Err(call.timed_out("the connection timed out")),
            Ok(opened) => opened?,
        };
        let mut session = Session { connection: Some(connection), busy: false, used: Instant::now() };
        session.run(call, &self.setup).await?;
        Ok(session)
    }

    /// There is no other way to try.
    async fn open_verified(&self, way: &Tunnel, options: MySqlConnectOptions, call: &Call) -> Result<MySqlConnection, SqlError> {
        let unreachable = |detail: String| SqlError { number: 0, error: call.error(Fault::Unreachable, detail) };
        let bridge = way.open().await.map_err(|error| unreachable(error.to_string()))?;
        let options = options.host("127.0.0.1").port(bridge.port).ssl_mode(MySqlSslMode::Required);
        options.connect().await.map_err(|error| match bridge.failure() {
            Some(failure) => unreachable(failure),
            None => SqlError::from_sqlx(call, &error),
        })
    }

    async fn open(&self, call: &Call) -> Result<MySqlConnection, SqlError> {
        let open = |password: String| async move { self.open_by(&password, call).await };
        self.password.try_all(open, |refused: &SqlError| refused.error.fault == Fault::Denied).await
    }

    async fn open_by(&self, password: &str, call: &Call) -> Result<MySqlConnection, SqlError> {
        // An account without a password takes none, not an empty one.
        let options = self.options.clone();
        let options = if password.is_empty() { options } else { options.password(password) };
        if let Some(way) = &self.way {
            return self.open_verified(way, options, call).await;
        }
        if self.only_so {
            return Err(SqlError { number: 0, error: call.error(Fault::Refused, UNVERIFIED) });
        }
        if matches!(options.get_ssl_mode(), MySqlSslMode::Disabled) {
            return options.connect().await.map_err(|error| SqlError::from_sqlx(call, &error));
        }
        let plain = self.plain.load(Ordering::Relaxed);
        let by = |plain| if plain { MySqlSslMode::Disabled } else { MySqlSslMode::Required };
        let first = match options.clone().ssl_mode(by(plain)).connect().await {
            Ok(connection) => return Ok(connection),
            Err(error) if plain || is_about_tls(&error) => error,
            Err(error) => return Err(SqlError::from_sqlx(call, &error)),
        };
        match options.clone().ssl_mode(by(!plain)).connect().await {
            Ok(connection) => {
                tracing::info!(tls = plain, error = %first, "Connecting to the server with another TLS mode");
                self.plain.store(!plain, Ordering::Relaxed);
                Ok(connection)
            }
            // With the other way being impossible, too, only people can help.
            Err(second) if is_about_tls(&first) || is_about_tls(&second) => {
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

/// Whether a server answered, and TLS was not to be had. (The connection's own errors are of other kinds.)
fn is_about_tls(error: &sqlx::Error) -> bool {
    match error {
        sqlx::Error::Tls(_) => true,
        sqlx::Error::Io(io) => io.kind() == io::ErrorKind::InvalidData,
        _ => false,
    }
}
