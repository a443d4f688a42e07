//! Copies stored programs: routines, views, triggers and events.

use std::fmt;

use super::sink::LENIENT_SETUP;
use super::{Sink, query_first_column, script_text, statement_call};
use crate::error::{EngineError, Fault};
use crate::mysql_family::session::{Session, identifier, literal};
use crate::mysql_family::tokens;

/// "Unknown table", as returned for `information_schema.LIBRARIES`, which only MySQL 9 has.
const ER_UNKNOWN_TABLE: u16 = 1109;
/// In these, a backslash or backtick can be half of a character, which a client that reads UTF-8 would take for syntax.
const AMBIGUOUS_CHARSETS: [&str; 5] = ["big5", "cp932", "gb18030", "gbk", "sjis"];
const NEEDS_TRUST: &str =
    "ROUTINE_TYPE = 'FUNCTION' AND IS_DETERMINISTIC = 'NO' AND SQL_DATA_ACCESS IN ('CONTAINS SQL', 'MODIFIES SQL DATA')";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Library,
    Routine,
    View,
    Trigger,
    Event,
}

#[derive(Clone, Debug)]
pub(crate) struct Program {
    pub(crate) kind: Kind,
    pub(crate) database: String,
    pub(crate) name: String,
    /// The table of a trigger; empty for other kinds.
    pub(crate) table: String,
    /// Whether it is a function that no account can create while `log_bin_trust_function_creators` is off.
    pub(crate) needs_trust: bool,
    /// The object type in SQL, such as `PROCEDURE`.
    keyword: String,
    create_sql: String,
    /// The `SET` statement for the session settings that the program was created under.
    settings: String,
    sql_mode: String,
    /// The database's collation when the program was created, and its current one, if they differ.
    pub(crate) collations: Option<(String, String)>,
    /// Checksums of the program's catalog attributes, for comparing the copy with the source.
    checksums: String,
}

impl Kind {
    /// A query for each object's type, name, trigger table and attribute checksums, in the order in which to create them.
    fn list_sql(self, database: &str, name: Option<&str>) -> String {
        let (catalog, prefix, keyword, parent, attributes, order) = match self {
            Self::Library => ("LIBRARIES", "LIBRARY", "'LIBRARY'", "''", "LIBRARY_DEFINITION", "2"),
            Self::Routine => {
                ("ROUTINES", "ROUTINE", "ROUTINE_TYPE", "''", "DEFINER, SECURITY_TYPE, SQL_MODE, ROUTINE_DEFINITION", "1, 2")
            }
            Self::View => ("VIEWS", "TABLE", "'VIEW'", "''", "DEFINER, SECURITY_TYPE, CHECK_OPTION", "2"),
            Self::Trigger => (
                "TRIGGERS",
                "TRIGGER",
                "'TRIGGER'",
                "EVENT_OBJECT_TABLE",
                "DEFINER, ACTION_TIMING, EVENT_MANIPULATION, SQL_MODE",
                "3, ACTION_ORDER",
            ),
            Self::Event => {
                ("EVENTS", "EVENT", "'EVENT'", "''", "DEFINER, INTERVAL_VALUE, INTERVAL_FIELD, TIME_ZONE, SQL_MODE", "2")
            }
        };
        let named = name.map(|name| format!(" AND {prefix}_NAME = {}", literal(name))).unwrap_or_default();
        let attributes: Vec<String> = attributes.split(", ").map(|attribute| format!("CRC32({attribute})")).collect();
        let needs_trust = if self == Self::Routine { NEEDS_TRUST } else { "0" };
        format!(
            "SELECT {keyword} AS keyword, {prefix}_NAME AS name, {parent} AS parent, CONCAT_WS(' ', {}) AS facts, {prefix}_SCHEMA AS db, \
             {needs_trust} AS needs_trust FROM information_schema.{catalog} WHERE {prefix}_SCHEMA = {}{named} ORDER BY {order}",
            attributes.join(", "),
            literal(database)
        )
    }
}

