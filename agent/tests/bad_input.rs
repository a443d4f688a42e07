//! Invalid input gives one line with the cause and the remedy, exits with status 1, and leaves the database untouched.

use std::collections::BTreeMap;
use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use regent_testkit::assert_in_time;
use tempfile::TempDir;

/// A refusal takes no longer, however slow the machine.
const PATIENCE: Duration = Duration::from_secs(60);
/// Allows changes.
const TOKEN: &str = "0123456789abcdef0123";

/// A member's files: settings, passwords, certificates, and a data directory with somebody's data in it.
struct Member {
    dir: TempDir,
    settings: String,
    /// Held until an agent may have them.
    ports: Vec<TcpListener>,
}

// === impl Member ===

impl Member {
    /// m1 of three members of `shop`; nothing is wrong with it.
    fn new() -> Self {
        let dir = tempfile::tempdir().expect("directory");
        let base = dir.path();
        for name in ["data/db", "run"] {
            fs::create_dir_all(base.join(name)).expect("directory");
        }
        fs::write(base.join("data/db/orders"), "somebody's data").expect("data");
        for name in ["admin", "replication"] {
            fs::write(base.join(name), "a password\n").expect("password");
        }
        certs(&base.join("tls"), "shop");
        let ports: Vec<TcpListener> = (0..5).map(|_| listen()).collect();
        let at = |index: usize| ports[index].local_addr().expect("bound").port();
        let settings = format!(
            "cluster: shop\n\
             engine: mysql\n\
             member: {{ id: 1, name: m1 }}\n\
             directory: {base}/agent\n\
             listen: {{ host: 127.0.0.1, peer: {peer}, api: {api}, read_write: {router} }}\n\
             members:\n\
             - {{ id: 1, name: m1, peer: \"127.0.0.1:{peer}\", api: \"127.0.0.1:{api}\", database: \"127.0.0.1:{database}\" }}\n\
             - {{ id: 2, name: m2, peer: \"127.0.0.2:1\", api: \"127.0.0.2:2\", database: \"127.0.0.2:3\" }}\n\
             - {{ id: 3, name: m3, peer: \"127.0.0.3:1\", api: \"127.0.0.3:2\", database: \"127.0.0.3:3\" }}\n\
             database: {{ data_dir: {base}/data/db, run_dir: {base}/run, port: {database}, admin_port: {admin}, \
             admin_password_file: {base}/admin, replication_password_file: {base}/replication }}\n\
             supervisor: {{ socket: {base}/run/supervisor.sock }}\n\
             tls: {{ ca: {base}/tls/ca.pem, cert: {base}/tls/m1.pem, key: {base}/tls/m1.key }}\n",
            base = base.display(),
            peer = at(0),
            api = at(1),
            router = at(2),
            database = at(3),
            admin = at(4),
        );
        Self { dir, settings, ports }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn replace(&mut self, from: &str, to: &str) {
        assert!(self.settings.contains(from), "{from}");
        self.settings = self.settings.replace(from, to);
    }

    /// Says where it listens; port 0 is any free one.
    fn listen(&mut self, ports: &str) {
        let line = self.settings.lines().find(|line| line.starts_with("listen:")).expect("a line").to_owned();
        self.replace(&line, &format!("listen: {{ host: 127.0.0.1, {ports} }}"));
    }

    /// Runs `regent <command> --config` until it ends.
    fn run(&self, command: &str) -> Output {
        let file = self.path("regent.yaml");
        fs::write(&file, &self.settings).expect("settings");
        let mut program = Command::new(env!("CARGO_BIN_EXE_regent"));
        program.args([command, "--config"]).arg(&file).env("RUST_LOG", "off").stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = program.spawn().expect("regent starts");
        let begun = Instant::now();
        while child.try_wait().expect("look at regent").is_none() {
            if begun.elapsed() > PATIENCE {
                let _ = child.kill();
                regent_testkit::timed_out(format!("regent {command} did not refuse: {:?}", child.wait_with_output()));
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        child.wait_with_output().expect("its output")
    }

    /// The one line that `regent <command>` refuses with; the data directory is as before.
    fn refusal(&self, command: &str) -> String {
        let before = tree(&self.path("data"));
        let output = self.run(command);
        let said = String::from_utf8_lossy(&output.stderr).trim_end().to_owned();
        assert_eq!(output.status.code(), Some(1), "{said}");
        assert_eq!(tree(&self.path("data")), before, "the data was touched: {said}");
        said
    }

    /// Both ways to run into it say the same, in one line.
    #[track_caller]
    fn refused(&self, words: &[&str]) {
        for command in ["check", "agent"] {
            let said = self.refusal(command);
            // Below it may be the place in the file.
            let mut lines = said.lines();
            let message = lines.next().unwrap_or_default();
            for word in words {
                assert!(message.contains(word), "{command}: '{word}' is missing in: {said}");
            }
            assert!(!lines.any(|line| line.contains("regent:")), "{command}: more than one message: {said}");
        }
        assert!(!self.path("agent/raft.redb").exists(), "nothing was begun");
    }
}

fn listen() -> TcpListener {
    TcpListener::bind("127.0.0.1:0").expect("a free port")
}

fn certs(dir: &Path, cluster: &str) {
    let mut program = Command::new(env!("CARGO_BIN_EXE_regent"));
    let made = program.arg("certs").arg("--dir").arg(dir).args(["--cluster", cluster, "--member", "1=m1"]).output();
    let made = made.expect("regent certs");
    assert!(made.status.success(), "{made:?}");
}

/// Every file with what is in it.
fn tree(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(dir).expect("a directory").flatten() {
        let path = entry.path();
        if path.is_dir() {
            found.insert(path.clone(), Vec::new());
            found.extend(tree(&path));
        } else {
            found.insert(path.clone(), fs::read(&path).expect("a file"));
        }
    }
    found
}

#[test]
fn sound_settings_pass_the_check() {
    let output = Member::new().run("check");
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn the_check_names_a_superuser_who_may_come_from_everywhere() {
    let mut member = Member::new();
    let said = |member: &Member| String::from_utf8_lossy(&member.run("check").stdout).into_owned();
    assert!(!said(&member).contains("root_host"));
    let file = format!("root_password_file: {}, ", member.path("admin").display());
    member.replace("admin_password_file:", &format!("{file}admin_password_file:"));
    assert!(said(&member).contains("root_host: localhost"));
    member.replace("admin_password_file:", "root_host: localhost, admin_password_file:");
    assert!(!said(&member).contains("root_host"));
}

#[test]
fn an_unknown_key_is_named() {
    let mut member = Member::new();
    member.settings.push_str("clutser: shop\n");
    member.refused(&["regent.yaml", "clutser"]);
}

#[test]
fn an_impossible_time_out_is_told_with_the_inequality() {
    let mut member = Member::new();
    member.settings.push_str("settings: { lease_ms: 1000, stop_budget_ms: 900 }\n");
    member.refused(&["regent.yaml", "stop", "must be less than lease 1000", "raise lease_ms"]);
}

#[test]
fn a_member_id_that_is_there_twice_is_named() {
    let mut member = Member::new();
    member.replace("id: 2", "id: 3");
    member.refused(&["regent.yaml", "id 3 is listed twice", "every member needs its own"]);
}

#[test]
fn a_wrong_ca_is_told_with_both_files() {
    let mut member = Member::new();
    certs(&member.path("other"), "shop");
    member.replace("tls/ca.pem", "other/ca.pem");
    member.refused(&["tls/m1.pem", "is not signed by the CA in", "other/ca.pem", "of the same cluster"]);
}

#[test]
fn certificates_of_another_cluster_are_named() {
    let mut member = Member::new();
    certs(&member.path("other"), "bakery");
    member.replace("/tls/", "/other/");
    member.listen("peer: 0, api: 0, read_write: 0");
    let said = member.refusal("agent");
    assert!(said.contains("bakery") && said.contains("shop"), "{said}");
}

#[test]
fn a_password_file_that_is_missing_or_empty_is_named() {
    let member = Member::new();
    fs::write(member.path("admin"), "").expect("emptied");
    member.refused(&["admin", "is empty", "write the password into its first line"]);
    fs::remove_file(member.path("admin")).expect("removed");
    member.refused(&["cannot read the password file", "admin", "correct its path"]);
}

#[test]
fn a_port_in_use_is_named() {
    for (index, name, words) in
        [(0, "peer", "in `listen.peer`"), (1, "api", "open API port"), (2, "read_write", "open router port")]
    {
        let mut member = Member::new();
        let taken = member.ports[index].local_addr().expect("bound");
        let any = "peer: 0, api: 0, read_write: 0";
        member.listen(&any.replace(&format!("{name}: 0"), &format!("{name}: {}", taken.port())));
        let said = member.refusal("agent");
        assert!(said.contains(words), "'{words}' is missing in: {said}");
        assert!(said.contains(&taken.to_string()) && said.contains("a free address"), "{said}");
    }
}

#[test]
fn a_directory_of_another_member_or_cluster_is_refused() {
    let member = Member::new();
    fs::create_dir(member.path("agent")).expect("directory");
    let record = r#"{"version":1,"cluster":"bakery","member":2,"record":{}}"#;
    fs::write(member.path("agent/record.json"), record).expect("a record");
    let said = member.refusal("agent");
    assert!(said.contains("belongs to member 2 of cluster bakery, not to member 1 of shop: check `directory`"), "{said}");
    assert_eq!(fs::read_to_string(member.path("agent/record.json")).expect("still there"), record);
}

/// A port below those of outgoing connections, so that nobody gets it in between; each test has its own hundred.
fn fixed_port(from: u16) -> u16 {
    (from..from + 100).find(|port| TcpListener::bind(("127.0.0.1", *port)).is_ok()).expect("a free port")
}

/// The answer of `GET path`, headers and all; empty while nobody listens.
fn get(port: u16, path: &str) -> String {
    ask(port, "GET", path, "")
}

/// The same with the token that allows changes.
fn ask(port: u16, method: &str, path: &str, body: &str) -> String {
    let mut answer = String::new();
    if let Ok(mut stream) = TcpStream::connect(("127.0.0.1", port)) {
        let head = format!("host: test\r\nconnection: close\r\nauthorization: Bearer {TOKEN}\r\ncontent-length: {}", body.len());
        let asked = write!(stream, "{method} {path} HTTP/1.1\r\n{head}\r\n\r\n{body}");
        let _ = asked.and_then(|()| stream.read_to_string(&mut answer));
    }
    answer
}

/// A program that is told to stop, and waited for, however the test ends.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = Command::new("kill").arg(self.0.id().to_string()).status();
        let begun = Instant::now();
        while matches!(self.0.try_wait(), Ok(None)) && begun.elapsed() < PATIENCE {
            std::thread::sleep(Duration::from_millis(10));
        }
        let _ = self.0.kill();
    }
}

/// A member that founds a cluster alone, without a server program.
fn alone(api: u16) -> (Member, Running) {
    run_alone(Member::new(), api)
}

fn run_alone(mut member: Member, api: u16) -> (Member, Running) {
    member.settings = member
        .settings
        .lines()
        .filter(|line| !line.contains("id: 2") && !line.contains("id: 3"))
        .fold(String::new(), |text, line| format!("{text}{line}\n"));
    member.replace("/supervisor.sock }", "/supervisor.sock, command: [/nonexistent/mysqld] }");
    member.listen(&format!("peer: 0, api: {api}, read_write: 0"));
    fs::write(member.path("token"), TOKEN).expect("token");
    member.settings.push_str(&format!("token_file: {}\n", member.path("token").display()));
    fs::remove_dir_all(member.path("data/db")).expect("emptied");
    let file = member.path("regent.yaml");
    fs::write(&file, &member.settings).expect("settings");
    let mut program = Command::new(env!("CARGO_BIN_EXE_regent"));
    program.args(["run", "--config"]).arg(&file).env("RUST_LOG", "off").stdout(Stdio::null()).stderr(Stdio::null());
    let running = Running(program.spawn().expect("regent starts"));
    (member, running)
}

/// Asks until the answer has these words.
#[track_caller]
fn until(words: &str, ask: impl Fn() -> String) -> String {
    let begun = Instant::now();
    loop {
        let seen = ask();
        if seen.contains(words) {
            return seen;
        }
        assert_in_time!(begun.elapsed() < PATIENCE, "'{words}' does not come: {seen}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

#[test]
fn a_missing_database_program_shows_in_the_list_while_the_agent_runs() {
    let api = fixed_port(28_800);
    let (member, _running) = alone(api);
    let seen = until("the tool mysqld is missing; looked in /nonexistent", || get(api, "/cluster"));
    assert!(seen.contains("correct `supervisor.command`"), "no remedy: {seen}");
    until("regent_errors{what=\"missing_program\"", || get(api, "/metrics"));
    assert!(get(api, "/primary").starts_with("HTTP/1.1 503"), "nobody is primary");
    assert!(get(api, "/liveness").starts_with("HTTP/1.1 200"), "the agent itself is well: a restart would not help");
    let made = fs::read_dir(member.path("data/db")).map_or(0, Iterator::count);
    assert_eq!(made, 0, "nothing was made but the directory");
}

#[test]
fn the_port_of_a_server_that_does_not_run_is_kept_for_it() {
    let (mut member, api, admin) = (Member::new(), fixed_port(28_500), fixed_port(28_600));
    let drawn = member.ports[4].local_addr().expect("bound").port();
    member.replace(&format!("admin_port: {drawn}"), &format!("admin_port: {admin}"));
    let (_member, _running) = run_alone(member, api);
    until("HTTP/1.1 200", || get(api, "/liveness"));
    let outgoing = tokio::net::TcpSocket::new_v4().expect("a socket");
    outgoing.bind(([127, 0, 0, 1], admin).into()).expect_err("no connection gets it");
    TcpListener::bind(("127.0.0.1", admin)).expect("a server gets it");
}

#[test]
fn one_request_changes_the_timings_of_a_running_raft() {
    let api = fixed_port(28_900);
    let (_member, _running) = alone(api);
    until("\"stall_tolerance_ms\":5000", || get(api, "/config"));
    let refused = ask(api, "PATCH", "/config", r#"{"stall_tolerance_ms":5}"#);
    assert!(refused.contains("use 1000 to 120000"), "{refused}");
    for (change, election_ms) in [(r#"{"stall_tolerance_ms":10000}"#, 1200), (r#"{"lease_ms":1000}"#, 200)] {
        until("HTTP/1.1 200", || ask(api, "PATCH", "/config", change));
        until(&format!("\"election_max_ms\":{election_ms}"), || get(api, "/cluster"));
    }
}
