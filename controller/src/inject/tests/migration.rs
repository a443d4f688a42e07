//! A cluster that starts as the replica of a source server.

use serde_json::{Value, json};

use super::super::migration::{FIRST_MEMBER_ID, SECRET, VOLUME, volume};
use super::{agent, env, injected, mysql_pod, refusal};

#[test]
fn agent_gets_the_source_secret_and_the_first_member_id() {
    let with = |annotations: Value| {
        let mut pod = mysql_pod();
        pod["metadata"]["annotations"] = annotations;
        pod
    };
    let pod = injected(&with(json!({ SECRET: "old-server", FIRST_MEMBER_ID: "101" })));
    assert_eq!(env(agent(&pod), "REGENT_FIRST_ID")["value"], "101");
    let mounts = agent(&pod)["volumeMounts"].as_array().unwrap();
    assert!(mounts.iter().any(|mount| mount["name"] == VOLUME && mount["readOnly"] == true), "{mounts:?}");
    assert!(pod["spec"]["volumes"].as_array().unwrap().contains(&volume("old-server")));
    assert!(refusal(&with(json!({ FIRST_MEMBER_ID: "0" }))).to_string().contains("from 1"));
    let both = json!({ SECRET: "old-server", "regent.dev/existing-data": "adopt" });
    assert!(refusal(&with(both)).to_string().contains("only one data source"));
}
