//! Changes of primary, pause and reclone: confirms, sends the request, and waits for the result.

use std::io::{IsTerminal, Write};
use std::time::Duration;

use regent_client::Method;
use regent_core::requests::{ChangePrimary, Recover, Reinitialize};
use regent_core::serving::Serving;
use regent_core::state::{HistoryEntry, Outcome, PromotionReason};
use regent_core::switchover::{Options, Policy};
use regent_core::view::{ClusterView, MemberView};
use regent_core::{EngineKind, MemberId, Reason};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::args::{Output, PromoteArgs, parse_duration};
use crate::client::Client;
use crate::failure::Failure;
use crate::member::find;
use crate::tables::{milliseconds, name, phases};
use crate::terminal;

/// The cutover's name in messages, and its API path. An agent stops writes on a source server only if the request has the
/// `take_over` query parameter.
const CUTOVER: (&str, &str) = ("cutover", "/switchover?take_over");
/// An agent replies within this time, even if the change is still in progress.
const REPLY_TIMEOUT: Duration = Duration::from_secs(12);
/// The reply to a switchover also waits for the proxies.
const PROMOTE_TIMEOUT: Duration = Duration::from_secs(62);
const RESTART_TIMEOUT: Duration = Duration::from_secs(30);
const SWITCHOVER: &str = "switchover";
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, clap::Args)]
pub(crate) struct SwitchoverArgs {
    #[command(flatten)]
    change: PromoteArgs,
    /// Abort rather than close a session of a proxy.
    #[arg(long)]
    keep_sessions: bool,
    /// Let the proxies' transactions run this long, from 500ms to 20s. The default is switchover.drain_timeout_ms, or 2s.
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    drain_timeout: Option<Duration>,
    /// Warm the target's cache for at most this long, from 0 to 1h. The default is switchover.warm_timeout_s, or 60s.
    #[arg(long, value_name = "TIME", value_parser = parse_duration_or_zero)]
    warm_timeout: Option<Duration>,
}

fn parse_duration_or_zero(text: &str) -> Result<Duration, String> {
    if matches!(text, "0" | "0s") { Ok(Duration::ZERO) } else { parse_duration(text) }
}

/// Planned change of primary.
pub(crate) async fn switchover(client: &Client, args: &SwitchoverArgs, output: Output) -> Result<(), Failure> {
    let mut options = Options::default();
    options.keep_sessions = args.keep_sessions;
    options.drain_timeout_ms = args.drain_timeout.map(|time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX));
    options.warm_timeout_s = args.warm_timeout.map(|time| time.as_secs());
    if Policy::default().for_request(options, false).is_err() {
        return Err(Failure::Usage("--drain-timeout takes 500ms to 20s, and --warm-timeout at most 1h".to_owned()));
    }
    let mut body = switchover_body(&args.change, args.change.dry_run);
    json!(options).as_object().into_iter().flatten().for_each(|(name, value)| body[name] = value.clone());
    // These are query parameters, because older agents ignore unknown parameters but reject unknown body fields.
    let path = if args.change.dry_run { "/switchover?proxies" } else { "/switchover?progress" };
    promote(client, (SWITCHOVER, path), &args.change, &body, output).await
}

fn switchover_body(args: &PromoteArgs, dry_run: bool) -> Value {
    json!(ChangePrimary { to: args.to.clone(), force: args.force, dry_run, ..ChangePrimary::default() })
}

fn failover_body(args: &PromoteArgs, dry_run: bool, allow_data_loss: bool) -> Value {
    json!(ChangePrimary { to: args.to.clone(), allow_data_loss, dry_run, ..ChangePrimary::default() })
}

/// Change of primary without the old one's help.
pub(crate) async fn failover(client: &Client, args: &PromoteArgs, allow_loss: bool, output: Output) -> Result<(), Failure> {
    if args.force {
        terminal::note("warning: --force does not affect a failover. To accept the loss of writes, use --allow-data-loss.");
    }
    let body = failover_body(args, args.dry_run, allow_loss);
    promote(client, ("failover", "/failover"), args, &body, output).await
}

#[derive(Debug, clap::Args)]
pub(crate) struct SkipArgs {
    /// The replica (name or ID).
    member: String,
    /// The GTID that `regentctl list` names.
    transaction: String,
    /// Skip the confirmation prompt.
    #[arg(long, short)]
    yes: bool,
}

