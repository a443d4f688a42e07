//! Describes a request for the journal, without secrets and in bounded size.

use std::hash::{BuildHasher as _, RandomState};

use http_body_util::BodyExt as _;
use hyper::http::request::Parts;
use regent_core::replies::ErrorReply;
use regent_journal::Request;
use serde_json::{Value, json};

use crate::auth::Peer;
use crate::body::Reply;
use crate::query::{Query, flag};

const PATH_MAX: usize = 100;
const TEXT_MAX: usize = 1000;

/// What is known before the caller has authenticated. Only known flags of the query are kept, because it may hold a token.
pub(crate) fn begin(head: &Parts, query: &Query, peer: &Peer) -> Request {
    let flags: Vec<&str> = ["dry_run", "force", "take_over"].into_iter().filter(|name| flag(query, name)).collect();
    let flags = if flags.is_empty() { String::new() } else { format!("?{}", flags.join("&")) };
    Request {
        id: format!("{:016x}", RandomState::new().hash_one(())),
        address: peer.address.map(|address| address.to_canonical().to_string()).unwrap_or_default(),
        action: format!("{} {}{flags}", head.method, shorten(head.uri.path(), PATH_MAX)),
        ..Request::default()
    }
}

/// Adds an authorized caller's body. It is normalized, so padding cannot push a parameter out of the record.
pub(crate) fn add_parameters(request: &mut Request, path: &str, body: &[u8]) {
    let text = match (path, serde_json::from_slice::<Value>(body)) {
        ("/passwords", Ok(body)) => json!({ "account": body["account"], "keep_s": body["keep_s"] }).to_string(),
        ("/log-level", _) => String::from_utf8_lossy(body).into_owned(),
        (_, Ok(body)) if body != json!({}) => body.to_string(),
        _ => String::new(),
    };
    request.parameters = shorten(&text, TEXT_MAX);
}

/// Adds the result.
pub(crate) async fn end(request: Request, path: &str, reply: &Reply) -> Request {
    let Ok(body) = reply.body().clone().collect().await;
    let failure: ErrorReply = serde_json::from_slice(&body.to_bytes()).unwrap_or_default();
    // A parser's message can quote the password.
    let error = if path == "/passwords" { failure.code } else { shorten(&failure.error, TEXT_MAX) };
    Request { status: Some(reply.status().as_u16()), error, ..request }
}

fn shorten(text: &str, most: usize) -> String {
    text.char_indices().nth(most).map_or_else(|| text.to_owned(), |(end, _)| format!("{}…", &text[..end]))
}
