//! Partial restore: one database or table is copied from a temporary server into the primary, or into a file.
//!
//! The copy is loaded where no client sees it, compared with its source, and only then given its final name. If the primary is
//! demoted, the load fails like any other client's writes.

use std::fmt;
use std::path::Path;

use async_trait::async_trait;
use regent_core::EngineKind;
use tokio::io::{AsyncWrite, AsyncWriteExt as _};

use crate::config::Config;
use crate::error::{EngineError, Fault};
use crate::host::Host;

/// The named pipe that streams the SQL. Before a restore, the agent creates it in the temporary server's run directory, and in
/// [`Primary::loader_dir`] if it restores into the primary.
pub const FIFO: &str = "part.fifo";
/// The database that holds a copy until it has been checked against its source.
pub const STAGING: &str = "regent_restore";
/// The maximum number of existing names that a "not found" error lists.
const MAX_SUGGESTIONS: usize = 20;

/// The database or table to restore.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Part {
    pub database: String,
    /// The table's schema on PostgreSQL. Empty on other engines.
    pub schema: String,
    /// `None`: the whole database.
    pub table: Option<String>,
}

/// Where the database or table is restored to.
pub enum Destination<'a> {
    /// SQL in a file.
    File(Script<'a>),
    /// The running primary.
    Primary(Primary<'a>),
}

/// The primary on this member.
pub struct Primary<'a> {
    pub config: &'a Config,
    /// A supervisor for the client program that loads the copy.
    pub loader: &'a dyn Host,
    /// That supervisor's run directory.
    pub loader_dir: &'a Path,
    /// Runs the checks, but changes nothing on the primary.
    pub dry_run: bool,
}

/// The output stream that an SQL script is written to.
pub struct Script<'a>(pub &'a mut (dyn AsyncWrite + Send + Sync + Unpin));

/// What a partial restore copied.
#[derive(Debug, Default)]
pub struct Report {
    pub tables: usize,
    pub rows: u64,
    /// Objects that the database or table depends on, and that were restored with it.
    pub also_restored: Vec<String>,
    /// Existing objects on the primary that the restored copy refers to.
    pub shared: Vec<String>,
    /// Objects that belong to the database or table, or depend on it, and were not restored.
    pub left_out: Vec<String>,
    /// A message for each enabled scheduled event, saying whether it will run or was disabled.
    pub notes: Vec<String>,
}

/// The steps of a partial restore. `into` names the target database, or the target schema of a PostgreSQL table.
#[regent_compat::released_names]
#[async_trait]
pub trait PartialRestore: Send + Sync {
    /// On the primary: checks that the target database or table does not exist yet. Changes nothing.
    ///
    /// # Errors
    /// [`Fault::Refused`]: the name is in use.
    #[released_as(check_free)]
    async fn check_target_absent(&self, part: &Part, into: &str) -> Result<(), EngineError>;

    /// On the temporary server: makes it writable, and returns the size of the database or table in bytes.
    ///
    /// # Errors
    /// [`Fault::Refused`]: the database or table did not exist at the recovery target.
    #[released_as(find)]
    async fn prepare_source(&self, part: &Part) -> Result<u64, EngineError>;

    /// On the temporary server: copies the database or table, and verifies the copy. The server must be discarded afterwards.
    ///
    /// # Errors
    /// An object cannot be copied, or its copy differs. The error names it.
    async fn restore(
        &self,
        host: &dyn Host,
        part: &Part,
        into: &str,
        to: Destination<'_>,
        hold_events: bool,
    ) -> Result<Report, EngineError>;

    /// On the temporary server: writes its accounts and all its databases as one script for the engine's own client.
    ///
    /// # Errors
    /// As [`PartialRestore::restore`].
    async fn dump(&self, _host: &dyn Host, _script: Script<'_>) -> Result<Report, EngineError> {
        Err(EngineError::new("dump", Fault::Refused, "this engine has no logical dump"))
    }

    /// Removes the temporary objects of [`PartialRestore::restore`] from the primary, also after a failure or cancellation.
    ///
    /// # Errors
    /// The server is unreachable, or no longer the primary.
    async fn clean_up(&self, primary: &Config) -> Result<(), EngineError>;
}

impl Report {
    /// Adds one database's report to that of a whole-server dump.
    pub(crate) fn add(&mut self, database: Self) {
        self.tables += database.tables;
        self.rows += database.rows;
        self.left_out.extend(database.left_out);
    }
}

