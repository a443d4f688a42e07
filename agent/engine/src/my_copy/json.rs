//! MySQL's JSON values that do not survive being printed and parsed: decimals, dates, binary strings and some doubles. Pure.

use std::collections::BTreeMap;

use serde_json::value::RawValue;

use crate::my_session::literal;

/// An expression that is NULL if the text of `column` is exact. Otherwise it lists the text and type of each special scalar.
pub(super) fn hints(column: &str) -> String {
    let text = format!("CAST({column} AS CHAR)");
    let parsed = format!("CAST({text} AS JSON)");
    format!(
        "IF({column} <> {parsed} OR JSON_STORAGE_SIZE({column}) <> JSON_STORAGE_SIZE({text}) OR {text} <> CAST({parsed} AS CHAR), \
         (SELECT IFNULL(JSON_ARRAYAGG(JSON_ARRAY(CAST(regent_leaf AS CHAR), JSON_TYPE(regent_leaf))), JSON_ARRAY()) \
         FROM JSON_TABLE(JSON_EXTRACT(JSON_ARRAY({column}), '$**[*]', '$**.*'), '$[*]' COLUMNS (regent_leaf JSON PATH '$')) regent_leaves \
         WHERE JSON_TYPE(regent_leaf) IN ('DECIMAL', 'DATE', 'TIME', 'DATETIME', 'BLOB')), NULL)"
    )
}

/// An expression that builds the document from typed values.
pub(super) fn rebuild(document: &[u8], hints: &[u8]) -> Option<String> {
    let types = serde_json::from_slice::<Vec<(String, String)>>(hints).ok()?.into_iter().collect();
    Some(format!("JSON_EXTRACT(JSON_ARRAY({}), '$[0]')", expression(serde_json::from_slice(document).ok()?, &types)?))
}

fn expression(value: &RawValue, types: &BTreeMap<String, String>) -> Option<String> {
    let text = value.get();
    if text.starts_with('{') {
        let members: BTreeMap<String, &RawValue> = serde_json::from_str(text).ok()?;
        let members = members.iter().map(|(key, value)| Some(format!("{},{}", literal(key), expression(value, types)?)));
        Some(format!("JSON_OBJECT({})", members.collect::<Option<Vec<_>>>()?.join(",")))
    } else if text.starts_with('[') {
        let items = serde_json::from_str::<Vec<&RawValue>>(text).ok()?.into_iter().map(|item| expression(item, types));
        Some(format!("JSON_ARRAY({})", items.collect::<Option<Vec<_>>>()?.join(",")))
    } else {
        Some(scalar(text, types.get(text).map_or("", String::as_str)))
    }
}

fn scalar(text: &str, json_type: &str) -> String {
    let string = serde_json::from_str::<String>(text).unwrap_or_default();
    match (json_type, string.strip_prefix("base64:type15:")) {
        ("DECIMAL", _) => {
            format!("CAST({} AS DECIMAL(65,{}))", literal(text), text.split_once('.').map_or(0, |(_, scale)| scale.len()))
        }
        ("DATE", _) => format!("CAST({} AS DATE)", literal(&string)),
        ("TIME" | "DATETIME", _) => format!("CAST({} AS {json_type}(6))", literal(&string)),
        ("BLOB", Some(encoded)) => format!("FROM_BASE64({})", literal(encoded)),
        // The SQL parser reads a double exactly, the JSON parser does not.
        _ if text.contains(['.', 'e']) && text.parse::<f64>().is_ok() => format!("{}*1e0", literal(text)),
        _ => format!("CAST({} AS JSON)", literal(text)),
    }
}
