//! `regentctl` as people run it, against real API servers in front of a fake agent.

#[path = "../../api/tests/support/certificates.rs"]
mod certificates;
#[path = "../../api/tests/support/fake.rs"]
mod fake;

use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::sync::Arc;

use certificates::{Authority, Port};
use fake::Fake;
use regent_api::{ActError, Action, Api, ApiOptions, Metrics};
use regent_core::MemberId;
use regent_core::state::AppointReason;
use regent_core::verify::{Difference, VerifyView};
use regent_core::view::ClusterView;
use tempfile::TempDir;
use tokio::net::TcpSocket;
use tokio::runtime::Runtime;

/// A cluster of one API server, and what `regentctl` needs to reach it.
struct Bench {
    fake: Fake,
    address: SocketAddr,
    directory: TempDir,
    _api: Api,
    _runtime: Runtime,
}

impl Bench {
    fn new() -> Self {
        Self::with_tls(None)
    }

    fn with_tls(tls: Option<Arc<dyn regent_api::Certificates>>) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("runtime");
        let directory = tempfile::tempdir().expect("directory");
        let token = directory.path().join("token");
        std::fs::write(&token, "0123456789abcdef0123\n").expect("written");
        let fake = Fake::new();
        let registry = Metrics::registry("shop", "db-1").expect("labels");
        let metrics = Arc::new(Metrics::register(&registry).expect("figures"));
        let options = ApiOptions { tls, token_file: Some(token), ..ApiOptions::new("127.0.0.1:0".parse().expect("address")) };
        let api = {
            let _inside = runtime.enter();
            Api::start(options, Arc::new(fake.clone()), metrics).expect("the API starts")
        };
        Self { fake, address: api.address(), directory, _api: api, _runtime: runtime }
    }

    fn token(&self) -> String {
        self.directory.path().join("token").display().to_string()
    }

    /// With address and token.
    fn run(&self, arguments: &[&str]) -> Output {
        let (address, token) = (self.address.to_string(), self.token());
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

fn out(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn err(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// An address where nobody listens, for as long as the socket lives.
fn nobody() -> (TcpSocket, String) {
    let socket = TcpSocket::new_v4().expect("a socket");
    socket.bind("127.0.0.1:0".parse().expect("address")).expect("bind");
    let address = socket.local_addr().expect("bound").to_string();
    (socket, address)
}

#[test]
fn list_shows_the_members_without_colours_in_a_pipe() {
    let bench = Bench::new();
    bench.fake.other(3).with_me(|me| me.why_not = "disk is full".to_owned());
    let listed = bench.run(&["list"]);
    assert!(listed.status.success(), "{}", err(&listed));
    let text = out(&listed);
    println!("{text}");
    assert!(text.contains("shop  postgres  epoch 7, serving  sync, 1 of 2 acknowledge  raft leader db-3"), "{text}");
    let row = |name: &str| text.lines().find(|line| line.trim_start().starts_with(name)).expect("a row").to_owned();
    assert!(row("db-1").contains("primary") && row("db-1").contains("2.5 s"), "{text}");
    assert!(row("db-2").contains("1000 B, 40.0 ms") && row("db-2").contains("yes"), "{text}");
    assert!(row("db-3").contains("disk is full"), "{text}");
    assert!(!text.contains('\u{1b}'), "no escape sequences in a pipe");
    assert_eq!(err(&listed), "", "silent when all is well");
}

#[test]
fn json_is_the_view_of_the_cluster() {
    let bench = Bench::new();
    let view: ClusterView = serde_json::from_str(&out(&bench.run(&["list", "-o", "json"]))).expect("a view");
    assert_eq!(view, bench.fake.with(|world| world.cluster.clone()));
}

#[test]
fn a_script_learns_by_the_exit_code_whether_a_primary_serves() {
    let bench = Bench::new();
    assert!(bench.run(&["list", "--serving"]).status.success());
    bench.fake.with(|world| world.cluster.phase = None);
    let listed = bench.run(&["list", "--serving"]);
    assert_eq!(listed.status.code(), Some(1), "{}", err(&listed));
    assert!(out(&listed).contains("db-1") && err(&listed).contains("no writable primary"), "{}", err(&listed));
}

#[test]
fn the_next_address_is_asked_when_one_does_not_answer_and_verbose_says_whom() {
    let bench = Bench::new();
    let (_silent, dead) = nobody();
    let addresses = format!("{dead},{}", bench.address);
    let listed = run(bench.directory.path(), &["-a", &addresses, "-v", "list"]);
    assert!(listed.status.success(), "{}", err(&listed));
    assert!(err(&listed).contains("--address"), "{}", err(&listed));
}

#[test]
fn list_prefers_a_member_that_has_a_quorum() {
    let (cut_off, connected) = (Bench::new(), Bench::new());
    cut_off.fake.with(|world| world.cluster.leader = None);
    let listed = run(cut_off.directory.path(), &["-a", &format!("{},{}", cut_off.address, connected.address), "list"]);
    assert!(listed.status.success() && !out(&listed).contains("raft leader NONE"), "{}", out(&listed));
}

#[test]
fn on_a_terminal_it_says_once_whom_it_asks() {
    let bench = Bench::new();
    let on_terminal = |rest: &str| {
        let line = format!("{} --address {} {rest}", env!("CARGO_BIN_EXE_regentctl"), bench.address);
        let mut terminal = Command::new("script");
        terminal.args(["--quiet", "--return", "--command", &line, "/dev/null"]).env("HOME", bench.directory.path());
        out(&terminal.stdin(Stdio::null()).output().expect("script, of util-linux"))
    };
    let told = format!("regentctl: {}, address from --address", bench.address);
    let listed = on_terminal("list");
    assert!(listed.contains("db-1") && listed.matches(&told).count() == 1, "{listed}");
    assert!(!on_terminal("list --output json").contains("regentctl:"), "JSON stays JSON");
    assert_eq!(on_terminal("pause").matches(&told).count(), 1, "a failure does not repeat it");
}

#[test]
fn without_an_answer_it_says_whom_it_asked_and_where_that_came_from() {
    let home = tempfile::tempdir().expect("directory");
    let (_silent, dead) = nobody();
    let failed = run(home.path(), &["-a", &dead, "list"]);
    assert_eq!(failed.status.code(), Some(3));
    assert!(err(&failed).contains(&dead) && err(&failed).contains("address from --address"), "{}", err(&failed));
    let file = home.path().join(".config/regent/ctl.yaml");
    std::fs::create_dir_all(file.parent().expect("a parent")).expect("made");
    std::fs::write(&file, format!("addresses: ['{dead}']\n")).expect("written");
    let failed = run(home.path(), &["list"]);
    assert_eq!(failed.status.code(), Some(3));
    assert!(err(&failed).contains(&file.display().to_string()), "{}", err(&failed));
    std::fs::write(&file, "adresses: []\n").expect("written");
    let wrong = run(home.path(), &["list"]);
    assert_eq!(wrong.status.code(), Some(2));
    assert!(err(&wrong).contains("adresses"), "{}", err(&wrong));
}

#[test]
fn in_a_pod_the_environment_names_the_token() {
    let bench = Bench::new();
    let address = bench.address.to_string();
    let paused = command(bench.directory.path(), &["-a", &address, "pause"]).env("REGENTCTL_TOKEN_FILE", bench.token()).output();
    let paused = paused.expect("regentctl runs");
    assert!(paused.status.success(), "{}", err(&paused));
}

#[test]
fn the_file_gives_addresses_and_the_token() {
    let bench = Bench::new();
    let file = bench.directory.path().join("ctl.yaml");
    std::fs::write(&file, format!("addresses:\n- {}\ntoken_file: {}\n", bench.address, bench.token())).expect("written");
    let paused = run(bench.directory.path(), &["--config", file.to_str().expect("a plain path"), "pause"]);
    assert!(paused.status.success(), "{}", err(&paused));
    assert!(bench.fake.with(|world| world.cluster.paused));
    assert!(bench.run(&["resume"]).status.success());
    assert!(!bench.fake.with(|world| world.cluster.paused));
}

#[test]
fn the_gap_in_the_history_includes_the_time_before_the_failover_began() {
    let bench = Bench::new();
    assert!(bench.run(&["switchover", "--to", "db-2", "--yes"]).status.success());
    bench.fake.with(|world| world.cluster.history.last_mut().unwrap().phases_ms.insert("detect".to_owned(), 41_940.0));
    let text = out(&bench.run(&["history"]));
    assert!(text.contains("42.0 s") && text.contains("detect 41.9 s"), "{text}");
}

#[test]
fn a_switchover_waits_for_its_end_and_prints_gap_and_phases() {
    let bench = Bench::new();
    let done = bench.run(&["switchover", "--to", "db-2", "--yes"]);
    assert!(done.status.success(), "{}", err(&done));
    let text = out(&done);
    println!("{text}");
    assert!(text.contains("switchover served: db-2 is primary in epoch 8"), "{text}");
    assert!(
        text.contains("gap 37.8 ms (phases: fence 12.5 ms, freeze 3.2 ms, choose 1.0 ms, promote 21.0 ms, publish 4.0 ms)"),
        "{text}"
    );
    let history = out(&bench.run(&["history"]));
    assert!(history.contains("db-2") && history.contains("switchover") && history.contains("2023-11-14T"), "{history}");
}

#[test]
fn a_rolled_back_switchover_is_no_success() {
    let bench = Bench::new();
    bench.fake.with(|world| world.roll_back = true);
    let done = bench.run(&["switchover", "--to", "db-2", "--yes"]);
    assert_eq!(done.status.code(), Some(1), "{}", out(&done));
    assert!(err(&done).contains("rolled back: db-1 is primary again; m2: did not reach the end"), "{}", err(&done));
}

#[test]
fn a_switchover_that_ends_at_another_member_is_no_success() {
    let bench = Bench::new();
    bench.fake.with(|world| world.elsewhere = Some(MemberId(3)));
    let done = bench.run(&["switchover", "--to", "db-2", "--yes"]);
    assert_eq!((done.status.code(), out(&done).as_str()), (Some(1), ""), "{}", err(&done));
    assert!(err(&done).contains("did not promote db-2: db-3 is primary in epoch 8"), "{}", err(&done));
    let json = bench.run(&["switchover", "--to", "db-1", "--yes", "--output", "json"]);
    assert!(json.status.code() == Some(1) && out(&json).contains("\"member\": 3"), "programs see who it is: {}", out(&json));
}

#[test]
fn what_a_person_should_mend_stands_below_the_list() {
    let bench = Bench::new();
    bench.fake.with(|world| world.cluster.members[1].warnings = vec!["PostgreSQL 14.2: upgrade it".to_owned()]);
    let list = out(&bench.run(&["list"]));
    assert!(list.ends_with("warning: db-2: PostgreSQL 14.2: upgrade it\n"), "{list}");
}

#[test]
fn a_switchover_that_was_given_up_says_why_and_so_does_the_history() {
    let bench = Bench::new();
    bench.fake.with(|world| world.give_up = true);
    let done = bench.run(&["switchover", "--to", "db-2", "--yes"]);
    assert_eq!(done.status.code(), Some(1), "{}", out(&done));
    assert!(err(&done).contains("aborted: m1 refused: a long transaction"), "{}", err(&done));
    let history = out(&bench.run(&["history"]));
    assert!(history.contains("given_up") && history.contains("m1 refused: a long transaction"), "{history}");
}

#[test]
fn a_dry_run_changes_nothing_and_nobody_is_asked() {
    let bench = Bench::new();
    let planned = bench.run(&["switchover", "--dry-run"]);
    assert!(planned.status.success(), "{}", err(&planned));
    assert!(out(&planned).contains("would appoint db-2"));
    let asked = Action::Switchover { to: None, force: false, take_over: false, dry_run: true };
    assert_eq!(bench.fake.with(|world| world.actions.clone()), [asked]);
    assert_eq!(bench.fake.with(|world| world.cluster.epoch.0), 7);
}

#[test]
fn only_a_take_over_asks_for_the_writes_of_a_server_outside() {
    for (lost, asked) in [
        (None, Action::Switchover { to: None, force: false, take_over: true, dry_run: false }),
        (Some("--lost"), Action::Failover { to: None, allow_data_loss: true, take_over: true, dry_run: false }),
    ] {
        let bench = Bench::new();
        bench.fake.with(|world| world.cluster.primary = Some(MemberId::OUTSIDE));
        let arguments: Vec<&str> = ["take-over", "--yes"].into_iter().chain(lost).collect();
        let done = bench.run(&arguments);
        assert!(done.status.success() && out(&done).contains("take-over served"), "{}", err(&done));
        assert_eq!(bench.fake.with(|world| world.actions.clone()), [asked]);
    }
}

#[test]
fn what_changes_the_primary_needs_a_yes() {
    let bench = Bench::new();
    for arguments in [&["switchover"][..], &["failover", "--allow-data-loss"], &["reinit", "db-2"], &["recover", "db-1"]] {
        let refused = bench.run(arguments);
        assert_eq!(refused.status.code(), Some(2), "{arguments:?}");
        assert!(err(&refused).contains("--yes"), "{}", err(&refused));
    }
    assert!(bench.fake.with(|world| world.actions.is_empty()));
    assert!(bench.run(&["failover", "--to", "db-3", "--allow-data-loss", "--yes"]).status.success());
    assert!(bench.run(&["reinit", "db-2", "--force", "--yes"]).status.success());
    assert!(bench.run(&["recover", "db-1", "--yes"]).status.success());
    let expected = [
        Action::Failover { to: Some(MemberId(3)), allow_data_loss: true, take_over: false, dry_run: false },
        Action::Reinit { member: MemberId(2), force: true },
        Action::Recover { member: MemberId(1), lost: [MemberId(2), MemberId(3)].into(), dry_run: false },
    ];
    assert_eq!(bench.fake.with(|world| world.actions.clone()), expected);
}

#[test]
fn refusals_have_their_own_exit_codes() {
    let bench = Bench::new();
    let address = bench.address.to_string();
    let no_token = run(bench.directory.path(), &["-a", &address, "pause"]);
    assert_eq!(no_token.status.code(), Some(4));
    assert!(err(&no_token).contains("--token-file"), "{}", err(&no_token));
    for (error, code) in [
        (ActError::Conflict("a switchover is under way".to_owned()), 1),
        (ActError::Invalid("db-2 has the tag nofailover".to_owned()), 1),
        (ActError::Unavailable("there is no leader".to_owned()), 3),
        (ActError::Unknown("the leader did not answer".to_owned()), 5),
    ] {
        bench.fake.with(|world| world.refuse = Some(error.clone()));
        let refused = bench.run(&["switchover", "--yes"]);
        assert_eq!(refused.status.code(), Some(code), "{}", err(&refused));
        assert!(err(&refused).contains(&error.to_string()), "{}", err(&refused));
    }
    let unknown = bench.run(&["switchover", "--to", "db-9", "--yes"]);
    assert!(err(&unknown).contains("the members are db-1, db-2, db-3"), "{}", err(&unknown));
}

#[test]
fn a_blocked_switchover_shows_progress_and_then_names_the_blocker_as_its_dry_run_does() {
    let bench = Bench::new();
    bench.fake.with(|world| world.refuse = Some(ActError::NotReady("db-2: replay is blocked".to_owned())));
    for mode in ["--yes", "--dry-run"] {
        let refused = bench.run(&["switchover", mode, "--wait", "2s"]);
        let said = err(&refused);
        assert_eq!(refused.status.code(), Some(1), "{said}");
        assert!(said.contains("writes continue: db-2") && said.contains("blocked. Nothing was changed"), "{said}");
    }
}

#[test]
fn a_member_that_takes_the_request_and_stays_silent_leaves_the_outcome_unknown() {
    let bench = Bench::new();
    let silent = std::net::TcpListener::bind("127.0.0.1:0").expect("listen");
    let (address, token) = (silent.local_addr().expect("bound").to_string(), bench.token());
    let arguments = ["-a", &address, "--token-file", &token, "--timeout", "300ms", "pause"];
    let unknown = run(bench.directory.path(), &arguments);
    assert_eq!(unknown.status.code(), Some(5), "{}", err(&unknown));
    assert!(err(&unknown).contains("outcome unknown"), "{}", err(&unknown));
}

#[test]
fn settings_are_shown_checked_and_set() {
    let bench = Bench::new();
    assert!(out(&bench.run(&["config", "show"])).contains("failover.max_lag = 1048576\n"));
    let dry = bench.run(&["config", "set", "durability=strict", "failover.max_lag=7", "--dry-run"]);
    assert!(dry.status.success(), "{}", err(&dry));
    assert!(out(&dry).contains("durability: sync -> strict\nfailover.max_lag: 1048576 -> 7"), "{}", out(&dry));
    assert!(bench.fake.with(|world| world.actions.is_empty()));
    assert!(bench.run(&["config", "set", "required_acks=2"]).status.success());
    assert_eq!(bench.fake.with(|world| world.settings.required_acks), 2);
    let refused = bench.run(&["config", "set", "stop_budget_ms=2900"]);
    assert_eq!(refused.status.code(), Some(1));
    assert!(err(&refused).contains("raise lease_ms"), "{}", err(&refused));
}

#[test]
fn watch_in_a_pipe_prints_one_line_per_change() {
    let bench = Bench::new();
    let address = bench.address.to_string();
    let mut command = command(bench.directory.path(), &["-a", &address, "watch", "--interval", "50ms"]);
    let mut child = command.stdout(Stdio::piped()).spawn().expect("regentctl runs");
    let mut lines = BufReader::new(child.stdout.take().expect("piped")).lines();
    let mut next = || lines.next().expect("a line").expect("text");
    assert!(next().contains("epoch=7 primary=db-1 phase=serving"));
    std::thread::sleep(std::time::Duration::from_millis(200)); // several looks without a change: no line
    bench.fake.appoint(MemberId(2), AppointReason::Crash);
    assert!(next().contains("epoch=8 primary=db-2 phase=serving"));
    bench.fake.with(|world| world.cluster.paused = true);
    assert!(next().contains("paused=true"));
    child.kill().expect("ours");
    child.wait().expect("ended");
}

#[test]
fn over_tls_a_certificate_allows_changes_and_a_stranger_is_not_trusted() {
    let (ours, theirs) = (Authority::new(), Authority::new());
    let bench = Bench::with_tls(Some(Port::new(ours.server(&ours.identity("db-1.shop", 2100)), None)));
    let write = |name: &str, text: &str| {
        let path = bench.directory.path().join(name);
        std::fs::write(&path, text).expect("written");
        path.display().to_string()
    };
    let identity = |name: &str, authority: &Authority, until| {
        let identity = authority.identity("operator", until);
        (write(&format!("{name}.pem"), &identity.certificate_pem), write(&format!("{name}.key"), &identity.key_pem))
    };
    let (ca, other_ca) = (write("ca.pem", &ours.pem), write("other.pem", &theirs.pem));
    let address = format!("https://{}", bench.address);
    let home = bench.directory.path();
    let ask =
        |ca: &str, rest: &[&str]| run(home, &[&["-a", &address, "--cacert", ca, "--server-name", "db-1.shop"], rest].concat());
    let listed = ask(&ca, &["list"]);
    assert!(listed.status.success(), "{}", err(&listed));
    let wrong_name = run(home, &["-a", &address, "--cacert", &ca, "list"]);
    assert_eq!(wrong_name.status.code(), Some(3), "the certificate is for another name");
    let untrusted = ask(&other_ca, &["list"]);
    assert_eq!(untrusted.status.code(), Some(3), "{}", err(&untrusted));
    let unsaid = run(home, &["-a", &address, "list"]);
    assert_eq!(unsaid.status.code(), Some(2), "no CA");
    assert!(err(&unsaid).contains("--cacert"), "{}", err(&unsaid));

    assert_eq!(ask(&ca, &["pause"]).status.code(), Some(4), "no certificate");
    for (name, authority, until) in [("stranger", &theirs, 2100), ("expired", &ours, 2021)] {
        let (cert, key) = identity(name, authority, until);
        let refused = ask(&ca, &["--cert", &cert, "--key", &key, "pause"]);
        assert!(!refused.status.success(), "{name}");
        assert!(err(&refused).contains("certificate"), "{name}: {}", err(&refused));
        assert!(!bench.fake.with(|world| world.cluster.paused), "{name}");
    }
    let (cert, key) = identity("operator", &ours, 2100);
    let paused = ask(&ca, &["--cert", &cert, "--key", &key, "pause"]);
    assert!(paused.status.success(), "{}", err(&paused));
    assert!(bench.fake.with(|world| world.cluster.paused));
}

#[test]
fn in_a_pod_another_member_is_verified_before_it_sees_the_token() {
    let (ours, theirs) = (Authority::new(), Authority::new());
    let bench = Bench::with_tls(Some(Port::new(ours.server(&ours.identity("regent-m2", 2100)), None)));
    let (address, token, home) = (bench.address.to_string(), bench.token(), bench.directory.path());
    bench.fake.with(|world| world.cluster.members.iter_mut().for_each(|member| member.api_address.clone_from(&address)));
    let ask = |authority: &Authority| {
        std::fs::write(home.join("ca.crt"), &authority.pem).expect("written");
        let mut asked = command(home, &["--address", &address, "--token-file", &token, "backup", "now"]);
        asked.env("REGENT_SECRET_DIR", home).output().expect("regentctl runs")
    };
    let refused = ask(&theirs);
    assert!(!refused.status.success() && err(&refused).contains("TLS"), "{}", err(&refused));
    assert!(bench.fake.with(|world| world.actions.is_empty()));
    let done = ask(&ours);
    assert!(done.status.success(), "{}", err(&done));
    assert_eq!(bench.fake.with(|world| world.actions.clone()), [Action::Backup]);
}

#[test]
fn completion_and_help_need_no_cluster() {
    let home = tempfile::tempdir().expect("directory");
    for shell in ["bash", "zsh", "fish"] {
        let script = run(home.path(), &["completion", shell]);
        assert!(script.status.success() && out(&script).contains("switchover"), "{shell}");
    }
    let help = out(&run(home.path(), &["--help"]));
    assert!(help.contains("Exit codes:") && help.contains("outcome unknown"), "{help}");
    let wrong = run(home.path(), &["-a", "db-1", "list"]);
    assert_eq!(wrong.status.code(), Some(2));
    assert!(err(&wrong).contains("host:port"), "{}", err(&wrong));
}

#[test]
fn verify_names_what_differs_and_whoever_was_proven_equal() {
    let bench = Bench::new();
    let difference = Difference { table: "shop.orders".to_owned(), at_ms: 1, then: "it is copied anew".to_owned(), wrong: true };
    let proven = VerifyView { proven_at_ms: Some(1_700_000_000_000), ..VerifyView::default() };
    bench.fake.other(2).with_me(|me| me.verify = Some(Box::new(proven.clone())));
    let differs = VerifyView { differences: vec![difference], progress: Some(0.4), ..proven };
    bench.fake.other(3).with_me(|me| me.verify = Some(Box::new(differs)));
    let shown = bench.run(&["verify"]);
    let text = out(&shown);
    println!("{text}");
    assert!(shown.status.success() && !text.contains("db-1"), "the primary is compared with nobody: {text}");
    assert!(text.contains("2023-11-14T22:13:20Z") && text.contains("DIFFERS: shop.orders: it is copied anew"), "{text}");
    assert!(out(&bench.run(&["verify", "db-2", "-o", "json"])).contains("\"proven_at_ms\": 1700000000000"));
    assert!(bench.run(&["verify", "--now", "db-3"]).status.success());
    assert_eq!(bench.fake.with(|world| world.actions.clone()), [Action::Verify { member: Some(MemberId(3)) }]);
}

#[test]
fn a_new_password_is_in_its_file_before_anybody_hears_of_it_and_the_old_one_has_an_end() {
    let (bench, (_socket, silent)) = (Bench::new(), nobody());
    let file = bench.directory.path().join("app-password");
    let arguments = ["passwords", "change", "app", "--file", file.to_str().expect("a path"), "--yes"];
    bench.fake.with(|world| world.cluster.members[0].api_address = silent);
    assert_eq!(bench.run(&arguments).status.code(), Some(3), "the primary does not answer");
    let written = std::fs::read_to_string(&file).expect("it is written down");
    let address = bench.address.to_string();
    bench.fake.with(|world| world.cluster.members[0].api_address = address);
    let said = out(&bench.run(&arguments));
    assert!(said.contains("Log in as app") && said.contains("valid until 2027-01-16T08:00:00Z"), "{said}");
    assert_eq!(std::fs::read_to_string(&file).expect("as it was"), written);
    let actions = bench.fake.with(|world| world.actions.clone());
    let Some(regent_api::Action::Renew(wish)) = actions.last() else { panic!("{actions:?}") };
    assert_eq!((wish.password.reveal(), wish.keep_s), (written.trim_end(), 86_400));
    assert!(!format!("{actions:?}").contains(written.trim_end()), "no log shows it");
}

#[test]
fn details_need_a_valid_token_and_the_status_does_not() {
    let bench = Bench::new();
    bench.fake.other(3).with_me(|me| me.why_not = "secret [DiskFull]".to_owned());
    let (address, file) = (bench.address.to_string(), bench.directory.path().join("tokens"));
    for (tokens, has_details) in [("", false), ("wrong", false), ("newer\n0123456789abcdef0123", true)] {
        std::fs::write(&file, tokens).unwrap();
        let listed = run(bench.directory.path(), &["-a", &address, "--token-file", file.to_str().unwrap(), "list"]);
        assert!(listed.status.success() && out(&listed).contains("[DiskFull]"), "{listed:?}");
        assert_eq!((out(&listed).contains("secret"), err(&listed).contains("--token-file")), (has_details, !has_details));
    }
}

#[test]
fn control_characters_in_replies_reach_no_output() {
    const TEXT: &str = "marker\u{1b}[2J\u{9b}2J\u{7f}\r\nforged";
    let bench = Bench::new();
    bench.fake.with(|world| world.refuse = Some(ActError::Conflict(TEXT.replace('\n', ""))));
    bench.fake.other(3).with_me(|me| {
        me.warnings = vec![TEXT.to_owned()];
        me.verify = Some(Box::new(VerifyView { table: Some(TEXT.to_owned()), ..VerifyView::default() }));
    });
    for command in ["list", "verify", "pause"] {
        for format in ["table", "json"] {
            let done = bench.run(&[command, "-o", format]);
            let text = out(&done) + &err(&done);
            let is_clean = |line: &str| !line.contains(char::is_control) && line.contains("marker") == line.contains("forged");
            assert!(text.contains("marker") && text.split('\n').all(is_clean), "{command} {format}: {text:?}");
        }
    }
    let view: ClusterView = serde_json::from_slice(&bench.run(&["list", "-o", "json"]).stdout).unwrap();
    assert_eq!(view.members[2].warnings, [TEXT]);
}
