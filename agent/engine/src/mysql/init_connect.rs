//! Checks `init_connect`, which the server runs for each new session.
//!
//! The server ends a session in which it fails, and also runs it for replicas, which have only one privilege. Such a value in
//! Regent's configuration is ignored. This module detects one that was set or persisted on the server itself.

use regent_core::server_settings::{only_sets, plain_name};

use super::{Mysql, xa};
use crate::config::Config;
use crate::error::EngineError;
use crate::mysql_family::session::{Call, literal};

/// The user's own, by the settings, where replicas can run it.
pub(super) fn wanted(config: &Config) -> &str {
    let given = config.server_settings.iter().rfind(|(name, _)| plain_name(name).trim_start_matches("loose_") == "init_connect");
    given.map(|(_, value)| value.as_str()).filter(|sql| only_sets(sql)).unwrap_or_default()
}

impl Mysql {
    /// Takes back what would keep replicas out.
    pub(super) async fn greet_replicas(&self, call: &Call) -> Result<(), EngineError> {
        let mut session = self.control(call).await?;
        let row = session.row(call, "SELECT @@GLOBAL.init_connect AS greeting").await?.unwrap_or_default();
        let greeting = row.text("greeting");
        if xa::keeps_clients_out(greeting) || only_sets(greeting) {
            return Ok(());
        }
        tracing::warn!(
            "Ignoring this server's init_connect: it also runs for replicas and locks them out. It may only set session \
             variables (SET …)"
        );
        Ok(session.run(call, &format!("SET GLOBAL init_connect = {}", literal(wanted(&self.config)))).await?)
    }
}
