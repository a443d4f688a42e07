//! `regentctl notifications`. Queries every member, because any member may send notifications.

use std::time::Duration;

use futures_util::future::join_all;
use regent_client::Method;
use regent_journal::alerts::Delivery;
use regent_journal::export::time;
use serde::Serialize;
use serde_json::json;

use crate::args::Output;
use crate::client::{Client, check_status};
use crate::failure::Failure;
use crate::journal::{Agent, agents};
use crate::tables;

/// Just above the 10 s after which an agent gives up on a delivery.
const REPLY_TIMEOUT: Duration = Duration::from_secs(11);

#[derive(Clone, Copy, Debug, clap::Subcommand)]
pub(crate) enum NotificationsCommand {
    /// Send a test message from every member to every target. Exit with code 1 unless all arrive.
    Test,
    /// Show each member's last delivery to each target. Exit with code 1 if one is failing.
    Status,
}

#[derive(Serialize)]
struct Row<'a> {
    member: &'a str,
    #[serde(flatten)]
    delivery: Delivery,
}

pub(crate) async fn run(client: &Client, command: NotificationsCommand, output: Output) -> Result<(), Failure> {
    let (agents, client) = (agents(&client.cluster().await?), client.authenticated().with_min_timeout(REPLY_TIMEOUT));
    let mut rows = Vec::new();
    for (agent, result) in agents.iter().zip(join_all(agents.iter().map(|agent| query_agent(&client, agent, command))).await) {
        let deliveries = match result {
            Ok(deliveries) => deliveries,
            Err(denied @ Failure::Denied(_)) => return Err(denied),
            Err(failure) => vec![Delivery { error: failure.to_string(), ..Delivery::default() }],
        };
        rows.extend(deliveries.into_iter().map(|delivery| Row { member: &agent.name, delivery }));
    }
    let cells = |Row { member, delivery }: &Row<'_>| {
        [*member, &delivery.target, &delivery.delivered_ms.map(time).unwrap_or_default(), &delivery.error].map(str::to_owned)
    };
    crate::print(output, &rows, || {
        tables::plain(["MEMBER", "TARGET", "LAST DELIVERY", "ERROR"], &rows.iter().map(cells).collect::<Vec<_>>())
    })?;
    let all_delivered = rows.iter().all(|row| row.delivery.error.is_empty());
    all_delivered.then_some(()).ok_or_else(|| Failure::Refused("some notifications cannot be delivered: see above".to_owned()))
}

async fn query_agent(client: &Client, agent: &Agent, command: NotificationsCommand) -> Result<Vec<Delivery>, Failure> {
    let (method, path, body) = match command {
        NotificationsCommand::Test => (Method::POST, "/notifications/test", Some(json!({}))),
        NotificationsCommand::Status => (Method::GET, "/notifications", None),
    };
    let (status, reply) = client.forward(&agent.api_address, &method, path, body.as_ref()).await?;
    let deliveries: Vec<Delivery> =
        serde_json::from_value(check_status(status, reply)?).map_err(|error| Failure::Refused(error.to_string()))?;
    if deliveries.is_empty() { Err(Failure::Refused("no target is configured".to_owned())) } else { Ok(deliveries) }
}
