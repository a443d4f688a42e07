//! `regent setup-proxy`: runs the session proxy as a service on this host.

use std::io::Write as _;
use std::net::SocketAddr;
use std::os::unix::fs::fchown;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use regent_client::{Connection, Request};
use regent_node::config::Config;
use regent_sys::{file, fs};
use tokio::time::{sleep, timeout};

use crate::{CONFIG, host};

const DIR: &str = "/etc/regent-proxy";
const UNIT: &str = "regent-proxy";
const READY_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(clap::Args)]
pub struct Args {
    /// Authenticate with the token in this file, which has the role `proxy`.
    #[arg(long, value_name = "FILE", default_value = "/dev/stdin")]
    token_file: PathBuf,
    /// Ask these agents: host:port[,host:port…]. On a member, the default is its own cluster.
    #[arg(long, value_delimiter = ',', value_name = "ADDRESS")]
    agent: Vec<String>,
    /// Trust this copy of the agents' CA.
    #[arg(long, value_name = "FILE", default_value = "/etc/regent/tls/ca.pem")]
    cacert: PathBuf,
    /// Accept clients at this address.
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:6000")]
    listen: SocketAddr,
    /// Serve `/readyz` and the metrics at this address.
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:8009")]
    status_listen: SocketAddr,
}

pub fn run(args: &Args) -> anyhow::Result<()> {
    crate::block_on(async {
        ensure!(
            fs::is_root() && host::has_unit("regent-proxy.service"),
            "install Regent's package, and run this command as root"
        );
        let files = files(args)?;
        if host::run("systemctl", &["is-active", UNIT]).is_ok() {
            bail!("the proxy is running: edit the files in {DIR}, or stop it first, which closes its sessions");
        }
        if host::group_id(UNIT).is_err() {
            host::run("systemd-sysusers", &["--inline", &format!("u {UNIT}")])?;
        }
        let group = host::group_id(UNIT)?;
        fs::create_dir_all(DIR)?;
        for (name, text) in files {
            let fill = |file: &mut fs::File| fchown(&*file, None, Some(group)).and_then(|()| file.write_all(text.as_bytes()));
            file::replace(&Path::new(DIR).join(name), 0o640, fill).with_context(|| format!("cannot write {DIR}/{name}"))?;
        }
        host::run("systemctl", &["enable", "--now", UNIT])?;
        if timeout(READY_TIMEOUT, until_ready(args.status_listen)).await.is_err() {
            host::run("systemctl", &["disable", "--now", UNIT])?;
            bail!("the proxy did not become ready, and is stopped again: read `journalctl -u {UNIT}`");
        }
        println!("The proxy accepts clients at {}.", args.listen);
        Ok(())
    })
}

fn files(args: &Args) -> anyhow::Result<[(&'static str, String); 3]> {
    #[allow(clippy::disallowed_methods, reason = "root names these files, and one may be a pipe")]
    let read = |path: &Path| std::fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()));
    let (token, ca, mut agents) = (read(&args.token_file)?, read(&args.cacert)?, args.agent.clone());
    ensure!(!token.trim().is_empty(), "the token is empty: create one with `regentctl token create NAME --role proxy --cluster`");
    regent_certs::parse_cas(&ca).context("--cacert")?;
    if agents.is_empty() {
        let config = Config::load_unmerged(Path::new(CONFIG)).context("this host is no member: pass --agent")?;
        agents = config.members.into_iter().map(|member| member.api).chain(config.member.api).collect();
    }
    let agents = agents.join(",");
    ensure!(agents.chars().all(|c| c.is_ascii_alphanumeric() || ".:-_[],".contains(c)), "--agent: write host:port");
    let Args { listen, status_listen, .. } = args;
    let environment =
        format!("REGENT_PROXY_AGENT={agents}\nREGENT_PROXY_LISTEN={listen}\nREGENT_PROXY_STATUS_LISTEN={status_listen}\n");
    Ok([("token", token), ("ca.pem", ca), ("environment", environment)])
}

async fn until_ready(address: SocketAddr) {
    let fetch = async || Connection::open(address, None).await.ok()?.send("localhost", Request::get("/readyz")).await.ok();
    while !fetch().await.is_some_and(|reply| reply.status.is_success()) {
        sleep(Duration::from_millis(200)).await;
    }
}