pub(crate) async fn skip_transaction(client: &Client, args: &SkipArgs, output: Output) -> Result<(), Failure> {
    let view = client.cluster().await?;
    let (member, gtid) = (find(&view, &args.member)?, &args.transaction);
    let name = &member.name;
    confirm(args.yes, &format!("Skip {gtid} on {name}? Its changes will be lost."))?;
    let agent = client.for_members(&[&member.api_address]).with_min_timeout(PROMOTE_TIMEOUT);
    let reply = agent.send_change(Method::POST, "/skip-transaction", &json!({ "transaction": gtid })).await?;
    crate::print(output, &reply, || {
        format!(
            "{name} has skipped {gtid}, and applies the later transactions. Its relay logs are saved in {}.\nNext: unless \
             'regentctl list' names another transaction to skip, run 'regentctl failover --to {name} --allow-data-loss'.",
            reply["relay_logs"].as_str().unwrap_or_default()
        )
    })
}

/// Promotes this cluster to replace its source server.
pub(crate) async fn cutover(
    client: &Client,
    args: &PromoteArgs,
    (lost, when_possible): (bool, bool),
    output: Output,
) -> Result<(), Failure> {
    let view = client.cluster().await?;
    let source = view.members.iter().find(|member| member.id.is_source());
    let (is_site, source) = (source.is_some_and(|member| member.standing == "site"), source.map(|member| member.name.clone()));
    if !view.primary.is_some_and(MemberId::is_source) {
        return logical_cutover(&client.with_min_timeout(REPLY_TIMEOUT), &view, args, (lost, when_possible), output).await;
    }
    if lost {
        let body = failover_body(args, args.dry_run, true);
        return promote(client, ("cutover", "/failover?take_over"), args, &body, output).await;
    }
    if when_possible {
        confirm(args.yes, &format!("Cut over to {} as soon as all checks pass?", view.name))?;
        wait_until_ready(client, args).await?;
    }
    // Do not prompt twice: a second prompt would delay the cutover.
    let confirmed = PromoteArgs { yes: args.yes || when_possible, ..args.clone() };
    promote(client, CUTOVER, &confirmed, &switchover_body(&confirmed, args.dry_run), output).await?;
    if is_site && output == Output::Table && !args.dry_run {
        println!(
            "The other site no longer accepts writes. It replicates from this one if configured to: see 'regentctl list' there."
        );
        return Ok(());
    }
    if output == Output::Table && !args.dry_run {
        let source = source.unwrap_or_else(|| "the source server".to_owned());
        let fence_note = match view.engine {
            Some(EngineKind::Mariadb) => {
                "is fenced, but a restart resets `read_only`: add read_only = ON to its configuration file now"
            }
            _ => "is fenced and stays fenced",
        };
        println!(
            "{source} {fence_note}. Next: point clients to this cluster's routers, stop {source} permanently, and remove \
             `source` from the configuration."
        );
    }
    Ok(())
}

/// Cutover with logical replication. The cluster already has a primary, which replies when the cutover has finished.
async fn logical_cutover(
    client: &Client,
    view: &ClusterView,
    args: &PromoteArgs,
    (lost, when_possible): (bool, bool),
    output: Output,
) -> Result<(), Failure> {
    if args.to.is_some() {
        return Err(Failure::Refused(
            "this cluster has a primary, and a cutover cannot promote another member: omit --to".to_owned(),
        ));
    }
    let path = if lost { "/failover?take_over" } else { CUTOVER.1 };
    if !args.dry_run && !args.yes && !when_possible {
        // Do a dry run first, to avoid prompting for a cutover that would be refused.
        client.send_change(Method::POST, path, &failover_body(args, true, lost)).await?;
    }
    if !args.dry_run {
        let loss = if lost { " Acknowledged writes may be lost." } else { "" };
        confirm(args.yes, &format!("Cut over to {} from its source server?{loss}", view.name))?;
    }
    if when_possible {
        wait_until_ready(client, args).await?;
    }
    let reply = client.send_change(Method::POST, path, &failover_body(args, args.dry_run, lost)).await?;
    let next = ". Next: point clients to this cluster's routers, stop the source permanently, and remove `source` from the \
         configuration.";
    crate::print(output, &reply, || {
        format!("{}{}", reply["message"].as_str().unwrap_or_default(), if args.dry_run { "" } else { next })
    })
}

