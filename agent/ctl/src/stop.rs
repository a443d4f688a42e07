//! `regentctl stop` and `regentctl start`. The agents do the work, so an interrupted command can simply be repeated.

use std::time::Duration;

use regent_client::{Method, StatusCode};
use regent_core::backup::BackupStatus;
use regent_core::message::{Role, ServerStatus};
use regent_core::serving::Serving;
use regent_core::state::Phase;
use regent_core::view::{ClusterView, MemberView};
use regent_core::{Position, Reason};
use serde::Serialize;
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::args::{Output, parse_duration};
use crate::change::confirm;
use crate::client::Client;
use crate::failure::Failure;
use crate::terminal;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long to wait for the archiver to catch up after a stop, and for the replicas after a start.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Run the checks and show the plan without changing anything.
    #[arg(long)]
    dry_run: bool,
    /// Wait up to this long for the result. The agents continue afterwards.
    #[arg(long, default_value = "10m", value_parser = parse_duration)]
    wait: Duration,
}

/// The output of `regentctl stop` and `regentctl start`.
#[derive(Default, Serialize)]
struct Summary {
    message: String,
    dry_run: bool,
    stopped: bool,
    primary: Option<String>,
    final_position: Option<String>,
    /// Whether the last commit is in the backup repository. `None` without backups or a final position.
    archived: Option<bool>,
    unreachable: Vec<String>,
    warnings: Vec<String>,
}

pub(crate) async fn stop(client: &Client, options: &Options, yes: bool, output: Output) -> Result<(), Failure> {
    client.send_change(Method::POST, "/stop", &json!({ "dry_run": true })).await?;
    let view = client.cluster_after_election().await?;
    warn_of_unlogged_tables(client, &view, "stop").await;
    if options.dry_run {
        let plan = format!("would close all client sessions and shut down {}", names(reachable_members(&view)));
        return Summary { dry_run: true, ..Summary::of(&view, if view.stopped { "already stopped" } else { &plan }) }
            .print(output);
    }
    confirm(yes || view.stopped, &format!("Close all client sessions and stop every database server of {}?", view.name))?;
    client.send_change(Method::POST, "/stop", &json!({})).await?;
    let deadline = Instant::now() + options.wait;
    let view = poll_until_done(client, deadline, output, pending_stop_step).await?;
    let mut summary = Summary::of(&view, "stopped. `regentctl start` starts it again");
    let mut archive = Ok(());
    if let (Some(primary), Some(Phase::Vacated { position: Some(position), .. })) = (primary(&view), &view.phase) {
        summary.final_position = Some(position.to_string());
        if let Some(result) = wait_for_archive(client, primary, position, deadline).await {
            (summary.archived, archive) = (Some(result.is_ok()), result);
        }
    } else {
        summary
            .warnings
            .push("the primary has not confirmed a clean shutdown, so its last commits may not be archived".to_owned());
    }
    summary.print(output)?;
    archive.map_err(|error| {
        Failure::Refused(Reason::BackupFailed.tag(format!(
            "the cluster is stopped, but its last commit is not archived: {error}. Repeat `regentctl stop` to check again"
        )))
    })
}

pub(crate) async fn warn_of_unlogged_tables(client: &Client, view: &ClusterView, action: &str) {
    if let Some(tables) = unlogged_tables(client, view).await {
        terminal::note(&format!(
            "warning: a {action} empties the unlogged tables {tables}. ALTER TABLE … SET LOGGED keeps their rows"
        ));
    }
}

/// The unlogged tables that have rows. A failed check must not prevent the operation.
async fn unlogged_tables(client: &Client, view: &ClusterView) -> Option<String> {
    let (_, body) = client.forward(&primary(view)?.api_address, &Method::GET, "/unlogged-tables", None).await.ok()?;
    Some(serde_json::from_value::<Vec<String>>(body).ok()?.join(", ")).filter(|names| !names.is_empty())
}

pub(crate) async fn start(client: &Client, options: &Options, output: Output) -> Result<(), Failure> {
    client.send_change(Method::POST, "/start", &json!({ "dry_run": options.dry_run })).await?;
    if options.dry_run {
        let view = client.cluster().await?;
        let plan = format!("would start {}", names(reachable_members(&view)));
        return Summary { dry_run: true, ..Summary::of(&view, if view.stopped { &plan } else { "not stopped" }) }.print(output);
    }
    let deadline = Instant::now() + options.wait;
    let view = poll_until_done(client, deadline, output, pending_primary_step).await?;
    // A broken replica causes a warning, but does not fail the start.
    let view = match poll_until_done(client, deadline.min(Instant::now() + CATCH_UP_TIMEOUT), output, pending_replica_step).await
    {
        Ok(view) => view,
        Err(_) => client.cluster().await.unwrap_or(view),
    };
    Summary::of(&view, &format!("started, the primary is {}", names(primary(&view).into_iter()))).print(output)
}

