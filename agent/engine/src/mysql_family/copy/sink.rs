//! The session that a copy is written to.

use super::{COPY_SETUP, statement_call};
use crate::error::EngineError;
use crate::mysql_family::column::CURRENT_ROW_END;
use crate::mysql_family::session::{Session, Target, identifier};
use crate::partial_restore::Script;

/// The user variable that holds the `row_end` of a current row in a system-versioned table.
pub(super) const ROW_END_VAR: &str = "@regent_current";
/// Makes the session accept every value that a source table can hold, such as invalid dates.
pub(super) const LENIENT_SETUP: &str = "SET NAMES utf8mb4, time_zone = '+00:00', foreign_key_checks = 0, \
    sql_mode = 'NO_AUTO_VALUE_ON_ZERO,ALLOW_INVALID_DATES,NO_ENGINE_SUBSTITUTION'";
/// Makes the server interpret definitions as the source did.
const DDL_SETUP: &str = "SET explicit_defaults_for_timestamp = 1 \
    /*M!101100 , check_constraint_checks = 0, system_versioning_insert_history = 1 */ /*M!110200 , character_set_collations = '' */";
/// Relaxes DDL checks. This statement is not written to the dump file, because it needs a privilege that the user who loads the
/// file may lack. `parser_max_mem_size` makes a huge JSON expression fail before it exhausts the memory of a live server.
const PRIVILEGED_SETUP: &str = "SET innodb_strict_mode = 0 /*!80013 , sql_require_primary_key = 0, parser_max_mem_size = 268435456 */ \
    /*!80030 , sql_generate_invisible_primary_key = 0 */ /*!80400 , restrict_fk_on_non_standard_key = 0 */";

pub(crate) struct Sink<'a> {
    pub(crate) session: Session,
    /// The session's default database.
    pub(super) database: String,
    /// The dump file, if any. Every statement that [`Sink::run`] runs is also written to it.
    script: Option<Script<'a>>,
    /// Whether `USE` statements are written to the script.
    pub(crate) writes_use_statements: bool,
}

impl<'a> Sink<'a> {
    pub(crate) async fn connect(target: &Target, script: Option<Script<'a>>) -> Result<Self, EngineError> {
        let session = target.clone().with_setup(COPY_SETUP).with_setup(PRIVILEGED_SETUP).connect(&statement_call()).await?;
        let (mut sink, [before, since]) =
            (Self { session, database: String::new(), script, writes_use_statements: false }, CURRENT_ROW_END);
        sink.run(&format!(
            "{LENIENT_SETUP};\n{DDL_SETUP};\nSET {ROW_END_VAR} = {before} /*M!110500 , {ROW_END_VAR} = {since} */"
        ))
        .await?;
        Ok(sink)
    }

    pub(crate) async fn use_database(&mut self, database: &str) -> Result<(), EngineError> {
        database.clone_into(&mut self.database);
        let sql = format!("USE {}", identifier(database));
        if self.writes_use_statements { self.run(&sql).await } else { Ok(self.session.run(&statement_call(), &sql).await?) }
    }

    pub(crate) async fn run(&mut self, sql: &str) -> Result<(), EngineError> {
        self.session.run(&statement_call(), sql).await?;
        self.append_to_script(sql).await
    }

    /// Adds a statement to the script without running it.
    pub(crate) async fn append_to_script(&mut self, sql: &str) -> Result<(), EngineError> {
        let Some(script) = &mut self.script else { return Ok(()) };
        script.write(sql).await?;
        script.write(";\n").await
    }
}
