//! The kubelet expands no `$(NAME)` in text from annotations, and helper containers get only the Secrets that they use.

use super::*;
use crate::inject::disposal_pod_spec;
use crate::inject::expansion::Variables;

const OWNER_PASSWORD: &str = "REGENT_APP_OWNER_PASSWORD";

fn pod_with_text(text: &str) -> Value {
    let mut pod = mysql_pod();
    pod["metadata"]["annotations"] = json!({
        "regent.dev/backup-store": format!("s3://b/<{text}>"),
        "regent.dev/backup-at": format!("02:30 <{text}>"),
        "regent.dev/from": format!("s3://b/<{text}>/<{text}>?before=<{text}>"),
        "regent.dev/server-settings": json!({ "sql_mode": format!("<{text}>") }).to_string(),
        "regent.dev/notifications": r#"[{"format": "slack", "secret": "on-call"}]"#,
    });
    let secret = |name: &str| json!({ "name": name, "valueFrom": { "secretKeyRef": { "name": "s", "key": "k" } } });
    pod["spec"]["containers"][0]["env"] = json!([OWNER_PASSWORD, "REGENT_APP_READER_PASSWORD", "HIDDEN"].map(secret));
    pod
}

/// The containers of the injected member, its snapshot verification pod and the job that deletes its expired backups.
fn containers(member: &Value) -> Vec<Value> {
    let member = injected(member);
    let live = serde_json::from_value(member.clone()).unwrap();
    let (check, (_, disposal)) = (verifier_pod(&live, "0a", &json!({})).unwrap(), disposal_pod_spec(&live, "db", "id").unwrap());
    let lists = [&member["spec"], &check["spec"], &disposal].map(|spec| [&spec["initContainers"], &spec["containers"]]);
    lists.into_iter().flatten().filter_map(Value::as_array).flatten().cloned().collect()
}

/// The container's variable values, command and arguments after the kubelet has expanded `$(NAME)` in them.
fn expanded(container: &Value) -> Vec<String> {
    let variables = Variables::of(&serde_json::from_value(container.clone()).unwrap());
    let list = |name: &str| container[name].as_array().into_iter().flatten();
    let texts = list("env").map(|entry| &entry["value"]).chain(list("command")).chain(list("args"));
    texts.filter_map(Value::as_str).map(|text| variables.expand(text).unwrap()).collect()
}

#[test]
fn annotation_text_reaches_every_process_without_variable_expansion() {
    let received = |text: &str| containers(&pod_with_text(text)).iter().flat_map(expanded).collect::<Vec<_>>();
    let plain = received("TEXT");
    assert!(plain.iter().filter(|word| word.contains("<TEXT>")).count() > 10);
    for text in ["$$(REGENT_APP_OWNER_PASSWORD)", "$(HIDDEN)", "$$(HIDDEN)", "$$$(HIDDEN)", "$", "$$", "$("] {
        assert_eq!(received(text), plain.iter().map(|word| word.replace("TEXT", text)).collect::<Vec<_>>());
    }
}

#[test]
fn pod_templates_own_variables_and_entrypoint_are_still_expanded() {
    let mut pod = pod_with_text("");
    let reference = json!({ "name": "COPY", "value": "$(MYSQL_PASSWORD)" });
    pod["spec"]["containers"][0]["env"] = json!([{ "name": "MYSQL_PASSWORD", "value": "a$$b$c" }, reference]);
    pod["metadata"]["annotations"]["regent.dev/entrypoint"] = json!(r#"["mysqld", "--report-host=$(COPY)"]"#);
    let after = injected(&pod);
    assert_eq!(server_command(&after), ["mysqld", "--report-host=$(COPY)"]);
    assert!(expanded(agent(&after)).contains(&"a$b$c".to_owned()));
    assert_eq!(containers(&pod).iter().filter(|one| one["env"].is_array() && *env(one, "COPY") == reference).count(), 4);
}

#[test]
fn helper_containers_get_neither_bootstrap_passwords_nor_notification_keys() {
    let all = containers(&pod_with_text(""));
    let holders =
        |text: &str| all.iter().filter(|one| one.to_string().contains(text)).map(|one| &one["name"]).collect::<Vec<_>>();
    assert_eq!(holders(OWNER_PASSWORD), ["regent-agent", "database"]);
    assert_eq!(holders("REGENT_APP_READER_PASSWORD"), ["regent-agent", "database"]);
    assert_eq!(holders("/etc/regent/notifications"), ["regent-agent"]);
}

/// Anyone can send an admission review, and a panic aborts the controller. So malformed input must not panic.
#[test]
fn malformed_pod_template_is_refused_without_a_panic() {
    for pointer in ["", "/metadata", "/metadata/labels", "/spec", "/spec/containers", "/spec/containers/0/env"] {
        for wrong in [json!("text"), json!([1])] {
            let mut template = pod_with_text("");
            *template.pointer_mut(pointer).unwrap() = wrong;
            let pod = crate::inject::first_pod(&json!({ "spec": { "template": template } }));
            assert!(matches!(refusal(&pod), Refusal::Unreadable(_)), "{pointer}");
        }
    }
}
