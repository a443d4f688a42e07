//! Reads an admission review. The caller is not authenticated, so it may be anyone.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::{Arc, LazyLock};

use http_body_util::{BodyExt as _, Limited};
use hyper::body::{Body as _, Incoming};
use hyper::{Request, StatusCode};
use regent_connlimit::{Eviction, Limiter, Limits};
use serde_json::Value;

use crate::names::is_dns_label;

/// Largest review: a pod has at most 1.5 MiB, and old and new object may be in it.
const BODY_MAX: usize = 4 << 20;
/// Every connection may buffer this much.
const SMALL_MAX: u64 = 64 << 10;
/// Bounds the memory of this process that slow uploads can hold.
static LARGE_UPLOADS: LazyLock<Arc<Limiter>> =
    LazyLock::new(|| Limiter::new(Limits { all: 12, each: 12, yields: Eviction::Oldest }));

type Rejection = (StatusCode, &'static str);

pub(super) async fn read(request: Request<Incoming>) -> Result<Value, Rejection> {
    let bytes = receive(request).await?;
    let review: Value = serde_json::from_slice(&bytes).map_err(|_| (StatusCode::BAD_REQUEST, "the review is not valid JSON"))?;
    // These become part of paths that the controller requests with its own permissions.
    let namespaces = ["/request/namespace", "/request/object/metadata/namespace", "/request/oldObject/metadata/namespace"];
    if !namespaces.iter().filter_map(|pointer| review.pointer(pointer)?.as_str()).all(is_dns_label) {
        return Err((StatusCode::BAD_REQUEST, "the review has an invalid namespace"));
    }
    Ok(review)
}

async fn receive(request: Request<Incoming>) -> Result<Vec<u8>, Rejection> {
    const BUSY: Rejection = (StatusCode::TOO_MANY_REQUESTS, "too many large reviews are being uploaded");
    let client = request.extensions().get::<IpAddr>().copied().unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED));
    let body = request.into_body();
    if body.size_hint().upper().is_some_and(|length| length <= SMALL_MAX) {
        return collect(body).await;
    }
    let slot = LARGE_UPLOADS.acquire(client).ok_or(BUSY)?;
    tokio::select! {
        biased;
        bytes = collect(body) => bytes,
        () = slot.evicted() => Err(BUSY),
    }
}

/// Copies each frame, because a list of tiny frames takes many times their size.
async fn collect(body: Incoming) -> Result<Vec<u8>, Rejection> {
    let (mut body, mut bytes) = (Limited::new(body, BODY_MAX), Vec::new());
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|_| (StatusCode::PAYLOAD_TOO_LARGE, "the review was cut off or is larger than 4 MiB"))?;
        bytes.extend_from_slice(&frame.into_data().unwrap_or_default());
    }
    Ok(bytes)
}
