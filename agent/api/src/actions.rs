//! Parses the JSON of a request into an [`Action`].

use regent_core::MemberId;
use regent_core::backup::RestoreOptions;
use regent_core::requests::{ChangePrimary, HandOver, PATHS_WITH_DRY_RUN, Recover, Reinitialize, Restore, TakeBack, Verify};
use regent_core::switchover;
use regent_core::view::ClusterView;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::backend::{ActError, Action, Backend};
use crate::handler::MEMBERS_PREFIX;
use crate::patroni::find_member;
use crate::query::{Query, flag};

/// The body of an action without other parameters.
#[derive(serde::Deserialize)]
#[serde(deny_unknown_fields)]
struct DryRun {
    #[serde(default)]
    dry_run: bool,
}

/// The action that `POST path` asks for; `None` when there is no such path.
pub(crate) fn parse_action(path: &str, body: Value, backend: &dyn Backend, query: &Query) -> Result<Option<Action>, ActError> {
    // These flags are query parameters, because older agents reject unknown fields in the body.
    let (dry_run, take_over) = (flag(query, "dry_run"), flag(query, "take_over"));
    Ok(Some(match path {
        "/failover" => {
            let change: ChangePrimary = parse_body(body)?;
            let to = target_member(&change, &backend.cluster())?;
            let (allow_data_loss, dry_run) = (change.allow_data_loss, dry_run || change.dry_run);
            Action::Failover { to, allow_data_loss, take_over, dry_run }
        }
        "/hand-over" => {
            let HandOver { to, dry_run: body_dry_run } = parse_body(body)?;
            let current = backend.cluster().epoch.0.to_string();
            if let Some(epoch) = query.get("epoch").filter(|epoch| **epoch != current) {
                return Err(ActError::Conflict(format!("the request is for epoch {epoch}, and this site is in epoch {current}")));
            }
            Action::HandOver { to, dry_run: dry_run || body_dry_run }
        }
        "/take-back" => Action::TakeBack { epoch: parse_body::<TakeBack>(body)?.epoch },
        "/pause" => Action::Pause(true),
        "/resume" => Action::Pause(false),
        "/stop" | "/start" => {
            Action::SetStopped { stopped: path == "/stop", dry_run: parse_body::<DryRun>(body)?.dry_run || dry_run }
        }
        "/reinitialize" => {
            let request: Reinitialize = parse_body(body)?;
            let member = match &request.member {
                Some(name) => member_id(&backend.cluster(), name)?,
                None => backend.member().id,
            };
            Action::Reinit { member, force: request.force }
        }
        "/verify" => {
            let request: Verify = parse_body(body)?;
            let member = request.member.map(|name| member_id(&backend.cluster(), &name)).transpose()?;
            Action::Verify { member }
        }
        "/backups" => Action::Backup,
        "/passwords" => Action::Renew(parse_body(body)?),
        "/cut" => Action::Cut(parse_body(body)?),
        "/restore" => {
            let (mut body, mut options) = (body, RestoreOptions::default());
            // The released `Restore` cannot gain a field.
            if let Some(transactions) = body.as_object_mut().and_then(|fields| fields.remove("skip_transactions")) {
                options.skip_transactions = parse_body(transactions)?;
            }
            let Restore { to, founding, backup, hold_events, dry_run: body_dry_run } = parse_body(body)?;
            (options.backup, options.hold_events) = (backup, hold_events);
            Action::Restore { wish: to, founding, options, dry_run: dry_run || body_dry_run }
        }
        "/recover" => {
            let Recover { member, lost, dry_run: body_dry_run } = parse_body(body)?;
            let cluster = backend.cluster();
            let lost = lost.iter().map(|name| member_id(&cluster, name)).collect::<Result<_, _>>()?;
            Action::Recover { member: member_id(&cluster, &member)?, lost, dry_run: dry_run || body_dry_run }
        }
        _ => return Ok(None),
    }))
}

