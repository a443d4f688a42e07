//! Columns of MySQL and MariaDB: their stored values, the digest of a table, and conditions on a key.
//!
//! `regentctl verify` and every logical copy compare tables by this digest.

use super::exact_json;
use super::session::{Row, identifier, literal};

/// The version of the table checksum algorithm. Version 1 hashes `FLOAT` and JSON exactly, and includes the history of
/// system-versioned tables.
pub(crate) const DIGEST_VERSION: u8 = 1;
/// The `row_end` of a current row in a system-versioned table: before MariaDB 11.5, and since 11.5.
pub(crate) const CURRENT_ROW_END: [&str; 2] = ["'2038-01-19 03:14:07.999999'", "'2106-02-07 06:28:15.999999'"];

/// The columns that a table stores.
#[derive(Clone, Debug)]
pub(crate) struct Columns {
    pub(crate) all: Vec<Column>,
    pub(crate) is_versioned: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct Column {
    pub(crate) name: String,
    pub(crate) kind: Kind,
    pub(crate) character_set: String,
    /// Whether this is a stored generated column.
    pub(crate) is_generated: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Integers, DECIMAL and YEAR, whose text form is exact.
    Number,
    /// Stored as a number: ENUM, SET, BIT.
    Ordinal,
    /// FLOAT, whose text form loses digits.
    Float,
    Double,
    /// Dates and times, read as text in the session's time zone.
    Time,
    /// CHAR and VARCHAR, read as bytes.
    Text,
    Bytes,
    Vector,
    /// BLOB and TEXT types that can exceed 64 KiB.
    LargeObject,
    /// MySQL's binary JSON.
    Json,
    /// The end of a row's period in a system-versioned table.
    RowEnd,
    /// The rest: small BLOB and TEXT types, UUID, INET6, geometry.
    Other,
}

impl Columns {
    /// From a table's `TABLE_TYPE` and its rows of `information_schema.COLUMNS`.
    pub(crate) fn read<'a>(table_type: &str, rows: impl Iterator<Item = &'a Row> + Clone) -> Self {
        let is_versioned = table_type == "SYSTEM VERSIONED";
        let mut all: Vec<Column> = rows.clone().filter_map(Column::read).collect();
        if is_versioned && !rows.into_iter().any(|row| row.text("GENERATION_EXPRESSION") == "ROW END") {
            // Add the implicit period columns, which the catalog does not list.
            let hidden = |(name, kind): (&str, Kind)| Column {
                name: name.to_owned(),
                kind,
                character_set: String::new(),
                is_generated: false,
            };
            all.extend([("row_start", Kind::Time), ("row_end", Kind::RowEnd)].map(hidden));
        }
        Self { all, is_versioned }
    }

    /// The table reference for a `FROM` clause that reads every stored row, including history.
    pub(crate) fn table_reference(&self, database: &str, table: &str) -> String {
        let history = if self.is_versioned { " FOR SYSTEM_TIME ALL" } else { "" };
        format!("{}.{}{history}", identifier(database), identifier(table))
    }

    /// The select list for a table's row count (`found`) and checksum (`digest`). Uses SHA-2, because not every server has `MD5`.
    pub(crate) fn digest_sql(&self) -> String {
        let values: String = self.all.iter().map(|column| format!(", {}", column.digest_sql())).collect();
        format!(
            "COUNT(*) AS found, SUM(CAST(CONV(LEFT(SHA2(CONCAT_WS(',', ''{values}), 256), 15), 16, 10) AS UNSIGNED)) AS digest"
        )
    }
}

impl Column {
    /// From `information_schema.COLUMNS`. `None` for a virtual column, and for a system-versioning period column that holds
    /// transaction IDs, which differ between servers.
    pub(crate) fn read(row: &Row) -> Option<Self> {
        let expression = row.text("GENERATION_EXPRESSION");
        let is_period = matches!(expression, "ROW START" | "ROW END");
        if row.text("EXTRA").contains("VIRTUAL") || (is_period && row.text("DATA_TYPE") == "bigint") {
            return None;
        }
        let character_set = row.text("CHARACTER_SET_NAME").to_owned();
        let kind = match row.text("DATA_TYPE").to_ascii_lowercase().as_str() {
            _ if expression == "ROW END" => Kind::RowEnd,
            "tinyint" | "smallint" | "mediumint" | "int" | "bigint" | "decimal" | "year" => Kind::Number,
            "enum" | "set" | "bit" => Kind::Ordinal,
            "float" => Kind::Float,
            "double" => Kind::Double,
            "date" | "time" | "datetime" | "timestamp" => Kind::Time,
            "binary" | "varbinary" => Kind::Bytes,
            "char" | "varchar" => Kind::Text,
            "vector" => Kind::Vector,
            "mediumblob" | "longblob" | "mediumtext" | "longtext" => Kind::LargeObject,
            "json" => Kind::Json,
            _ => Kind::Other,
        };
        Some(Self {
            name: row.text("COLUMN_NAME").to_owned(),
            kind,
            character_set,
            is_generated: !is_period && !expression.is_empty(),
        })
    }

