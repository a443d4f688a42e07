//! Reads password verifiers for `regent proxy`.

use std::time::Duration;

use async_trait::async_trait;
use regent_proxyapi::{Method, UserVariables, Verifier};

use super::Postgres;
use super::session::{Call, literal, retry_on_conflict};
use crate::EngineError;
use crate::traits::ProxyLookups;

#[async_trait]
impl ProxyLookups for Postgres {
    async fn password_verifiers(&self, user: &str, _method: Method, deadline: Duration) -> Result<Vec<Verifier>, EngineError> {
        let call = Call::new("look up an account", deadline);
        let sql = &format!("SELECT rolpassword FROM pg_authid WHERE rolcanlogin AND rolname = {}", literal(user));
        let rows = retry_on_conflict(|| async move { self.lookups.lock(call).await?.rows(sql).await }).await?;
        Ok(rows.iter().filter_map(|row| Verifier::parse(row.text("rolpassword"))).collect())
    }

    async fn user_variables(&self, _deadline: Duration) -> Result<Option<UserVariables>, EngineError> {
        Ok(None)
    }
}
