//! Handles `POST /configuration`: computes the changes, has every running member validate them, and commits them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use regent_api::{ActError, Backend};
use regent_core::configuration::{Change, Configuration, MASK, Patch, is_secret, secret_id, secret_reference, section};
use regent_core::state::OperationsUpdate;
use regent_core::{EngineKind, MemberId, Reason, Settings};
use regent_node::config::policy;
use serde::Deserialize;
use serde_json::{Value, json};

use super::api::{describe, host_access_error};
use super::peer::{self, Presence, Request};
use super::secrets::{self, SecretValue, Secrets};
use super::validate::Verdict;
use super::{reconcile, settings, status};
use crate::shared::Shared;

const VALIDATE_TIMEOUT: Duration = Duration::from_secs(35);
/// Every change sends the whole configuration through Raft.
const SIZE_MAX: usize = 128 << 10;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct ChangeRequest {
    set: BTreeMap<String, String>,
    /// Keys, or prefixes such as `backup`, to remove unless `set` has them.
    unset: Vec<String>,
    rollback_to: Option<u64>,
    /// Refuse the change if the configuration has another version.
    if_version: Option<u64>,
    dry_run: bool,
}

/// The changes of a request. New secrets are added to `secrets`, which starts with the known ones.
fn plan(
    engine: EngineKind,
    current: &Configuration,
    request: &ChangeRequest,
    secrets: &mut Secrets,
) -> Result<Vec<Change>, String> {
    let mut patch = match request.rollback_to {
        Some(version) => current.rollback_patch(version).ok_or_else(|| format!("the history does not have version {version}"))?,
        None => Patch::new(),
    };
    for prefix in request.unset.iter().map(|prefix| policy::canonical_key(prefix)) {
        // A token's name may contain dots, so it is never a prefix.
        let is_below = |key: &str| key.starts_with(&format!("{prefix}.")) && !prefix.starts_with("tokens.");
        patch.extend(current.values.keys().filter(|key| **key == prefix || is_below(key)).map(|key| (key.clone(), None)));
    }
    let default = super::defaults::untouched(current).filter(|key| engine == EngineKind::Mariadb && !request.unset.contains(key));
    patch.retain(|key, _| Some(key) != default.as_ref());
    let mut errors = Vec::new();
    for (key, value) in &request.set {
        let key = policy::canonical_key(key);
        let old_secret = current.values.get(&key).and_then(|old| secret_id(old));
        if old_secret.is_some_and(|id| value == MASK || secrets.get(id) == Some(&SecretValue::new(value))) {
            patch.remove(&key);
        } else if value == MASK {
            errors.push(format!("{key}: replace {MASK} with the real value"));
        } else if settings::is_setting(&key) {
            patch.insert(key, Some(value.clone()));
        } else if let Err(error) = policy::check(engine, &key, value) {
            errors.push(error);
        } else if is_secret(&key, value) {
            let id = regent_node::random::uuid();
            patch.insert(key, Some(secret_reference(&id)));
            secrets.insert(id, SecretValue::new(value));
        } else {
            patch.insert(key, Some(value.clone()));
        }
    }
    if errors.is_empty() { Ok(current.diff(patch)) } else { Err(errors.join("; ")) }
}

/// Like [`plan`], but with the settings as keys of the configuration. Also returns the new settings, if they change.
fn plan_with_settings(
    engine: EngineKind,
    (current, settings): (&Configuration, &Settings),
    request: &ChangeRequest,
    secrets: &mut Secrets,
) -> Result<(Vec<Change>, Option<Settings>), String> {
    let mut changes = plan(engine, &settings::with_settings(current, settings, engine), request, secrets)?;
    let next = settings::changed(settings, &changes, engine)?;
    // A request may spell out a default, which is no change.
    changes.retain(|change| !settings::is_setting(&change.key));
    changes.extend(next.iter().flat_map(|next| settings::changes(settings, next, engine)));
    Ok((changes, next))
}

