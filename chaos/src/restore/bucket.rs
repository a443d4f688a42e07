//! An in-process S3 bucket with fault injection.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context as _, Result};
use http_body_util::{BodyExt as _, Full};
use hyper::body::{Bytes, Incoming};
use hyper::http::request::Parts;
use hyper::service::service_fn;
use hyper::{Method, Request, Response};
use hyper_util::rt::TokioIo;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio::time::sleep;

const BUCKET: &str = "backups";
/// Delay of each reply in slow mode.
const SLOW_DELAY: Duration = Duration::from_millis(1200);
/// Keys per listing, as in S3.
const PAGE_SIZE: usize = 1000;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum BucketMode {
    #[default]
    Healthy,
    /// Every request fails with 503.
    Unavailable,
    Slow,
    /// Uploads are stored, but every second reply is lost.
    LostReplies,
    Full,
}

/// The S3 server. It stops on drop.
pub(super) struct Bucket {
    address: SocketAddr,
    shared: Arc<Shared>,
    server: JoinHandle<()>,
}

#[derive(Default)]
struct Shared {
    objects: Mutex<BTreeMap<String, Bytes>>,
    mode: Mutex<BucketMode>,
    uploads: AtomicU64,
}

impl BucketMode {
    pub(super) const ALL: [Self; 5] = [Self::Healthy, Self::Unavailable, Self::Slow, Self::LostReplies, Self::Full];

    pub(super) fn label(self) -> &'static str {
        match self {
            Self::Healthy => "store well",
            Self::Unavailable => "store away",
            Self::Slow => "store slow",
            Self::LostReplies => "answers lost",
            Self::Full => "store full",
        }
    }
}

impl Bucket {
    pub(super) async fn open() -> Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.context("open the store")?;
        let (address, shared) = (listener.local_addr()?, Arc::<Shared>::default());
        let state = Arc::clone(&shared);
        let server = tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let shared = Arc::clone(&state);
                tokio::spawn(async move {
                    let service = service_fn(move |request| handle(Arc::clone(&shared), request));
                    let _closed =
                        hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), service).await;
                });
            }
        });
        Ok(Self { address, shared, server })
    }

    pub(super) fn url(&self) -> String {
        format!("s3://{BUCKET}/regent")
    }

    /// The content of the repository's options file.
    pub(super) fn options(&self) -> String {
        let address = self.address;
        format!("aws_access_key_id = chaos\naws_secret_access_key = chaos\naws_region = here\naws_endpoint = http://{address}\n")
    }

    pub(super) fn set_mode(&self, mode: BucketMode) {
        *lock(&self.shared.mode) = mode;
    }

    /// Writes all objects to files, for debugging.
    pub(super) fn save(&self, dir: &Path) -> Result<()> {
        for (name, bytes) in lock(&self.shared.objects).iter() {
            let path = dir.join(name);
            std::fs::create_dir_all(path.parent().unwrap_or(dir))?;
            std::fs::write(&path, bytes).with_context(|| format!("write {}", path.display()))?;
        }
        Ok(())
    }
}

