//! MySQL's JSON values that do not survive being printed and parsed: decimals, dates, binary strings and some doubles. Pure.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::value::RawValue;

use super::session::literal;

/// The types that print as strings.
const STRING_LIKE_TYPES: &str = "'DATE', 'TIME', 'DATETIME', 'TIMESTAMP', 'BIT', 'BLOB', 'OPAQUE'";

/// An expression for a checksum of the text, and of the types that print as strings.
///
/// The condition only saves time. It must not change the result, because server versions parse doubles differently.
pub(crate) fn digest(column: &str) -> String {
    let types = types(column, STRING_LIKE_TYPES);
    format!("CRC32({column}) + IF({column} <> CAST(CAST({column} AS CHAR) AS JSON), CRC32({types}), CRC32('[null, null]'))")
}

/// An expression that is NULL if the text of `column` is exact. Otherwise it gives the types for [`rebuild`].
pub(crate) fn hints(column: &str) -> String {
    let text = format!("CAST({column} AS CHAR)");
    let parsed = format!("CAST({text} AS JSON)");
    format!(
        "IF({column} <> {parsed} OR JSON_STORAGE_SIZE({column}) <> JSON_STORAGE_SIZE({text}) OR {text} <> CAST({parsed} AS CHAR), {}, NULL)",
        types(column, &format!("'DECIMAL', {STRING_LIKE_TYPES}"))
    )
}

/// An expression for the `wanted` types in a document, by position: among all array items, and among all object members.
fn types(column: &str, wanted: &str) -> String {
    let [items, members] = ["$**[*]", "$**.*"].map(|path| {
        format!(
            "(SELECT JSON_OBJECTAGG(regent_place, JSON_TYPE(regent_leaf)) FROM JSON_TABLE(JSON_EXTRACT(JSON_ARRAY({column}), '{path}'), \
             '$[*]' COLUMNS (regent_place FOR ORDINALITY, regent_leaf JSON PATH '$')) regent_leaves \
             WHERE JSON_TYPE(regent_leaf) IN ({wanted}))"
        )
    });
    format!("JSON_ARRAY({items}, {members})")
}

/// An expression that builds the document from typed values.
pub(crate) fn rebuild(document: &[u8], hints: &[u8]) -> Option<String> {
    let hints: [Option<BTreeMap<usize, String>>; 2] = serde_json::from_slice(hints).ok()?;
    let [items, members] = hints.map(|types| Positions { types: types.unwrap_or_default(), taken: 0 });
    let mut builder = Builder { items, members, special: 0, through_columns: Vec::new() };
    let value = format!("JSON_EXTRACT({}, '$[0]')", builder.array(&[serde_json::from_slice(document).ok()?])?);
    Some(if builder.through_columns.is_empty() { value } else { format!("(SELECT {value} FROM {})", builder.columns()) })
}

/// Whether the server needs temporary tables for this result of [`rebuild`]. It keeps them until the statement ends.
pub(crate) fn needs_tables(expression: &str) -> bool {
    expression.starts_with("(SELECT ")
}

/// One of the two lists of [`types`].
struct Positions {
    types: BTreeMap<usize, String>,
    taken: usize,
}

impl Positions {
    fn take(&mut self, count: usize) -> Vec<String> {
        let first = self.taken + 1;
        self.taken += count;
        (first..=self.taken).map(|position| self.types.remove(&position).unwrap_or_default()).collect()
    }
}

/// Walks a document as the server does: it numbers all children of a container before it enters the first.
struct Builder {
    items: Positions,
    members: Positions,
    /// How many scalars so far cannot be given as JSON text.
    special: usize,
    /// Column type and value, for the types that no `CAST` gives.
    through_columns: Vec<(String, String)>,
}

impl Builder {
    fn value(&mut self, value: &RawValue, json_type: &str) -> Option<String> {
        let (text, before) = (value.get(), self.special);
        let built = match text.chars().next()? {
            '{' => self.object(serde_json::from_str(text).ok()?)?,
            '[' => self.array(&serde_json::from_str::<Vec<&RawValue>>(text).ok()?)?,
            _ if json_type.is_empty() && !is_long_double(text) => String::new(),
            _ => self.scalar(text, json_type)?,
        };
        // Text costs the server far less memory than an expression.
        Some(if self.special == before { format!("CAST({} AS JSON)", literal(text)) } else { built })
    }