/// Waits until a dry run succeeds, and prints each new blocker.
async fn wait_until_ready(client: &Client, args: &PromoteArgs) -> Result<(), Failure> {
    let (body, mut last_blocker) = (switchover_body(args, true), String::new());
    loop {
        match client.send_change(Method::POST, CUTOVER.1, &body).await {
            Ok(_) => return Ok(()),
            Err(error) if error.has(Reason::NotAStandby) => return Err(error),
            Err(Failure::Refused(blocker)) => {
                if blocker != last_blocker {
                    terminal::note(&format!("waiting: {blocker}"));
                    last_blocker = blocker;
                }
            }
            // Retry, because the Raft leader may be changing.
            Err(Failure::Unreachable(_) | Failure::OutcomeUnknown(_)) => {}
            Err(error) => return Err(error),
        }
        // Poll slowly, because the wait may take days.
        sleep(POLL_INTERVAL * 5).await;
    }
}

/// Disables or enables automatic failover.
pub(crate) async fn pause(client: &Client, paused: bool, output: Output) -> Result<(), Failure> {
    let path = if paused { "/pause" } else { "/resume" };
    let value = client.send_change(Method::POST, path, &json!({})).await?;
    let text = if paused { "paused: no automatic failover until 'regentctl resume'" } else { "resumed" };
    crate::print(output, &value, || text.to_owned())
}

pub(crate) async fn reclone(client: &Client, member: &str, force: bool, yes: bool, output: Output) -> Result<(), Failure> {
    confirm(yes, &format!("Reclone {member}? Data that only this member holds will be lost."))?;
    let value = client
        .send_change(Method::POST, "/reinitialize", &json!(Reinitialize { member: Some(member.to_owned()), force }))
        .await?;
    crate::print(output, &value, || {
        format!(
            "{member} is being recloned: {}",
            crate::operations::follow_hint(&value, "see its progress with 'regentctl watch'")
        )
    })
}

/// Recovers from quorum loss: `member` continues, and all others are declared permanently lost.
pub(crate) async fn recover(client: &Client, member: &str, dry_run: bool, yes: bool, output: Output) -> Result<(), Failure> {
    let view = client.cluster().await?;
    let survivor = find(&view, member)?.id;
    let others: Vec<&MemberView> = view.members.iter().filter(|other| other.id != survivor).collect();
    // Use IDs, because a lost member and its replacement have the same name.
    let lost: Vec<String> = others.iter().map(|other| other.id.to_string()).collect();
    if !dry_run {
        let others = others.iter().map(|other| other.name.as_str()).collect::<Vec<_>>().join(", ");
        confirm(
            yes,
            &format!("Are {others} permanently lost, never to be started again? Data that only they hold will be lost."),
        )?;
    }
    let body = json!(Recover { member: survivor.to_string(), lost, dry_run });
    let value = client.send_change(Method::POST, "/recover", &body).await?;
    let next = match view.primary == Some(survivor) {
        true => "It was the primary, and resumes",
        false => "Promote it with 'regentctl failover --allow-data-loss'",
    };
    crate::print(output, &value, || match value["message"].as_str() {
        Some(plan) => plan.to_owned(),
        None => format!("{member} restarts as the only member. {next}. Then add new members."),
    })?;
    // In a pod, the agent's restart would kill this process.
    if !dry_run && std::env::var_os(regent_core::pod_env::CLUSTER).is_none() {
        wait_for_generation(client, view.generation + 1).await;
    }
    Ok(())
}

/// The next command of a recovery needs the restarted agent. If that is late, that command reports it.
async fn wait_for_generation(client: &Client, generation: u64) {
    let has_restarted = |view: ClusterView| view.generation >= generation && view.leader.is_some();
    let deadline = Instant::now() + RESTART_TIMEOUT;
    while Instant::now() < deadline && !client.cluster().await.is_ok_and(has_restarted) {
        sleep(POLL_INTERVAL).await;
    }
}

