//! Jobs on the data directory, and real servers in a root directory of their own.

#![allow(clippy::disallowed_methods, missing_docs, clippy::unwrap_used)]

#[path = "support/world.rs"]
mod support;

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Instant;

use regent_supervisor::protocol::{Ask, Done, Event, FileContent, Job, Start, StopMode, Tool};
use support::{Agent, BUDGET_MS, DEADLINE, World, both, wait_for};

const IDLE: &str = "while :; do sleep 3000.$1; done\n";

/// A tool as it lies beside the server.
fn tool(world: &World, name: &str, script: &str) {
    let path = world.dir.path().join(name);
    fs::write(&path, format!("#!/bin/sh\n{script}")).unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
}

fn order(tool: Tool, args: &[&str]) -> Job {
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
fn a_tool_gets_its_secrets_tells_its_progress_and_leaves_no_secret_behind() {
    both(|namespace| {
        let world = World::new(namespace, IDLE);
        let secret = world.dir.path().join("run/pgpass");
        let copy = world.dir.path().join("run/copy");
        tool(
            &world,
            "pg_basebackup",
            "stat -c %a \"$PGPASSFILE\" >&2\nprintf '10%%\\r20%%\\n' >&2\ncat \"$PGPASSFILE\"\nexit 3\n",
        );
        let mut agent = world.agent();
        let mut job = order(Tool::PgBasebackup, &[]);
        if let Job::Tool { env, secrets, stdout, .. } = &mut job {
            *env = vec![("PGPASSFILE".into(), secret.to_str().unwrap().into())];
            *secrets = vec![FileContent { path: secret.clone(), text: "hush".into() }];
            *stdout = Some(copy.clone());
        }
        let done = agent.ask(Ask::Run(job));
        assert!(matches!(&done, Ok(Done::JobDone { code: 3, tail }) if tail.contains("600")), "{done:?}");
        assert!(agent.events.contains(&Event::Progress { line: "20%".into() }), "{:?}", agent.events);
        assert_eq!(fs::read_to_string(copy).unwrap(), "hush");
        assert!(!secret.exists());
        assert!(!world.dir.path().join("run/supervisor.sock.secrets").exists());
    });
}

/// The launcher may be root, and `LD_PRELOAD` would run the agent's code in it.
#[test]
fn the_agents_variables_reach_the_tool_but_not_the_launchers_loader() {
    let world = World::new("auto", IDLE);
    tool(&world, "initdb", "");
    let mut job = order(Tool::Initdb, &[]);
    if let Job::Tool { env, .. } = &mut job {
        *env = vec![("LD_SHOW_AUXV".into(), "1".into())];
    }
    let Ok(Done::JobDone { tail, .. }) = world.agent().ask(Ask::Run(job)) else { panic!("the tool did not run") };
    let loaded: Vec<&str> = tail.lines().filter(|line| line.starts_with("AT_EXECFN")).collect();
    assert!(matches!(loaded[..], [tool] if tool.ends_with("initdb")), "{loaded:?}");
}

#[test]
fn secrets_of_a_job_that_died_with_its_supervisor_are_removed_by_the_next() {
    let mut world = World::new("auto", IDLE);
    let secret = world.dir.path().join("run/secret.cnf");
    tool(&world, "initdb", "sleep 3007.$1\n");
    let mut agent = world.agent();
    let mut job = order(Tool::Initdb, &[&world.mark]);
    if let Job::Tool { secrets, .. } = &mut job {
        *secrets = vec![FileContent { path: secret.clone(), text: "hush".into() }];
    }
    agent.send(Ask::Run(job));
    world.wait_until_alive(1);
    assert!(secret.exists());
    world.kill_supervisor();
    world.restart_supervisor();
    let _agent = world.agent();
    assert!(!secret.exists());
    assert_eq!(world.alive(), Vec::<String>::new());
}

#[test]
fn a_job_ends_by_time_by_cancel_and_by_kill_with_all_its_processes() {
    both(|namespace| {
        let world = World::new(namespace, IDLE);
        tool(&world, "initdb", "trap '' TERM\nsleep 3008.$1 &\n(sleep 3009.$1 &)\nsleep 3010.$1\n");
        let mut agent = world.agent();
        for how in ["time", "cancel", "kill"] {
            let mut job = order(Tool::Initdb, &[&world.mark]);
            if let (Job::Tool { timeout_ms, .. }, "time") = (&mut job, how) {
                *timeout_ms = 10_000;
            }
            let id = agent.send(Ask::Run(job));
            world.wait_until_alive(3);
            assert!(agent.ask(Ask::Run(Job::Inspect)).unwrap_err().contains("another job"));
            match how {
                "cancel" => assert_eq!(agent.ask(Ask::CancelJob), Ok(Done::Ok)),
                "kill" => assert_eq!(agent.ask(Ask::Kill), Ok(Done::Stopped(None))),
                _ => {}
            }
            let done = if how == "kill" { None } else { Some(agent.reply(id)) };
            assert!(done.is_none_or(|done| matches!(done, Ok(Done::JobDone { code: -1, .. }))), "{namespace} {how}");
            assert_eq!(world.alive(), Vec::<String>::new(), "{namespace} {how}");
        }
    });
}

#[test]
fn a_cancelled_job_beside_a_running_server_leaves_the_server_alone() {
    both(|namespace| {
        let world = World::new(namespace, IDLE);
        tool(&world, "mariadb-backup", "(setsid sleep 3011.$1 &)\nsleep 3012.$1\n");
        let mut agent = world.agent();
        agent.start();
        world.wait_until_alive(2);
        let id = agent.send(Ask::Run(order(Tool::MariadbBackup, &[&world.mark])));
        world.wait_until_alive(4);
        agent.ask(Ask::CancelJob).unwrap();
        assert!(matches!(agent.reply(id), Ok(Done::JobDone { code: -1, .. })));
        assert_eq!(world.alive().len(), 2);
        assert!(agent.ask(Ask::Run(Job::SwapIn)).unwrap_err().contains("the server is running"));
    });
}

#[test]
fn a_copy_is_prepared_swapped_in_and_the_old_one_removed() {
    let world = World::new("auto", IDLE);
    let data = world.home().join("data");
    fs::write(data.join("file"), "old").unwrap();
    let mut agent = world.agent();
    assert_eq!(agent.ask(Ask::Run(Job::PrepareNew)), Ok(Done::Ok));
    fs::write(world.home().join("data.new/file"), "new").unwrap();
    let seen = agent.ask(Ask::Run(Job::Inspect));
    assert!(matches!(seen, Ok(Done::Inspected { empty: false, has_new: false, free_bytes: 1.., .. })), "{seen:?}");
    for _again in 0..2 {
        assert_eq!(agent.ask(Ask::Run(Job::SwapIn)), Ok(Done::Ok));
        assert_eq!(fs::read_to_string(data.join("file")).unwrap(), "new");
        assert_eq!(fs::read_to_string(world.home().join("data.old/file")).unwrap(), "old");
    }
    assert_eq!(agent.ask(Ask::Run(Job::RemoveOld)), Ok(Done::Ok));
    assert!(!world.home().join("data.old").exists());
}

#[test]
fn paths_outside_the_run_directory_are_refused() {
    let world = World::new("auto", IDLE);
    let mut agent = world.agent();
    let outside = world.dir.path().join("run/../elsewhere");
    let mut job = order(Tool::Initdb, &[]);
    if let Job::Tool { secrets, .. } = &mut job {
        *secrets = vec![FileContent { path: outside.clone(), text: "x".into() }];
    }
    assert!(agent.ask(Ask::Run(job)).unwrap_err().contains("not in the run directory"));
    assert!(!outside.exists());
}

// === real servers ===

/// The cached root file system of an engine; `None` where it was never built, or we are not root.
fn root_of(engine: &str) -> Option<PathBuf> {
    let cache = std::env::var_os("REGENT_CACHE").map(PathBuf::from);
    let cache = cache.or_else(|| Some(PathBuf::from(std::env::var_os("HOME")?).join(".cache/regent")))?.join("rootfs");
    let found = fs::read_dir(cache).ok()?.filter_map(Result::ok).map(|entry| entry.path()).find(|path| {
        path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(&format!("{engine}-")))
            && path.join(".complete").exists()
    });
    let found = found.filter(|_| rustix::process::geteuid().is_root());
    // Skipping is for people's machines: CI builds the root file systems first and runs as root.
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
        // What the server's user must pass through on its way to its own directories.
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

    /// Processes that work in our data directory, as the machine sees them.
    fn alive(&self) -> usize {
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
        wait_for("the end of the server", || self.alive() == 0);
    }
}

