//! Jobs on the data directory, and real servers in a chroot.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Instant;

use regent_supervisor::protocol::{Event, FileContent, Job, Rpc, RpcReply, Start, StopMode, Tool};

use crate::support;
use crate::support::{Agent, KILL_BUDGET_MS, LEASE_DURATION, TestEnv, each_namespace_mode, wait_for};

const IDLE_SERVER: &str = "while :; do sleep 3000.$1; done\n";

/// Installs a fake tool beside the server binary.
fn fake_tool(env: &TestEnv, name: &str, script: &str) {
    let path = env.dir.path().join(name);
    fs::write(&path, format!("#!/bin/sh\n{script}")).unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
}

fn tool_job(tool: Tool, args: &[&str]) -> Job {
    Job::Tool {
        tool,
        args: args.iter().map(ToString::to_string).collect(),
        env: vec![],
        secrets: vec![],
        stdout: None,
        stdin: None,
        timeout_ms: 120_000,
    }
}

#[test]
fn tool_gets_its_secrets_reports_progress_and_leaves_no_secret_behind() {
    each_namespace_mode(|namespace| {
        let env = TestEnv::new(namespace, IDLE_SERVER);
        let secret = env.dir.path().join("run/pgpass");
        let copy = env.dir.path().join("run/copy");
        fake_tool(
            &env,
            "pg_basebackup",
            "stat -c %a \"$PGPASSFILE\" >&2\nprintf '10%%\\r20%%\\n' >&2\ncat \"$PGPASSFILE\"\nexit 3\n",
        );
        let mut agent = env.agent();
        let mut job = tool_job(Tool::PgBasebackup, &[]);
        if let Job::Tool { env: vars, secrets, stdout, .. } = &mut job {
            *vars = vec![("PGPASSFILE".into(), secret.to_str().unwrap().into())];
            *secrets = vec![FileContent { path: secret.clone(), text: "hush".into() }];
            *stdout = Some(copy.clone());
        }
        let reply = agent.call(Rpc::Run(job));
        assert!(matches!(&reply, Ok(RpcReply::JobDone { code: 3, tail }) if tail.contains("600")), "{reply:?}");
        assert!(agent.events.contains(&Event::Progress { line: "20%".into() }), "{:?}", agent.events);
        assert_eq!(fs::read_to_string(copy).unwrap(), "hush");
        assert!(!secret.exists());
        assert!(!env.dir.path().join("run/supervisor.sock.secrets").exists());
    });
}

/// `regent launch`, which executes the tool, may run as root. If it had the job's environment, the agent could run code as root
/// by setting `LD_PRELOAD`.
#[test]
fn job_environment_reaches_the_tool_but_not_the_launchers_dynamic_loader() {
    let env = TestEnv::new("auto", IDLE_SERVER);
    fake_tool(&env, "initdb", "");
    let mut job = tool_job(Tool::Initdb, &[]);
    if let Job::Tool { env: vars, .. } = &mut job {
        *vars = vec![("LD_SHOW_AUXV".into(), "1".into())];
    }
    let Ok(RpcReply::JobDone { tail, .. }) = env.agent().call(Rpc::Run(job)) else { panic!("the tool did not run") };
    let loaded: Vec<&str> = tail.lines().filter(|line| line.starts_with("AT_EXECFN")).collect();
    assert!(matches!(loaded[..], [tool] if tool.ends_with("initdb")), "{loaded:?}");
}

#[test]
fn restarted_supervisor_removes_the_secrets_of_an_interrupted_job() {
    let mut env = TestEnv::new("auto", IDLE_SERVER);
    let secret = env.dir.path().join("run/secret.cnf");
    fake_tool(&env, "initdb", "sleep 3007.$1\n");
    let mut agent = env.agent();
    let mut job = tool_job(Tool::Initdb, &[&env.marker]);
    if let Job::Tool { secrets, .. } = &mut job {
        *secrets = vec![FileContent { path: secret.clone(), text: "hush".into() }];
    }
    agent.send(Rpc::Run(job));
    env.wait_until_alive(1);
    assert!(secret.exists());
    env.kill_supervisor();
    env.restart_supervisor();
    let _agent = env.agent();
    assert!(!secret.exists());
    assert_eq!(env.live_processes(), Vec::<String>::new());
}

