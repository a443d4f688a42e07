//! Reads size-limited request bodies, and builds JSON and error responses.

use http_body_util::{BodyExt, Full, Limited};
use hyper::body::{Body, Bytes};
use hyper::header::{ALLOW, CACHE_CONTROL, CONTENT_TYPE, HeaderValue, WWW_AUTHENTICATE};
use hyper::{Response, StatusCode};
use regent_core::replies::ErrorReply;
use serde_json::{Value, json};

/// The largest request body, in bytes.
pub(crate) const BODY_MAX: usize = 64 * 1024;

pub(crate) type Reply = Response<Full<Bytes>>;

pub(crate) fn reply(status: StatusCode, media: &'static str, content: impl Into<Bytes>) -> Reply {
    let mut reply = Response::new(Full::new(content.into()));
    *reply.status_mut() = status;
    reply.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(media));
    reply.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    reply
}

pub(crate) fn json_reply(status: StatusCode, value: &impl serde::Serialize) -> Reply {
    match serde_json::to_vec(value) {
        Ok(text) => reply(status, "application/json", text),
        Err(error) => reply(StatusCode::INTERNAL_SERVER_ERROR, "text/plain", error.to_string()),
    }
}

/// `{"error": "…", "code": "…"}`.
pub(crate) fn error_reply(status: StatusCode, message: &str) -> Reply {
    let mut reply = json_reply(status, &ErrorReply::new(status.as_u16(), message));
    if status == StatusCode::UNAUTHORIZED {
        reply.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
    }
    reply
}

/// 405 with the methods that are allowed.
pub(crate) fn not_allowed(methods: &'static str) -> Reply {
    let mut reply = error_reply(StatusCode::METHOD_NOT_ALLOWED, &format!("use {methods} here"));
    reply.headers_mut().insert(ALLOW, HeaderValue::from_static(methods));
    reply
}

/// The JSON object of a request; empty stands for `{}`.
pub(crate) fn json_object(bytes: &[u8]) -> Result<Value, Box<Reply>> {
    if bytes.is_empty() {
        return Ok(json!({}));
    }
    match serde_json::from_slice(bytes) {
        Ok(value @ Value::Object(_)) => Ok(value),
        Ok(_) => Err(Box::new(error_reply(StatusCode::BAD_REQUEST, "the body must be a JSON object"))),
        Err(error) => Err(Box::new(error_reply(StatusCode::BAD_REQUEST, &format!("the body is not JSON: {error}")))),
    }
}

/// The bytes of a request, at most [`BODY_MAX`].
pub(crate) async fn read<B>(body: B) -> Result<Bytes, Box<Reply>>
where
    B: Body,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    match Limited::new(body, BODY_MAX).collect().await {
        Ok(collected) => Ok(collected.to_bytes()),
        Err(error) if error.is::<http_body_util::LengthLimitError>() => {
            Err(Box::new(error_reply(StatusCode::PAYLOAD_TOO_LARGE, "the body is larger than 64 KiB")))
        }
        Err(error) => Err(Box::new(error_reply(StatusCode::BAD_REQUEST, &format!("cannot read the body: {error}")))),
    }
}
