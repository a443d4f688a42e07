//! Each refusal and its remedy.

use super::*;

/// Asserts that `pod` is refused for `reason`, with a message that contains `remedy`.
fn assert_refused(pod: &Value, reason: &str, remedy: &str) {
    let refusal = refusal(pod);
    assert_eq!(refusal.reason(), reason, "{refusal}");
    assert!(refusal.to_string().contains(remedy), "{refusal}");
}

#[test]
fn pod_without_a_stateful_set_is_refused() {
    let mut pod = mysql_pod();
    pod["metadata"]["ownerReferences"][0]["kind"] = json!("ReplicaSet");
    assert_refused(&pod, "NotOfStatefulSet", "pod template");
    pod["metadata"].as_object_mut().unwrap().remove("ownerReferences");
    assert_refused(&pod, "NotOfStatefulSet", "remove it");
}

#[test]
fn pod_without_a_database_is_refused() {
    assert_refused(&pod("nginx:1", "/srv"), "NoDatabaseContainer", "nginx:1");
}

#[test]
fn unknown_image_is_refused_with_the_annotations_to_add() {
    let mut unknown = pod("acme/db:3", "/srv");
    unknown["metadata"]["annotations"] = json!({ "regent.dev/engine": "mysql" });
    assert_refused(&unknown, "UnknownImage", "regent.dev/entrypoint");
    unknown["metadata"]["annotations"] = json!({ "regent.dev/container": "database" });
    assert_refused(&unknown, "UnknownImage", "regent.dev/engine");
}

#[test]
fn pod_with_several_database_containers_is_refused_until_one_is_selected() {
    let mut pod = mysql_pod();
    let mut second = pod["spec"]["containers"][0].clone();
    second["name"] = json!("other");
    pod["spec"]["containers"].as_array_mut().unwrap().push(second);
    assert_refused(&pod, "SeveralCandidates", "database, other");
    pod["metadata"]["annotations"] = json!({ "regent.dev/container": "other" });
    let after = injected(&pod);
    assert!(after["spec"]["containers"][0]["command"].is_null());
    assert_eq!(after["spec"]["containers"][1]["command"][1], "supervise");
    pod["metadata"]["annotations"] = json!({ "regent.dev/container": "third" });
    assert_refused(&pod, "NoSuchContainer", "database, other");
}

#[test]
fn unrecognized_server_command_is_refused() {
    for (command, args) in [
        (json!(["bash", "-c", "exec docker-entrypoint.sh mysqld"]), Value::Null),
        (Value::Null, json!(["mysqld", "whatever"])),
        (json!(["/my-own-entrypoint.sh"]), json!(["mysqld"])),
    ] {
        let mut pod = mysql_pod();
        pod["spec"]["containers"][0]["command"] = command;
        pod["spec"]["containers"][0]["args"] = args;
        assert_refused(&pod, "UnknownCommand", "regent.dev/entrypoint");
    }
}

#[test]
fn argument_with_an_unresolvable_variable_is_refused() {
    let mut pod = mysql_pod();
    pod["spec"]["containers"][0]["args"] = json!(["--max-connections=$(MANY)"]);
    pod["spec"]["containers"][0]["env"] = json!([{ "name": "MANY", "value": "500" }]);
    assert!(env(agent(&injected(&pod)), "REGENT_SERVER_SETTINGS")["value"].as_str().unwrap().contains("\"500\""));
    let secret = json!({ "secretKeyRef": { "name": "shop", "key": "many" } });
    pod["spec"]["containers"][0]["env"] = json!([{ "name": "MANY", "valueFrom": secret }]);
    assert_refused(&pod, "HiddenVariable", "$(MANY)");
}

#[test]
fn host_network_is_refused() {
    let mut pod = mysql_pod();
    pod["spec"]["hostNetwork"] = json!(true);
    assert_refused(&pod, "HostNetwork", "remove it");
}

#[test]
fn a_pod_without_a_volume_for_its_data_is_refused() {
    let mut pod = mysql_pod();
    pod["spec"]["containers"][0]["volumeMounts"] = json!([]);
    assert_refused(&pod, "NoDataVolume", "volumeClaimTemplate");
    pod["spec"]["containers"][0]["volumeMounts"] = json!([{ "name": "data", "mountPath": "/var/lib/mysql-files" }]);
    assert_refused(&pod, "NoDataVolume", "/var/lib/mysql");
}

#[test]
fn ephemeral_or_read_only_data_volume_is_refused() {
    for volume in [json!({ "emptyDir": {} }), json!({ "ephemeral": {} }), json!({ "configMap": { "name": "c" } })] {
        let mut pod = mysql_pod();
        pod["spec"]["volumes"][0] = volume;
        pod["spec"]["volumes"][0]["name"] = json!("data");
        assert_refused(&pod, "UnfitDataVolume", "use a volumeClaimTemplate");
    }
    let mut pod = mysql_pod();
    pod["spec"]["containers"][0]["volumeMounts"][0]["readOnly"] = json!(true);
    assert_refused(&pod, "UnfitDataVolume", "read-only");
}

