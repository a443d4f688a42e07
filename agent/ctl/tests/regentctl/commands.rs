//! Runs the `regentctl` binary against real API servers backed by a fake agent.

use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::sync::Arc;

use regent_api::{ActError, Action, Api, ApiOptions, Metrics};
use regent_core::state::PromotionReason;
use regent_core::verify::{Difference, VerifyView};
use regent_core::view::ClusterView;
use regent_core::{MemberId, Reason};
use tempfile::TempDir;
use tokio::net::TcpSocket;
use tokio::runtime::Runtime;

use crate::certificates::{ApiCerts, Authority};
use crate::fake::FakeAgent;

/// A cluster of one API server, and what `regentctl` needs to reach it.
struct Fixture {
    fake: FakeAgent,
    address: SocketAddr,
    directory: TempDir,
    _api: Api,
    _runtime: Runtime,
}

impl Fixture {
    fn new() -> Self {
        Self::with_tls(None)
    }

    fn with_tls(tls: Option<Arc<dyn regent_api::Certificates>>) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("runtime");
        let directory = tempfile::tempdir().expect("directory");
        let token = directory.path().join("token");
        std::fs::write(&token, "0123456789abcdef0123\n").expect("written");
        let fake = FakeAgent::new();
        let registry = Metrics::registry("shop", "db-1").expect("labels");
        let metrics = Arc::new(Metrics::register(&registry).expect("register the metrics"));
        let options = ApiOptions { tls, token_file: Some(token), ..ApiOptions::new("127.0.0.1:0".parse().expect("address")) };
        let api = {
            let _guard = runtime.enter();
            Api::start(options, Arc::new(fake.clone()), metrics).expect("the API starts")
        };
        Self { fake, address: api.address(), directory, _api: api, _runtime: runtime }
    }

    fn token_file(&self) -> String {
        self.directory.path().join("token").display().to_string()
    }

    /// Runs `regentctl` with this server's address and token.
    fn run(&self, arguments: &[&str]) -> Output {
        let (address, token) = (self.address.to_string(), self.token_file());
        run(self.directory.path(), &[&["--address", &address, "--token-file", &token], arguments].concat())
    }
}

fn command(home: &Path, arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_regentctl"));
    command
        .args(arguments)
        .env("HOME", home)
        .env_remove("REGENTCTL_ADDRESS")
        .env_remove("REGENTCTL_CONFIG")
        .env_remove("REGENTCTL_TOKEN_FILE");
    command.stdin(Stdio::null());
    command
}

fn run(home: &Path, arguments: &[&str]) -> Output {
    command(home, arguments).output().expect("regentctl runs")
}

