//! Checks `init_connect`, which the server runs for each new session.
//!
//! The server ends any session whose `init_connect` fails. Replicas run it too, with only the replication privilege, so it can
//! lock them out. Regent ignores such a value in its own configuration; this module replaces one set or persisted on the server.

use regent_core::server_settings::{canonical_name, only_sets_session};

use super::{Mysql, xa};
use crate::config::Config;
use crate::error::EngineError;
use crate::mysql_family::session::{Call, literal};

/// The user's configured `init_connect`, if replicas can run it. Otherwise empty.
pub(super) fn configured_value(config: &Config) -> &str {
    let setting =
        config.server_settings.iter().rfind(|(name, _)| canonical_name(name).trim_start_matches("loose_") == "init_connect");
    setting.map(|(_, value)| value.as_str()).filter(|sql| only_sets_session(sql)).unwrap_or_default()
}

impl Mysql {
    /// Replaces an `init_connect` that would lock replicas out.
    pub(super) async fn repair_init_connect(&self, call: &Call) -> Result<(), EngineError> {
        let mut session = self.control(call).await?;
        let row = session.row(call, "SELECT @@GLOBAL.init_connect AS greeting").await?.unwrap_or_default();
        let current = row.text("greeting");
        if xa::rejects_clients(current) || only_sets_session(current) {
            return Ok(());
        }
        tracing::warn!(
            "Ignoring this server's init_connect: it also runs for replicas and locks them out. It may only set session \
             variables (SET …)"
        );
        Ok(session
            .run(call, &format!("SET GLOBAL init_connect = {}", literal(configured_value(&self.admin.live.started()))))
            .await?)
    }
}
