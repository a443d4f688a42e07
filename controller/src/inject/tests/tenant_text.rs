//! Text from annotations stays text, and helper containers get only the Secrets that they use.

use super::*;
use crate::inject::disposer;
use crate::inject::expansion::Variables;

const OWNER_PASSWORD: &str = "REGENT_APP_OWNER_PASSWORD";

fn member(text: &str) -> Value {
    let mut pod = mysql();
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

/// The containers of the injected member, its snapshot verification pod and its disposal job.
fn containers(member: &Value) -> Vec<Value> {
    let member = injected(member);
    let live = serde_json::from_value(member.clone()).unwrap();
    let (check, (_, disposal)) = (verifier_pod(&live, "0a", &json!({})).unwrap(), disposer(&live, "db", "id").unwrap());
    let lists = [&member["spec"], &check["spec"], &disposal].map(|spec| [&spec["initContainers"], &spec["containers"]]);
    lists.into_iter().flatten().filter_map(Value::as_array).flatten().cloned().collect()
}

/// The variables and the command as the process gets them.
fn expanded(container: &Value) -> Vec<String> {
    let variables = Variables::of(&serde_json::from_value(container.clone()).unwrap());
    let list = |name: &str| container[name].as_array().into_iter().flatten();
    let texts = list("env").map(|entry| &entry["value"]).chain(list("command")).chain(list("args"));
    texts.filter_map(Value::as_str).map(|text| variables.expand(text).unwrap()).collect()
}

#[test]
fn every_process_gets_the_text_that_was_written() {
    let received = |text: &str| containers(&member(text)).iter().flat_map(expanded).collect::<Vec<_>>();
    let plain = received("TEXT");
    assert!(plain.iter().filter(|word| word.contains("<TEXT>")).count() > 10);
    for text in ["$$(REGENT_APP_OWNER_PASSWORD)", "$(HIDDEN)", "$$(HIDDEN)", "$$$(HIDDEN)", "$", "$$", "$("] {
        assert_eq!(received(text), plain.iter().map(|word| word.replace("TEXT", text)).collect::<Vec<_>>());
    }
}

#[test]
fn the_templates_own_variables_and_entrypoint_keep_their_meaning() {
    let mut pod = member("");
    let reference = json!({ "name": "COPY", "value": "$(MYSQL_PASSWORD)" });
    pod["spec"]["containers"][0]["env"] = json!([{ "name": "MYSQL_PASSWORD", "value": "a$$b$c" }, reference]);
    pod["metadata"]["annotations"]["regent.dev/entrypoint"] = json!(r#"["mysqld", "--report-host=$(COPY)"]"#);
    let after = injected(&pod);
    assert_eq!(server_command(&after), ["mysqld", "--report-host=$(COPY)"]);
    assert!(expanded(agent(&after)).contains(&"a$b$c".to_owned()));
    assert_eq!(containers(&pod).iter().filter(|one| one["env"].is_array() && *env(one, "COPY") == reference).count(), 4);
}

#[test]
fn helpers_get_neither_bootstrap_passwords_nor_notification_keys() {
    let all = containers(&member(""));
    let holders =
        |text: &str| all.iter().filter(|one| one.to_string().contains(text)).map(|one| &one["name"]).collect::<Vec<_>>();
    assert_eq!(holders(OWNER_PASSWORD), ["regent-agent", "database"]);
    assert_eq!(holders("REGENT_APP_READER_PASSWORD"), ["regent-agent", "database"]);
    assert_eq!(holders("/etc/regent/notifications"), ["regent-agent"]);
}

/// Anyone can send a review, and a panic aborts the controller.
#[test]
fn a_template_of_the_wrong_shape_is_refused() {
    for pointer in ["", "/metadata", "/metadata/labels", "/spec", "/spec/containers", "/spec/containers/0/env"] {
        for wrong in [json!("text"), json!([1])] {
            let mut template = member("");
            *template.pointer_mut(pointer).unwrap() = wrong;
            let pod = crate::inject::first_pod(&json!({ "spec": { "template": template } }));
            assert!(matches!(refusal(&pod), Refusal::Unreadable(_)), "{pointer}");
        }
    }
}