fn stdout_of(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn stderr_of(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// An address that refuses connections for as long as the socket lives.
fn closed_port() -> (TcpSocket, String) {
    let socket = TcpSocket::new_v4().expect("a socket");
    socket.bind("127.0.0.1:0".parse().expect("address")).expect("bind");
    let address = socket.local_addr().expect("bound").to_string();
    (socket, address)
}

#[test]
fn list_shows_the_members_without_colours_in_a_pipe() {
    let fixture = Fixture::new();
    fixture.fake.for_member(3).with_own_view(|me| me.why_not = "disk is full".to_owned());
    let listed = fixture.run(&["list"]);
    assert!(listed.status.success(), "{}", stderr_of(&listed));
    let text = stdout_of(&listed);
    println!("{text}");
    assert!(text.contains("shop  postgres  epoch 7, serving  sync, 1 of 2 acknowledge  raft leader db-3"), "{text}");
    let row = |name: &str| text.lines().find(|line| line.trim_start().starts_with(name)).expect("a row").to_owned();
    assert!(row("db-1").contains("primary") && row("db-1").contains("2.5 s"), "{text}");
    assert!(row("db-2").contains("1000 B, 40.0 ms") && row("db-2").contains("yes"), "{text}");
    assert!(row("db-3").contains("disk is full"), "{text}");
    assert!(!text.contains('\u{1b}'), "no escape sequences in a pipe");
    assert_eq!(stderr_of(&listed), "", "stderr is empty on success");
}

#[test]
fn list_with_json_output_prints_the_cluster_view() {
    let fixture = Fixture::new();
    let view: ClusterView = serde_json::from_str(&stdout_of(&fixture.run(&["list", "-o", "json"]))).expect("a view");
    assert_eq!(view, fixture.fake.with_state(|state| state.cluster.clone()));
}

#[test]
fn list_serving_exits_with_1_without_a_writable_primary() {
    let fixture = Fixture::new();
    assert!(fixture.run(&["list", "--serving"]).status.success());
    fixture.fake.with_state(|state| state.cluster.phase = None);
    let listed = fixture.run(&["list", "--serving"]);
    assert_eq!(listed.status.code(), Some(1), "{}", stderr_of(&listed));
    assert!(stdout_of(&listed).contains("db-1") && stderr_of(&listed).contains("no writable primary"), "{}", stderr_of(&listed));
}

#[test]
fn unreachable_address_is_skipped_and_verbose_prints_the_addresses() {
    let fixture = Fixture::new();
    let (_socket, dead) = closed_port();
    let addresses = format!("{dead},{}", fixture.address);
    let listed = run(fixture.directory.path(), &["-a", &addresses, "-v", "list"]);
    assert!(listed.status.success(), "{}", stderr_of(&listed));
    assert!(stderr_of(&listed).contains("--address"), "{}", stderr_of(&listed));
}

#[test]
fn address_that_has_not_answered_is_not_asked_again() {
    let (fixture, silent) = (Fixture::new(), std::net::TcpListener::bind("127.0.0.1:0").expect("listen"));
    let addresses = format!("{},{}", silent.local_addr().expect("bound"), fixture.address);
    let listed = run(fixture.directory.path(), &["-a", &addresses, "--timeout", "2s", "list"]);
    assert!(listed.status.success(), "{}", stderr_of(&listed));
    silent.set_nonblocking(true).expect("set the mode");
    let first_line = |stream| BufReader::new(stream).lines().next().and_then(Result::ok).unwrap_or_default();
    let requests: Vec<String> = silent.incoming().map_while(Result::ok).map(first_line).collect();
    let was_asked = |path: &str| requests.iter().any(|request| request.contains(path));
    assert!(was_asked("/cluster") && !was_asked("/config"), "{requests:?}");
}

#[test]
fn address_is_named_only_after_a_failure_that_it_may_explain() {
    let (fixture, (_socket, dead)) = (Fixture::new(), closed_port());
    let source = stderr_of(&fixture.run(&["-v", "list"]));
    fixture.fake.with_state(|state| state.error = Some(ActError::Conflict("it is busy".to_owned())));
    let refused = stderr_of(&fixture.run(&["pause"]));
    assert!(refused.contains("it is busy") && !refused.contains(&source), "{refused}");
    let unreachable = stderr_of(&run(fixture.directory.path(), &["-a", &dead, "list"]));
    assert!(unreachable.ends_with(&source.replace(&fixture.address.to_string(), &dead)), "{unreachable}");
}

#[test]
fn list_says_that_durability_is_strict() {
    let fixture = Fixture::new();
    assert!(!stdout_of(&fixture.run(&["list"])).contains("strict"));
    assert!(fixture.run(&["config", "set", "durability=strict"]).status.success());
    assert!(stdout_of(&fixture.run(&["list"])).contains("durability is strict"));
}

#[test]
fn missing_token_file_points_to_the_clusters_tokens() {
    let home = tempfile::tempdir().expect("directory");
    let listed = run(home.path(), &["token", "list", "--file", &home.path().join("missing").display().to_string()]);
    assert!(!listed.status.success() && stderr_of(&listed).contains("--cluster"), "{}", stderr_of(&listed));
}

#[test]
fn list_prefers_a_member_that_has_a_quorum() {
    let (isolated, connected) = (Fixture::new(), Fixture::new());
    isolated.fake.with_state(|state| state.cluster.leader = None);
    let listed = run(isolated.directory.path(), &["-a", &format!("{},{}", isolated.address, connected.address), "list"]);
    assert!(listed.status.success() && !stdout_of(&listed).contains("raft leader NONE"), "{}", stdout_of(&listed));
}

#[test]
fn agent_address_is_printed_once_when_stdout_is_a_terminal() {
    let fixture = Fixture::new();
    let on_terminal = |rest: &str| {
        let line = format!("{} --address {} {rest}", env!("CARGO_BIN_EXE_regentctl"), fixture.address);
        let mut terminal = Command::new("script");
        terminal.args(["--quiet", "--return", "--command", &line, "/dev/null"]).env("HOME", fixture.directory.path());
        stdout_of(&terminal.stdin(Stdio::null()).output().expect("run script (from util-linux)"))
    };
    let notice = format!("regentctl: {}, address from --address", fixture.address);
    let listed = on_terminal("list");
    assert!(listed.contains("db-1") && listed.matches(&notice).count() == 1, "{listed}");
    assert!(!on_terminal("list --output json").contains("regentctl:"), "JSON output has no notice");
    assert_eq!(on_terminal("pause").matches(&notice).count(), 1, "a failure does not repeat the notice");
}

#[test]
fn connection_error_names_the_address_and_its_source() {
    let home = tempfile::tempdir().expect("directory");
    let (_socket, dead) = closed_port();
    let failed = run(home.path(), &["-a", &dead, "list"]);
    assert_eq!(failed.status.code(), Some(3));
    assert!(
        stderr_of(&failed).contains(&dead) && stderr_of(&failed).contains("address from --address"),
        "{}",
        stderr_of(&failed)
    );
    let file = home.path().join(".config/regent/ctl.yaml");
    std::fs::create_dir_all(file.parent().expect("a parent")).expect("create the directory");
    std::fs::write(&file, format!("addresses: ['{dead}']\n")).expect("written");
    let failed = run(home.path(), &["list"]);
    assert_eq!(failed.status.code(), Some(3));
    assert!(stderr_of(&failed).contains(&file.display().to_string()), "{}", stderr_of(&failed));
    std::fs::write(&file, "adresses: []\n").expect("written");
    let invalid = run(home.path(), &["list"]);
    assert_eq!(invalid.status.code(), Some(2));
    assert!(stderr_of(&invalid).contains("adresses"), "{}", stderr_of(&invalid));
}

#[test]
fn token_file_is_read_from_the_environment() {
    let fixture = Fixture::new();
    let address = fixture.address.to_string();
    let paused =
        command(fixture.directory.path(), &["-a", &address, "pause"]).env("REGENTCTL_TOKEN_FILE", fixture.token_file()).output();
    let paused = paused.expect("regentctl runs");
    assert!(paused.status.success(), "{}", stderr_of(&paused));
}

#[test]
fn config_file_provides_addresses_and_token() {
    let fixture = Fixture::new();
    let file = fixture.directory.path().join("ctl.yaml");
    std::fs::write(&file, format!("addresses:\n- {}\ntoken_file: {}\n", fixture.address, fixture.token_file())).expect("written");
    let paused = run(fixture.directory.path(), &["--config", file.to_str().expect("a UTF-8 path"), "pause"]);
    assert!(paused.status.success(), "{}", stderr_of(&paused));
    assert!(fixture.fake.with_state(|state| state.cluster.paused));
    assert!(fixture.run(&["resume"]).status.success());
    assert!(!fixture.fake.with_state(|state| state.cluster.paused));
}

#[test]
fn history_downtime_includes_detection_time() {
    let fixture = Fixture::new();
    assert!(fixture.run(&["switchover", "--to", "db-2", "--yes"]).status.success());
    fixture.fake.with_state(|state| state.cluster.history.last_mut().unwrap().phases_ms.insert("detect".to_owned(), 41_940.0));
    let text = stdout_of(&fixture.run(&["history"]));
    assert!(text.contains("42.0 s") && text.contains("detect 41.9 s"), "{text}");
}

#[test]
fn switchover_waits_and_prints_downtime_and_phases() {
    let fixture = Fixture::new();
    let output = fixture.run(&["switchover", "--to", "db-2", "--yes"]);
    assert!(output.status.success(), "{}", stderr_of(&output));
    let text = stdout_of(&output);
    println!("{text}");
    assert!(text.contains("switchover completed: db-2 is primary in epoch 8"), "{text}");
    assert!(
        text.contains("gap 37.8 ms (phases: fence 12.5 ms, freeze 3.2 ms, choose 1.0 ms, promote 21.0 ms, publish 4.0 ms)"),
        "{text}"
    );
    let history = stdout_of(&fixture.run(&["history"]));
    assert!(history.contains("db-2") && history.contains("switchover") && history.contains("2023-11-14T"), "{history}");
}

#[test]
fn rolled_back_switchover_fails() {
    let fixture = Fixture::new();
    fixture.fake.with_state(|state| state.roll_back = true);
    let output = fixture.run(&["switchover", "--to", "db-2", "--yes"]);
    assert_eq!(output.status.code(), Some(1), "{}", stdout_of(&output));
    assert!(
        stderr_of(&output).contains("rolled back: db-1 is primary again; db-2: did not reach the end"),
        "{}",
        stderr_of(&output)
    );
}

#[test]
fn switchover_succeeds_if_its_target_has_served_despite_a_crash() {
    use regent_core::state::Outcome::{Failed, Served};
    for (outcome, next, epoch) in [(Failed, 2, 9), (Served, 2, 8), (Served, 3, 8)] {
        let fixture = Fixture::new();
        fixture.fake.with_state(|state| state.target_crash = Some((outcome, MemberId(next))));
        let output = fixture.run(&["switchover", "--to", "db-2", "--yes"]);
        assert!(stdout_of(&output).contains(&format!("completed: db-2 is primary in epoch {epoch}")), "{}", stderr_of(&output));
    }
}

#[test]
fn switchover_fails_if_another_member_is_promoted() {
    let fixture = Fixture::new();
    fixture.fake.with_state(|state| state.forced_target = Some(MemberId(3)));
    let output = fixture.run(&["switchover", "--to", "db-2", "--yes"]);
    assert_eq!((output.status.code(), stdout_of(&output).as_str()), (Some(1), ""), "{}", stderr_of(&output));
    assert!(stderr_of(&output).contains("did not promote db-2: db-3 is primary in epoch 8"), "{}", stderr_of(&output));
    let json = fixture.run(&["switchover", "--to", "db-1", "--yes", "--output", "json"]);
    assert!(
        json.status.code() == Some(1) && stdout_of(&json).contains("\"member\": 3"),
        "the JSON output names the promoted member: {}",
        stdout_of(&json)
    );
}

#[test]
fn warnings_are_printed_below_the_list() {
    let fixture = Fixture::new();
    fixture.fake.with_state(|state| state.cluster.members[1].warnings = vec!["PostgreSQL 14.2: upgrade it".to_owned()]);
    let list = stdout_of(&fixture.run(&["list"]));
    assert!(list.ends_with("warning: db-2: PostgreSQL 14.2: upgrade it\nthe running operations are unknown\n"), "{list}");
}

#[test]
fn aborted_switchover_reports_its_reason_also_in_history() {
    let fixture = Fixture::new();
    fixture.fake.with_state(|state| state.abort = true);
    let output = fixture.run(&["switchover", "--to", "db-2", "--yes"]);
    assert_eq!(output.status.code(), Some(1), "{}", stdout_of(&output));
    assert!(stderr_of(&output).contains("aborted: db-1 refused: a long transaction"), "{}", stderr_of(&output));
    let history = stdout_of(&fixture.run(&["history"]));
    assert!(history.contains("given_up") && history.contains("db-1 refused: a long transaction"), "{history}");
}

#[test]
fn dry_run_changes_nothing_and_does_not_prompt() {
    let fixture = Fixture::new();
    let planned = fixture.run(&["switchover", "--dry-run"]);
    assert!(planned.status.success(), "{}", stderr_of(&planned));
    assert!(stdout_of(&planned).contains("would appoint db-2"));
    let expected = Action::Switchover { to: None, force: false, take_over: false, dry_run: true };
    assert_eq!(fixture.fake.with_state(|state| state.actions.clone()), [expected]);
    assert_eq!(fixture.fake.with_state(|state| state.cluster.epoch.0), 7);
}

#[test]
fn cutover_request_sets_the_take_over_flag() {
    for (lost, expected) in [
        (None, Action::Switchover { to: None, force: false, take_over: true, dry_run: false }),
        (Some("--lost"), Action::Failover { to: None, allow_data_loss: true, take_over: true, dry_run: false }),
    ] {
        let fixture = Fixture::new();
        fixture.fake.with_state(|state| state.cluster.primary = Some(MemberId::SOURCE));
        let arguments: Vec<&str> = ["take-over", "--yes"].into_iter().chain(lost).collect();
        let output = fixture.run(&arguments);
        assert!(output.status.success() && stdout_of(&output).contains("cutover completed"), "{}", stderr_of(&output));
        assert_eq!(fixture.fake.with_state(|state| state.actions.clone()), [expected]);
    }
}

#[test]
fn dry_run_of_a_forced_failover_names_the_loss() {
    let fixture = Fixture::new();
    let names_loss = |arguments: &[&str]| stdout_of(&fixture.run(arguments)).contains("Acknowledged writes may be lost");
    assert!(names_loss(&["failover", "--to", "db-3", "--dry-run", "--allow-data-loss"]));
    assert!(!names_loss(&["failover", "--to", "db-3", "--dry-run"]));
}

#[test]
fn disruptive_commands_require_confirmation() {
    let fixture = Fixture::new();
    for arguments in [&["switchover"][..], &["failover", "--allow-data-loss"], &["reinit", "db-2"], &["recover", "db-1"]] {
        let refused = fixture.run(arguments);
        assert_eq!(refused.status.code(), Some(2), "{arguments:?}");
        assert!(stderr_of(&refused).contains("--yes"), "{}", stderr_of(&refused));
    }
    assert!(fixture.fake.with_state(|state| state.actions.is_empty()));
    assert!(fixture.run(&["failover", "--to", "db-3", "--allow-data-loss", "--yes"]).status.success());
    assert!(fixture.run(&["reinit", "db-2", "--force", "--yes"]).status.success());
    assert!(fixture.run(&["recover", "db-1", "--yes"]).status.success());
    let expected = [
        Action::Failover { to: Some(MemberId(3)), allow_data_loss: true, take_over: false, dry_run: false },
        Action::Reinit { member: MemberId(2), force: true },
        Action::Recover { member: MemberId(1), lost: [MemberId(2), MemberId(3)].into(), dry_run: false },
    ];
    assert_eq!(fixture.fake.with_state(|state| state.actions.clone()), expected);
}

#[test]
fn failover_warns_that_force_does_not_allow_data_loss() {
    let output = Fixture::new().run(&["failover", "--force", "--dry-run"]);
    assert!(stderr_of(&output).contains("--force does not affect a failover"), "{}", stderr_of(&output));
}

#[test]
fn refusals_have_their_own_exit_codes() {
    let fixture = Fixture::new();
    let address = fixture.address.to_string();
    let no_token = run(fixture.directory.path(), &["-a", &address, "pause"]);
    assert_eq!(no_token.status.code(), Some(4));
    assert!(stderr_of(&no_token).contains("--token-file"), "{}", stderr_of(&no_token));
    for (error, code) in [
        (ActError::Conflict("a switchover is under way".to_owned()), 1),
        (ActError::Invalid("db-2 has the tag nofailover".to_owned()), 1),
        (ActError::Unavailable("there is no leader".to_owned()), 3),
        (ActError::Unknown("the leader did not answer".to_owned()), 5),
    ] {
        fixture.fake.with_state(|state| state.error = Some(error.clone()));
        let refused = fixture.run(&["switchover", "--yes"]);
        assert_eq!(refused.status.code(), Some(code), "{}", stderr_of(&refused));
        assert!(stderr_of(&refused).contains(&error.to_string()), "{}", stderr_of(&refused));
    }
    let unknown = fixture.run(&["switchover", "--to", "db-9", "--yes"]);
    assert!(stderr_of(&unknown).contains("the members are db-1, db-2, db-3"), "{}", stderr_of(&unknown));
}

#[test]
fn blocked_failover_does_not_say_that_writes_continue_during_an_outage() {
    let fixture = Fixture::new();
    fixture.fake.with_state(|state| {
        (state.cluster.phase, state.error) = (None, Some(ActError::NotReady("db-2: replay is blocked".to_owned())));
    });
    let stderr = stderr_of(&fixture.run(&["failover", "--yes", "--wait", "1s"]));
    assert!(stderr.contains("the failover is not possible yet: db-2") && !stderr.contains("writes continue"), "{stderr}");
}

#[test]
fn blocked_switchover_and_its_dry_run_report_progress_and_the_blocker() {
    let fixture = Fixture::new();
    fixture.fake.with_state(|state| state.error = Some(ActError::NotReady("db-2: replay is blocked".to_owned())));
    for mode in ["--yes", "--dry-run"] {
        let refused = fixture.run(&["switchover", mode, "--wait", "2s"]);
        let stderr = stderr_of(&refused);
        assert_eq!(refused.status.code(), Some(1), "{stderr}");
        assert!(stderr.contains("writes continue: db-2") && stderr.contains("blocked. Nothing was changed"), "{stderr}");
    }
}

#[test]
fn timed_out_change_request_reports_outcome_unknown_and_exits_with_5() {
    let fixture = Fixture::new();
    let hung = std::net::TcpListener::bind("127.0.0.1:0").expect("listen");
    let (address, token) = (hung.local_addr().expect("bound").to_string(), fixture.token_file());
    let arguments = ["-a", &address, "--token-file", &token, "--timeout", "300ms", "pause"];
    let unknown = run(fixture.directory.path(), &arguments);
    assert_eq!(unknown.status.code(), Some(5), "{}", stderr_of(&unknown));
    assert!(stderr_of(&unknown).contains("outcome unknown"), "{}", stderr_of(&unknown));
}

#[test]
fn settings_are_shown_checked_and_set() {
    let fixture = Fixture::new();
    assert!(stdout_of(&fixture.run(&["config", "show"])).contains("failover.max_lag = 1048576\n"));
    let dry = fixture.run(&["config", "set", "durability=strict", "failover.max_lag=7", "--dry-run"]);
    assert!(dry.status.success(), "{}", stderr_of(&dry));
    assert!(stdout_of(&dry).contains("durability: sync -> strict\nfailover.max_lag: 1048576 -> 7"), "{}", stdout_of(&dry));
    assert!(fixture.fake.with_state(|state| state.actions.is_empty()));
    assert!(fixture.run(&["config", "set", "required_acks=2"]).status.success());
    assert_eq!(fixture.fake.with_state(|state| state.settings.required_acks), 2);
    let refused = fixture.run(&["config", "set", "stop_budget_ms=2900"]);
    assert_eq!(refused.status.code(), Some(1));
    assert!(stderr_of(&refused).contains("raise lease_ms"), "{}", stderr_of(&refused));
}

#[test]
fn watch_in_a_pipe_prints_one_line_per_change() {
    let fixture = Fixture::new();
    let address = fixture.address.to_string();
    let mut command = command(fixture.directory.path(), &["-a", &address, "watch", "--interval", "50ms"]);
    let mut child = command.stdout(Stdio::piped()).spawn().expect("regentctl runs");
    let mut lines = BufReader::new(child.stdout.take().expect("piped")).lines();
    let mut next = || lines.next().expect("a line").expect("text");
    assert!(next().contains("epoch=7 primary=db-1 phase=serving"));
    std::thread::sleep(std::time::Duration::from_millis(200)); // several polls without a change print nothing
    fixture.fake.promote(MemberId(2), PromotionReason::Crash);
    assert!(next().contains("epoch=8 primary=db-2 phase=serving"));
    fixture.fake.with_state(|state| state.cluster.paused = true);
    assert!(next().contains("paused=true"));
    child.kill().expect("kill regentctl");
    child.wait().expect("wait for regentctl");
}

#[test]
fn tls_allows_changes_only_with_a_trusted_client_certificate() {
    let (trusted, foreign) = (Authority::new(), Authority::new());
    let fixture = Fixture::with_tls(Some(ApiCerts::new(trusted.server_config(&trusted.issue("db-1.shop", 2100)), None)));
    let write = |name: &str, text: &str| {
        let path = fixture.directory.path().join(name);
        std::fs::write(&path, text).expect("written");
        path.display().to_string()
    };
    let identity = |name: &str, authority: &Authority, expiry_year| {
        let identity = authority.issue("operator", expiry_year);
        (write(&format!("{name}.pem"), &identity.certificate_pem), write(&format!("{name}.key"), &identity.key_pem))
    };
    let (ca, other_ca) = (write("ca.pem", &trusted.pem), write("other.pem", &foreign.pem));
    let address = format!("https://{}", fixture.address);
    let home = fixture.directory.path();
    let run_tls =
        |ca: &str, rest: &[&str]| run(home, &[&["-a", &address, "--cacert", ca, "--server-name", "db-1.shop"], rest].concat());
    let listed = run_tls(&ca, &["list"]);
    assert!(listed.status.success(), "{}", stderr_of(&listed));
    let wrong_name = run(home, &["-a", &address, "--cacert", &ca, "list"]);
    assert_eq!(wrong_name.status.code(), Some(3), "the certificate is for another name");
    let untrusted = run_tls(&other_ca, &["list"]);
    assert_eq!(untrusted.status.code(), Some(3), "{}", stderr_of(&untrusted));
    let without_ca = run(home, &["-a", &address, "list"]);
    assert_eq!(without_ca.status.code(), Some(2), "no CA");
    assert!(stderr_of(&without_ca).contains("--cacert"), "{}", stderr_of(&without_ca));

    assert_eq!(run_tls(&ca, &["pause"]).status.code(), Some(4), "no certificate");
    for (name, authority, expiry_year) in [("stranger", &foreign, 2100), ("expired", &trusted, 2021)] {
        let (cert, key) = identity(name, authority, expiry_year);
        let refused = run_tls(&ca, &["--cert", &cert, "--key", &key, "pause"]);
        assert!(!refused.status.success(), "{name}");
        assert!(stderr_of(&refused).contains("certificate"), "{name}: {}", stderr_of(&refused));
        assert!(!fixture.fake.with_state(|state| state.cluster.paused), "{name}");
    }
    let (cert, key) = identity("operator", &trusted, 2100);
    let paused = run_tls(&ca, &["--cert", &cert, "--key", &key, "pause"]);
    assert!(paused.status.success(), "{}", stderr_of(&paused));
    assert!(fixture.fake.with_state(|state| state.cluster.paused));
}

#[test]
fn in_a_pod_token_is_sent_only_after_verifying_the_member_certificate() {
    let (trusted, foreign) = (Authority::new(), Authority::new());
    let fixture = Fixture::with_tls(Some(ApiCerts::new(trusted.server_config(&trusted.issue("regent-m2", 2100)), None)));
    let (address, token, home) = (fixture.address.to_string(), fixture.token_file(), fixture.directory.path());
    fixture.fake.with_state(|state| state.cluster.members.iter_mut().for_each(|member| member.api_address.clone_from(&address)));
    let back_up = |authority: &Authority| {
        std::fs::write(home.join("ca.crt"), &authority.pem).expect("written");
        let mut backup = command(home, &["--address", &address, "--token-file", &token, "backup", "now"]);
        backup.env("REGENT_SECRET_DIR", home).output().expect("regentctl runs")
    };
    let refused = back_up(&foreign);
    assert!(!refused.status.success() && stderr_of(&refused).contains("TLS"), "{}", stderr_of(&refused));
    assert!(fixture.fake.with_state(|state| state.actions.is_empty()));
    let output = back_up(&trusted);
    assert!(output.status.success(), "{}", stderr_of(&output));
    assert_eq!(fixture.fake.with_state(|state| state.actions.clone()), [Action::Backup]);
}

#[test]
fn completion_and_help_need_no_cluster() {
    let home = tempfile::tempdir().expect("directory");
    for shell in ["bash", "zsh", "fish"] {
        let script = run(home.path(), &["completion", shell]);
        assert!(script.status.success() && stdout_of(&script).contains("switchover"), "{shell}");
    }
    let help = stdout_of(&run(home.path(), &["--help"]));
    assert!(help.contains("Exit codes:") && help.contains("outcome unknown"), "{help}");
    let invalid = run(home.path(), &["-a", "db-1", "list"]);
    assert_eq!(invalid.status.code(), Some(2));
    assert!(stderr_of(&invalid).contains("host:port"), "{}", stderr_of(&invalid));
}

#[test]
fn verify_lists_differences_and_matching_replicas() {
    let fixture = Fixture::new();
    let difference = Difference { table: "shop.orders".to_owned(), at_ms: 1, then: "it is copied anew".to_owned(), wrong: true };
    let matching = VerifyView { proven_at_ms: Some(1_700_000_000_000), ..VerifyView::default() };
    fixture.fake.for_member(2).with_own_view(|me| me.verify = Some(Box::new(matching.clone())));
    let differs = VerifyView { differences: vec![difference], progress: Some(0.4), ..matching };
    fixture.fake.for_member(3).with_own_view(|me| me.verify = Some(Box::new(differs)));
    let output = fixture.run(&["verify"]);
    let text = stdout_of(&output);
    println!("{text}");
    assert!(output.status.success() && !text.contains("db-1"), "the primary is not listed as a compared replica: {text}");
    assert!(text.contains("2023-11-14T22:13:20Z") && text.contains("DIFFERS: shop.orders: it is copied anew"), "{text}");
    assert!(stdout_of(&fixture.run(&["verify", "db-2", "-o", "json"])).contains("\"proven_at_ms\": 1700000000000"));
    assert!(fixture.run(&["verify", "--now", "db-3"]).status.success());
    assert_eq!(fixture.fake.with_state(|state| state.actions.clone()), [Action::Verify { member: Some(MemberId(3)) }]);
}

#[test]
fn new_password_is_saved_before_it_is_sent_and_the_old_one_expires() {
    let (fixture, (_socket, dead)) = (Fixture::new(), closed_port());
    let file = fixture.directory.path().join("app-password");
    let arguments = ["passwords", "change", "app", "--file", file.to_str().expect("a path"), "--yes"];
    fixture.fake.with_state(|state| state.cluster.members[0].api_address = dead);
    assert_eq!(fixture.run(&arguments).status.code(), Some(3), "the primary does not answer");
    let written = std::fs::read_to_string(&file).expect("read the saved password");
    let address = fixture.address.to_string();
    fixture.fake.with_state(|state| state.cluster.members[0].api_address = address);
    let stdout = stdout_of(&fixture.run(&arguments));
    assert!(stdout.contains("Log in as app") && stdout.contains("valid until 2027-01-16T08:00:00Z"), "{stdout}");
    assert_eq!(std::fs::read_to_string(&file).expect("reread the password file"), written);
    let actions = fixture.fake.with_state(|state| state.actions.clone());
    let Some(regent_api::Action::Renew(change)) = actions.last() else { panic!("{actions:?}") };
    assert_eq!((change.password.reveal(), change.keep_s), (written.trim_end(), 86_400));
    assert!(!format!("{actions:?}").contains(written.trim_end()), "debug output must not contain the password");
}

#[test]
fn list_needs_a_valid_token_only_for_error_details() {
    let fixture = Fixture::new();
    fixture.fake.for_member(3).with_own_view(|me| me.why_not = "secret [DiskFull]".to_owned());
    let (address, file) = (fixture.address.to_string(), fixture.directory.path().join("tokens"));
    for (tokens, has_details) in [("", false), ("wrong", false), ("newer\n0123456789abcdef0123", true)] {
        std::fs::write(&file, tokens).unwrap();
        let listed = run(fixture.directory.path(), &["-a", &address, "--token-file", file.to_str().unwrap(), "list"]);
        assert!(listed.status.success() && stdout_of(&listed).contains("[DiskFull]"), "{listed:?}");
        assert_eq!(
            (stdout_of(&listed).contains("secret"), stderr_of(&listed).contains("--token-file")),
            (has_details, !has_details)
        );
    }
}

#[test]
fn control_characters_in_replies_are_never_printed() {
    const TEXT: &str = "marker\u{1b}[2J\u{9b}2J\u{7f}\r\nforged";
    let fixture = Fixture::new();
    fixture.fake.with_state(|state| state.error = Some(ActError::Conflict(TEXT.replace('\n', ""))));
    fixture.fake.for_member(3).with_own_view(|me| {
        me.warnings = vec![TEXT.to_owned()];
        me.verify = Some(Box::new(VerifyView { table: Some(TEXT.to_owned()), ..VerifyView::default() }));
    });
    for command in ["list", "verify", "pause"] {
        for format in ["table", "json"] {
            let output = fixture.run(&[command, "-o", format]);
            let text = stdout_of(&output) + &stderr_of(&output);
            let is_clean = |line: &str| !line.contains(char::is_control) && line.contains("marker") == line.contains("forged");
            assert!(text.contains("marker") && text.split('\n').all(is_clean), "{command} {format}: {text:?}");
        }
    }
    let view: ClusterView = serde_json::from_slice(&fixture.run(&["list", "-o", "json"]).stdout).unwrap();
    assert_eq!(view.members[2].warnings, [TEXT]);
}

#[test]
fn password_rotation_during_a_raft_election_waits_for_member_reports() {
    let fixture = Fixture::new();
    fixture.fake.with_state(|state| {
        let mut during_election = state.cluster.clone();
        during_election.members[1].age_ms = None;
        state.next_status = Some(during_election);
        state.cluster.members[1].warnings.push(Reason::PasswordRotationPending.tag("db-2 lacks the new passwords"));
    });
    let rotated = fixture.run(&["passwords", "rotate", "--file", &fixture.token_file(), "--dry-run"]);
    assert!(stderr_of(&rotated).contains("the last rotation has not finished"), "{rotated:?}");
}

#[test]
fn confirming_a_restore_fails_if_the_member_with_the_old_data_is_unreachable() {
    let (fixture, (_socket, closed)) = (Fixture::new(), closed_port());
    fixture.fake.with_state(|state| {
        state.cluster.kept_by = Some(MemberId(2));
        state.cluster.members.iter_mut().for_each(|member| member.api_address.clone_from(&closed));
    });
    let confirmed = fixture.run(&["restore", "--done", "--yes"]);
    assert!(!confirmed.status.success() && stderr_of(&confirmed).contains("db-2 keeps any pre-restore data"), "{confirmed:?}");
}
