//! An ordinary server answers at the address of a member that is stopped, as after an address was given to somebody else. Whoever comes there
//! tells it no name and no password.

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

/// For replicas to come so often.
const COME: Duration = Duration::from_secs(60);
const TIMES: u64 = 3;
/// The servers' user.
const USER: Option<u32> = Some(999);

/// Knows nobody, and writes down who comes.
struct Stranger<'a> {
    cluster: &'a Cluster,
    dir: PathBuf,
    server: Option<Child>,
}

// === impl Stranger ===

impl<'a> Stranger<'a> {
    fn start(cluster: &'a Cluster, at: SocketAddr) -> Result<Self> {
        let dir = cluster.base().join("stranger");
        fs::create_dir(&dir)?;
        chown(&dir, USER, USER)?;
        let mut stranger = Self { cluster, dir, server: None };
        let (dir, host, port) = (stranger.dir.display().to_string(), at.ip(), at.port());
        let family = |program: &str| {
            format!(
                "{program} --no-defaults --datadir={dir}/data --bind-address={host} --port={port} --socket={dir}/s --pid-file={dir}/pid \
                 --general-log=ON --general-log-file={dir}/general.log"
            )
        };
        let (make, serve) = match cluster.engine() {
            EngineKind::Postgres => (
                format!("initdb -D {dir}/data --auth=trust --no-sync"),
                format!(
                    "postgres -D {dir}/data -p {port} -c listen_addresses={host} -c unix_socket_directories={dir} -c log_connections=on"
                ),
            ),
            EngineKind::Mysql => (
                format!("mysqld --no-defaults --initialize-insecure --datadir={dir}/data"),
                format!("{} --mysqlx=OFF", family("mysqld")),
            ),
            EngineKind::Mariadb => (
                format!(
                    "mariadb-install-db --no-defaults --datadir={dir}/data --auth-root-authentication-method=normal --skip-test-db"
                ),
                family("mariadbd"),
            ),
        };
        // No path here has a blank in it.
        let (program, words) = make.split_once(' ').context("a program and its words")?;
        stranger.run(program, words.split(' '))?;
        let log = File::create(stranger.dir.join("server.log"))?;
        let (program, words) = serve.split_once(' ').context("a program and its words")?;
        let mut command = cluster.tool_command(program)?;
        command.args(words.split(' ')).stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        stranger.server = Some(command.spawn().context("start the stranger")?);
        Ok(stranger)
    }

    /// One of its package's tools, to the end.
    fn run<'w>(&self, program: &str, words: impl IntoIterator<Item = &'w str>) -> Result<String> {
        let output = self.cluster.tool_command(program)?.args(words).stdin(Stdio::null()).output()?;
        let said = [output.stdout, output.stderr].map(|text| String::from_utf8_lossy(&text).into_owned()).concat();
        ensure!(output.status.success(), "{program}: {said}");
        Ok(said)
    }

    fn log(&self) -> String {
        let read = |name| fs::read(self.dir.join(name)).unwrap_or_default();
        String::from_utf8_lossy(&[read("server.log"), read("general.log")].concat()).into_owned()
    }

    /// How often somebody came, and did not get in.
    fn came(&self) -> u64 {
        let program = match self.cluster.engine() {
            EngineKind::Postgres => return self.log().matches("connection received").count() as u64,
            EngineKind::Mysql => "mysql",
            EngineKind::Mariadb => "mariadb",
        };
        let socket = format!("--socket={}/s", self.dir.display());
        let words = ["--no-defaults", "-uroot", &socket, "-NBe", "SHOW GLOBAL STATUS LIKE 'Aborted_connects'"];
        // It may still start.
        let said = self.run(program, words).unwrap_or_default();
        said.split_whitespace().last().and_then(|count| count.parse().ok()).unwrap_or(0)
    }
}

impl Drop for Stranger<'_> {
    fn drop(&mut self) {
        if let Some(mut server) = self.server.take() {
            let _ended = server.kill();
            let _reaped = server.wait();
        }
    }
}

/// The primary is stopped, and nobody takes its place: the cluster must be paused.
pub(crate) async fn hears_nothing(cluster: &Cluster) -> Result<()> {
    let primary = cluster.primary().await?;
    cluster.stop_member(primary)?;
    let stranger = Stranger::start(cluster, cluster.member(primary)?.database_address().parse()?)?;
    let until = Instant::now() + COME;
    while stranger.came() < TIMES {
        ensure_in_time!(Instant::now() < until, "nobody came to the stopped member's address: {}", stranger.log());
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    let log = stranger.log();
    let told: Vec<&str> = log.lines().filter(|line| line.contains("regent_m")).collect();
    ensure!(told.is_empty(), "a server that is nobody's was told who comes: {}", told.join("\n"));
    Ok(())
}
