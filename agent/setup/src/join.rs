//! `regent join`: adds this host to a cluster, as a replica or a witness.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use regent_core::Reason;
use regent_core::versions::Version;
use regent_node::config::Config;
use regent_node::fencing::FencingFile;
use tokio::time::{Instant, sleep};

use crate::apply::{self, SetupState};
use crate::config_text::{self, Machine};
use crate::instance::{self, Instance};
use crate::plan::{self, Plan};
use crate::protocol::{self, Call, Candidate, Client, Description, Grant};
use crate::token::{self, Token};
use crate::{CLIENT_RULES, CONFIG, ETC, Options, TLS_DIR, cluster, host, server};

#[derive(clap::Args)]
pub struct Args {
    /// Contact the join service at this address, as printed by `regent init`.
    #[arg(value_name = "HOST:PORT", value_parser = host_and_port)]
    service: String,
    /// Use this join token. Other users of this host can read a command line, but not the variable.
    #[arg(long, env = "REGENT_JOIN_TOKEN", hide_env_values = true, required_unless_present = "token_file")]
    token: Option<String>,
    /// Read the join token from this file instead.
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// Only vote. A witness needs no database server.
    #[arg(long, conflicts_with_all = ["server", "cache_mb"])]
    witness: bool,
    #[command(flatten)]
    options: Options,
}

fn host_and_port(text: &str) -> Result<String, &'static str> {
    let port = text.rsplit_once(':').and_then(|(_, port)| port.parse::<u16>().ok());
    port.map(|_| text.to_owned()).ok_or("add the port, as in 10.0.0.1:7002")
}

pub fn run(args: &Args) -> anyhow::Result<()> {
    let from_file = args.token_file.as_ref().map(apply::read).transpose()?;
    let token = Token::parse(from_file.as_deref().or(args.token.as_deref()).unwrap_or_default())?;
    let _lock = host::lock()?;
    crate::block_on(Box::pin(join(args, &token)))
}

async fn join(args: &Args, token: &Token) -> anyhow::Result<()> {
    let mut pending = match apply::setup_state()? {
        SetupState::Fresh => Some(negotiate(args, token).await?),
        SetupState::Interrupted(plan) => {
            let ca = plan.received_ca().context("`regent init` was interrupted here: repeat it")?;
            require_unchanged(args, token, &config_text::parse(&plan.config)?, &ca.text)?;
            Some(plan)
        }
        SetupState::Configured => {
            require_unchanged(args, token, &Config::load(Path::new(CONFIG))?, &apply::read(Path::new(TLS_DIR).join("ca.pem"))?)?;
            apply::require_running()?;
            None
        }
    };
    if args.options.dry_run {
        println!("{}", plan::preview(pending.as_ref(), args.options.json));
        return Ok(());
    }
    if let Some(plan) = &mut pending {
        if !start_member(plan, args.options.timeout).await? {
            eprintln!("Another host has joined since this one got the ID {}. Requesting a new ID.", plan.id);
            *plan = negotiate(args, token).await?;
            ensure!(start_member(plan, args.options.timeout).await?, "another host has joined first: repeat this command");
        }
        apply::finish()?;
    }
    let config = Config::load(Path::new(CONFIG))?;
    let view = cluster::wait_until_ready(&config, args.options.timeout).await?;
    let view = cluster::wait_for_fencing(&config, view).await;
    crate::virtual_ip::require_working(&config).await?;
    if let Some(virtual_ip) = config.virtual_ip.as_ref().filter(|_| pending.is_some()) {
        crate::virtual_ip::warn_of_blocked_vrrp(virtual_ip).await;
    }
    warn_of_client_rules(&config);
    if args.options.json {
        println!("{}", plan::outcome(&config, pending.is_some()));
    } else {
        println!("{}", cluster::summary(&config, &view));
    }
    Ok(())
}

fn require_unchanged(args: &Args, token: &Token, config: &Config, ca: &str) -> anyhow::Result<()> {
    crate::require_unchanged(&[
        ("the token's CA", regent_certs::parse_cas(ca)?.iter().any(|ca| token::sha256(&ca.certificate) == token.pin)),
        ("the choice of --witness", args.witness == config.witness),
        ("--address", args.options.address.is_none_or(|address| address == config.listen.host)),
    ])
}

