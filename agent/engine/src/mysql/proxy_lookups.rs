//! Reads password verifiers, stored programs and the names of user variables for `regent proxy`.

use std::time::Duration;

use async_trait::async_trait;
use regent_access::address_rules::Rule;
use regent_proxyapi::programs::Definition;
use regent_proxyapi::{Method, UserVariables, Verifier};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::Mysql;
use crate::client_rules::account_hosts;
use crate::mysql_family::session::{Call, literal};
use crate::mysql_family::stored_programs::{self, Catalog, TRIGGERS, VIEWS};
use crate::traits::ProxyLookups;
use crate::{EngineError, Fault};

const ROUTINES: Catalog =
    ["IF(routine_body = 'SQL', routine_type, 'EXTERNAL')", "routine_name", "routine_definition", "information_schema.routines"];

#[async_trait]
impl ProxyLookups for Mysql {
    async fn password_verifiers(&self, user: &str, method: Method, deadline: Duration) -> Result<Vec<Verifier>, EngineError> {
        let call = Call::new("look up an account", deadline);
        if method == Method::CachingSha2 {
            // SQL cannot read the server's cache of these verifiers, so compute them from the configured application password.
            let Some(account) = self.config.application.clone().filter(|account| account.user == user) else {
                return Ok(Vec::new());
            };
            let Ok(Ok(passwords)) = timeout(deadline, spawn_blocking(move || account.password.known())).await else {
                return Err(call.error(Fault::Timeout, "cannot read the password file in time"));
            };
            return Ok(passwords.iter().map(|password| Verifier::caching_sha2(password.as_bytes())).collect());
        }
        // Compare the name as bytes, because a text comparison ignores trailing spaces.
        let sql = format!(
            "SELECT authentication_string AS newest, user_attributes->>'$.additional_password' AS retained FROM mysql.user \
             WHERE plugin = 'mysql_native_password' AND CAST(user AS BINARY) = {}",
            literal(user)
        );
        let rows = self.lookups.lock(&call).await?.rows(&call, &sql).await?;
        Ok(rows.iter().flat_map(|row| [row.text("newest"), row.text("retained")]).filter_map(Verifier::parse).collect())
    }

    async fn stored_programs(&self, deadline: Duration) -> Result<Option<Vec<Definition>>, EngineError> {
        let call = Call::new("list stored programs", deadline);
        let rows = self.lookups.lock(&call).await?.rows(&call, &stored_programs::query(&[ROUTINES, TRIGGERS, VIEWS])).await?;
        stored_programs::parse(rows, &call).map(Some)
    }

    async fn account_rules(&self, deadline: Duration) -> Result<Vec<Rule>, EngineError> {
        account_hosts::read(&self.lookups, "mysql.user", "account_locked = 'Y'", deadline).await
    }

    async fn user_variables(&self, deadline: Duration) -> Result<Option<UserVariables>, EngineError> {
        let call = Call::new("list user variables", deadline);
        let sql = "SELECT t.processlist_id AS id, v.thread_id IS NOT NULL AS present, v.variable_name AS name \
            FROM performance_schema.threads t LEFT JOIN performance_schema.user_variables_by_thread v ON v.thread_id = t.thread_id \
            WHERE t.processlist_id IS NOT NULL";
        let rows = self.lookups.lock(&call).await?.rows(&call, sql).await?;
        let mut sessions = UserVariables::new();
        for row in rows {
            let Some(id) = row.number("id") else { continue };
            sessions.entry(id).or_default().extend(row.flag("present").then(|| row.text("name").to_owned()));
        }
        Ok(Some(sessions))
    }
}