/// Confirms and requests a promotion, and waits for its result. `action` names the operation in messages.
async fn promote(
    client: &Client,
    (action, path): (&str, &str),
    args: &PromoteArgs,
    body: &Value,
    output: Output,
) -> Result<(), Failure> {
    let before = client.cluster().await?;
    if action == SWITCHOVER && before.engine == Some(EngineKind::Postgres) && Serving::of(&before).ok {
        crate::stop::warn_of_unlogged_tables(client, &before, action).await;
    }
    let is_lossy = body["allow_data_loss"] == true;
    let loss = |separator| if is_lossy { format!("{separator}Acknowledged writes may be lost.") } else { String::new() };
    if args.dry_run {
        let plan = send_when_ready(client, (action, path), body, &before, args.wait).await?;
        let message = plan["message"].as_str().map_or_else(|| plan.to_string(), str::to_owned);
        crate::print(output, &plan, || format!("{message}{}{}", loss('\n'), crate::proxies::describe(&plan)))?;
        let refusal = Failure::Refused(Reason::SessionsWouldClose.tag("the switchover would be aborted"));
        return if plan["would_abort"] == true { Err(refusal) } else { Ok(()) };
    }
    let from = before.primary.map_or_else(|| "nobody".to_owned(), |primary| name(&before, primary));
    let to = args.to.as_deref().unwrap_or("the best candidate");
    confirm(args.yes, &format!("{} of {} from {from} to {to}?{}", capitalize(action), before.name, loss(' ')))?;
    send_when_ready(client, (action, path), body, &before, args.wait).await?;
    let (view, entry) = wait_for_promotion(client, action, &before, args.wait).await?;
    let mismatch = unexpected_outcome(action, args, (&before, &view), &entry);
    if mismatch.is_none() || output == Output::Json {
        let tally = if action == SWITCHOVER { crate::proxies::tally(client).await } else { Value::Null };
        let mut result = json!(entry);
        tally.as_object().into_iter().flatten().for_each(|(name, value)| result[name] = value.clone());
        crate::print_status(output, "/history", &result, || summary(action, &view, &entry) + &crate::proxies::describe(&tally))?;
    }
    mismatch.map_or(Ok(()), |message| Err(Failure::Refused(message)))
}

/// Sends the request, and repeats it while the cluster is not ready, for example while a replica catches up or a lock is held.
/// The cluster does not queue a refused request, so Ctrl-C between attempts cancels the operation.
async fn send_when_ready(
    client: &Client,
    (action, path): (&str, &str),
    body: &Value,
    before: &ClusterView,
    timeout: Duration,
) -> Result<Value, Failure> {
    let (slow_client, started) = (client.with_min_timeout(PROMOTE_TIMEOUT), Instant::now());
    let (refusal, meanwhile) =
        if Serving::of(before).ok { ("would stall writes", ", writes continue") } else { ("is not possible yet", "") };
    let mut blocked = Duration::ZERO;
    loop {
        let attempt = Instant::now();
        let blocker = match slow_client.send_change(Method::POST, path, body).await {
            Err(blocker @ Failure::NotReady(_)) => blocker,
            reply => return reply,
        };
        // The preparation has its own deadlines.
        let is_blocked = !blocker.has(Reason::Preparing);
        let blocker = blocker.to_string();
        blocked += if is_blocked { attempt.elapsed() + POLL_INTERVAL } else { Duration::ZERO };
        if is_blocked && blocked >= timeout {
            return Err(Failure::Refused(format!(
                "the {action} {refusal}: {blocker}. Nothing was changed. Remove the cause, or allow more time with --wait"
            )));
        }
        terminal::note(&format!("waiting for {} s{meanwhile}: {blocker}", started.elapsed().as_secs()));
        sleep(POLL_INTERVAL).await;
        if client.cluster().await?.epoch > before.epoch {
            return Err(Failure::Refused(format!("the primary changed while the {action} waited: see 'regentctl list'")));
        }
    }
}

/// Returns an error message if the completed promotion is not the requested one: it was aborted, the former primary is primary
/// again, or the new primary is not the member given with `--to`.
fn unexpected_outcome(
    action: &str,
    args: &PromoteArgs,
    (before, view): (&ClusterView, &ClusterView),
    entry: &HistoryEntry,
) -> Option<String> {
    let (primary, reason) = (name(view, entry.member), outcome_reason(entry, view));
    if entry.outcome == Outcome::GivenUp {
        return Some(format!("the {action} was aborted: {reason}"));
    }
    let rolled_back = [entry.served_before(&view.history), before.primary].contains(&Some(entry.member));
    if rolled_back && before.primary.is_some() {
        return Some(format!("the {action} was rolled back: {primary} is primary again; {reason}"));
    }
    let to = args.to.as_deref()?;
    let wanted = find(before, to).ok()?.id;
    (wanted != entry.member)
        .then(|| format!("the {action} did not promote {to}: {primary} is primary in epoch {}; {reason}", entry.epoch.0))
}