impl Program {
    /// All programs of a database.
    pub(crate) async fn read_all(session: &mut Session, database: &str) -> Result<Vec<Self>, EngineError> {
        let current =
            query_first_column(session, &format!("USE {}; SELECT @@collation_database", identifier(database))).await?.concat();
        let mut all = Vec::new();
        for kind in [Kind::Library, Kind::Routine, Kind::View, Kind::Trigger, Kind::Event] {
            let rows = match session.rows(&statement_call(), &kind.list_sql(database, None)).await {
                Err(failed) if kind == Kind::Library && failed.number == ER_UNKNOWN_TABLE => continue,
                rows => rows?,
            };
            // Filter again, because some of MariaDB's catalog tables compare database names case-insensitively.
            for row in rows.iter().filter(|row| row.text("db") == database) {
                let [keyword, name, table, checksums, database] =
                    ["keyword", "name", "parent", "facts", "db"].map(|column| row.text(column).to_owned());
                let mut program = Self {
                    kind,
                    database,
                    name,
                    table,
                    needs_trust: row.flag("needs_trust"),
                    keyword,
                    checksums,
                    create_sql: String::new(),
                    settings: String::new(),
                    sql_mode: String::new(),
                    collations: None,
                };
                program.read_statement(session, &current).await.map_err(|error| error.with_object(&program))?;
                all.push(program);
            }
        }
        Ok(all)
    }

    /// Whether both have the same name in one database. A function and a procedure may share theirs.
    pub(crate) fn is_same_object(&self, other: &Self) -> bool {
        (&self.keyword, &self.name) == (&other.keyword, &other.name)
    }

    async fn read_statement(&mut self, session: &mut Session, database_collation: &str) -> Result<(), EngineError> {
        let row = session.raw_row(&statement_call(), &format!("SHOW CREATE {} {}", self.keyword, identifier(&self.name))).await?;
        let bytes = row.get(match self.kind {
            Kind::View => 1,
            Kind::Library | Kind::Routine | Kind::Trigger => 2,
            Kind::Event => 3,
        });
        let bytes = bytes.ok_or_else(|| statement_call().error(Fault::Denied, "the login may not read its definition"))?;
        let variables = ["sql_mode", "time_zone", "character_set_client", "collation_connection"].into_iter();
        let mut settings: Vec<String> = variables
            .filter(|name| row.get(*name).is_some())
            .map(|name| format!("{name} = {}", literal(&row.text(name))))
            .collect();
        self.sql_mode = row.text("sql_mode");
        let is_unambiguous = |text: &&str| text.is_ascii() || !AMBIGUOUS_CHARSETS.contains(&&*row.text("character_set_client"));
        self.create_sql = match std::str::from_utf8(bytes).ok().filter(is_unambiguous) {
            Some(text) => text.to_owned(),
            // Convert the definition to UTF-8. Its literals keep their meaning, because `collation_connection` is unchanged.
            None => {
                settings.push("character_set_client = utf8mb4".to_owned());
                let text = format!("CONVERT(x'{}' USING {})", hex::encode(bytes), literal(&row.text("character_set_client")));
                let converted = query_first_column(session, &format!("SELECT CONVERT({text} USING utf8mb4)")).await?.concat();
                Some(converted)
                    .filter(|text| !text.is_empty())
                    .ok_or_else(|| statement_call().error(Fault::Refused, "its definition is not valid text"))?
            }
        };
        self.settings = format!("SET {}", settings.join(", "));
        let original = row.text("Database Collation");
        self.collations =
            (!original.is_empty() && original != database_collation).then(|| (original, database_collation.to_owned()));
        Ok(())
    }

    /// Whether the definition qualifies any name with its own database. See [`tokens::has_database_qualifier`].
    pub(crate) fn references_own_database(&self, columns: &[String]) -> bool {
        tokens::has_database_qualifier(&self.create_sql, &self.database, columns)
    }

