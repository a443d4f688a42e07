//! What was found: inputs that once upset a reader.

use regent_fuzz::TARGETS;

fn run(name: &str, input: &str) {
    let target = TARGETS.into_iter().find(|target| target.name == name).expect("a target");
    (target.run)(input.as_bytes());
}

#[test]
fn a_member_goes_on_alone_at_the_end_of_all_numbers() {
    let last = "18446744073709551615";
    let member = r#"{"name": "m", "peer_address": "", "api_address": "", "database_address": "a:1"}"#;
    let created = format!(r#"{{"name": "c", "cluster_id": "x", "generation": {last}, "engine": "mysql"}}"#);
    let create = format!(r#"{{"create": {{"created": {created}, "settings": {{}}, "members": {{"{last}": {member}}}}}}}"#);
    run("state", &format!("{create}\n{{\"go_on_alone\": {{\"member\": {last}}}}}"));
}

#[test]
fn a_clients_statement_in_the_servers_last_words() {
    run("words", "STATEMENT:  fsync = 1 is a lower setting than on the primary server, where its value was 0.\n");
}

#[test]
fn more_transactions_than_can_be_counted() {
    let uuid = "3e11fa47-71ca-11e1-9e33-c80aa9429562";
    run("positions", &format!("{uuid}:1-9223372036854775807:t:1-9223372036854775807:u:1-2\n{uuid}:1"));
    run("positions", &format!("{uuid}:1-18446744073709551615\n"));
    run("positions", "0-1-18446744073709551615,1-1-18446744073709551615\n");
}

#[test]
fn a_raft_log_at_the_end_of_all_numbers() {
    let last = "18446744073709551615";
    let id = format!(r#"{{"leader_id": 3, "index": {last}}}"#);
    let purged = format!(r#"purged {{"v": 1, "data": {id}}}"#);
    let entry = format!(r#"{last} {{"v": 1, "data": {{"log_id": {id}, "payload": "Blank"}}}}"#);
    run("raft_log", &purged);
    run("raft_log", &entry);
    run("raft_log", &format!("{purged}\n{entry}"));
}
