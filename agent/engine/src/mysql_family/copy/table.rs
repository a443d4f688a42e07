//! The definition of one table, read from a server.

use std::collections::BTreeSet;
use std::fmt;

use super::create_table::CreateTable;
use super::{REJECT_VIEW_HINT, qualified_name, query_first_column, rows, statement_call};
use crate::error::{EngineError, Fault};
use crate::mysql_family::column::{Column, Columns, Kind};
use crate::mysql_family::session::{Row, Session, identifier, literal};

/// Engines that store their rows in other tables, on other servers, or not at all.
const EXTERNAL_ENGINES: [&str; 7] = ["BLACKHOLE", "CONNECT", "FEDERATED", "MRG_MYISAM", "OQGRAPH", "SPHINX", "SPIDER"];
const TEMP_TABLE: &str = "regent_probe";

/// The catalog columns that must match between source and copy. Expressions are left out, because servers reformat them.
const COMPARED_COLUMNS: [(&str, &str); 4] = [
    ("TABLES", "TABLE_TYPE, ENGINE, TABLE_COLLATION"),
    (
        "COLUMNS",
        "COLUMN_NAME, DATA_TYPE, IS_NULLABLE, CHARACTER_MAXIMUM_LENGTH, NUMERIC_PRECISION, NUMERIC_SCALE, DATETIME_PRECISION, \
         COLLATION_NAME, COLUMN_TYPE LIKE '% unsigned%', EXTRA LIKE '%auto_increment%', EXTRA LIKE '%INVISIBLE%'",
    ),
    ("STATISTICS", "INDEX_NAME, SEQ_IN_INDEX, COLUMN_NAME, NON_UNIQUE, SUB_PART"),
    ("PARTITIONS", "PARTITION_NAME, SUBPARTITION_NAME, PARTITION_METHOD"),
];

#[derive(Clone, Debug)]
pub(crate) struct Table {
    pub(crate) database: String,
    pub(crate) name: String,
    pub(crate) storage: Storage,
    pub(crate) create: CreateTable,
    pub(crate) columns: Columns,
    /// One line for each column, ENUM or SET label, index part and partition, for comparing definitions.
    definition_lines: BTreeSet<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Storage {
    Rows,
    Sequence,
    /// A MEMORY table, which every restart empties.
    Memory,
    /// The rows are in other tables or on another server.
    External,
}

impl Storage {
    /// From a row of `information_schema.TABLES`.
    pub(crate) fn from_catalog_row(table: &Row) -> Self {
        match table.text("ENGINE").to_ascii_uppercase().as_str() {
            _ if table.text("TABLE_TYPE") == "SEQUENCE" => Self::Sequence,
            "MEMORY" => Self::Memory,
            engine if EXTERNAL_ENGINES.contains(&engine) => Self::External,
            _ => Self::Rows,
        }
    }
}

impl Table {
    /// Reads the table's definition, and makes `database` the session's default.
    pub(crate) async fn read(session: &mut Session, database: &str, name: &str) -> Result<Self, EngineError> {
        Self::query(session, database, name).await.map_err(|error| error.with_object(format!("table {database}.{name}")))
    }

    async fn query(session: &mut Session, database: &str, name: &str) -> Result<Self, EngineError> {
        let filter = format!("WHERE TABLE_SCHEMA = {} AND TABLE_NAME = {}", literal(database), literal(name));
        let create = session
            .raw_row(&statement_call(), &format!("USE {}; SHOW CREATE TABLE {}", identifier(database), identifier(name)))
            .await?;
        let info =
            session.row(&statement_call(), &format!("SELECT TABLE_TYPE, ENGINE FROM information_schema.TABLES {filter}")).await?;
        let info = info.unwrap_or_default();
        let columns = session
            .rows(&statement_call(), &format!("SELECT * FROM information_schema.COLUMNS {filter} ORDER BY ORDINAL_POSITION"))
            .await?;
        let catalog_queries = COMPARED_COLUMNS
            .map(|(view, list)| format!("SELECT CONCAT_WS(' ', '{view}', {list}) FROM information_schema.{view} {filter}"));
        let mut table = Self {
            database: database.to_owned(),
            name: name.to_owned(),
            storage: Storage::from_catalog_row(&info),
            create: CreateTable::parse(&create.text(1)),
            columns: Columns::read(info.text("TABLE_TYPE"), columns.iter()),
            definition_lines: query_first_column(session, &catalog_queries.join("; "))
                .await?
                .iter()
                .map(|line| line.replace(" utf8_", " utf8mb3_"))
                .collect(),
        };
        if table.columns.is_versioned && table.columns.all.iter().all(|column| column.kind != Kind::RowEnd) {
            return Err(statement_call()
                .error(Fault::Refused, "its history is versioned by transaction ID, which only a physical copy keeps"));
        }
        for row in &columns {
            if let Some(column) =
                Column::read(row).filter(|column| table.may_be_misprinted(column, row.text("DATA_TYPE") == "float"))
            {
                match column.kind {
                    Kind::Float => table.correct_float_default(session, &column).await?,
                    _ => table.correct_literals(session, &column, row.text("DATA_TYPE") == "set").await?,
                }
            }
            let column = row.text("COLUMN_NAME");
            table.definition_lines.extend(
                table.create.labels(column).iter().enumerate().map(|(index, label)| format!("label {index} of {column} {label}")),
            );
        }
        Ok(table)
    }

