//! Request routing. Names are validated here: only letters, digits and `-` ever get into a path.

use hyper::{Method, StatusCode};
use percent_encoding::percent_decode_str;
use serde_json::{Map, Value, json};

use super::problem::Problem;
use crate::names::ClusterName;

/// An object of a namespace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NamespacedName {
    pub(crate) namespace: String,
    pub(crate) name: String,
}

/// What can be asked for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Ask {
    OpenApi,
    List,
    Make,
    Events,
    Show(NamespacedName),
    Change(NamespacedName),
    Remove(NamespacedName),
    Connection(NamespacedName),
    Backups(NamespacedName),
    Save(NamespacedName),
    Restore(NamespacedName),
    HandOver(NamespacedName),
    BringBack(NamespacedName),
    Upgrade(NamespacedName),
    Renew(NamespacedName),
}

/// The longest name of a namespace.
const LABEL_MAX: usize = 63;

/// Finds it.
pub(crate) fn find(method: &Method, path: &str) -> Result<Ask, Problem> {
    let parts: Vec<&str> = path.trim_end_matches('/').split('/').skip(1).collect();
    let place = |namespace: &str, name: &str| {
        Ok::<_, Problem>(NamespacedName { namespace: self::namespace(namespace)?, name: self::name(name)? })
    };
    let one_of = |all: &[(&Method, Ask)], methods: &'static str| {
        let found = all.iter().find(|(known, _)| *known == method);
        found.map(|(_, ask)| ask.clone()).ok_or_else(|| Problem::not_allowed(methods))
    };
    match parts[..] {
        ["openapi.json"] => one_of(&[(&Method::GET, Ask::OpenApi)], "GET"),
        ["api", "v1", "events"] => one_of(&[(&Method::GET, Ask::Events)], "GET"),
        ["api", "v1", "databases"] => one_of(&[(&Method::GET, Ask::List), (&Method::POST, Ask::Make)], "GET, POST"),
        ["api", "v1", "databases", namespace, name] => {
            let place = place(namespace, name)?;
            let all = [
                (&Method::GET, Ask::Show(place.clone())),
                (&Method::PATCH, Ask::Change(place.clone())),
                (&Method::DELETE, Ask::Remove(place)),
            ];
            one_of(&all, "GET, PATCH, DELETE")
        }
        ["api", "v1", "databases", namespace, name, below] => {
            let place = place(namespace, name)?;
            match below {
                "connection" => one_of(&[(&Method::GET, Ask::Connection(place))], "GET"),
                "backups" => {
                    one_of(&[(&Method::GET, Ask::Backups(place.clone())), (&Method::POST, Ask::Save(place))], "GET, POST")
                }
                "restore" => one_of(&[(&Method::POST, Ask::Restore(place))], "POST"),
                "bring-back" => one_of(&[(&Method::POST, Ask::BringBack(place))], "POST"),
                "upgrade" => one_of(&[(&Method::POST, Ask::Upgrade(place))], "POST"),
                "passwords" => one_of(&[(&Method::POST, Ask::Renew(place))], "POST"),
                "switchover" => one_of(&[(&Method::POST, Ask::HandOver(place))], "POST"),
                _ => Err(Problem::not_found()),
            }
        }
        _ => Err(Problem::not_found()),
    }
}

/// A name of a database, pod or backup.
pub(crate) fn name(text: &str) -> Result<String, Problem> {
    let shown: String = text.chars().take(60).collect();
    let words = format!("'{shown}' is not a valid name");
    ClusterName::parse(text).map(|name| name.to_string()).map_err(|_| {
        Problem::new(StatusCode::BAD_REQUEST, &words, "use at most 48 lower-case letters, digits and '-', starting with a letter")
    })
}

/// The name of any object, as others have written it.
pub(crate) fn object_name(text: &str) -> Result<String, Problem> {
    let good = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    let ends = text.bytes().next().is_some_and(good) && text.bytes().last().is_some_and(good);
    if ends && text.len() <= 253 && !text.contains("..") && text.bytes().all(|byte| good(byte) || matches!(byte, b'-' | b'.')) {
        return Ok(text.to_owned());
    }
    Err(Problem::new(
        StatusCode::CONFLICT,
        "the database refers to an invalid Secret name",
        "correct `backup.secret` and `backup.keySecret`",
    ))
}