pub(crate) fn switchover_action(body: Value, backend: &dyn Backend, query: &Query) -> Result<Action, ActError> {
    let change: ChangePrimary = parse_body(body)?;
    if change.allow_data_loss {
        return Err(ActError::Invalid("a switchover never loses data: use /failover for allow_data_loss".to_owned()));
    }
    let (to, dry_run) = (target_member(&change, &backend.cluster())?, flag(query, "dry_run") || change.dry_run);
    Ok(Action::Switchover { to, force: change.force, take_over: flag(query, "take_over"), dry_run })
}

/// Removes the options from the body of `POST /switchover`.
pub(crate) fn take_switchover_options(body: &mut Value, query: &Query) -> Result<switchover::Options, ActError> {
    let mut options: switchover::Options = parse_body(body.clone())?;
    options.progress = flag(query, "progress");
    if let Value::Object(fields) = body {
        fields.retain(|name, _| !switchover::Options::FIELDS.contains(&name.as_str()));
    }
    Ok(options)
}

/// Rejects a request with a `dry_run` flag that `path` would ignore. Otherwise the agent would make a change that the client only
/// wanted to preview.
pub(crate) fn check_dry_run(path: &str, query: &Query, body: &[u8]) -> Result<(), ActError> {
    let in_query = flag(query, "dry_run");
    if !in_query && query.get("dry_run").is_some_and(|value| !matches!(value.as_str(), "false" | "0" | "no")) {
        return Err(ActError::Invalid("dry_run must be true or false: nothing was done".to_owned()));
    }
    let body: Value = serde_json::from_slice(body).unwrap_or_default();
    let in_body = !matches!(body["dry_run"], Value::Null | Value::Bool(false));
    let is_query_only = path == "/config" || path.starts_with(MEMBERS_PREFIX);
    match path {
        "/configuration" | "/restart" => Ok(()),
        _ if PATHS_WITH_DRY_RUN.contains(&path) => Ok(()),
        _ if is_query_only && in_body => Err(ActError::Invalid("use ?dry_run instead of the body: nothing was done".to_owned())),
        _ if !is_query_only && (in_query || in_body) => Err(dry_run_unsupported(path)),
        _ => Ok(()),
    }
}

pub(crate) fn dry_run_unsupported(path: &str) -> ActError {
    ActError::Invalid(format!("there is no dry run of {path}: nothing was done"))
}

/// The removal that `DELETE /members/<name or id>` asks for.
pub(crate) fn removal_action(name: &str, backend: &dyn Backend, force: bool, dry_run: bool) -> Result<Action, ActError> {
    Ok(Action::Remove { member: member_id(&backend.cluster(), name)?, force, dry_run })
}

pub(crate) fn parse_body<T: DeserializeOwned>(body: Value) -> Result<T, ActError> {
    serde_json::from_value(body).map_err(invalid_body)
}

pub(crate) fn invalid_body(error: serde_json::Error) -> ActError {
    ActError::Invalid(regent_core::settings::InitialSettings::explain(&error))
}

fn member_id(cluster: &ClusterView, name: &str) -> Result<MemberId, ActError> {
    find_member(cluster, name).ok_or_else(|| {
        let names: Vec<_> = cluster.members.iter().map(|member| member.name.as_str()).collect();
        ActError::Invalid(format!("there is no member '{name}': the members are {}", names.join(", ")))
    })
}

fn target_member(change: &ChangePrimary, cluster: &ClusterView) -> Result<Option<MemberId>, ActError> {
    if change.scheduled_at.is_some() {
        return Err(ActError::Invalid("scheduled_at is not supported: send the request when it should run".to_owned()));
    }
    if let Some(leader) = &change.leader
        && Some(member_id(cluster, leader)?) != cluster.primary
    {
        return Err(ActError::Conflict(format!("'{leader}' is not the primary: check the cluster status")));
    }
    change.to.as_deref().map(|name| member_id(cluster, name)).transpose()
}
