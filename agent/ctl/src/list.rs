//! `regentctl list`.

use futures_util::future::join_all;
use regent_core::health::json_with_health;
use regent_core::serving::Serving;
use regent_core::view::ClusterView;

use crate::args::Output;
use crate::client::Client;
use crate::failure::Failure;
use crate::{backup, tables};

pub(crate) async fn run(client: &Client, must_serve: bool, output: Output) -> Result<(), Failure> {
    let mut view = client.cluster().await?;
    if view.leader.is_none() && client.addresses().len() > 1 {
        view = view_with_leader(client, &view.cluster_id).await.unwrap_or(view);
    }
    let serving = Serving::of(&view);
    let backups = if output == Output::Table { backup::summary_line(client).await } else { None };
    let mut listing = json_with_health(&view);
    listing["serving"] = serde_json::json!(serving);
    crate::print_status(output, "/cluster", &listing, || tables::cluster(&view) + &backups.unwrap_or_default())?;
    if must_serve && !serving.ok {
        return Err(Failure::Refused(tables::not_serving(&serving)));
    }
    Ok(())
}

/// Asks all agents for a view with a Raft leader, because the first to answer may be the only partitioned one.
async fn view_with_leader(client: &Client, cluster_id: &str) -> Option<ClusterView> {
    let addresses = client.addresses();
    let replies = join_all(addresses.iter().map(|address| client.get_raw(address, "/cluster"))).await;
    let mut views = replies.into_iter().filter_map(|reply| reply.ok()?.json::<ClusterView>().ok());
    views.find(|view| view.leader.is_some() && view.cluster_id == cluster_id)
}
