//! Declared users and databases on MySQL.

use async_trait::async_trait;
use regent_core::EngineKind;
use regent_core::declared::{Declaration, Outcomes};
use tokio::time::Instant;

use super::Mysql;
use super::accounts::BYPASS_PRIVILEGES;
use crate::EngineError;
use crate::declared::{DeclaredObjects, Reconciler};
use crate::mysql_family::declared::{FamilyCatalog, PrimaryWriter};
use crate::mysql_family::session::{Call, PersistentConnection, Session, SqlError};

#[async_trait]
impl DeclaredObjects for Mysql {
    async fn apply(&self, declaration: &Declaration, now: u64, deadline: Instant) -> Result<Outcomes, EngineError> {
        let connection = PersistentConnection::new(self.admin_port.clone());
        let catalog = FamilyCatalog { kind: EngineKind::Mysql, connection, writer: self, bypass_privileges: BYPASS_PRIVILEGES };
        Ok(Reconciler::open(self, &catalog, now, deadline).await?.run(declaration).await)
    }
}

#[async_trait]
impl PrimaryWriter for Mysql {
    async fn write(&self, session: &mut Session, call: &Call, sql: &str) -> Result<(), SqlError> {
        self.require_acks(call).await.map_err(|error| SqlError { number: 0, error })?;
        session.run(call, sql).await
    }
}