#[test]
fn a_real_mysqld_starts_below_its_root_and_is_killed_by_the_switch() {
    let Some(root) = root_of("mysql") else { return regent_testkit::skip("no root file system of mysql") };
    let server = RealServer::new(&root, &["/usr/sbin/mysqld", "--no-defaults"]);
    let mut agent = server.agent();
    let datadir = format!("--datadir={}", server.path("home/data"));
    let done = agent.ask(Ask::Run(order(Tool::Mysqld, &["--no-defaults", "--initialize-insecure", &datadir])));
    assert!(matches!(done, Ok(Done::JobDone { code: 0, .. })), "{done:?}");
    let socket = server.path("run/mysql.sock");
    let args = vec![datadir, "--skip-networking".into(), "--mysqlx=OFF".into(), format!("--socket={socket}")];
    let start = Start { args, ..Start::default() };
    agent.ask(Ask::Start(start)).unwrap();
    wait_for("mysqld", || server.log().contains("ready for connections"));
    assert!(Path::new(&socket).exists(), "the run directory is the same inside and outside");
    assert_eq!(server.alive(), 1);
    let deadline = Instant::now() + DEADLINE;
    agent.arm(1, DEADLINE, BUDGET_MS).unwrap();
    let exited = agent.exited();
    assert!(exited.by_switch && exited.signal == Some(9) && exited.epoch == Some(1), "{exited:?}");
    assert_eq!(server.alive(), 0);
    let left = deadline.checked_duration_since(Instant::now()).expect("gone before the deadline");
    eprintln!("mysqld gone {left:?} before the deadline; {:?}", agent.hello.refused);
    let mounts = fs::read_to_string("/proc/mounts").unwrap();
    assert!(!mounts.contains(root.to_str().unwrap()), "the mounts are private");
}

