//! Changes of primary, pause and reclone: confirms, sends the request, and waits for the result.

use std::io::{IsTerminal, Write};
use std::time::Duration;

use regent_client::Method;
use regent_core::requests::{ChangePrimary, Recover, Reinitialize};
use regent_core::state::{AppointReason, HistoryEntry, Outcome};
use regent_core::view::{ClusterView, MemberView};
use regent_core::{EngineKind, MemberId, Reason};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::args::{Change, Output};
use crate::client::Client;
use crate::failure::Failure;
use crate::member::find;
use crate::tables::{milliseconds, name, phases, word};
use crate::terminal;

/// What people call it, and its path: without that word nobody takes the writes from a server outside.
const TAKE_OVER: (&str, &str) = ("take-over", "/switchover?take_over");
/// An agent answers within this, if only that it goes on.
const ANSWERED: Duration = Duration::from_secs(12);
/// Time between two looks while a change is under way.
const LOOK: Duration = Duration::from_millis(100);

/// Planned change of primary.
pub(crate) async fn switchover(client: &Client, change: &Change, output: Output) -> Result<(), Failure> {
    // Older agents ignore an unknown parameter, but refuse an unknown field.
    let path = if change.dry_run { "/switchover?proxies" } else { "/switchover" };
    appoint(client, ("switchover", path), change, &hand_over(change, change.dry_run), output).await
}

fn hand_over(change: &Change, dry_run: bool) -> Value {
    json!(ChangePrimary { to: change.to.clone(), force: change.force, dry_run, ..ChangePrimary::default() })
}

fn fail_over(change: &Change, dry_run: bool, allow_data_loss: bool) -> Value {
    json!(ChangePrimary { to: change.to.clone(), allow_data_loss, dry_run, ..ChangePrimary::default() })
}

/// Change of primary without the old one's help.
pub(crate) async fn failover(client: &Client, change: &Change, allow_loss: bool, output: Output) -> Result<(), Failure> {
    let body = fail_over(change, change.dry_run, allow_loss);
    appoint(client, ("failover", "/failover"), change, &body, output).await
}

/// The cluster serves in the place of the server outside.
pub(crate) async fn take_over(
    client: &Client,
    change: &Change,
    (lost, when_possible): (bool, bool),
    output: Output,
) -> Result<(), Failure> {
    let view = client.cluster().await?;
    let outside = view.members.iter().find(|member| member.id.is_outside());
    let (is_site, outside) = (outside.is_some_and(|member| member.standing == "site"), outside.map(|member| member.name.clone()));
    if !view.primary.is_some_and(MemberId::is_outside) {
        return take_over_rows(&client.patient(ANSWERED), &view, change, (lost, when_possible), output).await;
    }
    if lost {
        let body = fail_over(change, change.dry_run, true);
        return appoint(client, ("take-over", "/failover?take_over"), change, &body, output).await;
    }
    if when_possible {
        confirm(change.yes, &format!("Cut over to {} as soon as all checks pass?", view.name))?;
        until_possible(client, change).await?;
    }
    // Whoever was asked before would be late now.
    let asked = Change { yes: change.yes || when_possible, ..change.clone() };
    appoint(client, TAKE_OVER, &asked, &hand_over(&asked, change.dry_run), output).await?;
    if is_site && output == Output::Table && !change.dry_run {
        println!(
            "The other site no longer accepts writes. It replicates from this one if configured to: see 'regentctl list' there."
        );
        return Ok(());
    }
    if output == Output::Table && !change.dry_run {
        let outside = outside.unwrap_or_else(|| "the source server".to_owned());
        let stays = match view.engine {
            Some(EngineKind::Mariadb) => {
                "is fenced, but a restart resets `read_only`: add read_only = ON to its configuration file now"
            }
            _ => "is fenced and stays fenced",
        };
        println!(
            "{outside} {stays}. Next: point clients to this cluster's routers, stop {outside} permanently, and remove \
             `move_in` from the configuration."
        );
    }
    Ok(())
}

/// The same for a cluster that follows by logical replication: it has a primary, which answers when it is over.
async fn take_over_rows(
    client: &Client,
    view: &ClusterView,
    change: &Change,
    (lost, when_possible): (bool, bool),
    output: Output,
) -> Result<(), Failure> {
    if change.to.is_some() {
        return Err(Failure::Refused("this cluster has a primary, and only it can take over: omit --to".to_owned()));
    }
    let path = if lost { "/failover?take_over" } else { TAKE_OVER.1 };
    if !change.dry_run && !change.yes && !when_possible {
        // Nobody is asked about what cannot be done.
        client.change(Method::POST, path, &fail_over(change, true, lost)).await?;
    }
    if !change.dry_run {
        let loss = if lost { " Acknowledged writes may be lost." } else { "" };
        confirm(change.yes, &format!("Cut over to {} from its source server?{loss}", view.name))?;
    }
    if when_possible {
        until_possible(client, change).await?;
    }
    let done = client.change(Method::POST, path, &fail_over(change, change.dry_run, lost)).await?;
    let next = ". Next: point clients to this cluster's routers, stop the source permanently, and remove `move_in` from the \
         configuration.";
    crate::print(output, &done, || {
        format!("{}{}", done["message"].as_str().unwrap_or_default(), if change.dry_run { "" } else { next })
    })
}

