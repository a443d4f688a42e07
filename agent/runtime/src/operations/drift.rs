//! Compares desired and running values within each member and between members, for `GET /parameters`.

use std::collections::{BTreeMap, BTreeSet};

use regent_core::EngineKind;
use regent_core::server_settings::{is_adjusted, is_other_number};
use serde::Serialize;
use serde_json::{Value, json};

use super::status::{MemberStatus, Parameter, Status};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum Kind {
    Unknown,
    NotApplied,
    PendingRestart,
    OutdatedBinary,
    FilesChanged,
    Persisted,
    ChangedAtRuntime,
    Adjusted,
    MembersDiffer,
}

/// Each parameter's state by member name.
type Table<'a> = BTreeMap<&'a str, BTreeMap<&'a str, &'a Parameter>>;

pub(super) fn report(engine: EngineKind, version: u64, members: &[MemberStatus]) -> Value {
    let (mut table, mut drift, mut compared) = (Table::new(), Vec::new(), Vec::new());
    for member in members {
        let found = match &member.status {
            Ok(status) => of_member(engine, version, status, member.witness),
            Err(error) => vec![(Kind::Unknown, error.clone())],
        };
        drift.extend(found.iter().map(|(kind, message)| json!({ "kind": kind, "member": member.name, "message": message })));
        if let Ok(Status { parameters: Some(parameters), .. }) = &member.status {
            compared.push(member.name.as_str());
            for (name, parameter) in parameters {
                table.entry(name).or_default().insert(&member.name, parameter);
            }
        }
    }
    let between = differences(&table, &compared).chain(library_differences(members));
    drift.extend(between.map(|message| json!({ "kind": Kind::MembersDiffer, "member": null, "message": message })));
    json!({ "version": version, "members": compared, "parameters": table, "drift": drift })
}

fn of_member(engine: EngineKind, version: u64, status: &Status, witness: bool) -> Vec<(Kind, String)> {
    let pending = format!("pending restart for {}", Vec::from_iter(status.pending.clone()).join(", "));
    let flags = [
        (status.parameters.is_none() && !witness, Kind::Unknown, "its server does not answer"),
        (status.libraries_unknown, Kind::Unknown, "its server did not list its plugins or locales"),
        (status.version < version, Kind::Unknown, "it has not applied the newest configuration yet"),
        (status.problem.is_some(), Kind::NotApplied, status.problem.as_deref().unwrap_or_default()),
        (!status.pending.is_empty(), Kind::PendingRestart, &pending),
        (status.regent_outdated, Kind::OutdatedBinary, "it does not run the installed Regent binary"),
        (status.server_outdated, Kind::OutdatedBinary, "it does not run the installed server binary"),
        (status.files_changed, Kind::FilesChanged, "its configuration files have changed since its agent read them"),
    ];
    let mut found: Vec<_> =
        flags.into_iter().filter(|(applies, ..)| *applies).map(|(_, kind, text)| (kind, text.to_owned())).collect();
    let missing = status.libraries.iter().flatten().filter(|(_, is_loaded)| !**is_loaded);
    let advice = "or has unloaded it: install it on that host, or restart the member";
    found.extend(missing.map(|(name, _)| (Kind::MembersDiffer, format!("its server cannot load {name}, {advice}"))));
    let statement = if engine == EngineKind::Postgres { "ALTER SYSTEM" } else { "SET PERSIST" };
    for (name, parameter) in status.parameters.iter().flatten() {
        if let Some(value) = &parameter.persisted {
            found.push((Kind::Persisted, format!("{statement} sets {name} to '{value}' on this member only")));
        } else if let Some(value) = parameter.running.as_ref().filter(|_| parameter.changed_at_runtime) {
            let text = match engine {
                EngineKind::Postgres => format!("{name} stays '{value}' after ALTER SYSTEM RESET, until a reload or restart"),
                _ => format!("SET GLOBAL changed {name} to '{value}', until the next restart"),
            };
            found.push((Kind::ChangedAtRuntime, text));
        } else if let Some((desired, running)) = adjusted(engine, parameter) {
            found.push((Kind::Adjusted, format!("{name} is set to {desired}, but the server runs with {running}")));
        }
    }
    found
}

/// The desired and the running number, if they differ by more than rounding.
fn adjusted(engine: EngineKind, parameter: &Parameter) -> Option<(&str, &str)> {
    let (desired, running) = (parameter.desired.as_deref()?, other_number(engine, parameter)?);
    is_adjusted(desired, running).then_some((desired, running))
}

