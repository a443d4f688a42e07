//! An unrelated server listens at a stopped member's address, as after the address was reassigned. Members that connect must not
//! send it a user name or password.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::os::unix::fs::chown;
use std::path::PathBuf;
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use regent_chaos::cluster::Cluster;
use regent_chaos::ensure_in_time;
use regent_core::EngineKind;

/// Time for replicas to make `MIN_ATTEMPTS` connection attempts.
const ATTEMPTS_TIMEOUT: Duration = Duration::from_secs(60);
const MIN_ATTEMPTS: u64 = 3;
const SERVER_UID: Option<u32> = Some(999);

/// A database server that has none of the cluster's accounts, and logs every connection.
struct ForeignServer<'a> {
    cluster: &'a Cluster,
    dir: PathBuf,
    server: Option<Child>,
}

impl<'a> ForeignServer<'a> {
    fn start(cluster: &'a Cluster, address: SocketAddr) -> Result<Self> {
        let dir = cluster.base_dir().join("stranger");
        fs::create_dir(&dir)?;
        chown(&dir, SERVER_UID, SERVER_UID)?;
        let mut foreign = Self { cluster, dir, server: None };
        let (dir, host, port) = (foreign.dir.display().to_string(), address.ip(), address.port());
        let mysql_command = |program: &str| {
            format!(
                "{program} --no-defaults --datadir={dir}/data --bind-address={host} --port={port} --socket={dir}/s --pid-file={dir}/pid \
                 --general-log=ON --general-log-file={dir}/general.log"
            )
        };
        let (init_command, server_command) = match cluster.engine() {
            EngineKind::Postgres => (
                format!("initdb -D {dir}/data --auth=trust --no-sync"),
                format!(
                    "postgres -D {dir}/data -p {port} -c listen_addresses={host} -c unix_socket_directories={dir} -c log_connections=on"
                ),
            ),
            EngineKind::Mysql => (
                format!("mysqld --no-defaults --initialize-insecure --datadir={dir}/data"),
                format!("{} --mysqlx=OFF", mysql_command("mysqld")),
            ),
            EngineKind::Mariadb => (
                format!(
                    "mariadb-install-db --no-defaults --datadir={dir}/data --auth-root-authentication-method=normal --skip-test-db"
                ),
                mysql_command("mariadbd"),
            ),
        };
        // Splitting the command lines at spaces is safe, because none of their paths contains a space.
        let (program, args) = init_command.split_once(' ').context("split the command line")?;
        foreign.run(program, args.split(' '))?;
        let log = File::create(foreign.dir.join("server.log"))?;
        let (program, args) = server_command.split_once(' ').context("split the command line")?;
        let mut command = cluster.tool_command(program)?;
        command.args(args.split(' ')).stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        foreign.server = Some(command.spawn().context("start the foreign server")?);
        Ok(foreign)
    }

    /// Runs a tool of the server's package and returns its output.
    fn run<'w>(&self, program: &str, args: impl IntoIterator<Item = &'w str>) -> Result<String> {
        let output = self.cluster.tool_command(program)?.args(args).stdin(Stdio::null()).output()?;
        let printed = [output.stdout, output.stderr].map(|text| String::from_utf8_lossy(&text).into_owned()).concat();
        ensure!(output.status.success(), "{program}: {printed}");
        Ok(printed)
    }

    fn log(&self) -> String {
        let read = |name| fs::read(self.dir.join(name)).unwrap_or_default();
        String::from_utf8_lossy(&[read("server.log"), read("general.log")].concat()).into_owned()
    }

    /// The number of connections that did not log in.
    fn failed_connections(&self) -> u64 {
        let program = match self.cluster.engine() {
            EngineKind::Postgres => return self.log().matches("connection received").count() as u64,
            EngineKind::Mysql => "mysql",
            EngineKind::Mariadb => "mariadb",
        };
        let socket = format!("--socket={}/s", self.dir.display());
        let args = ["--no-defaults", "-uroot", &socket, "-NBe", "SHOW GLOBAL STATUS LIKE 'Aborted_connects'"];
        // Treat an error as zero connections, because the server may still be starting.
        let printed = self.run(program, args).unwrap_or_default();
        printed.split_whitespace().last().and_then(|count| count.parse().ok()).unwrap_or(0)
    }
}

impl Drop for ForeignServer<'_> {
    fn drop(&mut self) {
        if let Some(mut server) = self.server.take() {
            let _ended = server.kill();
            let _reaped = server.wait();
        }
    }
}

/// Replaces the primary with the foreign server. The cluster must be paused, so that no failover happens.
pub(crate) async fn check_no_credentials_leak(cluster: &Cluster) -> Result<()> {
    let primary = cluster.primary().await?;
    cluster.stop_member(primary)?;
    let foreign = ForeignServer::start(cluster, cluster.member(primary)?.database_address().parse()?)?;
    let deadline = Instant::now() + ATTEMPTS_TIMEOUT;
    while foreign.failed_connections() < MIN_ATTEMPTS {
        ensure_in_time!(Instant::now() < deadline, "nothing connected to the stopped member's address: {}", foreign.log());
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    let log = foreign.log();
    let leaked: Vec<&str> = log.lines().filter(|line| line.contains("regent_m")).collect();
    ensure!(leaked.is_empty(), "a foreign server received a user name: {}", leaked.join("\n"));
    Ok(())
}
