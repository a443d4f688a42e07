//! Marks a restore whose tables are live while its triggers, views and grants may be missing.
//!
//! The marker is a table in the staging database, whose comment names the restore. It gets its name in the statement that renames
//! the restored tables, and it replicates with them, so a repetition of the command finds it on any primary.

use serde::{Deserialize, Serialize};

use super::plan::Plan;
use crate::error::EngineError;
use crate::mysql_family::copy::{query_first_column, statement_call};
use crate::mysql_family::session::{Session, literal};
use crate::partial_restore::{Part, STAGING};

const MARKER: &str = "regent_unfinished_restore";

#[derive(PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Unfinished {
    pub(super) database: String,
    pub(super) table: Option<String>,
    pub(super) into: String,
}

impl Unfinished {
    pub(super) fn of(part: &Part, into: &str) -> Self {
        Self { database: part.database.clone(), table: part.table.clone(), into: into.to_owned() }
    }

    pub(super) async fn find(session: &mut Session) -> Result<Option<Self>, EngineError> {
        let sql = format!(
            "SELECT TABLE_COMMENT FROM information_schema.TABLES WHERE TABLE_SCHEMA = '{STAGING}' AND TABLE_NAME = '{MARKER}'"
        );
        Ok(serde_json::from_str(&query_first_column(session, &sql).await?.concat()).ok())
    }

    pub(super) fn advice(&self) -> String {
        let only = self.table.as_ref().map_or_else(|| self.database.clone(), |table| format!("{}.{table}", self.database));
        format!(
            "the restore of {only} as {} was interrupted, and may lack triggers, views and grants: repeat that command first, or \
             give them up with DROP DATABASE {STAGING}",
            self.into
        )
    }
}

/// Returns the clause of `RENAME TABLE` that sets the marker.
pub(super) async fn prepare_marker(session: &mut Session, plan: &Plan) -> Result<String, EngineError> {
    let comment = literal(&serde_json::json!(Unfinished::of(&plan.part, &plan.target_database)).to_string());
    session
        .run(&statement_call(), &format!("CREATE TABLE {STAGING}.{MARKER}_new (id INT PRIMARY KEY) COMMENT {comment}"))
        .await?;
    Ok(format!("{STAGING}.{MARKER}_new TO {STAGING}.{MARKER}"))
}

pub(super) fn drop_marker_sql() -> String {
    format!("DROP TABLE IF EXISTS {STAGING}.{MARKER}")
}