    /// An expression that prints the stored value without loss.
    pub(crate) fn exact_value_sql(&self) -> String {
        let name = identifier(&self.name);
        match self.kind {
            // Convert to DOUBLE, because a FLOAT prints only six digits. MariaDB neither prints nor parses a negative zero, so
            // use a tiny negative number, which rounds to it.
            Kind::Float => format!("IF({name} = 0 AND ATAN2({name}, -1) < 0, -1e-300, {name} * 1e0)"),
            Kind::Double => format!("{name} * 1e0"),
            // Read as plain bytes, because the driver does not know the VECTOR type.
            Kind::Vector => format!("UNHEX(HEX({name}))"),
            Kind::Ordinal => format!("CAST({name} AS UNSIGNED)"),
            Kind::RowEnd => format!("IF(CAST({name} AS CHAR) IN ({}), NULL, {name})", CURRENT_ROW_END.join(", ")),
            _ => name,
        }
    }

    /// An expression for this column's part of the row checksum: short, and never NULL.
    fn digest_sql(&self) -> String {
        let exact = self.exact_value_sql();
        let value = match self.kind {
            Kind::Number | Kind::Float | Kind::Double | Kind::Time | Kind::Ordinal | Kind::RowEnd => exact,
            Kind::Json => exact_json::digest(&exact),
            Kind::Text | Kind::Bytes | Kind::Vector | Kind::LargeObject | Kind::Other => format!("CRC32({exact})"),
        };
        format!("IFNULL({value}, 'N')")
    }

    /// Whether a scan can page through the rows by this column.
    pub(crate) fn is_orderable(&self) -> bool {
        !matches!(self.kind, Kind::Float | Kind::Double | Kind::Vector)
    }

    /// An expression for the column's value, in the form that [`Column::literal`] accepts.
    pub(crate) fn key_value_sql(&self) -> String {
        let name = identifier(&self.name);
        match self.kind {
            Kind::Ordinal => format!("{name} + 0"),
            Kind::Text | Kind::Bytes => format!("HEX({name})"),
            _ => name,
        }
    }

    /// The SQL literal for a key value. `None` if the value is invalid for this column.
    pub(crate) fn literal(&self, value: &str) -> Option<String> {
        let hex = || value.bytes().all(|byte| byte.is_ascii_hexdigit()).then(|| format!("X'{value}'"));
        let is_number = || value.bytes().all(|byte| byte.is_ascii_digit() || matches!(byte, b'-' | b'.'));
        match self.kind {
            Kind::Number | Kind::Ordinal => (!value.is_empty() && is_number()).then(|| value.to_owned()),
            // No COLLATE is needed, because the column's collation takes precedence over the literal's.
            Kind::Text => hex().map(|hex| format!("_{} {hex}", self.character_set)),
            Kind::Bytes => hex(),
            Kind::Time | Kind::RowEnd | Kind::LargeObject | Kind::Json | Kind::Other => Some(literal(value)),
            Kind::Float | Kind::Double | Kind::Vector => None,
        }
    }
}

/// A condition for the rows after `key`, or up to and including it. `key` pairs columns with literals. The comparison is
/// expanded, because a row constructor would not use an index.
pub(crate) fn key_condition(key: &[(String, String)], after: bool) -> String {
    let (strict, last) = if after { (">", ">") } else { ("<", "<=") };
    let alternatives = key.iter().enumerate().map(|(index, (column, value))| {
        let mut terms: Vec<String> = key[..index].iter().map(|(column, value)| format!("{column} = {value}")).collect();
        let sign = if index + 1 == key.len() { last } else { strict };
        terms.push(format!("{column} {sign} {value}"));
        format!("({})", terms.join(" AND "))
    });
    format!("({})", alternatives.collect::<Vec<_>>().join(" OR "))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn column(kind: &str, set: &str) -> Column {
        let row = [("COLUMN_NAME", "a`b"), ("DATA_TYPE", kind), ("CHARACTER_SET_NAME", set)];
        Column::read(&Row::new(row.map(|(name, value)| (name.to_owned(), Some(value.to_owned()))).to_vec())).expect("a column")
    }

    #[test]
    fn key_values_cannot_inject_sql() {
        assert_eq!(column("varchar", "latin1").literal("E4"), Some("_latin1 X'E4'".to_owned()));
        assert_eq!(column("varchar", "latin1").literal("' OR 1"), None);
        assert_eq!(column("int", "").literal("-7"), Some("-7".to_owned()));
        assert_eq!(column("int", "").literal("7 OR 1"), None);
        assert_eq!(column("datetime", "").literal("2026-01-01' OR '"), Some("'2026-01-01'' OR '''".to_owned()));
        assert_eq!(column("int", "").digest_sql(), "IFNULL(`a``b`, 'N')");
    }

    #[test]
    fn keys_of_several_columns_are_compared_from_left_to_right() {
        let key = [("a".to_owned(), "1".to_owned()), ("b".to_owned(), "2".to_owned())];
        assert_eq!(key_condition(&key, true), "((a > 1) OR (a = 1 AND b > 2))");
        assert_eq!(key_condition(&key, false), "((a < 1) OR (a = 1 AND b <= 2))");
    }
}