/// Runs all checks on both hosts. Unless this is a dry run, it then obtains the member's ID and secrets.
async fn negotiate(args: &Args, token: &Token) -> anyhow::Result<Plan> {
    let client = Client::open(&args.service, token).await?;
    let mut cluster: Description = client.call(Call::Describe).await?;
    let candidate = Candidate { address: args.options.address.unwrap_or(client.local_ip), witness: args.witness };
    let fencing = fencing_file(&client, candidate, &cluster).await?;
    if fencing.is_none() {
        cluster.config = config_text::without_keys(&cluster.config, &["fencing_file"]);
    }
    let (machine, disable) = inspect(&args.options, candidate, &cluster)?;
    let mut draft = Plan { disable, ..Plan::new(&cluster.config, cluster.next_id, &machine, &cluster.members)? };
    for file in config_text::named_files(&draft.config, args.witness)? {
        ensure!(plan::is_shareable(&file) || file.exists(), "the configuration names {}: copy it to this host", file.display());
    }
    if let Some(database) = config_text::parse(&draft.config)?.database {
        crate::parameter_paths::require(&cluster.parameter_paths, &database.data_dir)?;
    }
    let _listeners = apply::preflight(&mut draft)?;
    protocol::require_reachable("this host", &cluster.endpoints).await?;
    client.call::<()>(Call::Probe(candidate)).await?;
    fencing.iter().try_for_each(|file| crate::fencing::check_devices(file, candidate.address, true))?;
    if args.options.dry_run {
        return Ok(draft);
    }
    let deadline = Instant::now() + args.options.timeout;
    while Instant::now() < deadline {
        if let Some(Grant { id, members, files }) = client.call(Call::Admit(candidate)).await? {
            let all_shareable = files.iter().all(|file| plan::is_shareable(&file.path));
            ensure!(all_shareable, "{} sent a file outside {ETC}: check whether that host is compromised", args.service);
            let mut plan =
                Plan { disable: draft.disable, apparmor: draft.apparmor, ..Plan::new(&cluster.config, id, &machine, &members)? };
            plan.files.extend(files.into_iter().filter(|file| file.path != Path::new(crate::fencing::FILE) || fencing.is_some()));
            plan.overrides_cache = args.options.cache_mb.is_some();
            return Ok(plan);
        }
        sleep(Duration::from_millis(500)).await;
    }
    bail!(Reason::OperationPending.tag("another host is still joining: repeat this command in a minute"))
}

/// The cluster's fencing file, unless this host is a witness, or a third member that the file does not list.
async fn fencing_file(client: &Client<'_>, candidate: Candidate, cluster: &Description) -> anyhow::Result<Option<FencingFile>> {
    let text: Option<String> = if candidate.witness { None } else { client.call(Call::FencingFile).await? };
    let file = text.as_deref().map(FencingFile::parse).transpose().context("cannot use the cluster's fencing file")?;
    Ok(file.filter(|file| cluster.members.len() == 1 || !file.devices(&candidate.address.to_string()).is_empty()))
}

/// Inspects this host. Also returns its empty database instances, which must be disabled.
fn inspect(options: &Options, candidate: Candidate, cluster: &Description) -> anyhow::Result<(Machine, Vec<Instance>)> {
    let (address, engine) = (candidate.address, config_text::parse(&cluster.config)?.engine);
    ensure!(!address.is_loopback(), "other hosts cannot reach {address}: specify another --address");
    if candidate.witness {
        return Ok((Machine { address, server: None, cache_mb: 0 }, Vec::new()));
    }
    let server = server::choose(&server::installed(options.server.as_deref())?, engine, Version::of(&cluster.server_version))?;
    server.check()?;
    let instances = instance::find(engine)?;
    if let Some(old) = instances.iter().find(|old| old.has_data) {
        bail!(Reason::DataDirectoryNotEmpty.tag(format!(
            "{} holds data, but a new member clones the cluster: disable that server and move the directory elsewhere, or adopt \
             it into a new cluster with `regent init`",
            old.directory.display()
        )));
    }
    let cache_mb = plan::cache_mb(engine, host::memory_mb(), options.cache_mb)?;
    Ok((Machine { address, server: Some(server), cache_mb }, instances))
}

/// Starts the member and waits for its admission. If the cluster has admitted a higher member ID first, the planned ID is no
/// longer usable. This function then stops the services and returns false.
async fn start_member(plan: &Plan, timeout: Duration) -> anyhow::Result<bool> {
    apply::prepare(plan)?;
    apply::start(plan)?;
    let config = config_text::parse(&plan.config)?;
    let view =
        cluster::wait(&config, timeout, |view| (view.next_id <= plan.id).then(|| "it is not admitted yet".to_owned())).await?;
    let is_member = view.members.iter().any(|member| member.id == plan.id);
    if !is_member {
        apply::roll_back(plan)?;
    }
    Ok(is_member)
}

/// Warns if `pg_hba.conf` rules may reject this host's router. Adoption extends address-specific rules only to the first member's
/// router, and widening them is the operator's decision.
fn warn_of_client_rules(config: &Config) {
    let rules = apply::read(CLIENT_RULES).unwrap_or_default();
    let has_rule = |address| rules.contains(&format!(" {address}/"));
    let first = config.members.first().and_then(|first| first.peer.parse::<std::net::SocketAddr>().ok());
    if let Some(first) = first.map(|first| first.ip()).filter(|first| has_rule(*first) && !has_rule(config.listen.host)) {
        eprintln!(
            "warning: {CLIENT_RULES} may reject clients of this host's router. On all members, repeat its lines for {first} \
             with {}.",
            config.listen.host
        );
    }
}
