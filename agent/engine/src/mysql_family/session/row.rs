use sqlx::mysql::MySqlRow;
use sqlx::{Column, Row as _};

/// One row, all columns as text.
#[derive(Clone, Debug, Default)]
pub(crate) struct Row {
    columns: Vec<(String, Option<String>)>,
}

impl Row {
    pub(crate) fn new(columns: Vec<(String, Option<String>)>) -> Self {
        Self { columns }
    }

    pub(super) fn read(row: &MySqlRow) -> Self {
        let text = |index: usize| row.try_get_unchecked::<Option<String>, _>(index).unwrap_or_default();
        Self::new(row.columns().iter().map(|column| (column.name().to_owned(), text(column.ordinal()))).collect())
    }

    /// The column's text; empty when it is NULL or there is no such column. Names ignore case, which varies by server version.
    pub(crate) fn text(&self, column: &str) -> &str {
        self.optional(column).unwrap_or_default()
    }

    /// The column's text; `None` when it is NULL or there is no such column.
    pub(crate) fn optional(&self, column: &str) -> Option<&str> {
        self.columns.iter().find(|(name, _)| name.eq_ignore_ascii_case(column)).and_then(|(_, value)| value.as_deref())
    }

    /// The text of the first column, for results whose column name depends on the query.
    pub(crate) fn first(&self) -> &str {
        self.columns.first().and_then(|(_, value)| value.as_deref()).unwrap_or_default()
    }

    /// `None` if the column is not a number.
    pub(crate) fn number(&self, column: &str) -> Option<u64> {
        self.optional(column).and_then(|text| text.parse().ok())
    }

    /// The column as a boolean: 1, ON or Yes. MariaDB's `read_only` has two more true values.
    pub(crate) fn flag(&self, column: &str) -> bool {
        matches!(self.text(column).to_ascii_lowercase().as_str(), "1" | "on" | "yes" | "no_lock" | "no_lock_no_admin")
    }

    pub(crate) fn has(&self, column: &str) -> bool {
        self.columns.iter().any(|(name, _)| name.eq_ignore_ascii_case(column))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_mariadb_read_only_level_except_off_parses_as_true() {
        let flag = |value: &str| Row::new(vec![("read_only".to_owned(), Some(value.to_owned()))]).flag("read_only");
        for value in ["1", "ON", "NO_LOCK", "NO_LOCK_NO_ADMIN"] {
            assert!(flag(value), "{value}");
        }
        assert!(!flag("0") && !flag("OFF"));
    }
}
