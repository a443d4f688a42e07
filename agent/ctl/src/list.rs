//! `regentctl list`.

use std::time::Duration;

use futures_util::future::join;
use regent_core::health::json_with_health;
use regent_core::operation::OperationView;
use regent_core::serving::Serving;
use regent_core::view::ClusterView;
use serde_json::Value;
use tokio::time::timeout;

use crate::args::Output;
use crate::client::Client;
use crate::failure::Failure;
use crate::{backup, operations, tables};

const OPERATIONS_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) async fn run(client: &Client, must_serve: bool, output: Output) -> Result<(), Failure> {
    let view = client.cluster().await?;
    let serving = Serving::of(&view);
    let notes = async { if output == Output::Table { notes(client).await } else { String::new() } };
    let (notes, running) = join(notes, running_operations(client, &view)).await;
    let mut listing = json_with_health(&view);
    listing["serving"] = serde_json::json!(serving);
    listing["operations"] = serde_json::json!(running.as_ref().ok());
    let operations: String = match running {
        Ok(running) => running.iter().map(|operation| operations::describe(operation) + "\n").collect(),
        Err(Failure::Unreachable(_)) => "the running operations are unknown\n".to_owned(),
        // Older agents have no record, and a caller without a token is told that details are withheld.
        Err(_) => String::new(),
    };
    crate::print_status(output, "/cluster", &listing, || tables::cluster(&view) + &operations + &notes)?;
    if must_serve && !serving.ok {
        return Err(Failure::Refused(tables::not_serving(&serving)));
    }
    Ok(())
}

/// What the cluster view lacks. It shows `strict` as `sync`, because the two differ only once replicas are missing.
async fn notes(client: &Client) -> String {
    let (settings, backups) = join(client.get::<Value>("/config"), backup::summary_line(client)).await;
    let is_strict = settings.is_ok_and(|settings| settings["durability"] == "strict");
    let strict = if is_strict { "durability is strict: commits block if too few replicas acknowledge\n" } else { "" };
    strict.to_owned() + &backups.unwrap_or_default()
}

async fn running_operations(client: &Client, view: &ClusterView) -> Result<Vec<OperationView>, Failure> {
    let unknown = || Failure::Unreachable("no Raft leader answers".to_owned());
    view.leader.ok_or_else(unknown)?;
    let (_, listing) = timeout(OPERATIONS_TIMEOUT, operations::fetch(client)).await.map_err(|_| unknown())??;
    Ok(listing.running().cloned().collect())
}