impl Script<'_> {
    pub(crate) async fn write(&mut self, sql: impl AsRef<[u8]> + Send) -> Result<(), EngineError> {
        self.0.write_all(sql.as_ref()).await.map_err(|error| EngineError::new("write the SQL", Fault::Tool, error.to_string()))
    }
}

impl Part {
    /// Parses `shop`, `shop.orders` or, on PostgreSQL, `shop.sales.orders` (default schema: `public`). Names may be SQL-quoted.
    pub fn read(engine: EngineKind, text: &str) -> Result<Self, String> {
        let invalid = || format!("'{text}' is not a database or table name: use, for example, shop or shop.orders");
        let names = split_names(text).ok_or_else(invalid)?;
        let (database, schema, table) = match (engine, names.as_slice()) {
            (_, [database]) => (database, "", None),
            (EngineKind::Postgres, [database, table]) => (database, "public", Some(table)),
            (EngineKind::Postgres, [database, schema, table]) => (database, schema.as_str(), Some(table)),
            (_, [database, table]) => (database, "", Some(table)),
            _ => return Err(invalid()),
        };
        Ok(Self { database: database.clone(), schema: schema.to_owned(), table: table.cloned() })
    }

    /// The original database, or the original schema of a PostgreSQL table.
    #[must_use]
    pub fn namespace(&self) -> &str {
        if self.schema.is_empty() { &self.database } else { &self.schema }
    }

    /// The database or schema that receives the copy by default.
    #[must_use]
    pub fn default_target(&self) -> String {
        format!("{}_restored", self.namespace())
    }
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = [Some(&self.database), Some(&self.schema).filter(|schema| !schema.is_empty()), self.table.as_ref()];
        f.write_str(&names.into_iter().flatten().map(String::as_str).collect::<Vec<_>>().join("."))
    }
}

/// Splits a qualified name. A part in double quotes or backticks may hold any character, with its quote doubled.
#[must_use]
pub fn split_names(text: &str) -> Option<Vec<String>> {
    let (mut chars, mut names) = (text.chars().peekable(), Vec::new());
    loop {
        let mut name = String::new();
        if let Some(quote) = chars.next_if(|c| matches!(c, '"' | '`')) {
            while let Some(c) = Some(chars.next()?).filter(|c| *c != quote || chars.next_if_eq(&quote).is_some()) {
                name.push(c);
            }
        } else if chars.peek() != Some(&'-') {
            name.extend(std::iter::from_fn(|| chars.next_if(|c| !matches!(c, '.' | '"' | '`'))));
        }
        names.push(Some(name).filter(|name| !name.is_empty() && !name.contains(['\0', '\n']))?);
        match chars.next() {
            Some('.') => {}
            Some(_) => return None,
            None => return Some(names),
        }
    }
}

pub(crate) fn not_found(action: &'static str, part: &Part, existing: &[String]) -> EngineError {
    let (kind, prefix) = match &part.table {
        Some(_) => ("table", "; its database had"),
        None => ("database", "; there were"),
    };
    let listed = if existing.is_empty() {
        String::new()
    } else {
        format!("{prefix}: {}", existing[..existing.len().min(MAX_SUGGESTIONS)].join(", "))
    };
    EngineError::new(action, Fault::Refused, format!("there was no {kind} {part} at that point in time{listed}"))
}

pub(crate) fn already_exists(action: &'static str, object: &str) -> EngineError {
    EngineError::new(
        action,
        Fault::Refused,
        format!("{object} already exists: choose another name with --as, or rename the existing one first"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn qualified_names_follow_each_engines_convention() {
        let read = |engine, text: &str| Part::read(engine, text).map(|part| (part.to_string(), part.default_target()));
        let parsed = |name: &str, target: &str| Ok((name.to_owned(), target.to_owned()));
        assert_eq!(read(EngineKind::Mysql, "shop.orders"), parsed("shop.orders", "shop_restored"));
        assert_eq!(read(EngineKind::Postgres, "shop.orders"), parsed("shop.public.orders", "public_restored"));
        assert_eq!(read(EngineKind::Postgres, "shop"), parsed("shop", "shop_restored"));
        assert_eq!(split_names(r#"Shop."a.""b".`c``d`"#).expect("names"), ["Shop", "a.\"b", "c`d"]);
        for invalid in ["", "a.\"b", "`a`b", "a.b.c", ".orders", "--all.x"] {
            assert!(read(EngineKind::Mariadb, invalid).is_err_and(|error| error.contains("shop.orders")), "{invalid}");
        }
    }
}
