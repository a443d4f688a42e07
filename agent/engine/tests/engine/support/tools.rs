//! Tools of the servers' images, run as the supervisor runs them.

use std::fs;
use std::io::{BufRead, BufReader, Read as _};
use std::path::Path;
use std::process::{Child, Stdio};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use regent_supervisor::protocol::{Job, RpcReply, Tool};
use regent_supervisor::{COPY_BY_SQL, INIT_SCRIPTS};

use super::TestHost;
use super::files::write_private;

impl TestHost {
    pub(super) async fn run_tool(&self, job: Job) -> Result<RpcReply, String> {
        let Job::Tool { tool, args, env, secrets, stdout, stdin, timeout_ms } = job else {
            return Err("no tool".to_owned());
        };
        for secret in &secrets {
            write_private(&self.real_path(&secret.path), &secret.text);
        }
        let binary = self.dir.binary(tool_name(tool));
        // The shell opens FIFOs in the child, so that this process does not block on the other end.
        let mut command = self.dir.command(Path::new("/bin/sh"));
        let script = match (&stdin, &stdout) {
            (None, None) => r#"cd "$1"; shift 3; exec "$@" </dev/null"#,
            (Some(_), None) => r#"cd "$1"; i=$2; shift 3; exec "$@" <"$i""#,
            (None, Some(_)) => r#"cd "$1"; o=$3; shift 3; exec "$@" </dev/null >"$o""#,
            (Some(_), Some(_)) => r#"cd "$1"; i=$2; o=$3; shift 3; exec "$@" <"$i" >"$o""#,
        };
        command.args(["-c", script, "sh"]).arg(self.member_dir()).arg(stdin.unwrap_or_default()).arg(stdout.unwrap_or_default());
        command.arg(&binary);
        if tool == Tool::CopyBySql {
            command.args(["-c", COPY_BY_SQL, "regent"]).env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin");
        }
        if tool == Tool::InitScripts {
            // Use the real `psql`, because the wrapper in /usr/bin takes the version from the first argument.
            let psql = self.dir.newest_version("usr/lib/postgresql").map(|version| format!("/usr/lib/postgresql/{version}/bin:"));
            command.args(["-c", INIT_SCRIPTS, "regent"]);
            command.env("PATH", psql.unwrap_or_default() + "/usr/sbin:/usr/bin:/sbin:/bin");
        }
        command.args(args).envs(env).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        // Spawned here and not on a blocking thread: the child dies with the thread that starts it.
        let child = command.spawn().map_err(|e| e.to_string())?;
        *self.job_pid.lock().expect("lock") = Some(child.id());
        let result = tokio::task::spawn_blocking(move || wait_for_tool(child, Duration::from_millis(timeout_ms))).await;
        *self.job_pid.lock().expect("lock") = None;
        for secret in &secrets {
            let _ = fs::remove_file(self.real_path(&secret.path));
        }
        let (code, tail) = result.map_err(|e| e.to_string())?;
        Ok(RpcReply::JobDone { code, tail })
    }
}

fn tool_name(tool: Tool) -> &'static str {
    match tool {
        Tool::Mysqld => "mysqld",
        Tool::Mariadbd => "mariadbd",
        Tool::MariadbInstallDb => "mariadb-install-db",
        Tool::MariadbBackup => "mariadb-backup",
        Tool::Mbstream => "mbstream",
        Tool::MariadbBinlog => "mariadb-binlog",
        Tool::MariadbClient => "mariadb",
        Tool::MariadbDump => "mariadb-dump",
        Tool::MysqlClient => "mysql",
        Tool::MysqlDump => "mysqldump",
        Tool::PgDump => "pg_dump",
        Tool::PgRestore => "pg_restore",
        Tool::Psql => "psql",
        Tool::MariadbUpgrade => "mariadb-upgrade",
        Tool::Initdb => "initdb",
        Tool::PgBasebackup => "pg_basebackup",
        Tool::PgRewind => "pg_rewind",
        Tool::PgControldata => "pg_controldata",
        Tool::PgUpgrade => "pg_upgrade",
        Tool::InitScripts | Tool::CopyBySql => "bash",
    }
}

/// Waits for a tool, and kills it after `timeout`. Returns the exit code (-1 if killed) and the end of its output.
fn wait_for_tool(mut child: Child, timeout: Duration) -> (i32, String) {
    let tail = Arc::new(Mutex::new(String::new()));
    let mut readers = Vec::new();
    let pipes: [Option<Box<dyn std::io::Read + Send>>; 2] =
        [child.stdout.take().map(|p| Box::new(p) as _), child.stderr.take().map(|p| Box::new(p) as _)];
    for pipe in pipes.into_iter().flatten() {
        let tail = Arc::clone(&tail);
        readers.push(std::thread::spawn(move || {
            for line in BufReader::new(pipe.take(64 << 20)).split(b'\n').map_while(Result::ok) {
                let mut tail = tail.lock().expect("lock");
                tail.push_str(&String::from_utf8_lossy(&line));
                tail.push('\n');
            }
        }));
    }
    let started = Instant::now();
    let status = loop {
        if let Some(status) = child.try_wait().expect("poll the tool") {
            break status;
        }
        if started.elapsed() > timeout {
            let _ = child.kill();
        }
        std::thread::sleep(Duration::from_millis(5));
    };
    for reader in readers {
        let _ = reader.join();
    }
    let text = std::mem::take(&mut *tail.lock().expect("lock"));
    let start = text.char_indices().map(|(index, _)| index).find(|index| text.len() - index <= 8192).unwrap_or(0);
    (status.code().unwrap_or(-1), text[start..].to_owned())
}