#[test]
fn timeout_cancel_and_kill_each_end_all_processes_of_a_job() {
    each_namespace_mode(|namespace| {
        let env = TestEnv::new(namespace, IDLE_SERVER);
        fake_tool(&env, "initdb", "trap '' TERM\nsleep 3008.$1 &\n(sleep 3009.$1 &)\nsleep 3010.$1\n");
        let mut agent = env.agent();
        for cause in ["time", "cancel", "kill"] {
            let mut job = tool_job(Tool::Initdb, &[&env.marker]);
            if let (Job::Tool { timeout_ms, .. }, "time") = (&mut job, cause) {
                *timeout_ms = 10_000;
            }
            let id = agent.send(Rpc::Run(job));
            env.wait_until_alive(3);
            assert!(agent.call(Rpc::Run(Job::Inspect)).unwrap_err().contains("another job"));
            match cause {
                "cancel" => assert_eq!(agent.call(Rpc::CancelJob), Ok(RpcReply::Ok)),
                "kill" => assert_eq!(agent.call(Rpc::Kill), Ok(RpcReply::Stopped(None))),
                _ => {}
            }
            let reply = if cause == "kill" { None } else { Some(agent.wait_for_reply(id)) };
            assert!(reply.is_none_or(|reply| matches!(reply, Ok(RpcReply::JobDone { code: -1, .. }))), "{namespace} {cause}");
            assert_eq!(env.live_processes(), Vec::<String>::new(), "{namespace} {cause}");
        }
    });
}

#[test]
fn cancelling_a_job_does_not_affect_the_running_server() {
    each_namespace_mode(|namespace| {
        let env = TestEnv::new(namespace, IDLE_SERVER);
        fake_tool(&env, "mariadb-backup", "(setsid sleep 3011.$1 &)\nsleep 3012.$1\n");
        let mut agent = env.agent();
        agent.start();
        env.wait_until_alive(2);
        let id = agent.send(Rpc::Run(tool_job(Tool::MariadbBackup, &[&env.marker])));
        env.wait_until_alive(4);
        agent.call(Rpc::CancelJob).unwrap();
        assert!(matches!(agent.wait_for_reply(id), Ok(RpcReply::JobDone { code: -1, .. })));
        assert_eq!(env.live_processes().len(), 2);
        assert!(agent.call(Rpc::Run(Job::SwapIn)).unwrap_err().contains("the server is running"));
    });
}

#[test]
fn new_data_directory_is_prepared_and_swapped_in_and_the_old_one_is_removed() {
    let env = TestEnv::new("auto", IDLE_SERVER);
    let data = env.data_parent().join("data");
    fs::write(data.join("file"), "old").unwrap();
    let mut agent = env.agent();
    assert_eq!(agent.call(Rpc::Run(Job::PrepareNew)), Ok(RpcReply::Ok));
    fs::write(env.data_parent().join("data.new/file"), "new").unwrap();
    let report = agent.call(Rpc::Run(Job::Inspect));
    assert!(matches!(report, Ok(RpcReply::Inspected { empty: false, has_new: false, free_bytes: 1.., .. })), "{report:?}");
    for _again in 0..2 {
        assert_eq!(agent.call(Rpc::Run(Job::SwapIn)), Ok(RpcReply::Ok));
        assert_eq!(fs::read_to_string(data.join("file")).unwrap(), "new");
        assert_eq!(fs::read_to_string(env.data_parent().join("data.old/file")).unwrap(), "old");
    }
    assert_eq!(agent.call(Rpc::Run(Job::RemoveOld)), Ok(RpcReply::Ok));
    assert!(!env.data_parent().join("data.old").exists());
}

#[test]
fn paths_outside_the_run_directory_are_refused() {
    let env = TestEnv::new("auto", IDLE_SERVER);
    let mut agent = env.agent();
    let outside = env.dir.path().join("run/../elsewhere");
    let mut job = tool_job(Tool::Initdb, &[]);
    if let Job::Tool { secrets, .. } = &mut job {
        *secrets = vec![FileContent { path: outside.clone(), text: "x".into() }];
    }
    assert!(agent.call(Rpc::Run(job)).unwrap_err().contains("not in the run directory"));
    assert!(!outside.exists());
}

/// The cached root file system of an engine. `None` if it was never built, or the test does not run as root.
fn cached_rootfs(engine: &str) -> Option<PathBuf> {
    let cache = std::env::var_os("REGENT_CACHE").map(PathBuf::from);
    let cache = cache.or_else(|| Some(PathBuf::from(std::env::var_os("HOME")?).join(".cache/regent")))?.join("rootfs");
    let found = fs::read_dir(cache).ok()?.filter_map(Result::ok).map(|entry| entry.path()).find(|path| {
        path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(&format!("{engine}-")))
            && path.join(".complete").exists()
    });
    let found = found.filter(|_| rustix::process::geteuid().is_root());
    // Only developer machines may skip: CI builds the root file systems first and runs as root.
    assert!(
        found.is_some() || std::env::var_os("CI").is_none(),
        "no root file system of {engine}: run chaos/rootfs/build.sh {engine} as root"
    );
    found
}

struct RealServer {
    dir: tempfile::TempDir,
    supervisor: std::process::Child,
}