impl Drop for Bucket {
    fn drop(&mut self) {
        self.server.abort();
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// An error closes the connection without a reply.
async fn handle(shared: Arc<Shared>, request: Request<Incoming>) -> io::Result<Response<Full<Bytes>>> {
    let (head, body) = request.into_parts();
    let body = body.collect().await.map_err(io::Error::other)?.to_bytes();
    let (mode, is_upload) = (*lock(&shared.mode), head.method == Method::PUT);
    match mode {
        BucketMode::Unavailable => return reply(503, "<Error><Code>ServiceUnavailable</Code></Error>"),
        BucketMode::Full if is_upload => return reply(507, "<Error><Code>XMinioStorageFull</Code></Error>"),
        _ => {}
    }
    // A separate task stores the upload even if the client has died meanwhile.
    let task = tokio::spawn(async move {
        if mode == BucketMode::Slow {
            sleep(SLOW_DELAY).await;
        }
        let response = shared.serve(&head, &body);
        let drop_reply =
            mode == BucketMode::LostReplies && is_upload && shared.uploads.fetch_add(1, Ordering::Relaxed).is_multiple_of(2);
        if drop_reply { Err(io::ErrorKind::ConnectionReset.into()) } else { response }
    });
    task.await.map_err(io::Error::other)?
}

fn reply(status: u16, text: impl Into<Bytes>) -> io::Result<Response<Full<Bytes>>> {
    let response = Response::builder().status(status).header("etag", "\"one\"").body(Full::new(text.into()));
    response.map_err(io::Error::other)
}

impl Shared {
    fn serve(&self, head: &Parts, body: &Bytes) -> io::Result<Response<Full<Bytes>>> {
        let mut objects = lock(&self.objects);
        let name = head.uri.path().trim_start_matches('/').strip_prefix(BUCKET).unwrap_or_default().trim_start_matches('/');
        let query = head.uri.query().unwrap_or_default();
        match head.method {
            Method::PUT if head.headers.contains_key("if-none-match") && objects.contains_key(name) => {
                reply(412, "<Error><Code>PreconditionFailed</Code></Error>")
            }
            Method::PUT => {
                objects.insert(name.to_owned(), body.clone());
                reply(200, "")
            }
            Method::POST => {
                let text = String::from_utf8_lossy(body).into_owned();
                let names = text.split("<Key>").skip(1).filter_map(|rest| rest.split("</Key>").next());
                let deleted = names.map(|name| {
                    objects.remove(name);
                    format!("<Deleted><Key>{name}</Key></Deleted>")
                });
                reply(200, format!("<DeleteResult>{}</DeleteResult>", deleted.collect::<String>()))
            }
            _ if name.is_empty() => reply(200, list(&objects, query)),
            _ => match objects.get(name) {
                Some(object) => get_range(object, head.headers.get("range").and_then(|range| range.to_str().ok())),
                None => reply(404, "<Error><Code>NoSuchKey</Code></Error>"),
            },
        }
    }
}

/// `range` has the form `bytes=<from>-<to>`, with inclusive bounds.
fn get_range(object: &Bytes, range: Option<&str>) -> io::Result<Response<Full<Bytes>>> {
    let Some((from, to)) = range.and_then(|range| range.strip_prefix("bytes=")?.split_once('-')) else {
        return reply(200, object.clone());
    };
    let from: usize = from.parse().map_err(io::Error::other)?;
    let end = to.parse::<usize>().map_or(object.len(), |to| (to + 1).min(object.len()));
    if from >= end {
        return reply(416, "<Error><Code>InvalidRange</Code></Error>");
    }
    let response = Response::builder().status(206).header("etag", "\"one\"");
    let response = response.header("content-range", format!("bytes {from}-{}/{}", end - 1, object.len()));
    response.body(Full::new(object.slice(from..end))).map_err(io::Error::other)
}

/// Lists keys like S3: sorted, with each common prefix once.
fn list(objects: &BTreeMap<String, Bytes>, query: &str) -> String {
    let param = |wanted: &str| {
        let pairs = query.split('&').filter_map(|pair| pair.split_once('='));
        pairs.filter(|(name, _)| *name == wanted).map(|(_, value)| percent_decode(value)).next_back().unwrap_or_default()
    };
    let (prefix, delimiter) = (param("prefix"), param("delimiter"));
    let start_after = param("start-after").max(param("continuation-token"));
    let (mut text, mut last_entry, mut count) = ("<ListBucketResult>".to_owned(), String::new(), 0);
    for (name, object) in objects.iter().filter(|(name, _)| name.starts_with(&prefix) && **name > start_after) {
        if count == PAGE_SIZE {
            text.push_str(&format!("<NextContinuationToken>{last_entry}</NextContinuationToken>"));
            break;
        }
        let suffix = &name[prefix.len()..];
        if let Some((first, _)) = suffix.split_once(&delimiter).filter(|_| !delimiter.is_empty()) {
            let common_prefix = format!("{prefix}{first}{delimiter}");
            if last_entry != common_prefix {
                text.push_str(&format!("<CommonPrefixes><Prefix>{common_prefix}</Prefix></CommonPrefixes>"));
                last_entry = common_prefix;
            }
            continue;
        }
        let fields = format!("<Key>{name}</Key><Size>{}</Size>", object.len());
        text.push_str(&format!("<Contents>{fields}<LastModified>2026-01-01T00:00:00Z</LastModified></Contents>"));
        (last_entry, count) = (name.clone(), count + 1);
    }
    text + "</ListBucketResult>"
}

fn percent_decode(value: &str) -> String {
    let mut parts = value.split('%');
    let mut text = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let byte = part.get(..2).and_then(|code| u8::from_str_radix(code, 16).ok());
        text.push(char::from(byte.unwrap_or(b'%')));
        text.push_str(part.get(2..).unwrap_or_default());
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listing_honours_prefix_delimiter_and_start_after() {
        let names = ["a/1", "a/2", "b/c/1", "b/c/2", "b/d/1"];
        let objects = names.iter().map(|name| ((*name).to_owned(), Bytes::new())).collect();
        let count = |query: &str, tag: &str| list(&objects, query).matches(tag).count();
        assert_eq!(count("list-type=2&prefix=a%2F", "<Key>"), 2);
        assert_eq!(count("prefix=a%2F&start-after=a%2F1", "<Key>"), 1);
        assert_eq!((count("prefix=b%2F&delimiter=%2F", "<Prefix>"), count("prefix=b%2F&delimiter=%2F", "<Key>")), (2, 0));
    }
}
