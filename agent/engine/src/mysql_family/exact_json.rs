//! Builds SQL that exactly copies the MySQL JSON values that change when printed and parsed: decimals, dates, binary strings and
//! some doubles. No I/O.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::value::RawValue;

use super::session::literal;

/// The types that print as strings.
const STRING_LIKE_TYPES: &str = "'DATE', 'TIME', 'DATETIME', 'TIMESTAMP', 'BIT', 'BLOB', 'OPAQUE'";

/// An expression for a checksum of a document's text, and of the types of its values that print as strings.
///
/// The `IF` skips the slow type scan for a document that is unchanged by printing and parsing. Server versions parse doubles
/// differently, so two servers may take different branches for one document. Both branches must then give the same checksum.
pub(crate) fn digest(column: &str) -> String {
    let types = types_by_position(column, STRING_LIKE_TYPES);
    format!("CRC32({column}) + IF({column} <> CAST(CAST({column} AS CHAR) AS JSON), CRC32({types}), CRC32('[null, null]'))")
}

/// An expression that is NULL if parsing the text of `column` reproduces the stored document. Otherwise it gives the type hints
/// for [`rebuild`].
pub(crate) fn type_hints_sql(column: &str) -> String {
    let text = format!("CAST({column} AS CHAR)");
    let parsed = format!("CAST({text} AS JSON)");
    format!(
        "IF({column} <> {parsed} OR JSON_STORAGE_SIZE({column}) <> JSON_STORAGE_SIZE({text}) OR {text} <> CAST({parsed} AS CHAR), {}, NULL)",
        types_by_position(column, &format!("'DECIMAL', {STRING_LIKE_TYPES}"))
    )
}

/// An expression that finds a document's values of the `wanted` types. It gives two JSON objects that map a value's position to
/// its type. The first numbers all array items of the document, and the second numbers all object members.
fn types_by_position(column: &str, wanted: &str) -> String {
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
    let [items, members] = hints.map(|types| TypeHints { types: types.unwrap_or_default(), consumed_count: 0 });
    let mut builder = Builder { items, members, typed_scalar_count: 0, column_conversions: Vec::new() };
    let value = format!("JSON_EXTRACT({}, '$[0]')", builder.array(&[serde_json::from_slice(document).ok()?])?);
    Some(if builder.column_conversions.is_empty() {
        value
    } else {
        format!("(SELECT {value} FROM {})", builder.conversion_table_sql())
    })
}

/// Whether the server needs temporary tables, kept until the statement ends, to evaluate this result of [`rebuild`].
pub(crate) fn needs_temporary_tables(expression: &str) -> bool {
    expression.starts_with("(SELECT ")
}

/// The type hints of either the array items or the object members, by position.
struct TypeHints {
    types: BTreeMap<usize, String>,
    consumed_count: usize,
}

impl TypeHints {
    fn take(&mut self, count: usize) -> Vec<String> {
        let first = self.consumed_count + 1;
        self.consumed_count += count;
        (first..=self.consumed_count).map(|position| self.types.remove(&position).unwrap_or_default()).collect()
    }
}

/// Builds the expression for [`rebuild`]. To match the type hints, it numbers values in the server's order: all children of an
/// array or object first, and then the values nested in those children.
struct Builder {
    items: TypeHints,
    members: TypeHints,
    /// How many scalars so far cannot be given as JSON text.
    typed_scalar_count: usize,
    /// Column type and value of each scalar whose type no `CAST` produces. A `JSON_TABLE` column converts these.
    column_conversions: Vec<(String, String)>,
}

impl Builder {
    fn value(&mut self, value: &RawValue, json_type: &str) -> Option<String> {
        let (text, before) = (value.get(), self.typed_scalar_count);
        let built = match text.chars().next()? {
            '{' => self.object(serde_json::from_str(text).ok()?)?,
            '[' => self.array(&serde_json::from_str::<Vec<&RawValue>>(text).ok()?)?,
            _ if json_type.is_empty() && !is_long_double(text) => String::new(),
            _ => self.scalar(text, json_type)?,
        };
        // Use plain JSON text where it is exact, because it costs the server far less memory than an expression.
        Some(if self.typed_scalar_count == before { format!("CAST({} AS JSON)", literal(text)) } else { built })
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
        self.typed_scalar_count += 1;
        let string = serde_json::from_str::<String>(text).unwrap_or_default();
        Some(match json_type {
            "DECIMAL" => {
                format!("CAST({} AS DECIMAL(65,{}))", literal(text), text.split_once('.').map_or(0, |(_, scale)| scale.len()))
            }
            "DATE" => format!("CAST({} AS DATE)", literal(&string)),
            "TIME" | "DATETIME" => format!("CAST({} AS {json_type}(6))", literal(&string)),
            "TIMESTAMP" => self.convert_via_column("TIMESTAMP(6)", literal(&string)),
            "" => format!("{}*1e0", literal(text)),
            _ => self.binary_value(&string)?,
        })
    }

    /// Rebuilds a binary value from `base64:type<N>:<data>`, where N is the protocol's number for its original column type.
    fn binary_value(&mut self, printed: &str) -> Option<String> {
        let (number, encoded) = printed.strip_prefix("base64:type")?.split_once(':')?;
        let bytes = format!("FROM_BASE64({})", literal(encoded));
        let length = encoded.replace(['=', '\n'], "").len() * 3 / 4;
        Some(match number {
            "15" => bytes,
            "16" => {
                self.convert_via_column(&format!("BIT({})", length * 8), format!("CAST(CONV(HEX({bytes}), 16, 10) AS UNSIGNED)"))
            }
            "249" => self.convert_via_column("TINYBLOB", bytes),
            "250" => self.convert_via_column("MEDIUMBLOB", bytes),
            "251" => self.convert_via_column("LONGBLOB", bytes),
            "252" => self.convert_via_column("BLOB", bytes),
            "254" => self.convert_via_column(&format!("BINARY({length})"), bytes),
            _ => return None,
        })
    }

    fn convert_via_column(&mut self, column_type: &str, value: String) -> String {
        self.column_conversions.push((column_type.to_owned(), value));
        format!("`{column_type}`->'$[{}]'", self.column_conversions.len() - 1)
    }

    /// A one-row derived table with an array of converted values for each column type, from a single `JSON_TABLE`.
    fn conversion_table_sql(&self) -> String {
        let types: BTreeSet<&str> = self.column_conversions.iter().map(|(name, _)| name.as_str()).collect();
        let list = |item: fn(&str) -> String| types.iter().copied().map(item).collect::<Vec<_>>().join(",");
        let rows: Vec<String> =
            self.column_conversions.iter().map(|(name, value)| format!("JSON_OBJECT('{name}',{value})")).collect();
        format!(
            "(SELECT {} FROM JSON_TABLE(JSON_ARRAY({}), '$[*]' COLUMNS ({})) converted) typed",
            list(|name| format!("JSON_ARRAYAGG(`{name}`) AS `{name}`")),
            rows.join(","),
            list(|name| format!("`{name}` {name} PATH '$.\"{name}\"'"))
        )
    }
}

/// Whether `text` is a double too long for the JSON parser to read exactly, so that the SQL parser must read it.
fn is_long_double(text: &str) -> bool {
    (text.contains('e') || (text.contains('.') && text.len() > 15)) && text.parse::<f64>().is_ok()
}