    /// Whether the column's default or labels may be inexact: `SHOW CREATE TABLE` rounds a FLOAT default, and prints `?` for a
    /// character outside utf8mb3.
    fn may_be_misprinted(&mut self, column: &Column, is_float: bool) -> bool {
        let is_lossy = |text: &str| text.contains(['?', char::REPLACEMENT_CHARACTER]);
        let is_rounded = |text: &str| is_float && text.trim_matches('\'').parse::<f64>() != Ok(0.0);
        self.create.labels(&column.name).iter().any(|label| is_lossy(label))
            || self.create.literal_default(&column.name).is_some_and(|default| is_lossy(default) || is_rounded(default))
    }

    /// Replaces a rounded FLOAT default with the exact value. Unlike [`Self::correct_literals`], it cannot read the value from a
    /// temporary table, because that table inherits the rounded default.
    ///
    /// It tries several queries, because a plain `SELECT DEFAULT(column)` returns no row for an empty table. On such a table,
    /// MySQL still evaluates `DEFAULT` in a select list with an aggregate, and MariaDB evaluates it in a constant `WHERE`
    /// condition.
    async fn correct_float_default(&mut self, session: &mut Session, column: &Column) -> Result<(), EngineError> {
        let (value, table) = (
            format!("DEFAULT({}) * 1e0", identifier(&column.name)),
            format!("{} {REJECT_VIEW_HINT}", qualified_name(&self.database, &self.name)),
        );
        let sql = format!(
            "SET @exact = NULL; SELECT {value} FROM {table} LIMIT 1; SELECT {value}, COUNT(*) FROM {table} WHERE FALSE; \
             SELECT NULL FROM {table} WHERE (@exact := {value}) <> 0 LIMIT 1; SELECT @exact"
        );
        let exact = query_first_column(session, &sql).await?.into_iter().find(|value| !value.is_empty());
        let unknown =
            || statement_call().error(Fault::Refused, format!("the server does not report the exact default of {}", column.name));
        if let Some(default) = self.create.literal_default(&column.name) {
            *default = literal(&exact.ok_or_else(unknown)?);
        }
        Ok(())
    }

    /// Replaces misprinted ENUM or SET labels and defaults with exact values, read from a temporary table with the same column.
    async fn correct_literals(&mut self, session: &mut Session, column: &Column, is_set: bool) -> Result<(), EngineError> {
        let name = identifier(&column.name);
        let probe = format!(
            "CREATE TEMPORARY TABLE {TEMP_TABLE} SELECT {name} FROM {} {REJECT_VIEW_HINT} LIMIT 0",
            qualified_name(&self.database, &self.name)
        );
        let created = session.run(&statement_call(), &format!("{probe}; INSERT INTO {TEMP_TABLE} VALUES ()")).await;
        created
            .map_err(|failed| failed.error.with_object(format!("reading column {name} exactly needs CREATE TEMPORARY TABLES")))?;
        let is_text = !matches!(column.character_set.as_str(), "" | "binary");
        let (value, printed) = if is_text {
            (
                format!("CONVERT({name} USING utf8mb4)"),
                Column { kind: Kind::Text, character_set: "utf8mb4".to_owned(), ..column.clone() },
            )
        } else {
            (name.clone(), Column { kind: Kind::Bytes, ..column.clone() })
        };
        let select = format!("SELECT {value} FROM {TEMP_TABLE}");
        if let Some(default) = self.create.literal_default(&column.name) {
            *default = rows::value_literal(&printed, session.raw_row(&statement_call(), &select).await?.get(0));
        }
        for (index, label) in self.create.labels(&column.name).into_iter().enumerate() {
            let number = if is_set { 1 << index } else { index as u64 + 1 };
            let row = session.raw_row(&statement_call(), &format!("UPDATE {TEMP_TABLE} SET {name} = {number}; {select}")).await?;
            *label = rows::value_literal(&printed, row.get(0));
        }
        Ok(session.run(&statement_call(), &format!("DROP TEMPORARY TABLE {TEMP_TABLE}")).await?)
    }

    /// The first part of this definition that `copy` lacks.
    pub(super) fn first_difference(&self, copy: &Self) -> Option<String> {
        let lines_of = |table: &Self| -> BTreeSet<String> {
            table
                .definition_lines
                .iter()
                .cloned()
                .chain(table.create.constraints().map(|name| format!("constraint {name}")))
                .collect()
        };
        lines_of(self).difference(&lines_of(copy)).next().map(|line| format!("it lacks \"{line}\""))
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "table {}.{}", self.database, self.name)
    }
}