    /// Whether the definition contains `name` as a quoted identifier, as a view does for each table that it reads.
    pub(crate) fn references_name(&self, name: &str) -> bool {
        self.create_sql.contains(&identifier(name))
    }

    /// Rewrites an event's `DISABLE ON SLAVE` or `DISABLE ON REPLICA` to `ENABLE`, as a promotion would.
    pub(crate) fn enable_replicated_event(&mut self) {
        let mut tokens = tokens::split(&self.create_sql);
        let status = tokens.iter().position(|token| matches!(*token, "ENABLE" | "DISABLE")).filter(|_| self.kind == Kind::Event);
        if let Some(at) = status.filter(|at| tokens.get(at + 2) == Some(&"ON")) {
            tokens.splice(at..tokens.len().min(at + 5), ["ENABLE"]);
            self.create_sql = tokens.concat();
        }
    }

    /// SQL for a dump file that recreates the program in the current database, without the final delimiter.
    pub(crate) fn script(&self) -> String {
        let mut tokens = tokens::split(&self.create_sql);
        // Strip database qualifiers from a trigger's header, which MariaDB keeps as it was typed.
        let header = tokens.iter().position(|token| self.kind == Kind::Trigger && token.eq_ignore_ascii_case("EACH"));
        for at in 1..header.unwrap_or(0) {
            if let Some(name) = tokens[..at].iter().rposition(|token| !token.trim().is_empty()).filter(|_| tokens[at] == ".") {
                tokens[name..=at].fill("");
            }
        }
        let (before, after) = self.setup_and_reset_sql();
        let drop = format!("DROP {} IF EXISTS {}", self.keyword, identifier(&self.name));
        format!("{before};\n{drop};\n{}\n{after}", script_text::lines(&tokens.concat(), &self.sql_mode))
    }

    fn setup_and_reset_sql(&self) -> (String, String) {
        let collate = |collation: &str| format!("ALTER DATABASE COLLATE {}", literal(collation));
        match &self.collations {
            Some((original, current)) => {
                (format!("{}; {}", collate(original), self.settings), format!("{LENIENT_SETUP}; {}", collate(current)))
            }
            None => (self.settings.clone(), LENIENT_SETUP.to_owned()),
        }
    }

    /// Creates each program and checks its catalog checksums against the source's. Returns the programs that the server refused,
    /// each with the reason.
    pub(crate) async fn create_all(programs: Vec<Self>, sink: &mut Sink<'_>) -> Result<Vec<(Self, EngineError)>, EngineError> {
        let mut waiting = programs;
        // A view needs the views and functions that it reads, so retry the refused programs until no more succeed.
        loop {
            let (tried, mut refused) = (waiting.len(), Vec::new());
            for program in waiting {
                if let Some(reason) = program.create(sink).await.map_err(|error| error.with_object(&program))? {
                    refused.push((program, reason));
                }
            }
            if refused.len() == tried {
                return Ok(refused);
            }
            waiting = refused.into_iter().map(|(program, _)| program).collect();
        }
    }

    async fn create(&self, sink: &mut Sink<'_>) -> Result<Option<EngineError>, EngineError> {
        let (before, after) = self.setup_and_reset_sql();
        sink.use_database(&self.database).await?;
        sink.run(&before).await?;
        let created = sink.run(&self.create_sql).await;
        sink.run(&after).await?;
        if created.is_err() {
            return Ok(created.err());
        }
        let found = sink.session.rows(&statement_call(), &self.kind.list_sql(&self.database, Some(&self.name))).await?;
        // An event may be missing, because the server drops one whose time has passed.
        if found.iter().any(|row| row.text("facts") == self.checksums) || (self.kind == Kind::Event && found.is_empty()) {
            return Ok(None);
        }
        Err(statement_call().error(Fault::Server, "the copy has another definition"))
    }
}

impl fmt::Display for Program {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}.{}", self.keyword.to_lowercase(), self.database, self.name)
    }
}