/// Polls the cluster until `pending` returns `None`. Until then, `pending` describes the current step, and each new step is
/// printed.
async fn poll_until_done(
    client: &Client,
    deadline: Instant,
    output: Output,
    pending: fn(&ClusterView) -> Option<String>,
) -> Result<ClusterView, Failure> {
    let mut shown = String::new();
    loop {
        let step = match client.cluster().await {
            Ok(view) if view.leader.is_none() => view.status,
            Ok(view) => match pending(&view) {
                Some(step) => step,
                None => return Ok(view),
            },
            Err(failure) => failure.to_string(),
        };
        if Instant::now() >= deadline {
            return Err(Failure::OutcomeUnknown(format!(
                "not finished in time ({step}). The agents continue: see `regentctl list`"
            )));
        }
        if output == Output::Table && step != shown {
            terminal::note(&step);
        }
        shown = step;
        sleep(POLL_INTERVAL).await;
    }
}

fn pending_stop_step(view: &ClusterView) -> Option<String> {
    if !view.stopped {
        return Some("waiting for the agents to begin".to_owned());
    }
    let has_stepped_down = matches!(view.phase, Some(Phase::Vacated { .. }));
    if let Some(primary) =
        reachable_members(view).find(|member| Some(member.id) == view.primary && member.epoch == view.epoch && !has_stepped_down)
    {
        return Some(format!("{}: closing client sessions, and waiting for the replicas to catch up", primary.name));
    }
    let running = names(reachable_members(view).filter(|member| member.server != ServerStatus::Stopped));
    (!running.is_empty()).then(|| format!("shutting down {running}"))
}

fn pending_primary_step(view: &ClusterView) -> Option<String> {
    let is_serving = Serving::of(view).ok;
    (!is_serving).then(|| view.status.clone())
}

fn pending_replica_step(view: &ClusterView) -> Option<String> {
    let detached = names(reachable_members(view).filter(|member| !matches!(member.role, Role::Primary | Role::Replica)));
    (!detached.is_empty()).then(|| format!("waiting for {detached} to replicate"))
}

/// Waits until the backup repository has `position`. `None` if the cluster takes no backups.
async fn wait_for_archive(
    client: &Client,
    primary: &MemberView,
    position: &Position,
    deadline: Instant,
) -> Option<Result<(), String>> {
    let deadline = deadline.min(Instant::now() + CATCH_UP_TIMEOUT);
    loop {
        let status: BackupStatus = match client.forward(&primary.api_address, &Method::GET, "/backups", None).await {
            Ok((StatusCode::NOT_FOUND, _)) => return None,
            Ok((_, body)) => serde_json::from_value(body).unwrap_or_default(),
            Err(failure) => BackupStatus { trouble: failure.to_string(), ..BackupStatus::default() },
        };
        if status.stored.is_some_and(|stored| stored.contains(position)) {
            return Some(Ok(()));
        }
        if Instant::now() >= deadline {
            let fallback = format!("`regent archive` on {} is still uploading, or is not running", primary.name);
            return Some(Err(if status.trouble.is_empty() { fallback } else { status.trouble }));
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn primary(view: &ClusterView) -> Option<&MemberView> {
    view.members.iter().find(|member| Some(member.id) == view.primary)
}

/// Whether the member's agent or supervisor is down. `Unknown` without `why_not` only means that a new leader has no report yet.
fn is_unreachable(member: &MemberView) -> bool {
    member.problems().has(Reason::MemberUnreachable) || (member.server == ServerStatus::Unknown && !member.why_not.is_empty())
}

/// The members whose servers can be stopped and started now.
fn reachable_members(view: &ClusterView) -> impl Iterator<Item = &MemberView> {
    view.members.iter().filter(|member| member.server != ServerStatus::Witness && !is_unreachable(member))
}

fn names<'a>(members: impl Iterator<Item = &'a MemberView>) -> String {
    members.map(|member| member.name.as_str()).collect::<Vec<_>>().join(", ")
}

impl Summary {
    fn of(view: &ClusterView, message: &str) -> Self {
        let unhealthy = view.members.iter().filter(|member| !member.why_not.is_empty());
        Self {
            message: format!("{}: {message}", view.name),
            stopped: view.stopped,
            primary: primary(view).map(|member| member.name.clone()),
            unreachable: view.members.iter().filter(|member| is_unreachable(member)).map(|member| member.name.clone()).collect(),
            warnings: unhealthy.map(|member| format!("{}: {}", member.name, member.why_not)).collect(),
            ..Self::default()
        }
    }

    fn print(&self, output: Output) -> Result<(), Failure> {
        let mut lines: Vec<String> = self.warnings.iter().map(|warning| format!("warning: {warning}")).collect();
        lines.extend((self.archived == Some(true)).then(|| "the last commit is archived".to_owned()));
        lines.push(self.message.clone());
        crate::print(output, self, || lines.join("\n"))
    }
}
