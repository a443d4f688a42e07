//! Describes a request for the journal, without secrets and in bounded size.

use std::hash::{BuildHasher as _, RandomState};

use http_body_util::BodyExt as _;
use hyper::http::request::Parts;
use regent_access::{CLIENT_ADDRESS, Identity, ON_BEHALF_OF, Role};
use regent_core::configuration::{is_secret, section};
use regent_core::replies::ErrorReply;
use regent_journal::Request;
use serde_json::{Value, json};

use crate::auth::Peer;
use crate::body::Reply;
use crate::query::{Query, flag};

const PATH_MAX: usize = 100;
const NAME_MAX: usize = 256;
const TEXT_MAX: usize = 1000;

/// Starts an audit entry before authentication. Keeps only known query flags, because the query may hold a token.
pub(crate) fn begin_entry(head: &Parts, query: &Query, peer: &Peer) -> Request {
    let flags: Vec<&str> = ["dry_run", "force", "take_over"].into_iter().filter(|name| flag(query, name)).collect();
    let flags = if flags.is_empty() { String::new() } else { format!("?{}", flags.join("&")) };
    Request {
        id: format!("{:016x}", RandomState::new().hash_one(())),
        address: peer.address.map(|address| address.to_canonical().to_string()).unwrap_or_default(),
        action: format!("{} {}{flags}", head.method, shorten(head.uri.path(), PATH_MAX)),
        ..Request::default()
    }
}

/// Adds the caller, or the user that an admin acts for.
pub(crate) fn add_caller(request: &mut Request, caller: &Identity, query: &Query) {
    request.actor = Some(caller.name.clone());
    if let Some(user) = query.get(ON_BEHALF_OF).filter(|_| caller.role == Role::Admin) {
        request.address = address_via_admin(query.get(CLIENT_ADDRESS).map_or("", String::as_str), request);
        request.actor = Some(shorten(user, NAME_MAX));
    }
}

/// Builds the audit entry for a request that another component, such as the controller, handled and then reported. The entry's ID
/// gets a prefix, so that it cannot collide with the IDs that the agent generates.
pub(crate) fn external_entry(request: &Request, reporter: &Request) -> Request {
    Request {
        id: format!("reported-{}", shorten(&request.id, PATH_MAX)),
        actor: request.actor.as_ref().map(|actor| shorten(actor, NAME_MAX)),
        address: address_via_admin(&request.address, reporter),
        action: shorten(&request.action, PATH_MAX),
        parameters: shorten(&request.parameters, TEXT_MAX),
        status: request.status,
        error: shorten(&request.error, TEXT_MAX),
    }
}

/// Formats a user's address as `ADDRESS via ADMIN at ADMIN_ADDRESS`. It names the admin who acts for the user, because the agent
/// cannot verify what that admin says about the user.
fn address_via_admin(address: &str, admin: &Request) -> String {
    let name = admin.actor.as_deref().unwrap_or_default();
    format!("{} via {name} at {}", shorten(address, PATH_MAX), admin.address).trim_start().to_owned()
}

/// Adds an authorized request's body. JSON is normalized, so that padding cannot push a parameter past the length limit.
pub(crate) fn add_parameters(request: &mut Request, path: &str, body: &[u8]) {
    let text = match (path, serde_json::from_slice::<Value>(body)) {
        ("/passwords", Ok(body)) => json!({ "account": body["account"], "keep_s": body["keep_s"] }).to_string(),
        ("/configuration", Ok(body)) => configuration_change(&body).to_string(),
        ("/objects", Ok(body)) => {
            let names = |list: &str| body[list].as_array().into_iter().flatten().map(|each| &each["name"]).collect::<Vec<_>>();
            format!("removals {}, users {}, databases {}", body["removals"], json!(names("users")), json!(names("databases")))
        }
        ("/task", Ok(body)) => json!({ "command": body["command"], "options": body["options"] }).to_string(),
        ("/sql", _) => String::new(),
        ("/log-level", _) => String::from_utf8_lossy(body).into_owned(),
        (_, Ok(body)) if body != json!({}) => body.to_string(),
        _ => String::new(),
    };
    request.parameters = shorten(&text, TEXT_MAX);
}

/// Keeps only the values of database parameters. Under a misspelt key, any other value could be a secret.
fn configuration_change(body: &Value) -> Value {
    let entry = |(key, value): (&String, &Value)| match value.as_str() {
        Some(value) if section(key) == "parameters" && !is_secret(key, value) => format!("{key}={value}"),
        _ => key.clone(),
    };
    let mut summary = json!({ "set": body["set"].as_object().into_iter().flatten().map(entry).collect::<Value>() });
    for field in ["dry_run", "rollback_to", "unset"].into_iter().filter(|field| !body[field].is_null()) {
        summary[field] = body[field].clone();
    }
    summary
}

/// Whether [`configuration_change`] has left out a value. A summary that was shortened may have.
fn hides_a_value(summary: &str) -> bool {
    let is_hidden = |entry: &Value| entry.as_str().is_none_or(|entry| !entry.contains('='));
    serde_json::from_str::<Value>(summary).map_or(true, |summary| summary["set"].as_array().into_iter().flatten().any(is_hidden))
}

pub(crate) async fn reply_json<T: serde::de::DeserializeOwned + Default>(reply: &Reply) -> T {
    let Ok(body) = reply.body().clone().collect().await;
    serde_json::from_slice(&body.to_bytes()).unwrap_or_default()
}

/// Completes the entry with the reply's status and error.
pub(crate) async fn complete_entry(request: Request, path: &str, reply: &Reply) -> Request {
    let failure: ErrorReply = reply_json(reply).await;
    // An error can quote a part of a request's secret, so such a request keeps only the error's code.
    let has_secret = matches!(path, "/passwords" | "/objects") || path == "/configuration" && hides_a_value(&request.parameters);
    let error = if has_secret { failure.code } else { shorten(&failure.error, TEXT_MAX) };
    Request { status: Some(reply.status().as_u16()), error, ..request }
}

fn shorten(text: &str, max_chars: usize) -> String {
    text.char_indices().nth(max_chars).map_or_else(|| text.to_owned(), |(end, _)| format!("{}…", &text[..end]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_admin_can_act_for_a_user_and_the_entry_names_both() {
        let query = crate::query::parse(Some("on_behalf_of=dba&client_address=10.0.0.1"));
        for (role, actor, address) in [(Role::Operate, "ci", "::1"), (Role::Admin, "dba", "10.0.0.1 via ci at ::1")] {
            let mut request = Request { address: "::1".to_owned(), ..Request::default() };
            add_caller(&mut request, &Identity { name: "ci".to_owned(), role }, &query);
            assert_eq!((request.actor.as_deref(), request.address.as_str()), (Some(actor), address));
        }
    }
}
