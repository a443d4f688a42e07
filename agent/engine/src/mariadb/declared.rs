//! Declared users and databases on MariaDB.

use async_trait::async_trait;
use regent_core::EngineKind;
use regent_core::declared::{Declaration, Outcomes};
use tokio::time::Instant;

use super::Mariadb;
use super::accounts::BYPASS_PRIVILEGES;
use crate::EngineError;
use crate::declared::{DeclaredObjects, Reconciler};
use crate::mysql_family::declared::{FamilyCatalog, PrimaryWriter};
use crate::mysql_family::session::{Call, PersistentConnection, Session, SqlError};

#[async_trait]
impl DeclaredObjects for Mariadb {
    async fn apply(&self, declaration: &Declaration, now: u64, deadline: Instant) -> Result<Outcomes, EngineError> {
        let connection = PersistentConnection::new(self.client_target.clone());
        let catalog = FamilyCatalog { kind: EngineKind::Mariadb, connection, writer: self, bypass_privileges: BYPASS_PRIVILEGES };
        Ok(Reconciler::open(self, &catalog, now, deadline).await?.run(declaration).await)
    }
}

#[async_trait]
impl PrimaryWriter for Mariadb {
    async fn write(&self, session: &mut Session, call: &Call, sql: &str) -> Result<(), SqlError> {
        let _guard = self.lock_primary(session, call).await.map_err(|error| SqlError { number: 0, error })?;
        session.run(call, sql).await
    }
}