    fn array(&mut self, items: &[&RawValue]) -> Option<String> {
        let items = items.iter().zip(self.items.take(items.len())).map(|(item, json_type)| self.value(item, &json_type));
        Some(format!("JSON_ARRAY({})", items.collect::<Option<Vec<_>>>()?.join(",")))
    }

    fn object(&mut self, members: BTreeMap<String, &RawValue>) -> Option<String> {
        let mut members = Vec::from_iter(members);
        // The server orders keys by length, then by bytes.
        members.sort_by_key(|(key, _)| key.len());
        let typed = members.iter().zip(self.members.take(members.len()));
        let pairs = typed.map(|((key, value), json_type)| Some(format!("{},{}", literal(key), self.value(value, &json_type)?)));
        Some(format!("JSON_OBJECT({})", pairs.collect::<Option<Vec<_>>>()?.join(",")))
    }

    fn scalar(&mut self, text: &str, json_type: &str) -> Option<String> {
        self.special += 1;
        let string = serde_json::from_str::<String>(text).unwrap_or_default();
        Some(match json_type {
            "DECIMAL" => {
                format!("CAST({} AS DECIMAL(65,{}))", literal(text), text.split_once('.').map_or(0, |(_, scale)| scale.len()))
            }
            "DATE" => format!("CAST({} AS DATE)", literal(&string)),
            "TIME" | "DATETIME" => format!("CAST({} AS {json_type}(6))", literal(&string)),
            "TIMESTAMP" => self.through_column("TIMESTAMP(6)", literal(&string)),
            "" => format!("{}*1e0", literal(text)),
            _ => self.binary(&string)?,
        })
    }

    /// The server prints a binary value with the protocol's number for the column type that it came from.
    fn binary(&mut self, printed: &str) -> Option<String> {
        let (number, encoded) = printed.strip_prefix("base64:type")?.split_once(':')?;
        let bytes = format!("FROM_BASE64({})", literal(encoded));
        let length = encoded.replace(['=', '\n'], "").len() * 3 / 4;
        Some(match number {
            "15" => bytes,
            "16" => self.through_column(&format!("BIT({})", length * 8), format!("CAST(CONV(HEX({bytes}), 16, 10) AS UNSIGNED)")),
            "249" => self.through_column("TINYBLOB", bytes),
            "250" => self.through_column("MEDIUMBLOB", bytes),
            "251" => self.through_column("LONGBLOB", bytes),
            "252" => self.through_column("BLOB", bytes),
            "254" => self.through_column(&format!("BINARY({length})"), bytes),
            _ => return None,
        })
    }

    fn through_column(&mut self, column_type: &str, value: String) -> String {
        self.through_columns.push((column_type.to_owned(), value));
        format!("`{column_type}`->'$[{}]'", self.through_columns.len() - 1)
    }

    /// One row with an array for each column type. A single `JSON_TABLE` converts all values of the document.
    fn columns(&self) -> String {
        let types: BTreeSet<&str> = self.through_columns.iter().map(|(name, _)| name.as_str()).collect();
        let list = |item: fn(&str) -> String| types.iter().copied().map(item).collect::<Vec<_>>().join(",");
        let rows: Vec<String> =
            self.through_columns.iter().map(|(name, value)| format!("JSON_OBJECT('{name}',{value})")).collect();
        format!(
            "(SELECT {} FROM JSON_TABLE(JSON_ARRAY({}), '$[*]' COLUMNS ({})) converted) typed",
            list(|name| format!("JSON_ARRAYAGG(`{name}`) AS `{name}`")),
            rows.join(","),
            list(|name| format!("`{name}` {name} PATH '$.\"{name}\"'"))
        )
    }
}

/// The SQL parser reads every double exactly, the JSON parser only a short one.
fn is_long_double(text: &str) -> bool {
    (text.contains('e') || (text.contains('.') && text.len() > 15)) && text.parse::<f64>().is_ok()
}
