//! Request routing. Names are validated here: only letters, digits and `-` ever get into a path.

use hyper::{Method, StatusCode};
use percent_encoding::percent_decode_str;
use serde_json::{Map, Value, json};

use super::problem::Problem;
use crate::names::ClusterName;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NamespacedName {
    pub(crate) namespace: String,
    pub(crate) name: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    OpenApi,
    List,
    Create,
    Events,
    Get(NamespacedName),
    Patch(NamespacedName),
    Delete(NamespacedName),
    Connection(NamespacedName),
    Backups(NamespacedName),
    CreateBackup(NamespacedName),
    Restore(NamespacedName),
    Switchover(NamespacedName),
    RestoreInPlace(NamespacedName),
    Upgrade(NamespacedName),
    Promote(NamespacedName),
    RotatePasswords(NamespacedName),
}

/// The longest name of a namespace.
const MAX_NAMESPACE_LEN: usize = 63;

pub(crate) fn find(method: &Method, path: &str) -> Result<Route, Problem> {
    let parts: Vec<&str> = path.trim_end_matches('/').split('/').skip(1).collect();
    let id = |namespace: &str, name: &str| {
        Ok::<_, Problem>(NamespacedName { namespace: self::parse_namespace(namespace)?, name: self::parse_name(name)? })
    };
    let one_of = |all: &[(&Method, Route)], methods: &'static str| {
        let found = all.iter().find(|(known, _)| *known == method);
        found.map(|(_, route)| route.clone()).ok_or_else(|| Problem::not_allowed(methods))
    };
    match parts[..] {
        ["openapi.json"] => one_of(&[(&Method::GET, Route::OpenApi)], "GET"),
        ["api", "v1", "events"] => one_of(&[(&Method::GET, Route::Events)], "GET"),
        ["api", "v1", "databases"] => one_of(&[(&Method::GET, Route::List), (&Method::POST, Route::Create)], "GET, POST"),
        ["api", "v1", "databases", namespace, name] => {
            let id = id(namespace, name)?;
            let all = [
                (&Method::GET, Route::Get(id.clone())),
                (&Method::PATCH, Route::Patch(id.clone())),
                (&Method::DELETE, Route::Delete(id)),
            ];
            one_of(&all, "GET, PATCH, DELETE")
        }
        ["api", "v1", "databases", namespace, name, subresource] => {
            let id = id(namespace, name)?;
            match subresource {
                "connection" => one_of(&[(&Method::GET, Route::Connection(id))], "GET"),
                "backups" => {
                    one_of(&[(&Method::GET, Route::Backups(id.clone())), (&Method::POST, Route::CreateBackup(id))], "GET, POST")
                }
                "restore" => one_of(&[(&Method::POST, Route::Restore(id))], "POST"),
                "restore-in-place" | "bring-back" => one_of(&[(&Method::POST, Route::RestoreInPlace(id))], "POST"),
                "upgrade" => one_of(&[(&Method::POST, Route::Upgrade(id))], "POST"),
                "promote" => one_of(&[(&Method::POST, Route::Promote(id))], "POST"),
                "passwords" => one_of(&[(&Method::POST, Route::RotatePasswords(id))], "POST"),
                "switchover" => one_of(&[(&Method::POST, Route::Switchover(id))], "POST"),
                _ => Err(Problem::not_found()),
            }
        }
        _ => Err(Problem::not_found()),
    }
}

/// Validates the name of a database, pod or backup.
pub(crate) fn parse_name(text: &str) -> Result<String, Problem> {
    let shown: String = text.chars().take(60).collect();
    let detail = format!("'{shown}' is not a valid name");
    ClusterName::parse(text).map(|name| name.to_string()).map_err(|_| {
        Problem::new(
            StatusCode::BAD_REQUEST,
            &detail,
            "use at most 48 lower-case letters, digits and '-', starting with a letter",
        )
    })
}

/// Validates an object name that comes from a stored spec.
pub(crate) fn parse_object_name(text: &str) -> Result<String, Problem> {
    let is_alnum = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    let ends_ok = text.bytes().next().is_some_and(is_alnum) && text.bytes().last().is_some_and(is_alnum);
    if ends_ok
        && text.len() <= 253
        && !text.contains("..")
        && text.bytes().all(|byte| is_alnum(byte) || matches!(byte, b'-' | b'.'))
    {
        return Ok(text.to_owned());
    }
    Err(Problem::new(
        StatusCode::CONFLICT,
        "the database refers to an invalid Secret name",
        "correct `backup.secret` and `backup.keySecret`",
    ))
}

pub(crate) fn parse_namespace(text: &str) -> Result<String, Problem> {
    if crate::names::is_dns_label(text) {
        return Ok(text.to_owned());
    }
    let shown: String = text.chars().take(MAX_NAMESPACE_LEN).collect();
    let detail = format!("'{shown}' is not a valid namespace name");
    Err(Problem::new(StatusCode::BAD_REQUEST, &detail, "use lower-case letters, digits and '-'"))
}

/// Removes the name and namespace from a body, which leaves the fields of a Database.
pub(crate) fn take_name(body: &mut Map<String, Value>, default: Option<&str>) -> Result<NamespacedName, Problem> {
    let mut text = |field: &str| body.remove(field).and_then(|value| value.as_str().map(str::to_owned));
    let (raw_ns, raw_name) = (text("namespace").or_else(|| default.map(str::to_owned)), text("name"));
    let missing = |field: &str| {
        let detail = format!("the body has no `{field}`");
        Problem::new(
            StatusCode::BAD_REQUEST,
            &detail,
            "specify the namespace and name: {\"namespace\": \"prod\", \"name\": \"shop\", …}",
        )
    };
    let (raw_ns, raw_name) = (raw_ns.ok_or_else(|| missing("namespace"))?, raw_name.ok_or_else(|| missing("name"))?);
    Ok(NamespacedName { namespace: parse_namespace(&raw_ns)?, name: parse_name(&raw_name)? })
}

/// Decodes a query. The last of duplicate parameters wins.
pub(crate) fn parse_query(text: &str) -> Map<String, Value> {
    let decoded = |text: &str| percent_decode_str(&text.replace('+', " ")).decode_utf8_lossy().into_owned();
    let pairs = text.split('&').filter(|pair| !pair.is_empty()).map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    pairs.map(|(name, value)| (decoded(name), json!(decoded(value)))).collect()
}

/// Accepts every spelling of `dryRun` that Kubernetes and the agent's API use, because ignoring one would make a real change.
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
    fn path_segments_must_be_valid_names() {
        let shop = || NamespacedName { namespace: "prod".to_owned(), name: "shop".to_owned() };
        assert_eq!(find(&Method::GET, "/api/v1/databases/prod/shop/"), Ok(Route::Get(shop())));
        assert_eq!(find(&Method::POST, "/api/v1/databases/prod/shop/switchover"), Ok(Route::Switchover(shop())));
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
        assert_eq!(find(&Method::PUT, "/api/v1/databases").expect_err("PUT is not allowed").status().as_u16(), 405);
    }

    #[test]
    fn object_name_cannot_contain_a_path() {
        assert!(parse_object_name("keys.of-prod").is_ok());
        for wrong in ["", "a/../b", "a?x", "..", "A", "-a"] {
            assert!(parse_object_name(wrong).is_err(), "{wrong:?}");
        }
    }

    #[test]
    fn query_is_percent_decoded() {
        assert_eq!(
            parse_query("namespace=a%26b&limit=5&x"),
            *json!({ "namespace": "a&b", "limit": "5", "x": "" }).as_object().unwrap()
        );
    }
}
