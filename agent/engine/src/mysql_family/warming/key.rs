//! Turns keys in InnoDB's storage format into SQL conditions.

use crate::mysql_family::session::{Row, identifier};

/// The stored value of each column. `None` is NULL.
pub(super) type Key = Vec<Option<Vec<u8>>>;

pub(super) struct Column {
    pub(super) quoted_name: String,
    pub(super) format: Format,
    pub(super) length: Length,
    pub(super) is_nullable: bool,
}

#[derive(Clone, Copy)]
pub(super) enum Length {
    Fixed(usize),
    AtMost(usize),
}

#[derive(PartialEq)]
pub(super) enum Format {
    Signed,
    Unsigned,
    /// With the name of the character set.
    Text(String),
    Date,
    DateTime,
    Timestamp,
    Uuid,
    /// A condition ends before such a column.
    Opaque,
}

impl Column {
    /// Parses a row of `information_schema.columns`. `None` if the stored length is unknown.
    pub(super) fn parse(row: &Row, is_descending: bool) -> Option<Self> {
        use Length::{AtMost, Fixed};
        let number = |column: &str| row.text(column).parse::<usize>().unwrap_or(0);
        let (octets, fraction) = (number("character_octet_length"), number("datetime_precision").div_ceil(2));
        let integer = if row.text("column_type").contains("unsigned") { Format::Unsigned } else { Format::Signed };
        let text = Format::Text(row.optional("character_set_name").unwrap_or("binary").to_owned());
        let packed = |digits: usize| digits / 9 * 4 + (digits % 9).div_ceil(2);
        let (precision, scale) = (number("numeric_precision"), number("numeric_scale"));
        let (format, length) = match row.text("data_type") {
            "tinyint" => (integer, Fixed(1)),
            "smallint" => (integer, Fixed(2)),
            "mediumint" => (integer, Fixed(3)),
            "int" => (integer, Fixed(4)),
            "bigint" => (integer, Fixed(8)),
            "char" | "binary" if octets == number("character_maximum_length") => (text, Fixed(octets)),
            "char" | "varchar" | "varbinary" => (text, AtMost(octets)),
            "date" => (Format::Date, Fixed(3)),
            "datetime" => (Format::DateTime, Fixed(5 + fraction)),
            "timestamp" => (Format::Timestamp, Fixed(4 + fraction)),
            "uuid" => (Format::Uuid, Fixed(16)),
            "enum" if row.text("column_type").split("','").count() > 255 => (Format::Opaque, Fixed(2)),
            "enum" | "year" => (Format::Opaque, Fixed(1)),
            "time" => (Format::Opaque, Fixed(3 + fraction)),
            "float" => (Format::Opaque, Fixed(4)),
            "double" => (Format::Opaque, Fixed(8)),
            "decimal" => (Format::Opaque, Fixed(packed(precision.saturating_sub(scale)) + packed(scale))),
            _ => return None,
        };
        let format = if is_descending { Format::Opaque } else { format };
        Some(Self { quoted_name: identifier(row.text("column_name")), format, length, is_nullable: row.flag("is_nullable") })
    }

    /// The hidden key of a table without a primary key.
    pub(super) fn row_id() -> Self {
        Self { quoted_name: String::new(), format: Format::Opaque, length: Length::Fixed(6), is_nullable: false }
    }

    pub(super) fn is_comparable(&self) -> bool {
        self.format != Format::Opaque
    }

    /// `value` has this column's length. Numbers are big-endian, with an inverted sign bit.
    fn literal(&self, value: &[u8]) -> String {
        let number = |bytes: &[u8]| bytes.iter().fold(0_i128, |number, byte| number << 8 | i128::from(*byte));
        let signed = |bytes: &[u8]| number(bytes) - (1 << (bytes.len() * 8 - 1));
        let fraction = |bytes: &[u8]| format!("{:01$}", number(bytes), bytes.len() * 2);
        match &self.format {
            Format::Signed => signed(value).to_string(),
            Format::Unsigned | Format::Opaque => number(value).to_string(),
            Format::Text(character_set) => format!("_{character_set} X'{}'", hex::encode(value)),
            Format::Date => format!("'{:04}-{}-{}'", signed(value) >> 9, signed(value) >> 5 & 15, signed(value) & 31),
            Format::DateTime => {
                let bits = signed(&value[..5]);
                let (months, day, hour, minute) = (bits >> 22, bits >> 17 & 31, bits >> 12 & 31, bits >> 6 & 63);
                format!("'{:04}-{}-{day} {hour}:{minute}:{}.{}'", months / 13, months % 13, bits & 63, fraction(&value[5..]))
            }
            Format::Timestamp => format!("FROM_UNIXTIME({}.{})", number(&value[..4]), fraction(&value[4..])),
            // MariaDB stores the five groups of versions 1 to 5 in reverse order.
            Format::Uuid if value[6] >= 0x80 && (1..0x60).contains(&value[8]) => {
                format!("'{}'", hex::encode([&value[12..], &value[10..12], &value[8..10], &value[6..8], &value[..6]].concat()))
            }
            Format::Uuid => format!("'{}'", hex::encode(value)),
        }
    }
}

/// Selects the keys from `start` up to `end`. It spells the comparison out, because a row comparison uses no index range.
pub(super) fn range_condition(columns: &[Column], start: Option<&Key>, end: Option<&Key>) -> String {
    let bound = |key: Option<&Key>, is_start| key.map_or_else(|| "TRUE".to_owned(), |key| compare(columns, key, is_start));
    format!("{} AND {}", bound(start, true), bound(end, false))
}

fn compare(columns: &[Column], key: &[Option<Vec<u8>>], is_start: bool) -> String {
    let ([column, columns @ ..], [value, key @ ..]) = (columns, key) else { return is_start.to_string() };
    if !column.is_comparable() {
        return "TRUE".to_owned();
    }
    let (name, literal) = (&column.quoted_name, value.as_ref().map(|value| column.literal(value)));
    // NULL sorts first.
    let beyond = match (&literal, is_start) {
        (Some(literal), true) => format!("{name} > {literal}"),
        (Some(literal), false) if column.is_nullable => format!("{name} < {literal} OR {name} IS NULL"),
        (Some(literal), false) => format!("{name} < {literal}"),
        (None, true) => format!("{name} IS NOT NULL"),
        (None, false) => "FALSE".to_owned(),
    };
    format!("({beyond} OR {name} <=> {} AND {})", literal.as_deref().unwrap_or("NULL"), compare(columns, key, is_start))
}
