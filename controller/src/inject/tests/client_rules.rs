//! Client authentication rules.

use serde_json::{Value, json};

use super::super::client_rules::{MOUNT_PATH, SECRET, volume};
use super::{agent, env, injected, mysql_pod, pod, refusal};

#[test]
fn client_rules_secret_is_mounted_for_postgres_and_refused_otherwise() {
    let with = |mut pod: Value| {
        pod["metadata"]["annotations"] = json!({ SECRET: "doors" });
        pod
    };
    let postgres = injected(&with(pod("postgres:17", "/var/lib/postgresql/data")));
    assert_eq!(env(agent(&postgres), "REGENT_CLIENT_RULES")["value"], MOUNT_PATH);
    let volumes = postgres["spec"]["volumes"].as_array().unwrap();
    assert!(volumes.contains(&volume("doors")), "{volumes:?}");
    assert!(refusal(&with(mysql_pod())).to_string().contains("only PostgreSQL"));
}
