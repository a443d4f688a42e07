//! `regentctl warming`: how warm each replica's cache is.

use std::time::{Duration, UNIX_EPOCH};

use serde_json::Value;

use crate::args::Output;
use crate::client::Client;
use crate::failure::Failure;
use crate::{tables, terminal};

pub(crate) async fn run(client: &Client, output: Output) -> Result<(), Failure> {
    let report: Value = client.authenticated().with_min_timeout(Duration::from_secs(5)).get("/warming").await?;
    let rows: Vec<_> = report["members"].as_array().into_iter().flatten().map(row).collect();
    crate::print(output, &report, || {
        terminal::clean_lines(&tables::plain(["MEMBER", "STATE", "LAST PASS", "READ", "MESSAGE"], &rows))
    })
}

fn row(member: &Value) -> [String; 5] {
    let amount =
        |field: &str, what: &str| Some(format!("{} {what}", tables::bytes(member[field].as_u64().filter(|bytes| *bytes > 0)?)));
    let amounts = [
        amount("missed_bytes", "of locked, changed or slow tables"),
        amount("omitted_bytes", "in all that it cannot reach"),
        amount("outdated_bytes", "that the primary has loaded since, before the next pass"),
    ];
    let indexes = member["skipped_indexes"].as_array().into_iter().flatten().filter_map(Value::as_str);
    let skipped: Vec<_> = indexes.chain(amounts.iter().flatten().map(String::as_str)).collect();
    let age = member["completed_at_ms"].as_u64().map(|ms| (UNIX_EPOCH + Duration::from_millis(ms)).elapsed().unwrap_or_default());
    let state = match (member["inactive"].as_str(), member["percent"].as_u64()) {
        (Some(reason), _) => reason.to_owned(),
        (_, Some(percent)) => format!("warming ({percent} %)"),
        _ if member["error"].is_string() => "failed".to_owned(),
        _ if age.is_none() => "pending".to_owned(),
        _ => if skipped.is_empty() { "warm" } else { "partly warm" }.to_owned(),
    };
    let message = match member["error"].as_str() {
        None if !skipped.is_empty() => format!("cannot warm {}", skipped.join(", ")),
        error => error.unwrap_or_default().to_owned(),
    };
    let read = member["read_bytes"].as_u64().filter(|_| member["inactive"].is_null()).map(tables::bytes);
    let age = age.map(|age| format!("{} s ago", age.as_secs()));
    [member["member"].as_str().unwrap_or_default().to_owned(), state, age.unwrap_or_default(), read.unwrap_or_default(), message]
}
