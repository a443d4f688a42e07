//! The support bundle: a fixed list of API replies, redacted. It has no local file, sampled query or database server log.

use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use flate2::Compression;
use flate2::write::GzEncoder;
use futures_util::future::join_all;
use regent_core::view::MemberView;
use regent_journal::cluster::read_pages;
use regent_journal::{Entry, Event};
use regent_sys::fs::{self, OpenOptions};
use serde_json::{Value, json};

use super::facts::{Fact, Facts, Missing};
use super::gather::{get, parse};
use super::redact;
use super::report::Report;
use crate::client::Client;
use crate::failure::Failure;
use crate::journal::now_ms;

const JOURNAL_PERIOD_MS: u64 = 7 * 86_400_000;
/// File names and API paths that need no token, so a user without access to the cluster's Secret still gets them.
const PUBLIC_FILES: [(&str, &str); 5] = [
    ("status.json", "/patroni"),
    ("cluster.json", "/cluster"),
    ("settings.json", "/config"),
    ("backups.json", "/backups"),
    ("metrics.txt", "/metrics"),
];
const AUTHENTICATED_FILES: [(&str, &str); 4] = [
    ("resources.json", "/resources"),
    ("notifications.json", "/notifications"),
    ("journal.json", "/journal"),
    ("agent.log", "/logs"),
];

/// Fails early if `path` exists or its directory does not.
pub(super) fn check_path(path: &Path) -> Result<(), Failure> {
    if path.symlink_metadata().is_ok() {
        return Err(cannot_write(path, &"it already exists"));
    }
    path.with_file_name(".").metadata().map(drop).map_err(|error| cannot_write(path, &error))
}

pub(super) async fn write(path: &Path, client: &Client, facts: &Facts, report: &Report) -> Result<(), Failure> {
    let (mut files, mut missing) = (vec![("report.json".to_owned(), redacted_json(json!(report)))], serde_json::Map::new());
    for (name, content) in join_all(facts.members().map(|member| collect(client, facts, member))).await.into_iter().flatten() {
        match content {
            Ok(content) => files.push((name, content)),
            Err(error) => drop(missing.insert(name, error.to_string().into())),
        }
    }
    let manifest = json!({ "regentctl": env!("CARGO_PKG_VERSION"), "commit": env!("BUILD_COMMIT"), "created": jiff::Timestamp::now(), "missing": missing });
    files.push(("manifest.json".to_owned(), redacted_json(manifest)));

    let file =
        OpenOptions::new().write(true).create_new(true).mode(0o600).open(path).map_err(|error| cannot_write(path, &error))?;
    write_tar_gz(file, &files).map_err(|error| {
        let _ = fs::remove_file(path);
        cannot_write(path, &error)
    })
}

async fn collect(client: &Client, facts: &Facts, member: &MemberView) -> Vec<(String, Fact<String>)> {
    let authenticated = &client.authenticated();
    let requests =
        PUBLIC_FILES.map(|file| (client, file)).into_iter().chain(AUTHENTICATED_FILES.map(|file| (authenticated, file)));
    let files = requests.map(async |(client, (name, path))| {
        let content = async { read(client, &facts.agent(member)?.address, path).await };
        // Name the directory by the member's ID, which unlike its name is unique and safe in a path.
        (format!("{}/{name}", member.id), content.await)
    });
    join_all(files).await
}

async fn read(client: &Client, address: &str, path: &str) -> Fact<String> {
    Ok(match path {
        "/metrics" => String::from_utf8_lossy(&get(client, address, path).await?.body).into_owned(),
        "/logs" => {
            let log: Value = parse(get(client, address, path).await)?;
            redact::log(log["lines"].as_array().into_iter().flatten().filter_map(Value::as_str))
        }
        "/journal" => {
            let page = |path: String| async move { parse(get(client, address, &path).await) };
            let entries = read_pages(now_ms().saturating_sub(JOURNAL_PERIOD_MS), page).await?;
            let entries = entries.ok_or_else(|| Missing::BadReply("the journal has too many pages".to_owned()))?;
            redacted_json(entries.into_iter().map(without_request_body).collect())
        }
        _ => redacted_json(parse(get(client, address, path).await)?),
    })
}

/// Omits a request's body and error from a journal entry: the body may hold anything, and the error can quote it.
fn without_request_body(entry: Entry) -> Value {
    match &entry.event {
        Event::Request(request) => json!({
            "kind": "request", "at_ms": entry.at_ms, "actor": request.actor, "action": request.action, "status": request.status,
        }),
        _ => json!(entry),
    }
}

fn redacted_json(value: Value) -> String {
    format!("{:#}\n", redact::json(value))
}

fn write_tar_gz(file: fs::File, files: &[(String, String)]) -> io::Result<()> {
    let mut archive = tar::Builder::new(GzEncoder::new(file, Compression::default()));
    for (name, content) in files {
        let mut header = tar::Header::new_gnu();
        header.set_size(content.len() as u64);
        header.set_mode(0o600);
        header.set_mtime(now_ms() / 1000);
        archive.append_data(&mut header, format!("regent-support/{name}"), content.as_bytes())?;
    }
    archive.into_inner()?.finish()?.sync_all()
}

fn cannot_write(path: &Path, error: &dyn std::fmt::Display) -> Failure {
    Failure::Usage(format!("cannot write the support bundle {}: {error}: pass another file to --bundle", path.display()))
}
