//! The query part of a request.

use std::collections::BTreeMap;

/// Parameters by name. The last duplicate wins.
pub(crate) type Query = BTreeMap<String, String>;

/// Splits `lag=10MB&mode=apply`. A name without a value has the value "".
pub(crate) fn parse(query: Option<&str>) -> Query {
    form_urlencoded::parse(query.unwrap_or_default().as_bytes()).into_owned().collect()
}

/// Whether a flag is on: `?dry_run`, `?dry_run=true`, `?dry_run=1`.
pub(crate) fn flag(query: &Query, name: &str) -> bool {
    query.get(name).is_some_and(|value| matches!(value.as_str(), "" | "true" | "1" | "yes"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameters_are_split_and_decoded() {
        let query = parse(Some("lag=10%20MB&dry_run&x=%zz&y=%4"));
        assert_eq!(query["lag"], "10 MB");
        assert_eq!(query["x"], "%zz");
        assert_eq!(query["y"], "%4");
        assert!(flag(&query, "dry_run"));
        assert!(!flag(&query, "lag"));
        assert!(parse(None).is_empty());
    }
}
