//! Checks that the engine's command-line client can verify every member's TLS certificate with one CA file.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use regent_chaos::cluster::Cluster;
use regent_core::EngineKind;

use super::{RELOAD_TIMEOUT, ok_stdout, regentctl};

pub(super) async fn verify_member_certificates(cluster: &Cluster) -> Result<()> {
    // Skip the check without root, which is needed to run the clients in the servers' root file system.
    if !rustix::process::geteuid().is_root() {
        regent_testkit::skip("the database clients need root");
        return Ok(());
    }
    let pem = eventually(|| ok_stdout(&regentctl(cluster, &["certs", "database-ca"])?)).await?;
    ensure!(pem.matches("BEGIN").count() == 1, "expected one certificate: {pem}");
    let (ca, wrong) = (cluster.base_dir().join("database-ca.crt"), cluster.base_dir().join("wrong-ca.crt"));
    std::fs::write(&ca, pem)?;
    std::fs::write(&wrong, std::fs::read(cluster.tls_dir().join("ca.pem"))?)?;
    for address in cluster.database_members().flat_map(|member| [member.database_address(), member.read_write_address()]) {
        eventually(|| connect(cluster, &address, &ca)).await?;
        ensure!(connect(cluster, &address, &wrong).is_err(), "the client accepts {address} with another CA");
    }
    Ok(())
}

fn connect(cluster: &Cluster, address: &str, ca: &Path) -> Result<String> {
    let (host, port) = address.rsplit_once(':').context("host and port")?;
    let (account, ca) = (cluster.app_account(), ca.display());
    let (user, password, database) = (&account.user, &account.password, &account.database);
    let mysql_args = format!("--no-defaults -h{host} -P{port} -u{user} -p{password} --connect-timeout=10 --ssl-ca={ca}");
    let (tool, arguments) = match cluster.engine() {
        EngineKind::Mysql => ("mysql", format!("{mysql_args} --ssl-mode=VERIFY_CA -e")),
        EngineKind::Mariadb => ("mariadb", format!("{mysql_args} --ssl-verify-server-cert -e")),
        EngineKind::Postgres => {
            ("psql", format!("postgres://{user}@{address}/{database}?connect_timeout=10&sslmode=verify-full&sslrootcert={ca} -c"))
        }
    };
    let mut client = cluster.tool_command(tool)?;
    client.args(arguments.split(' ')).arg("SELECT 1").env("PGPASSWORD", password).env("HOME", "/nowhere");
    ok_stdout(&client.output()?).with_context(|| format!("{tool} at {address}"))
}

async fn eventually(attempt: impl Fn() -> Result<String>) -> Result<String> {
    let started = Instant::now();
    loop {
        match attempt() {
            Err(_) if started.elapsed() < RELOAD_TIMEOUT => tokio::time::sleep(Duration::from_millis(500)).await,
            result => return result,
        }
    }
}