/// Waits until a promotion newer than `before` has completed, or the request was aborted.
async fn wait_for_promotion(
    client: &Client,
    action: &str,
    before: &ClusterView,
    timeout: Duration,
) -> Result<(ClusterView, HistoryEntry), Failure> {
    let deadline = Instant::now() + timeout;
    let mut in_progress = false;
    let mut last_status = String::from("no status received");
    while Instant::now() < deadline {
        // Ignore errors: members may be unreachable for a moment while roles change.
        if let Ok(view) = client.cluster().await {
            let is_aborted = |entry: &HistoryEntry| entry.outcome == Outcome::GivenUp && !before.history.contains(entry);
            let newest = view.history.iter().rev().find(|entry| entry.epoch > before.epoch || is_aborted(entry));
            match newest {
                Some(entry) if entry.outcome == Outcome::GivenUp => return Ok((view.clone(), entry.clone())),
                Some(entry) if entry.outcome == Outcome::Served => {
                    return Ok((view.clone(), completed_switchover(before, &view).unwrap_or(entry).clone()));
                }
                None if in_progress && view.switchover.is_none() => {
                    return Err(Failure::Refused(format!("the {action} was aborted: {}", view.status)));
                }
                // Keep waiting, even after a failed promotion, because the cluster then tries another.
                Some(_) | None => in_progress |= view.switchover.is_some(),
            }
            last_status = view.status;
        }
        sleep(POLL_INTERVAL).await;
    }
    Err(Failure::OutcomeUnknown(format!(
        "the {action} did not finish within {timeout:?}: {last_status}: follow it with 'regentctl watch'"
    )))
}

/// The switchover since `before`, if its target has served. A failover may have followed it between two polls.
fn completed_switchover<'a>(before: &ClusterView, view: &'a ClusterView) -> Option<&'a HistoryEntry> {
    let last = view.history.iter().rfind(|entry| entry.epoch > before.epoch && entry.reason == PromotionReason::Switchover);
    last.filter(|entry| entry.outcome == Outcome::Served)
}

/// The promotion's recorded reason, or else the cluster status, because older agents record none.
fn outcome_reason<'a>(entry: &'a HistoryEntry, view: &'a ClusterView) -> &'a str {
    if entry.why.is_empty() { &view.status } else { &entry.why }
}

fn summary(action: &str, view: &ClusterView, entry: &HistoryEntry) -> String {
    let lost = if entry.lost == 0 { String::new() } else { format!("\nlost about {}", crate::tables::loss(entry, view)) };
    // After a forced failover, show what is known about the data loss.
    let details = if entry.reason == PromotionReason::Forced { format!("\n{}", entry.why) } else { String::new() };
    format!(
        "{action} completed: {} is primary in epoch {}\ngap {} (phases: {}){lost}{details}",
        name(view, entry.member),
        entry.epoch.0,
        milliseconds(entry.until_writable_ms()),
        phases(entry),
    )
}

fn capitalize(word: &str) -> String {
    let mut letters = word.chars();
    letters.next().map(|first| first.to_uppercase().chain(letters).collect()).unwrap_or_default()
}

pub(crate) fn confirm(yes: bool, question: &str) -> Result<(), Failure> {
    if yes {
        return Ok(());
    }
    let stdin = std::io::stdin();
    if !stdin.is_terminal() {
        return Err(Failure::Usage("cannot prompt for confirmation: pass --yes".to_owned()));
    }
    let mut line = String::new();
    let prompted =
        write!(std::io::stderr(), "{} [y/N] ", terminal::clean_lines(question)).and_then(|()| stdin.read_line(&mut line));
    match prompted {
        Ok(_) if matches!(line.trim(), "y" | "Y" | "yes") => Ok(()),
        _ => Err(Failure::Usage("cancelled at the prompt".to_owned())),
    }
}
