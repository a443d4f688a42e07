//! Client authentication rules.

use serde_json::{Value, json};

use super::super::rules::{FOLDER, SECRET, volume};
use super::{agent, env, injected, mysql, pod, refusal};

#[test]
fn the_agent_of_postgres_gets_the_secret_with_rules_and_others_are_refused() {
    let with = |mut pod: Value| {
        pod["metadata"]["annotations"] = json!({ SECRET: "doors" });
        pod
    };
    let postgres = injected(&with(pod("postgres:17", "/var/lib/postgresql/data")));
    assert_eq!(env(agent(&postgres), "REGENT_CLIENT_RULES")["value"], FOLDER);
    let volumes = postgres["spec"]["volumes"].as_array().unwrap();
    assert!(volumes.contains(&volume("doors")), "{volumes:?}");
    assert!(refusal(&with(mysql())).to_string().contains("only PostgreSQL"));
}