/// Until a dry run would succeed. Says what it waits for.
async fn until_possible(client: &Client, change: &Change) -> Result<(), Failure> {
    let (body, mut told) = (hand_over(change, true), String::new());
    loop {
        match client.change(Method::POST, TAKE_OVER.1, &body).await {
            Ok(_) => return Ok(()),
            Err(Failure::Refused(why)) if !Reason::NotAStandby.is_in(&why) => {
                if why != told {
                    terminal::note(&format!("waiting: {why}"));
                    told = why;
                }
            }
            // The leader may be changing.
            Err(Failure::Unreachable(_) | Failure::Unknown(_)) => {}
            Err(error) => return Err(error),
        }
        // It may take days.
        sleep(LOOK * 5).await;
    }
}

/// Automatic failover off or on.
pub(crate) async fn pause(client: &Client, paused: bool, output: Output) -> Result<(), Failure> {
    let path = if paused { "/pause" } else { "/resume" };
    let value = client.change(Method::POST, path, &json!({})).await?;
    let text = if paused { "paused: no automatic failover until 'regentctl resume'" } else { "resumed" };
    crate::print(output, &value, || text.to_owned())
}

/// Copy the data of a replica anew.
pub(crate) async fn reinit(client: &Client, member: &str, force: bool, yes: bool, output: Output) -> Result<(), Failure> {
    confirm(yes, &format!("Reclone {member}? Data that only this member holds will be lost."))?;
    let value =
        client.change(Method::POST, "/reinitialize", &json!(Reinitialize { member: Some(member.to_owned()), force })).await?;
    crate::print(output, &value, || format!("{member} is being recloned: see its progress with 'regentctl watch'"))
}

/// One member goes on without the others, which are lost for good.
pub(crate) async fn recover(client: &Client, member: &str, dry_run: bool, yes: bool, output: Output) -> Result<(), Failure> {
    let view = client.cluster().await?;
    let left = find(&view, member)?.id;
    let others: Vec<&MemberView> = view.members.iter().filter(|other| other.id != left).collect();
    // By ids: a lost member and the one that stood for it have the same name.
    let lost: Vec<String> = others.iter().map(|other| other.id.to_string()).collect();
    if !dry_run {
        let others = others.iter().map(|other| other.name.as_str()).collect::<Vec<_>>().join(", ");
        confirm(
            yes,
            &format!("Are {others} permanently lost, never to be started again? Data that only they hold will be lost."),
        )?;
    }
    let body = json!(Recover { member: left.to_string(), lost, dry_run });
    let value = client.change(Method::POST, "/recover", &body).await?;
    let next = "if it was not the primary, run 'regentctl failover --allow-data-loss'. Then start the others with empty directories \
         to rejoin them";
    crate::print(output, &value, || match value["message"].as_str() {
        Some(plan) => plan.to_owned(),
        None => format!("{member} restarts as the only member; see 'regentctl list'; {next}"),
    })
}

/// `what` people call it, and its path.
async fn appoint(
    client: &Client,
    (what, path): (&str, &str),
    change: &Change,
    body: &Value,
    output: Output,
) -> Result<(), Failure> {
    let before = client.cluster().await?;
    if change.dry_run {
        let plan = send_when_ready(client, (what, path), body, &before, change.wait).await?;
        let message = plan["message"].as_str().map_or_else(|| plan.to_string(), str::to_owned);
        return crate::print(output, &plan, || format!("{message}{}", crate::proxies::describe(&plan)));
    }
    let from = before.primary.map_or_else(|| "nobody".to_owned(), |primary| name(&before, primary));
    let to = change.to.as_deref().unwrap_or("the best candidate");
    let loss = if body["allow_data_loss"] == true { " Acknowledged writes may be lost." } else { "" };
    confirm(change.yes, &format!("{} of {} from {from} to {to}?{loss}", capital(what), before.name))?;
    send_when_ready(client, (what, path), body, &before, change.wait).await?;
    let (view, entry) = wait(client, what, &before, change.wait).await?;
    let missed = missed(what, change, (&before, &view), &entry);
    if missed.is_none() || output == Output::Json {
        crate::print(output, &entry, || summary(what, &view, &entry))?;
    }
    missed.map_or(Ok(()), |why| Err(Failure::Refused(why)))
}

