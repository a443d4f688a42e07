//! `regentctl restart`. The agents carry the rolling restart out, and this command only starts and watches it.

use std::time::Duration;

use regent_client::Method;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::args::{Output, parse_duration};
use crate::change::confirm;
use crate::client::Client;
use crate::failure::Failure;
use crate::terminal;

const PATH: &str = "/restart";
const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Restart only this member. Repeat it for several.
    #[arg(long, value_name = "NAME")]
    member: Vec<String>,
    /// Skip the members that have no pending parameter, changed file or new binary.
    #[arg(long)]
    pending: bool,
    /// Continue although a member is down, or PostgreSQL will empty unlogged tables.
    #[arg(long)]
    force: bool,
    /// Stop the rolling restart in progress. The current member still comes back.
    #[arg(long, conflicts_with_all = ["member", "pending", "force", "dry_run"])]
    cancel: bool,
    /// Watch for this long. The restart continues afterwards.
    #[arg(long, default_value = "1h", value_parser = parse_duration)]
    wait: Duration,
    /// Run the checks and show the plan without changing anything.
    #[arg(long)]
    dry_run: bool,
    /// Skip the confirmation prompt.
    #[arg(long, short)]
    yes: bool,
}

#[derive(Serialize, Deserialize)]
struct Progress {
    id: u64,
    running: bool,
    error: Option<String>,
    log: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    plan: Vec<Step>,
}

#[derive(Serialize, Deserialize)]
struct Step {
    member: String,
    reasons: Vec<String>,
    switchover: bool,
    in_place: bool,
}

impl Progress {
    fn plan_text(&self) -> String {
        let line = |Step { member, reasons, switchover, in_place }: &Step| {
            let reasons = if reasons.is_empty() { String::new() } else { format!(" for {}", reasons.join(", ")) };
            let (before, after) = (
                if *switchover { "switch over, and " } else { "" },
                if *in_place { ": writes pause until it is back" } else { "" },
            );
            format!("would {before}restart {member}{reasons}{after}\n")
        };
        match &self.plan[..] {
            _ if self.running => "a rolling restart is in progress: `regentctl restart` watches it".to_owned(),
            [] => "no member needs a restart".to_owned(),
            steps => steps.iter().map(line).collect(),
        }
    }
}

pub(crate) async fn run(client: &Client, args: &Args, output: Output) -> Result<(), Failure> {
    let member = client.to_database_member().await?;
    let send = async |dry_run: bool| {
        let body = json!({ "members": args.member, "pending": args.pending, "force": args.force, "cancel": args.cancel, "dry_run": dry_run });
        serde_json::from_value(member.send_change(Method::POST, PATH, &body).await?)
            .map_err(|error| Failure::OutcomeUnknown(error.to_string()))
    };
    let mut progress: Progress = send(args.dry_run || !(args.yes || args.cancel)).await?;
    if args.cancel {
        return crate::print(output, &progress, || "no further member will restart".to_owned());
    }
    if args.dry_run || (!progress.running && progress.plan.is_empty()) {
        return crate::print(output, &progress, || progress.plan_text());
    }
    if !progress.running {
        confirm(false, &format!("{}Continue?", progress.plan_text()))?;
        progress = send(false).await?;
    } else if progress.plan.is_empty() {
        terminal::note("regentctl: watching the rolling restart that is already in progress");
    }
    let progress = watch(client, progress, args.wait).await?;
    if progress.error.is_none() || output == Output::Json {
        crate::print(output, &progress, || "the rolling restart is complete".to_owned())?;
    }
    progress.error.map_or(Ok(()), |error| Err(Failure::Refused(format!("the rolling restart stopped: {error}"))))
}

async fn watch(client: &Client, mut progress: Progress, limit: Duration) -> Result<Progress, Failure> {
    let (deadline, mut printed) = (Instant::now() + limit, 0);
    loop {
        progress.log.iter().skip(printed).for_each(|line| terminal::note(line));
        printed = printed.max(progress.log.len());
        if !progress.running {
            return Ok(progress);
        }
        if Instant::now() >= deadline {
            return Err(Failure::OutcomeUnknown(
                "the rolling restart has not ended yet: repeat the command to watch it".to_owned(),
            ));
        }
        sleep(POLL_INTERVAL).await;
        // An agent may be restarting, or replaying an earlier restart from its Raft log.
        match async { client.to_database_member().await?.get::<Progress>(PATH).await }.await {
            Ok(newer) if newer.id == progress.id => progress = newer,
            Ok(newer) if newer.id > progress.id => {
                return Err(Failure::OutcomeUnknown("another rolling restart has begun".to_owned()));
            }
            _ => {}
        }
    }
}
