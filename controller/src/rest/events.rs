//! Streams database changes as server-sent events, for browsers and `curl -N`.

use std::convert::Infallible;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use http_body_util::{BodyExt, StreamBody};
use hyper::StatusCode;
use hyper::body::{Bytes, Frame};
use hyper::header::{CONTENT_TYPE, HeaderValue};
use kube::core::WatchEvent;
use serde_json::{Map, Value};
use tokio::time::timeout;

use super::problem::Problem;
use super::render::database;
use super::stream_limit::Eviction;
use super::upstream::Upstream;
use crate::http::Reply;

/// An empty comment line at this interval detects disconnected clients.
const KEEPALIVE: Duration = Duration::from_secs(15);

/// Opens the event stream. It first sends the existing databases or, if `last` is given, resumes after that event ID.
pub(super) async fn stream(
    upstream: Upstream,
    query: &Map<String, Value>,
    last: Option<&HeaderValue>,
    eviction: Eviction,
) -> Result<Reply, Problem> {
    let last = last.and_then(|last| last.to_str().ok());
    let events = Box::pin(upstream.watch(query, last).await?.take_until(eviction));
    let frames = stream::unfold(events, |mut events| async move {
        let text = loop {
            match timeout(KEEPALIVE, events.next()).await {
                Err(_) => break ":\n\n".to_owned(),
                Ok(Some(Ok(event))) => match format_event(event) {
                    Some(text) => break text,
                    None => continue,
                },
                Ok(Some(Err(_)) | None) => return None,
            }
        };
        Some((Ok::<_, Infallible>(Frame::data(Bytes::from(text))), events))
    });
    let mut reply = Reply::new(StreamBody::new(frames).boxed_unsync());
    *reply.status_mut() = StatusCode::OK;
    reply.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/event-stream"));
    Ok(reply)
}

/// Formats a watch event as a server-sent event. Its data is always one line, because compact JSON has no raw line breaks.
fn format_event(event: WatchEvent<Value>) -> Option<String> {
    let (name, object) = match event {
        WatchEvent::Added(object) | WatchEvent::Modified(object) => ("changed", object),
        WatchEvent::Deleted(object) => ("removed", object),
        WatchEvent::Bookmark(mark) => return Some(format!("id: {}\n:\n\n", mark.metadata.resource_version)),
        // The client's last event ID is too old, so it must start over.
        WatchEvent::Error(_) => return Some("event: expired\nid:\ndata: {}\n\n".to_owned()),
    };
    let id = object["metadata"]["resourceVersion"].as_str()?.to_owned();
    Some(format!("event: {name}\nid: {id}\ndata: {}\n\n", database(object)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn event_data_is_one_line_even_with_line_breaks_in_values() {
        let object = json!({ "metadata": { "name": "shop", "resourceVersion": "7" }, "status": { "says": "a\n\nevent: x" } });
        let text = format_event(WatchEvent::Modified(object)).unwrap();
        assert!(text.starts_with("event: changed\nid: 7\ndata: {") && text.lines().count() == 4, "{text}");
    }
}
