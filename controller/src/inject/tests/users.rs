//! Running the agent as a separate user, and reverting that.

use super::*;

fn pod_with_agent_user(user: &str) -> Value {
    let mut pod = mysql_pod();
    pod["metadata"]["annotations"] = json!({ "regent.dev/agent-user": user });
    pod
}

fn init_uids(pod: &Value) -> Vec<(&str, i64)> {
    let containers = pod["spec"]["initContainers"].as_array().unwrap().iter();
    let user = |container: &Value| container["securityContext"]["runAsUser"].as_i64().unwrap();
    containers.map(|container| (container["name"].as_str().unwrap(), user(container))).collect()
}

fn command<'p>(pod: &'p Value, name: &str) -> Vec<&'p str> {
    let container = pod["spec"]["initContainers"].as_array().unwrap().iter().find(|container| container["name"] == name).unwrap();
    container["command"].as_array().unwrap().iter().map(|word| word.as_str().unwrap()).collect()
}

#[test]
fn separate_agent_user_takes_ownership_of_its_dir_before_starting() {
    let after = injected(&pod_with_agent_user("own"));
    assert_eq!(init_uids(&after), [("regent-install", 999), ("regent-home", 64_008), ("regent-agent", 64_008)]);
    assert!(command(&after, "regent-install").windows(2).any(|words| words == ["/state/regent-agent", "--share"]));
    assert_eq!(command(&after, "regent-home"), ["/regent", "folder", "/state/regent-agent"]);
    let chown = &after["spec"]["initContainers"][1];
    assert_eq!(chown["volumeMounts"], json!([{ "name": "data", "mountPath": "/state" }]));
    // The supervisor and the agent know each other's UID and share a group.
    let supervisor: Vec<&Value> = database(&after)["command"].as_array().unwrap().iter().collect();
    assert!(supervisor.windows(2).any(|words| words == [&json!("--agent"), &json!("64008")]), "{supervisor:?}");
    assert_eq!(env(agent(&after), "REGENT_SUPERVISOR_USER")["value"], "999");
    assert_eq!(agent(&after)["securityContext"]["runAsGroup"], database(&after)["securityContext"]["runAsGroup"]);
    assert!(inject(&after, KNOWN, &options()).unwrap().patch.is_empty());
}

/// Changing the owner replaces the agent's directory, which would discard the mount that hides it from a running sidecar.
#[test]
fn agent_dir_is_chowned_before_sidecars_unless_a_later_container_needs_it_unchanged() {
    let all = json!([{ "name": "data", "mountPath": "/all" }]);
    let names = |before: &Value| -> Vec<String> {
        let after = injected(before);
        let containers = after["spec"]["initContainers"].as_array().unwrap().iter();
        containers.map(|container| container["name"].as_str().unwrap().to_owned()).collect()
    };
    let mut before = pod_with_agent_user("own");
    before["spec"]["initContainers"] = json!([
        { "name": "files", "image": "files:1", "restartPolicy": "Always", "volumeMounts": all },
        { "name": "wait", "image": "busybox:1" },
    ]);
    assert_eq!(names(&before), ["regent-folder", "regent-home", "files", "wait", "regent-install", "regent-agent"]);
    // `--volume` checks for an existing database before the chown. If that check stops the pod, the user can still adopt the data
    // or restore a backup.
    assert!(command(&injected(&before), "regent-folder").contains(&"--volume"));
    assert_eq!(command(&injected(&before), "regent-home"), ["/regent", "folder", "--early", "/state/regent-agent"]);
    let late = ["regent-folder", "files", "wait", "regent-install", "regent-home", "regent-agent"];
    let mut prepares = before.clone();
    prepares["spec"]["initContainers"][1]["volumeMounts"] = all;
    assert_eq!(names(&prepares), late);
    before["metadata"]["annotations"]["regent.dev/existing-data"] = json!("adopt");
    let adopting = names(&before);
    assert_eq!(adopting[3..], ["regent-install", "regent-adopt", "regent-home", "regent-agent"]);
}

/// The agent's directory in a snapshot belongs to another cluster.
#[test]
fn agent_dir_of_a_snapshot_is_moved_aside_before_it_is_masked() {
    let mut before = pod_with_agent_user("own");
    before["metadata"]["annotations"]["regent.dev/from"] = json!("snapshot:0a-1b");
    let all = json!([{ "name": "data", "mountPath": "/all" }]);
    before["spec"]["initContainers"] =
        json!([{ "name": "files", "image": "files:1", "restartPolicy": "Always", "volumeMounts": all }]);
    let after = injected(&before);
    let names: Vec<&Value> = after["spec"]["initContainers"].as_array().unwrap().iter().map(|one| &one["name"]).collect();
    assert_eq!(names[..3], ["regent-renew", "regent-folder", "files"]);
    assert_eq!(names[3..], ["regent-install", "regent-restore", "regent-home", "regent-agent"]);
}