/// The running number, unless it is the desired one. MySQL and MariaDB clamp or round a number that PostgreSQL would refuse. Zero
/// and negative values often let the server choose.
pub(super) fn other_number(engine: EngineKind, parameter: &Parameter) -> Option<&str> {
    let (desired, running) = (parameter.desired.as_deref()?, parameter.running.as_deref()?);
    (engine != EngineKind::Postgres && !parameter.pending_restart && is_other_number(desired, running)).then_some(running)
}

fn differences<'a>(table: &'a Table<'_>, members: &'a [&str]) -> impl Iterator<Item = String> + 'a {
    table.iter().filter_map(|(name, by_member)| {
        let desired = |member: &str| by_member.get(member).and_then(|parameter| parameter.desired.as_deref());
        let values: BTreeSet<Option<&str>> = members.iter().map(|member| desired(member)).collect();
        // Paths, such as those of certificates, rightly differ between hosts.
        let are_paths = values.iter().all(|value| value.is_some_and(|value| value.starts_with('/')));
        let each: Vec<String> =
            members.iter().map(|member| format!("{} on {member}", desired(member).unwrap_or("the default"))).collect();
        (values.len() > 1 && !are_paths).then(|| format!("{name} differs: {}", each.join(", ")))
    })
}

/// A member that waits for a restart is reported as such.
fn library_differences(members: &[MemberStatus]) -> Vec<String> {
    let libraries =
        |status: &Result<Status, String>| status.as_ref().ok().filter(|own| own.pending.is_empty())?.libraries.clone();
    let known: Vec<_> = members.iter().filter_map(|member| Some((member.name.as_str(), libraries(&member.status)?))).collect();
    let names: BTreeSet<&String> = known.iter().flat_map(|(_, libraries)| libraries.keys()).collect();
    let describe = |name: &String| {
        let lacking: Vec<&str> = known.iter().filter(|(_, own)| !own.contains_key(name)).map(|(member, _)| *member).collect();
        (!lacking.is_empty()).then(|| format!("{name} is loaded elsewhere, but not on {}", lacking.join(", ")))
    };
    names.into_iter().filter_map(describe).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clamped_number_is_drift_but_a_rounded_one_is_not() {
        let drift = |desired: &str, running: &str| {
            let parameter = Parameter { desired: Some(desired.into()), running: Some(running.into()), ..Parameter::default() };
            let status = Status { parameters: Some([("size".to_owned(), parameter)].into()), ..Status::default() };
            of_member(EngineKind::Mariadb, 0, &status, false)
        };
        assert_eq!(
            drift("256M", "67108864"),
            [(Kind::Adjusted, "size is set to 256M, but the server runs with 67108864".into())]
        );
        assert_eq!(
            drift("95.5", "90.000000"),
            [(Kind::Adjusted, "size is set to 95.5, but the server runs with 90.000000".into())]
        );
        assert_eq!(drift("90", "90.000000"), []);
        assert_eq!([drift("1000000", "999424"), drift("1", "ON"), drift("-1", "151")], [[], [], []]);
    }

    #[test]
    fn unread_libraries_are_unknown() {
        let status = Status { parameters: Some([].into()), libraries_unknown: true, ..Status::default() };
        let message = "its server did not list its plugins or locales";
        assert_eq!(of_member(EngineKind::Mysql, 0, &status, false), [(Kind::Unknown, message.into())]);
    }

    #[test]
    fn parameter_on_one_member_differs_and_a_silent_member_is_unknown() {
        let library = Parameter { desired: Some("pg_cron".to_owned()), ..Parameter::default() };
        let parameters =
            [("m1", Some([("shared_preload_libraries".to_owned(), library)].into())), ("m2", Some([].into())), ("m3", None)];
        let members = parameters.map(|(name, parameters)| MemberStatus {
            id: regent_core::MemberId(1),
            name: name.to_owned(),
            witness: false,
            status: Ok(Status { parameters, ..Status::default() }),
        });
        let drift = &report(EngineKind::Postgres, 0, &members)["drift"];
        assert_eq!((&drift[0]["kind"], &drift[0]["member"]), (&json!("unknown"), &json!("m3")));
        assert_eq!(drift[1]["message"], "shared_preload_libraries differs: pg_cron on m1, the default on m2");
    }
}