pub(crate) fn namespace(text: &str) -> Result<String, Problem> {
    if crate::names::is_dns_label(text) {
        return Ok(text.to_owned());
    }
    let shown: String = text.chars().take(LABEL_MAX).collect();
    let words = format!("'{shown}' is not a valid namespace name");
    Err(Problem::new(StatusCode::BAD_REQUEST, &words, "use lower-case letters, digits and '-'"))
}

/// Takes name and namespace out of a body; what is left are the fields of a Database.
pub(crate) fn place_in(body: &mut Map<String, Value>, default: Option<&str>) -> Result<NamespacedName, Problem> {
    let mut text = |field: &str| body.remove(field).and_then(|value| value.as_str().map(str::to_owned));
    let (given, named) = (text("namespace").or_else(|| default.map(str::to_owned)), text("name"));
    let missing = |field: &str| {
        let words = format!("the body has no `{field}`");
        Problem::new(
            StatusCode::BAD_REQUEST,
            &words,
            "specify the namespace and name: {\"namespace\": \"prod\", \"name\": \"shop\", …}",
        )
    };
    let (given, named) = (given.ok_or_else(|| missing("namespace"))?, named.ok_or_else(|| missing("name"))?);
    Ok(NamespacedName { namespace: namespace(&given)?, name: name(&named)? })
}

/// The query, decoded. Of a name that comes twice the last one counts.
pub(crate) fn query(text: &str) -> Map<String, Value> {
    let decoded = |text: &str| percent_decode_str(&text.replace('+', " ")).decode_utf8_lossy().into_owned();
    let pairs = text.split('&').filter(|pair| !pair.is_empty()).map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    pairs.map(|(name, value)| (decoded(name), json!(decoded(value)))).collect()
}

/// Accepts the spellings of Kubernetes and of the agent's API too. A dry run that was ignored would be a real change.
pub(crate) fn is_dry_run(query: &Map<String, Value>) -> Result<bool, Problem> {
    let given = query.iter().find(|(name, _)| name.replace(['_', '-'], "").eq_ignore_ascii_case("dryrun"));
    match given.and_then(|(_, value)| value.as_str()) {
        None | Some("false") => Ok(false),
        Some("" | "true" | "All") => Ok(true),
        Some(_) => Err(Problem::new(StatusCode::BAD_REQUEST, "dryRun has an invalid value", "use dryRun=true")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_but_a_name_gets_into_a_path() {
        let shop = || NamespacedName { namespace: "prod".to_owned(), name: "shop".to_owned() };
        assert_eq!(find(&Method::GET, "/api/v1/databases/prod/shop/"), Ok(Ask::Show(shop())));
        assert_eq!(find(&Method::POST, "/api/v1/databases/prod/shop/switchover"), Ok(Ask::HandOver(shop())));
        for (path, status) in [
            ("/api/v1/databases/prod/..", 400),
            ("/api/v1/databases/prod/%2e%2e", 400),
            ("/api/v1/databases/prod/shop%2fx", 400),
            ("/api/v1/databases/-a/shop", 400),
            ("/api/v1/databases/prod/shop?x", 400),
            ("/api/v1/databases/prod/shop/secrets", 404),
            ("/api/v1/databases/prod", 404),
            ("/", 404),
        ] {
            let refused = find(&Method::GET, path).expect_err(path);
            assert_eq!(refused.status().as_u16(), status, "{path}");
        }
        assert_eq!(find(&Method::PUT, "/api/v1/databases").expect_err("no PUT").status().as_u16(), 405);
    }

    #[test]
    fn a_name_that_others_have_written_is_no_path_either() {
        assert!(object_name("keys.of-prod").is_ok());
        for wrong in ["", "a/../b", "a?x", "..", "A", "-a"] {
            assert!(object_name(wrong).is_err(), "{wrong:?}");
        }
    }

    #[test]
    fn a_query_is_read_as_it_was_meant() {
        assert_eq!(
            query("namespace=a%26b&limit=5&x"),
            *json!({ "namespace": "a&b", "limit": "5", "x": "" }).as_object().unwrap()
        );
    }
}
