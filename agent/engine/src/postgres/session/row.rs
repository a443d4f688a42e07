use sqlx::postgres::PgRow;
use sqlx::{Column as _, Row as _};

/// One row, all columns as text.
#[derive(Clone, Debug)]
pub(crate) struct Row(Vec<(String, Option<String>)>);

impl Row {
    pub(super) fn read(row: &PgRow) -> Self {
        let text = |index: usize| row.try_get_unchecked::<Option<String>, _>(index).unwrap_or_default();
        Self(row.columns().iter().map(|column| (column.name().to_owned(), text(column.ordinal()))).collect())
    }

    /// The column's text; `None` when it is NULL or there is no such column.
    pub(crate) fn optional(&self, column: &str) -> Option<&str> {
        self.0.iter().find(|(name, _)| name == column).and_then(|(_, value)| value.as_deref())
    }

    /// The column's text; empty when it is NULL or there is no such column.
    pub(crate) fn text(&self, column: &str) -> &str {
        self.optional(column).unwrap_or_default()
    }

    /// The column as a boolean.
    pub(crate) fn flag(&self, column: &str) -> bool {
        matches!(self.text(column), "t" | "true")
    }

    /// The column as a number or an LSN; `None` when it is NULL or does not parse.
    pub(crate) fn parse<T: std::str::FromStr>(&self, column: &str) -> Option<T> {
        self.optional(column).and_then(|text| text.parse().ok())
    }
}