/// The configuration on which `request` builds.
async fn base(shared: &Shared, presence: &Presence, request: &ChangeRequest) -> Result<Configuration, ActError> {
    if shared.operations.host_files.witness {
        return Err(ActError::Unavailable("a witness does not change the configuration: use a database member".to_owned()));
    }
    presence.require_current_majority(shared)?;
    let current = reconcile::catch_up(shared, presence).await?;
    if request.if_version.is_some_and(|version| version != current.version) {
        return Err(ActError::Conflict(format!(
            "the configuration has changed meanwhile, to version {}: try again",
            current.version
        )));
    }
    Ok(current)
}

pub(super) async fn run(
    shared: &Arc<Shared>,
    backend: &dyn Backend,
    request: ChangeRequest,
    actor: &str,
    has_host_access: bool,
) -> Result<Value, ActError> {
    let presence = peer::presence(shared).await;
    let current = base(shared, &presence, &request).await?;
    let ids = current.secret_ids().into_iter().map(str::to_owned).collect();
    let mut secrets = secrets::read(shared, ids).await.map_err(|error| ActError::Unavailable(error.to_string()))?;
    let (engine, state) = (shared.operations.host_files.engine, shared.state());
    let (changes, settings) =
        plan_with_settings(engine, (&current, &state.settings), &request, &mut secrets).map_err(ActError::Invalid)?;
    let mut reply = json!({ "version": current.version, "dry_run": request.dry_run, "changes": [], "members": [] });
    if changes.is_empty() {
        return Ok(reply);
    }
    // This precedes the validation, which already loads libraries and writes to the repository.
    if let Some(change) =
        changes.iter().find(|change| !has_host_access && policy::needs_host_access(engine, &change.key, change.new.as_deref()))
    {
        return Err(refusal(&change.key));
    }
    if let Some(settings) = &settings {
        backend.check_settings(settings).await?;
    }
    let next = current.with_changes(changes.clone(), actor, regent_node::clock::wall_ms());
    let verdicts = validate_everywhere(shared, &presence.present, &next, &secrets).await?;
    // Going back must work even while no server can run a check.
    if request.rollback_to.is_none() {
        require_server_check(engine, &changes, &verdicts, has_host_access)?;
    }
    let needs_restart: BTreeSet<&String> = verdicts.iter().flat_map(|verdict| &verdict.needs_restart).collect();
    (reply["changes"], reply["needs_restart"]) = (changes.iter().map(describe).collect(), json!(needs_restart));
    if !request.dry_run {
        let version = next.version;
        presence.propose(shared, OperationsUpdate::Configuration(next)).await?;
        if let Some(settings) = settings {
            settings::apply_recorded(shared, settings).await?;
        }
        let names: BTreeSet<&str> = changes.iter().filter_map(|change| change.key.strip_prefix("parameters.")).collect();
        let members = status::of_all(shared, &presence, version, !names.is_empty()).await;
        (reply["version"], reply["members"]) =
            (json!(version), members.iter().map(|member| member.outcome(engine, version, &names)).collect());
    }
    Ok(reply)
}

/// Returns the verdicts of the database members, or all refusals at once.
async fn validate_everywhere(
    shared: &Arc<Shared>,
    members: &[MemberId],
    next: &Configuration,
    secrets: &Secrets,
) -> Result<Vec<Verdict>, ActError> {
    if next.values.iter().map(|(key, value)| key.len() + value.len()).sum::<usize>() > SIZE_MAX {
        return Err(ActError::Invalid(format!("the configuration would exceed {} KiB", SIZE_MAX >> 10)));
    }
    let calls = members.iter().map(|member| {
        let secrets = if secrets::has_database(shared, *member) { secrets.clone() } else { Secrets::new() };
        peer::call(shared, *member, Request::Validate { values: next.values.clone(), secrets }, VALIDATE_TIMEOUT)
    });
    let (mut verdicts, mut refusals) = (Vec::new(), BTreeMap::<String, Vec<MemberId>>::new());
    for (member, result) in members.iter().zip(join_all(calls).await) {
        match result {
            Ok(verdict) => verdicts.extend(secrets::has_database(shared, *member).then_some(verdict)),
            Err(reason) => refusals.entry(reason.replace(&Reason::ConfigInvalid.tag(""), "")).or_default().push(*member),
        }
    }
    let refusals: Vec<String> =
        refusals.iter().map(|(reason, members)| format!("{}: {reason}", peer::names(shared, members))).collect();
    if refusals.is_empty() {
        Ok(verdicts)
    } else {
        Err(ActError::Invalid(Reason::ConfigInvalid.tag(format!("nothing was changed: {}", refusals.join("; ")))))
    }
}