impl RealServer {
    fn new(root: &Path, command: &[&str]) -> Self {
        let dir = tempfile::Builder::new().prefix("supervisor-real-").tempdir().unwrap();
        // The server's user must be able to traverse this directory.
        fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o755)).unwrap();
        let mut supervisor = support::command(dir.path(), "auto");
        supervisor.arg("--root").arg(root).args(["--user", "regent-db", "--"]).args(command);
        let log = fs::File::create(dir.path().join("log")).unwrap();
        let supervisor = supervisor.stdout(Stdio::null()).stderr(log).spawn().unwrap();
        Self { dir, supervisor }
    }

    fn agent(&self) -> Agent {
        Agent::connect(&self.dir.path().join("run/supervisor.sock"))
    }

    fn path(&self, name: &str) -> String {
        self.dir.path().join(name).to_str().unwrap().to_owned()
    }

    fn log(&self) -> String {
        fs::read_to_string(self.dir.path().join("log")).unwrap()
    }

    /// Counts the host's processes whose working directory is the data directory.
    fn process_count(&self) -> usize {
        use std::os::unix::fs::MetadataExt;
        let Ok(data) = fs::metadata(self.dir.path().join("home/data")) else { return 0 };
        let processes = fs::read_dir("/proc").unwrap().filter_map(Result::ok);
        processes
            .filter(|entry| {
                fs::metadata(entry.path().join("cwd")).is_ok_and(|cwd| (cwd.dev(), cwd.ino()) == (data.dev(), data.ino()))
            })
            .count()
    }
}

impl Drop for RealServer {
    fn drop(&mut self) {
        let _ = self.supervisor.kill();
        let _ = self.supervisor.wait();
        wait_for("the server to exit", || self.process_count() == 0);
    }
}

#[test]
fn real_mysqld_starts_in_its_chroot_and_is_killed_at_lease_expiry() {
    let Some(root) = cached_rootfs("mysql") else { return regent_testkit::skip("no root file system of mysql") };
    let server = RealServer::new(&root, &["/usr/sbin/mysqld", "--no-defaults"]);
    let mut agent = server.agent();
    let datadir = format!("--datadir={}", server.path("home/data"));
    let reply = agent.call(Rpc::Run(tool_job(Tool::Mysqld, &["--no-defaults", "--initialize-insecure", &datadir])));
    assert!(matches!(reply, Ok(RpcReply::JobDone { code: 0, .. })), "{reply:?}");
    let socket = server.path("run/mysql.sock");
    let args = vec![datadir, "--skip-networking".into(), "--mysqlx=OFF".into(), format!("--socket={socket}")];
    let start = Start { args, ..Start::default() };
    agent.call(Rpc::Start(start)).unwrap();
    wait_for("mysqld", || server.log().contains("ready for connections"));
    assert!(Path::new(&socket).exists(), "the run directory is the same inside and outside");
    assert_eq!(server.process_count(), 1);
    let deadline = Instant::now() + LEASE_DURATION;
    agent.arm(1, LEASE_DURATION, KILL_BUDGET_MS).unwrap();
    let exited = agent.wait_for_exit();
    assert!(exited.by_switch && exited.signal == Some(9) && exited.epoch == Some(1), "{exited:?}");
    assert_eq!(server.process_count(), 0);
    let left = deadline.checked_duration_since(Instant::now()).expect("the server exits before the deadline");
    eprintln!("mysqld gone {left:?} before the deadline; {:?}", agent.hello.refused);
    let mounts = fs::read_to_string("/proc/mounts").unwrap();
    assert!(!mounts.contains(root.to_str().unwrap()), "the mounts are private");
}

#[test]
fn real_postgres_starts_in_its_chroot_and_stops_in_fast_mode() {
    let Some(root) = cached_rootfs("postgres") else { return regent_testkit::skip("no root file system of postgres") };
    let server = RealServer::new(&root, &["/usr/lib/postgresql/17/bin/postgres"]);
    let mut agent = server.agent();
    let data = server.path("home/data");
    let reply = agent.call(Rpc::Run(tool_job(Tool::Initdb, &["-D", &data, "-A", "trust", "--no-sync"])));
    assert!(matches!(reply, Ok(RpcReply::JobDone { code: 0, .. })), "{reply:?}");
    let run = server.path("run");
    let args = ["-D", &data, "-c", "listen_addresses=", "-c", &format!("unix_socket_directories={run}")].map(str::to_owned);
    let start = Start { args: args.to_vec(), ..Start::default() };
    agent.call(Rpc::Start(start.clone())).unwrap();
    wait_for("postgres", || server.log().contains("ready to accept connections"));
    assert!(server.process_count() > 3);
    let stopped = agent.call(Rpc::Stop { how: StopMode::Fast, kill_after_ms: 10_000 });
    assert!(matches!(&stopped, Ok(RpcReply::Stopped(Some(exited))) if exited.code == Some(0)), "{stopped:?}");
    assert_eq!(server.process_count(), 0);
    let reply = agent.call(Rpc::Run(tool_job(Tool::PgControldata, &[&data])));
    assert!(matches!(&reply, Ok(RpcReply::JobDone { code: 0, tail }) if tail.contains("shut down")), "{reply:?}");
    agent.call(Rpc::Start(start)).unwrap();
    wait_for("postgres again", || server.log().matches("ready to accept connections").count() == 2);
    let started = Instant::now();
    agent.call(Rpc::Kill).unwrap();
    eprintln!("postgres killed and verified gone in {:?}", started.elapsed());
    assert_eq!(server.process_count(), 0);
}

