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

use super::answer::database;
use super::problem::Problem;
use super::stream_limit::Eviction;
use super::upstream::Upstream;
use crate::http::Reply;

/// A line without a meaning shows whether the client is still there.
const ALIVE: Duration = Duration::from_secs(15);

/// Begins with what there is, or after `last`, the id of the last event that the client has had.
pub(super) async fn stream(
    upstream: Upstream,
    query: &Map<String, Value>,
    last: Option<&HeaderValue>,
    eviction: Eviction,
) -> Result<Reply, Problem> {
    let last = last.and_then(|last| last.to_str().ok());
    let events = Box::pin(upstream.watch(query, last).await?.take_until(eviction));
    let texts = stream::unfold(events, |mut events| async move {
        let text = loop {
            match timeout(ALIVE, events.next()).await {
                Err(_) => break ":\n\n".to_owned(),
                Ok(Some(Ok(event))) => match text(event) {
                    Some(text) => break text,
                    None => continue,
                },
                Ok(Some(Err(_)) | None) => return None,
            }
        };
        Some((Ok::<_, Infallible>(Frame::data(Bytes::from(text))), events))
    });
    let mut answer = Reply::new(StreamBody::new(texts).boxed_unsync());
    *answer.status_mut() = StatusCode::OK;
    answer.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/event-stream"));
    Ok(answer)
}

/// JSON has no line breaks outside of strings, and none inside.
fn text(event: WatchEvent<Value>) -> Option<String> {
    let (name, object) = match event {
        WatchEvent::Added(object) | WatchEvent::Modified(object) => ("changed", object),
        WatchEvent::Deleted(object) => ("removed", object),
        WatchEvent::Bookmark(mark) => return Some(format!("id: {}\n:\n\n", mark.metadata.resource_version)),
        // What the client knew last is too old: it begins anew.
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
    fn an_event_is_one_line_of_data_whatever_it_says() {
        let object = json!({ "metadata": { "name": "shop", "resourceVersion": "7" }, "status": { "says": "a\n\nevent: x" } });
        let text = text(WatchEvent::Modified(object)).unwrap();
        assert!(text.starts_with("event: changed\nid: 7\ndata: {") && text.lines().count() == 4, "{text}");
    }
}
