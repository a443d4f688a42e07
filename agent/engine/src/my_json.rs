//! MySQL's JSON values that do not survive being printed and parsed: decimals, dates, binary strings and some doubles. Pure.

use std::collections::BTreeMap;

use serde_json::value::RawValue;

use crate::my_session::literal;

/// The types that print as strings.
const LIKE_STRINGS: &str = "'DATE', 'TIME', 'DATETIME', 'TIMESTAMP', 'BIT', 'BLOB', 'OPAQUE'";

/// An expression for a checksum of the text, and of the types that print as strings.
///
/// The condition only saves time. It must not change the result, because server versions parse doubles differently.
pub(crate) fn digest(column: &str) -> String {
    let types = types(column, LIKE_STRINGS);
    format!("CRC32({column}) + IF({column} <> CAST(CAST({column} AS CHAR) AS JSON), CRC32({types}), CRC32('[null, null]'))")
}

/// An expression that is NULL if the text of `column` is exact. Otherwise it gives the types for [`rebuild`].
pub(crate) fn hints(column: &str) -> String {
    let text = format!("CAST({column} AS CHAR)");
    let parsed = format!("CAST({text} AS JSON)");
    format!(
        "IF({column} <> {parsed} OR JSON_STORAGE_SIZE({column}) <> JSON_STORAGE_SIZE({text}) OR {text} <> CAST({parsed} AS CHAR), {}, NULL)",
        types(column, &format!("'DECIMAL', {LIKE_STRINGS}"))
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
    let array = Builder { items, members }.array(&[serde_json::from_slice(document).ok()?])?;
    Some(format!("JSON_EXTRACT({array}, '$[0]')"))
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
}

impl Builder {
    fn value(&mut self, value: &RawValue, json_type: &str) -> Option<String> {
        match value.get() {
            text if text.starts_with('{') => self.object(serde_json::from_str(text).ok()?),
            text if text.starts_with('[') => self.array(&serde_json::from_str::<Vec<&RawValue>>(text).ok()?),
            text => scalar(text, json_type),
        }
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
}

fn scalar(text: &str, json_type: &str) -> Option<String> {
    let string = serde_json::from_str::<String>(text).unwrap_or_default();
    Some(match json_type {
        "DECIMAL" => {
            format!("CAST({} AS DECIMAL(65,{}))", literal(text), text.split_once('.').map_or(0, |(_, scale)| scale.len()))
        }
        "DATE" => format!("CAST({} AS DATE)", literal(&string)),
        "TIME" | "DATETIME" => format!("CAST({} AS {json_type}(6))", literal(&string)),
        "TIMESTAMP" => from_column(&literal(&string), "TIMESTAMP(6)"),
        "BIT" | "BLOB" | "OPAQUE" => binary(&string)?,
        // The SQL parser reads a double exactly, the JSON parser does not.
        _ if text.contains(['.', 'e']) && text.parse::<f64>().is_ok() => format!("{}*1e0", literal(text)),
        _ => format!("CAST({} AS JSON)", literal(text)),
    })
}

/// The server prints a binary value with the protocol's number for the column type that it came from.
fn binary(printed: &str) -> Option<String> {
    let (number, encoded) = printed.strip_prefix("base64:type")?.split_once(':')?;
    let bytes = format!("FROM_BASE64({})", literal(encoded));
    let length = encoded.replace(['=', '\n'], "").len() * 3 / 4;
    Some(match number {
        "15" => bytes,
        "16" => from_column(&format!("CAST(CONV(HEX({bytes}), 16, 10) AS UNSIGNED)"), &format!("BIT({})", length * 8)),
        "249" => from_column(&bytes, "TINYBLOB"),
        "250" => from_column(&bytes, "MEDIUMBLOB"),
        "251" => from_column(&bytes, "LONGBLOB"),
        "252" => from_column(&bytes, "BLOB"),
        "254" => from_column(&bytes, &format!("BINARY({length})")),
        _ => return None,
    })
}

/// `CAST` cannot give these types. A column of `JSON_TABLE` can.
fn from_column(value: &str, column_type: &str) -> String {
    format!(
        "(SELECT JSON_EXTRACT(JSON_ARRAY(v), '$[0]') FROM JSON_TABLE(JSON_ARRAY({value}), '$[0]' COLUMNS (v {column_type} PATH '$')) t)"
    )
}