#[test]
fn a_real_postgres_starts_below_its_root_and_stops_fast() {
    let Some(root) = root_of("postgres") else { return regent_testkit::skip("no root file system of postgres") };
    let server = RealServer::new(&root, &["/usr/lib/postgresql/17/bin/postgres"]);
    let mut agent = server.agent();
    let data = server.path("home/data");
    let done = agent.ask(Ask::Run(order(Tool::Initdb, &["-D", &data, "-A", "trust", "--no-sync"])));
    assert!(matches!(done, Ok(Done::JobDone { code: 0, .. })), "{done:?}");
    let run = server.path("run");
    let args = ["-D", &data, "-c", "listen_addresses=", "-c", &format!("unix_socket_directories={run}")].map(str::to_owned);
    let start = Start { args: args.to_vec(), ..Start::default() };
    agent.ask(Ask::Start(start.clone())).unwrap();
    wait_for("postgres", || server.log().contains("ready to accept connections"));
    assert!(server.alive() > 3);
    let stopped = agent.ask(Ask::Stop { how: StopMode::Fast, kill_after_ms: 10_000 });
    assert!(matches!(&stopped, Ok(Done::Stopped(Some(exited))) if exited.code == Some(0)), "{stopped:?}");
    assert_eq!(server.alive(), 0);
    let done = agent.ask(Ask::Run(order(Tool::PgControldata, &[&data])));
    assert!(matches!(&done, Ok(Done::JobDone { code: 0, tail }) if tail.contains("shut down")), "{done:?}");
    agent.ask(Ask::Start(start)).unwrap();
    wait_for("postgres again", || server.log().matches("ready to accept connections").count() == 2);
    let asked = Instant::now();
    agent.ask(Ask::Kill).unwrap();
    eprintln!("postgres killed and seen gone in {:?}", asked.elapsed());
    assert_eq!(server.alive(), 0);
}

