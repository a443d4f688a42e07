//! Runs the DDL of a partial restore on the primary, and records what a failed or cancelled restore must remove.

use std::sync::Arc;

use tokio::sync::{Mutex, OwnedMutexGuard};

use super::ACTION;
use super::plan::Plan;
use crate::error::{EngineError, Fault};
use crate::mysql_family::copy::{Sink, query_first_column, statement_call};
use crate::mysql_family::session::{Target, identifier};
use crate::partial_restore::already_exists;

/// "Can't create database; database exists".
const DB_EXISTS: u16 = 1007;

/// What a restore has created outside the staging database.
#[derive(Default)]
pub(super) struct CreatedObjects {
    pub(super) database: Option<String>,
    pub(super) tables: Vec<String>,
}

#[derive(Default)]
pub(super) struct CleanupList(Arc<Mutex<CreatedObjects>>);

impl CleanupList {
    /// Empties the list, after any running statement has ended.
    pub(super) async fn take(&self) -> CreatedObjects {
        std::mem::take(&mut *self.0.lock().await)
    }

    /// Creates the target database if needed, and makes it the sink's default database.
    pub(super) async fn use_target_database(&self, login: &Target, sink: &mut Sink<'_>, plan: &Plan) -> Result<(), EngineError> {
        let name = plan.target_database.clone();
        // A single table may go into an existing database. Look for that database instead of trying to create it, because even a
        // failing CREATE DATABASE waits for every transaction in that database.
        let is_shared =
            plan.part.table.is_some() && query_first_column(&mut sink.session, "SHOW DATABASES").await?.contains(&name);
        if !is_shared && self.0.lock().await.database.is_none() {
            let sql = format!("CREATE DATABASE {}{}", identifier(&name), plan.database_options);
            let exists = already_exists(ACTION, &format!("a database {name}"));
            let mut session = Sink::connect(login, None).await?.session;
            let create = async move {
                let result = session.run(&statement_call(), &sql).await;
                result.map_err(|failed| if failed.number == DB_EXISTS { exists } else { failed.error })
            };
            self.run_to_completion(create, |created| created.database = Some(name)).await?;
        }
        sink.use_database(&plan.target_database).await
    }

    /// Runs `sql` in a new session, and then `record` if it succeeded.
    pub(super) async fn run_ddl(
        &self,
        login: &Target,
        sql: String,
        record: impl FnOnce(&mut CreatedObjects) + Send + 'static,
    ) -> Result<(), EngineError> {
        let mut session = Sink::connect(login, None).await?.session;
        self.run_to_completion(async move { Ok(session.run(&statement_call(), &sql).await?) }, record).await
    }

    /// Runs `statement`, and then `record` if it succeeded, even if this future is dropped. The server completes DDL after its
    /// client is gone, and the cleanup must know what was created.
    async fn run_to_completion(
        &self,
        statement: impl Future<Output = Result<(), EngineError>> + Send + 'static,
        record: impl FnOnce(&mut CreatedObjects) + Send + 'static,
    ) -> Result<(), EngineError> {
        self.without_cancellation(|mut created| async move { statement.await.map(|()| record(&mut created)) }).await
    }

    /// Runs `work` to its end even if the caller is cancelled. The cleanup waits for it.
    pub(super) async fn without_cancellation<T: Send + 'static, F: Future<Output = Result<T, EngineError>> + Send + 'static>(
        &self,
        work: impl FnOnce(OwnedMutexGuard<CreatedObjects>) -> F,
    ) -> Result<T, EngineError> {
        let task = tokio::spawn(work(Arc::clone(&self.0).lock_owned().await));
        task.await.map_err(|error| EngineError::new(ACTION, Fault::Server, error.to_string()))?
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn table_created_after_cancellation_is_still_recorded_for_cleanup() {
        let list = CleanupList::default();
        let ((send, sent), (reply, replied)) = (oneshot::channel(), oneshot::channel());
        let statement = async move {
            send.send(()).unwrap();
            replied.await.unwrap()
        };
        tokio::select! {
            _ = list.run_to_completion(statement, |created| created.tables.push("ids".to_owned())) => panic!("ended early"),
            _ = sent => {}
        }
        reply.send(Ok(())).unwrap();
        assert_eq!(list.take().await.tables, ["ids"]);
    }
}