/// At least one server must have accepted each new value.
fn require_server_check(
    engine: EngineKind,
    changes: &[Change],
    verdicts: &[Verdict],
    has_host_access: bool,
) -> Result<(), ActError> {
    let is_for_server =
        |change: &&Change| change.new.is_some() && matches!(section(&change.key), "parameters" | "client_rules" | "client_maps");
    for change in changes.iter().filter(is_for_server) {
        if let Some(reasons) = verdicts.iter().map(|verdict| verdict.unchecked.as_deref()).collect::<Option<BTreeSet<_>>>() {
            return Err(ActError::NotReady(format!(
                "no server could validate {}: {}",
                change.key,
                Vec::from_iter(reasons).join("; ")
            )));
        }
        let name = change.key.trim_start_matches("parameters.");
        let is_of_extension = verdicts.iter().any(|verdict| verdict.unlisted.contains(name));
        if !has_host_access && is_of_extension && policy::is_custom_parameter(engine, name) {
            return Err(refusal(&change.key));
        }
    }
    Ok(())
}

fn refusal(key: &str) -> ActError {
    let why =
        if section(key) == "parameters" { ", which is not on the allow list with this value (or is misspelt)," } else { "" };
    host_access_error(&format!("changing {key}{why}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn apply(current: &Configuration, request: Value, secrets: &mut Secrets) -> Configuration {
        current.with_changes(
            plan(EngineKind::Postgres, current, &serde_json::from_value(request).unwrap(), secrets).unwrap(),
            "test",
            0,
        )
    }

    #[test]
    fn secret_stays_out_of_the_replicated_state_and_is_kept_when_repeated_or_masked() {
        let mut secrets = Secrets::new();
        let first = apply(&Configuration::default(), json!({ "set": { "backup.options": "hunter2" } }), &mut secrets);
        assert!(!json!(first).to_string().contains("hunter2") && secrets.values().eq([&SecretValue::new("hunter2")]));
        for value in ["hunter2", MASK] {
            assert_eq!(
                apply(&first, json!({ "unset": ["backup"], "set": { "backup.options": value } }), &mut secrets).values,
                first.values
            );
        }
    }

    #[test]
    fn rollback_undoes_the_newest_change_whether_it_is_a_setting_or_a_parameter() {
        let engine = EngineKind::Postgres;
        let step = |(current, settings): &(Configuration, Settings), request: Value| {
            let request = serde_json::from_value(request).unwrap();
            let (changes, next) = plan_with_settings(engine, (current, settings), &request, &mut Secrets::new()).unwrap();
            (current.with_changes(changes, "test", 0), next.unwrap_or_else(|| settings.clone()))
        };
        let new = (Configuration::default(), Settings::from_values(&BTreeMap::new(), engine).unwrap());
        let tuned = step(&new, json!({ "set": { "parameters.work_mem": "32MB" } }));
        let risky = step(&tuned, json!({ "set": { "settings.durability": "async" } }));
        assert!(risky.0.values == tuned.0.values && risky.1 != tuned.1);
        let back = step(&risky, json!({ "rollback_to": 1 }));
        assert_eq!((back.0.values, back.1), (tuned.0.values, tuned.1));
        let first = step(&risky, json!({ "rollback_to": 0 }));
        assert_eq!((first.0.values, first.1), (new.0.values, new.1));
    }

    #[test]
    fn unset_removes_a_key_or_a_section_but_no_similar_name() {
        let mut current = Configuration::default();
        let keys = ["backup.at", "backup.keep.days", "parameters.jit", "parameters.jit_above_cost", "tokens.ci", "tokens.ci.old"];
        current.values = keys.map(|key| (key.to_owned(), String::new())).into();
        let next = apply(&current, json!({ "unset": ["backup", "parameters.JIT", "tokens.ci"] }), &mut Secrets::new());
        assert!(next.values.keys().eq(["parameters.jit_above_cost", "tokens.ci.old"]));
    }
}