/// Repeats the request while a replica catches up or a lock is held. Nothing is pending in between, so Ctrl-C cancels it.
async fn send_when_ready(
    client: &Client,
    (what, path): (&str, &str),
    body: &Value,
    before: &ClusterView,
    limit: Duration,
) -> Result<Value, Failure> {
    let (patient, began) = (client.patient(ANSWERED), Instant::now());
    loop {
        let blocker = match patient.change(Method::POST, path, body).await {
            Err(Failure::NotReady(blocker)) => blocker,
            answer => return answer,
        };
        if began.elapsed() >= limit {
            return Err(Failure::Refused(format!(
                "the {what} would stall writes: {blocker}. Nothing was changed. Remove the cause, or allow more time with --wait"
            )));
        }
        terminal::note(&format!("waiting for {} s, writes continue: {blocker}", began.elapsed().as_secs()));
        sleep(LOOK).await;
        if client.cluster().await?.epoch > before.epoch {
            return Err(Failure::Refused(format!("the primary changed while the {what} waited: see 'regentctl list'")));
        }
    }
}

/// Why the change, though somebody serves, is not what was asked for.
fn missed(what: &str, change: &Change, (before, view): (&ClusterView, &ClusterView), entry: &HistoryEntry) -> Option<String> {
    let (serves, why) = (name(view, entry.member), reason(entry, view));
    let rolled_back = entry.former == Some(entry.member) || Some(entry.member) == before.primary;
    if rolled_back && before.primary.is_some() {
        return Some(format!("the {what} was rolled back: {serves} is primary again; {why}"));
    }
    let to = change.to.as_deref()?;
    let wanted = find(before, to).ok()?.id;
    (wanted != entry.member)
        .then(|| format!("the {what} did not promote {to}: {serves} is primary in epoch {}; {why}", entry.epoch.0))
}

/// Until an appointment that is newer than `before` has ended, or the request was given up.
async fn wait(
    client: &Client,
    what: &str,
    before: &ClusterView,
    limit: Duration,
) -> Result<(ClusterView, HistoryEntry), Failure> {
    let end = Instant::now() + limit;
    let mut under_way = false;
    let mut last = String::from("no status received");
    while Instant::now() < end {
        // Members may be unreachable for a moment while roles change.
        if let Ok(view) = client.cluster().await {
            let given_up = |entry: &HistoryEntry| entry.outcome == Outcome::GivenUp && !before.history.contains(entry);
            let newest = view.history.iter().rev().find(|entry| entry.epoch > before.epoch || given_up(entry));
            match newest {
                Some(entry) if entry.outcome == Outcome::Served => return Ok((view.clone(), entry.clone())),
                Some(entry) if entry.outcome == Outcome::GivenUp => {
                    return Err(Failure::Refused(format!("the {what} was aborted: {}", reason(entry, &view))));
                }
                None if under_way && view.switchover.is_none() => {
                    return Err(Failure::Refused(format!("the {what} was aborted: {}", view.status)));
                }
                // A failed appointment is followed by another one.
                Some(_) | None => under_way |= view.switchover.is_some(),
            }
            last = view.status;
        }
        sleep(LOOK).await;
    }
    Err(Failure::Unknown(format!("the {what} did not finish within {limit:?}: {last}: follow it with 'regentctl watch'")))
}

/// Why it ended so; what the coordinator does now, where an older agent told no reason.
fn reason<'a>(entry: &'a HistoryEntry, view: &'a ClusterView) -> &'a str {
    if entry.why.is_empty() { &view.status } else { &entry.why }
}

fn summary(what: &str, view: &ClusterView, entry: &HistoryEntry) -> String {
    let lost = if entry.lost == 0 { String::new() } else { format!("\nlost about {}", entry.lost) };
    // Who has accepted a loss wants to know what is known of it.
    let why = if entry.reason == AppointReason::Forced { format!("\n{}", entry.why) } else { String::new() };
    format!(
        "{what} {}: {} is primary in epoch {}\ngap {} (phases: {}){lost}{why}",
        word(&entry.outcome),
        name(view, entry.member),
        entry.epoch.0,
        milliseconds(entry.until_writable_ms()),
        phases(entry),
    )
}

fn capital(word: &str) -> String {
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
    let asked = write!(std::io::stderr(), "{} [y/N] ", terminal::lines(question)).and_then(|()| stdin.read_line(&mut line));
    match asked {
        Ok(_) if matches!(line.trim(), "y" | "Y" | "yes") => Ok(()),
        _ => Err(Failure::Usage("cancelled at the prompt".to_owned())),
    }
}
