//! Reads an admission review. The webhook does not authenticate its clients, so anyone may have sent the review.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::{Arc, LazyLock};

use http_body_util::{BodyExt as _, Limited};
use hyper::body::{Body as _, Incoming};
use hyper::{Request, StatusCode};
use regent_connlimit::{Eviction, Limiter, Limits};
use serde_json::Value;

use crate::names::is_dns_label;

/// A review may contain both the old and the new pod, each of up to 1.5 MiB.
const MAX_BODY_BYTES: usize = 4 << 20;
/// A body up to this size is read without taking a slot in `LARGE_UPLOADS`.
const SMALL_BODY_BYTES: u64 = 64 << 10;
/// Limits concurrent large uploads, so that slow clients cannot exhaust the controller's memory.
static LARGE_UPLOADS: LazyLock<Arc<Limiter>> =
    LazyLock::new(|| Limiter::new(Limits { all: 12, each: 12, yields: Eviction::Oldest }));

type Rejection = (StatusCode, &'static str);

pub(super) async fn read(request: Request<Incoming>) -> Result<Value, Rejection> {
    let bytes = receive_body(request).await?;
    let review: Value = serde_json::from_slice(&bytes).map_err(|_| (StatusCode::BAD_REQUEST, "the review is not valid JSON"))?;
    // Validate the namespaces, because they go into API paths that the controller requests with its own permissions.
    let namespaces = ["/request/namespace", "/request/object/metadata/namespace", "/request/oldObject/metadata/namespace"];
    if !namespaces.iter().filter_map(|pointer| review.pointer(pointer)?.as_str()).all(is_dns_label) {
        return Err((StatusCode::BAD_REQUEST, "the review has an invalid namespace"));
    }
    Ok(review)
}

async fn receive_body(request: Request<Incoming>) -> Result<Vec<u8>, Rejection> {
    const BUSY: Rejection = (StatusCode::TOO_MANY_REQUESTS, "too many large reviews are being uploaded");
    let client = request.extensions().get::<IpAddr>().copied().unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED));
    let body = request.into_body();
    if body.size_hint().upper().is_some_and(|length| length <= SMALL_BODY_BYTES) {
        return buffer_body(body).await;
    }
    let slot = LARGE_UPLOADS.acquire(client).ok_or(BUSY)?;
    tokio::select! {
        biased;
        bytes = buffer_body(body) => bytes,
        () = slot.evicted() => Err(BUSY),
    }
}

/// Copies the body into one buffer, because a list of tiny frames would take many times their size.
async fn buffer_body(body: Incoming) -> Result<Vec<u8>, Rejection> {
    let (mut body, mut bytes) = (Limited::new(body, MAX_BODY_BYTES), Vec::new());
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|_| (StatusCode::PAYLOAD_TOO_LARGE, "the review was cut off or is larger than 4 MiB"))?;
        bytes.extend_from_slice(&frame.into_data().unwrap_or_default());
    }
    Ok(bytes)
}