/// When the pod restarts, the agent's directory belongs to the agent's user, so the adopt container cannot reach the subdirectory
/// through it.
#[test]
fn adopt_container_mounts_the_agents_shared_subdirectory_separately() {
    let mut before = pod_with_agent_user("own");
    before["metadata"]["annotations"]["regent.dev/existing-data"] = json!("adopt");
    let after = injected(&before);
    let mut inits = after["spec"]["initContainers"].as_array().unwrap().iter();
    let adopt = inits.find(|container| container["name"] == "regent-adopt").unwrap();
    let mount = json!({ "name": "data", "mountPath": "/run/regent-exchange", "subPath": "regent-agent/exchange" });
    assert!(adopt["volumeMounts"].as_array().unwrap().contains(&mount), "{adopt}");
    assert_eq!(env(adopt, "REGENT_EXCHANGE_DIR")["value"], "/run/regent-exchange");
}

#[test]
fn prefer_own_user_mode_falls_back_to_group_access_to_the_agent_dir() {
    let after = injected(&pod_with_agent_user("prefer-own"));
    assert_eq!(init_uids(&after), init_uids(&injected(&pod_with_agent_user("own"))));
    assert_eq!(command(&after, "regent-home"), ["/regent", "folder", "--or-group", "/state/regent-agent"]);
}

#[test]
fn former_agent_user_opens_its_dir_to_the_group_before_the_database_user_takes_ownership() {
    let after = injected(&pod_with_agent_user("database"));
    assert_eq!(init_uids(&after), [("regent-home", 64_008), ("regent-install", 999), ("regent-agent", 999)]);
    assert_eq!(command(&after, "regent-home"), ["/regent", "folder", "--share", "/state/regent-agent"]);
    assert!(command(&after, "regent-install").windows(2).any(|words| words == ["/state/regent-agent", "--take"]));
    assert!(env(agent(&after), "REGENT_SUPERVISOR_USER").is_null());
    // Undoing an adoption also reverts to the database's user: the original server must find its data and nothing else.
    let mut undo_adoption = pod_with_agent_user("own");
    undo_adoption["metadata"]["annotations"]["regent.dev/existing-data"] = json!("return");
    assert_eq!(init_uids(&injected(&undo_adoption)), [("regent-home", 64_008), ("regent-install", 999), ("regent-return", 999)]);
}

#[test]
fn agent_dir_is_chowned_after_the_restore_and_before_the_archiver() {
    let mut before = pod_with_agent_user("own");
    before["metadata"]["annotations"]["regent.dev/backup-store"] = json!("s3://b/p");
    before["metadata"]["annotations"]["regent.dev/from"] = json!("s3://b/p/shop");
    let after = injected(&before);
    let names: Vec<&Value> = after["spec"]["initContainers"].as_array().unwrap().iter().map(|one| &one["name"]).collect();
    assert_eq!(names, ["regent-install", "regent-restore", "regent-home", "regent-archive", "regent-agent"]);
}

#[test]
fn separate_raft_volume_needs_only_group_access() {
    let mut before = pod_with_agent_user("own");
    let raft = json!({ "name": "regent-raft", "persistentVolumeClaim": { "claimName": "raft-db-0" } });
    before["spec"]["volumes"].as_array_mut().unwrap().push(raft);
    let after = injected(&before);
    assert_eq!(init_uids(&after), [("regent-install", 999), ("regent-agent", 64_008)]);
    assert!(command(&after, "regent-install").windows(2).any(|words| words == ["/state", "--share"]));
}

#[test]
fn agent_uid_is_unique_in_the_pod() {
    let mut before = pod_with_agent_user("own");
    before["spec"]["containers"]
        .as_array_mut()
        .unwrap()
        .push(json!({ "name": "tool", "image": "t:1", "securityContext": { "runAsUser": 64_008 } }));
    let refused = refusal(&before).to_string();
    assert!(refused.contains("'tool'") && refused.contains("runAsUser"), "{refused}");
    // OpenShift assigns each namespace a range of UIDs, so the agent takes the one after the database's.
    let mut before = pod_with_agent_user("own");
    before["spec"]["securityContext"] = json!({ "runAsUser": 1_000_650_000 });
    assert_eq!(agent(&injected(&before))["securityContext"]["runAsUser"], 1_000_650_001);
    // A template that has no assigned UID yet is only validated, so the agent gets no UID either.
    let mut options = options();
    options.assigns_users = true;
    let unassigned = apply(&pod_with_agent_user("own"), &inject(&pod_with_agent_user("own"), KNOWN, &options).unwrap());
    assert!(agent(&unassigned)["securityContext"]["runAsUser"].is_null());
}
