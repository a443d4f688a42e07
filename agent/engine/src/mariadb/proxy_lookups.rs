//! Reads password verifiers for `regent proxy`.

use std::time::Duration;

use async_trait::async_trait;
use regent_proxyapi::{Method, UserVariables, Verifier};
use serde_json::Value;

use super::Mariadb;
use crate::EngineError;
use crate::mysql_family::session::{Call, literal};
use crate::traits::ProxyLookups;

#[async_trait]
impl ProxyLookups for Mariadb {
    async fn verifiers(&self, user: &str, _method: Method, deadline: Duration) -> Result<Vec<Verifier>, EngineError> {
        let call = Call::new("look up an account", deadline);
        // A comparison of text would ignore trailing spaces.
        let sql = format!("SELECT Priv FROM mysql.global_priv WHERE CAST(User AS BINARY) = {}", literal(user));
        let rows = self.lookups.lock(&call).await?.rows(&call, &sql).await?;
        Ok(rows.iter().flat_map(|row| native_verifiers(&serde_json::from_str(row.first()).unwrap_or_default())).collect())
    }

    async fn user_variables(&self, _deadline: Duration) -> Result<Option<UserVariables>, EngineError> {
        Ok(None)
    }
}

/// An account lists its further methods in `auth_or`, such as the old password during a rotation.
fn native_verifiers(account: &Value) -> Vec<Verifier> {
    std::iter::once(account)
        .chain(account["auth_or"].as_array().into_iter().flatten())
        .filter(|method| matches!(method["plugin"].as_str(), None | Some("" | "mysql_native_password")))
        .filter_map(|method| Verifier::parse(method["authentication_string"].as_str()?))
        .collect()
}
