//! Regression tests: fuzz inputs that once broke a parser.

use regent_fuzz::TARGETS;

fn run(name: &str, input: &str) {
    let target = TARGETS.into_iter().find(|target| target.name == name).expect("a target");
    (target.run)(input.as_bytes());
}

#[test]
fn quorum_loss_recovery_handles_max_generation_and_member_id() {
    let max = "18446744073709551615";
    let member = r#"{"name": "m", "peer_address": "", "api_address": "", "database_address": "a:1"}"#;
    let created = format!(r#"{{"name": "c", "cluster_id": "x", "generation": {max}, "engine": "mysql"}}"#);
    let create = format!(r#"{{"create": {{"created": {created}, "settings": {{}}, "members": {{"{max}": {member}}}}}}}"#);
    run("state", &format!("{create}\n{{\"go_on_alone\": {{\"member\": {max}}}}}"));
}

#[test]
fn client_statement_in_server_log_sets_no_parameter() {
    run("words", "STATEMENT:  fsync = 1 is a lower setting than on the primary server, where its value was 0.\n");
}

#[test]
fn huge_gtid_sets_do_not_overflow_transaction_count() {
    let uuid = "3e11fa47-71ca-11e1-9e33-c80aa9429562";
    run("positions", &format!("{uuid}:1-9223372036854775807:t:1-9223372036854775807:u:1-2\n{uuid}:1"));
    run("positions", &format!("{uuid}:1-18446744073709551615\n"));
    run("positions", "0-1-18446744073709551615,1-1-18446744073709551615\n");
}

#[test]
fn raft_log_handles_max_index() {
    let max = "18446744073709551615";
    let id = format!(r#"{{"leader_id": 3, "index": {max}}}"#);
    let purged = format!(r#"purged {{"v": 1, "data": {id}}}"#);
    let entry = format!(r#"{max} {{"v": 1, "data": {{"log_id": {id}, "payload": "Blank"}}}}"#);
    run("raft_log", &purged);
    run("raft_log", &entry);
    run("raft_log", &format!("{purged}\n{entry}"));
}