// === without privileges ===

#[test]
fn without_privileges_it_works_too() {
    if !rustix::process::geteuid().is_root() {
        return regent_testkit::skip("this test needs root");
    }
    let dir = tempfile::Builder::new().prefix("supervisor-user-").tempdir().unwrap();
    let program = dir.path().join("regent-supervisor");
    // By a child: a program that this process has written is busy for as long as a fork of another test holds its descriptor.
    let copied = Command::new("cp").arg(env!("CARGO_BIN_EXE_regent-supervisor")).arg(&program).status().unwrap();
    assert!(copied.success());
    for path in ["home/data", "run"] {
        fs::create_dir_all(dir.path().join(path)).unwrap();
    }
    let chown = Command::new("chown").args(["-R", "65534:65534"]).arg(dir.path()).status().unwrap();
    assert!(chown.success());
    let mut command = Command::new("setpriv");
    command.args(["--reuid=65534", "--regid=65534", "--clear-groups"]).arg(&program);
    command.args(support::command(dir.path(), "auto").get_args()).args(["--", "/bin/sh", "-c", "(setsid sleep 30 &) ; sleep 31"]);
    let mut supervisor = command.stderr(fs::File::create(dir.path().join("log")).unwrap()).spawn().unwrap();
    let mut agent = Agent::connect(&dir.path().join("run/supervisor.sock"));
    agent.start();
    assert!(matches!(agent.ask(Ask::Kill), Ok(Done::Stopped(Some(_)))));
    agent.ask(Ask::Exit).unwrap();
    assert!(supervisor.wait().unwrap().success());
    eprintln!("refused to an unprivileged supervisor: {:?}", agent.hello.refused);
}

#[test]
fn scripts_of_the_first_start_run_by_name_packed_or_not_until_one_fails() {
    both(|namespace| {
        let world = World::new(namespace, IDLE);
        let folder = world.dir.path().join("scripts");
        fs::create_dir(&folder).unwrap();
        let seen = world.dir.path().join("seen");
        // As psql does: a file behind `-f`, else standard input.
        let take = "while [ $# -gt 1 ] && [ \"$1\" != -f ]; do shift; done; [ \"$1\" != -f ] || exec <\"$2\"";
        let client = format!("{take}; printf '%s' \"$PGPASSWORD$MYSQL_HOST\" >> {0}; cat >> {0}\n", seen.display());
        tool(&world, "psql", &client);
        for (name, text) in [
            ("10.sql", "one\n"),
            ("20.sql", "two\n"),
            ("30.sh", "#!/bin/sh\nprintf 'three\\n' | psql\n"),
            ("40.sh", "docker_process_sql <<<four\n"),
            ("50-bad.sh", "false\n"),
            ("60.sql", "six\n"),
            ("README", "none"),
        ] {
            fs::write(folder.join(name), text).unwrap();
        }
        fs::set_permissions(folder.join("30.sh"), fs::Permissions::from_mode(0o755)).unwrap();
        assert!(Command::new("gzip").arg(folder.join("20.sql")).status().unwrap().success());
        let mut agent = world.agent();
        let find = |folder: &Path| Ask::Run(Job::FindScripts { folder: Some(folder.to_owned()) });
        assert!(matches!(agent.ask(find(&folder)), Ok(Done::Found { scripts: 6, .. })));
        assert!(matches!(agent.ask(find(&folder.join("nowhere"))), Ok(Done::Found { scripts: 0, .. })));
        let done = agent.ask(Ask::Run(order(Tool::InitScripts, &["postgres", folder.to_str().unwrap()])));
        assert!(matches!(&done, Ok(Done::JobDone { code: 1, tail }) if tail.contains("50-bad.sh")), "{done:?}");
        assert_eq!(fs::read_to_string(&seen).unwrap(), "SELECT 1;\none\ntwo\nthree\nfour\n");
    });
}