#[test]
fn an_unknown_user_and_root_are_refused() {
    let mut custom = pod("acme/db:3", "/var/lib/mysql");
    custom["metadata"]["annotations"] = json!({ "regent.dev/engine": "mysql", "regent.dev/entrypoint": "[\"mysqld\"]" });
    assert_refused(&custom, "NoUser", "securityContext.runAsUser");
    let mut root = mysql_pod();
    root["spec"]["securityContext"] = json!({ "runAsUser": 0 });
    assert_refused(&root, "RunsAsRoot", "runAsUser");
}

#[test]
fn container_using_a_port_reserved_for_the_agent_is_refused() {
    for port in [7001, 8008, 6001, 6002, 33062] {
        let mut pod = mysql_pod();
        pod["spec"]["containers"]
            .as_array_mut()
            .unwrap()
            .push(json!({ "name": "x", "image": "x", "ports": [{ "containerPort": port }] }));
        assert_refused(&pod, "PortTaken", &port.to_string());
    }
}

#[test]
fn port_conflicts_with_a_native_sidecar_but_not_with_an_init_container() {
    let mut pod = mysql_pod();
    pod["spec"]["initContainers"] = json!([{ "name": "x", "image": "x", "ports": [{ "containerPort": 8008 }] }]);
    injected(&pod);
    pod["spec"]["initContainers"][0]["restartPolicy"] = json!("Always");
    assert_refused(&pod, "PortTaken", "8008");
}

#[test]
fn pod_with_a_reserved_volume_name_or_leftover_injected_containers_is_refused() {
    let mut pod = mysql_pod();
    pod["spec"]["volumes"].as_array_mut().unwrap().push(json!({ "name": "regent-bin", "emptyDir": {} }));
    assert_refused(&pod, "NameTaken", "regent-bin");
    let mut half = injected(&mysql_pod());
    half["spec"]["containers"][0]["command"] = json!(["mysqld"]);
    assert_refused(&half, "NameTaken", "regent-install");
}

#[test]
fn a_cluster_name_that_is_too_long_is_refused() {
    let mut pod = mysql_pod();
    pod["metadata"]["ownerReferences"][0]["name"] = json!("a".repeat(52));
    assert_refused(&pod, "BadClusterName", "regent.dev/cluster");
}

#[test]
fn invalid_annotations_are_refused() {
    for (name, value) in [
        ("regent.dev/engine", "oracle"),
        ("regent.dev/entrypoint", "mysqld"),
        ("regent.dev/entrypoint", "[]"),
        ("regent.dev/data-dir", "data"),
        ("regent.dev/data-dir", "/data/../etc"),
        ("regent.dev/port", "0"),
        ("regent.dev/settings", "{\"no_such_setting\":1}"),
        ("regent.dev/settings", "{\"lease_ms\":10}"),
        ("regent.dev/server-settings", "[]"),
        ("regent.dev/router-endpoint", "yes"),
        ("regent.dev/token-needs-tls", "no"),
        ("regent.dev/agent-user", "root"),
        ("regent.dev/repoint", "label"),
        ("regent.dev/existing-data", "keep"),
    ] {
        let mut pod = mysql_pod();
        pod["metadata"]["annotations"] = json!({ name: value });
        assert_refused(&pod, "BadAnnotation", name);
    }
}

#[test]
fn setting_unsupported_by_postgres_is_refused_at_admission() {
    let mut pod = mysql_pod();
    pod["spec"]["containers"][0]["image"] = json!("postgres:17");
    pod["metadata"]["annotations"] =
        json!({ "regent.dev/settings": "{\"max_backlog_ms\":500}", "regent.dev/data-dir": "/var/lib/mysql" });
    assert_refused(&pod, "BadAnnotation", "is for MySQL and MariaDB");
}

#[test]
fn unreadable_pod_is_refused() {
    assert_refused(&json!({ "metadata": {} }), "UnreadablePod", "spec");
    assert_refused(&json!({ "spec": { "containers": 7 } }), "UnreadablePod", "cannot be read");
}

#[test]
fn regent_managed_parameter_is_refused_at_admission() {
    let mut pod = mysql_pod();
    pod["spec"]["containers"][0]["args"] = json!(["--server-id=7"]);
    assert_refused(&pod, "ServerSetting", "'server_id' is managed by Regent: remove it");
    let mut pod = mysql_pod();
    pod["metadata"]["annotations"] = json!({ "regent.dev/server-settings": "{\"gtid_mode\": \"OFF\"}" });
    assert_refused(&pod, "ServerSetting", "regent.dev/server-settings");
}