#[test]
fn supervisor_works_without_privileges() {
    if !rustix::process::geteuid().is_root() {
        return regent_testkit::skip("this test needs root");
    }
    let dir = tempfile::Builder::new().prefix("supervisor-user-").tempdir().unwrap();
    let binary = dir.path().join("regent-supervisor");
    // Copy in a child process. A binary written by this process is busy (ETXTBSY) while another test's fork holds its descriptor.
    let copied = Command::new("cp").arg(env!("CARGO_BIN_EXE_regent-supervisor")).arg(&binary).status().unwrap();
    assert!(copied.success());
    for path in ["home/data", "run"] {
        fs::create_dir_all(dir.path().join(path)).unwrap();
    }
    let chown = Command::new("chown").args(["-R", "65534:65534"]).arg(dir.path()).status().unwrap();
    assert!(chown.success());
    let mut command = Command::new("setpriv");
    command.args(["--reuid=65534", "--regid=65534", "--clear-groups"]).arg(&binary);
    command.args(support::command(dir.path(), "auto").get_args()).args(["--", "/bin/sh", "-c", "(setsid sleep 30 &) ; sleep 31"]);
    let mut supervisor = command.stderr(fs::File::create(dir.path().join("log")).unwrap()).spawn().unwrap();
    let mut agent = Agent::connect(&dir.path().join("run/supervisor.sock"));
    agent.start();
    assert!(matches!(agent.call(Rpc::Kill), Ok(RpcReply::Stopped(Some(_)))));
    agent.call(Rpc::Exit).unwrap();
    assert!(supervisor.wait().unwrap().success());
    eprintln!("refused to an unprivileged supervisor: {:?}", agent.hello.refused);
}

#[test]
fn plain_and_compressed_init_scripts_run_in_name_order_until_one_fails() {
    each_namespace_mode(|namespace| {
        let env = TestEnv::new(namespace, IDLE_SERVER);
        let dir = env.dir.path().join("scripts");
        fs::create_dir(&dir).unwrap();
        let received = env.dir.path().join("seen");
        // Like psql, read the file after `-f`, or else standard input.
        let open_input = "while [ $# -gt 1 ] && [ \"$1\" != -f ]; do shift; done; [ \"$1\" != -f ] || exec <\"$2\"";
        let client = format!("{open_input}; printf '%s' \"$PGPASSWORD$MYSQL_HOST\" >> {0}; cat >> {0}\n", received.display());
        fake_tool(&env, "psql", &client);
        for (name, text) in [
            ("10.sql", "one\n"),
            ("20.sql", "two\n"),
            ("30.sh", "#!/bin/sh\nprintf 'three\\n' | psql\n"),
            ("40.sh", "docker_process_sql <<<four\n"),
            ("50-bad.sh", "false\n"),
            ("60.sql", "six\n"),
            ("README", "none"),
        ] {
            fs::write(dir.join(name), text).unwrap();
        }
        fs::set_permissions(dir.join("30.sh"), fs::Permissions::from_mode(0o755)).unwrap();
        assert!(Command::new("gzip").arg(dir.join("20.sql")).status().unwrap().success());
        let mut agent = env.agent();
        let find = |dir: &Path| Rpc::Run(Job::FindScripts { folder: Some(dir.to_owned()) });
        assert!(matches!(agent.call(find(&dir)), Ok(RpcReply::Found { scripts: 6, .. })));
        assert!(matches!(agent.call(find(&dir.join("nowhere"))), Ok(RpcReply::Found { scripts: 0, .. })));
        let reply = agent.call(Rpc::Run(tool_job(Tool::InitScripts, &["postgres", dir.to_str().unwrap()])));
        assert!(matches!(&reply, Ok(RpcReply::JobDone { code: 1, tail }) if tail.contains("50-bad.sh")), "{reply:?}");
        assert_eq!(fs::read_to_string(&received).unwrap(), "SELECT 1;\none\ntwo\nthree\nfour\n");
    });
}
