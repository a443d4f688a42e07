//! `regent init`: sets up the first member and prints the `regent join` line.

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use regent_core::server_settings::initdb_locale_args;
use regent_core::versions::Version;
use regent_core::{EngineKind, MemberId, Reason};
use regent_node::config::{Config, Database};
use regent_node::fencing::FencingFile;
use regent_sys::fs;
use serde_json::json;

use crate::apply::{self, SetupState};
use crate::config_text::{self, Machine, NewCluster};
use crate::instance::Instance;
use crate::plan::{self, File, Plan, Readers};
use crate::rebuild::{Inheritance, RebuildOptions};
use crate::server::Server;
use crate::{
    CA_DIR, CONFIG, DATA_DIR, ETC, Options, adopt, cluster, fencing, host, instance, join_service, server, token, virtual_ip,
};

#[derive(clap::Args)]
pub struct Args {
    /// Name the cluster. The default is `main`.
    #[arg(long, value_name = "NAME", value_parser = cluster_name)]
    cluster: Option<String>,
    /// Use `postgres`, `mysql` or `mariadb`. Needed if several are installed.
    #[arg(long)]
    engine: Option<EngineKind>,
    /// Keep the data here on all members. Its parent must be Regent's alone. The default is /var/lib/regent/db/data.
    #[arg(long, value_name = "DIR", value_parser = crate::plain_path)]
    data_dir: Option<PathBuf>,
    /// Run the database servers on this port. The default is 5432 or 3306.
    #[arg(long, value_parser = clap::value_parser!(u16).range(1024..))]
    port: Option<u16>,
    /// Number the members from this ID, which is also MySQL's and MariaDB's `server_id`. The default is 1.
    #[arg(long, value_name = "ID", value_parser = clap::value_parser!(u32).range(1..=4_000_000_000))]
    first_id: Option<u32>,
    /// Create PostgreSQL's databases with this locale: en_US.UTF-8, or ICU's de-DE. The default, C.UTF-8, sorts by code point.
    #[arg(long, value_name = "NAME", value_parser = initdb_locale_args, conflicts_with_all = ["from", "store"])]
    locale: Option<String>,
    /// Derive the timings from this lease instead of the default stall tolerance of 5 s.
    #[arg(long, value_name = "MS")]
    lease_ms: Option<u64>,
    /// Fail over between two hosts without a witness, with the fence devices in this file. It is copied to /etc/regent.
    #[arg(long, value_name = "FILE")]
    fencing_file: Option<PathBuf>,
    /// Keep this unused address on a member whose router works. Needs keepalived.
    #[arg(long, value_name = "IP")]
    virtual_ip: Option<IpAddr>,
    /// Accept `regent join` on this port.
    #[arg(long, value_name = "PORT", default_value_t = 7002, value_parser = clap::value_parser!(u16).range(1024..))]
    join_port: u16,
    /// Let the join token expire after this time.
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = crate::duration)]
    token_ttl: Duration,
    #[command(flatten)]
    adoption: adopt::AdoptOptions,
    #[command(flatten)]
    options: Options,
    #[command(flatten)]
    rebuild: RebuildOptions,
}

pub(crate) fn cluster_name(text: &str) -> Result<String, &'static str> {
    let is_plain = text.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
    (is_plain && (1..=100).contains(&text.len())).then(|| text.to_owned()).ok_or("use 1 to 100 letters, digits and - _ .")
}

pub fn run(args: &Args) -> anyhow::Result<()> {
    crate::block_on(async {
        let lock = host::lock()?;
        let plan = match apply::setup_state()? {
            SetupState::Fresh => Some(plan(args).await?),
            SetupState::Interrupted(plan) => Some(args.rebuild.resume(plan).await?),
            SetupState::Configured => None,
        };
        let config =
            plan.as_ref().map_or_else(|| Ok(Config::load(Path::new(CONFIG))?), |plan| config_text::parse(&plan.config))?;
        let has_ca = plan.as_ref().map_or_else(|| Path::new(CA_DIR).join("ca.key").exists(), |plan| plan.received_ca().is_none());
        let message = format!(
            "this host is already in cluster {}: run `regent init` where {CA_DIR} exists, or `regent replace-ca` if it is lost",
            config.cluster
        );
        ensure!(has_ca, Reason::AlreadyBootstrapped.tag(message));
        require_unchanged(args, &config)?;
        if plan.is_none() {
            args.rebuild.require_unused(&config)?;
            crate::replace_ca::require_current()?;
        }
        if args.options.dry_run {
            println!("{}", plan::preview(plan.as_ref(), args.options.json));
            return Ok(());
        }
        plan.as_ref().map_or_else(apply::require_running, |plan| bootstrap(args, plan, &config, &lock))?;
        if let Some(plan) = &plan {
            adopt::await_server(plan, &config, args.options.timeout).await?;
            apply::finish()?;
        }
        enable_joining(args, &config, plan.as_ref()).await
    })
}

/// The data that the new cluster starts with.
enum Origin {
    Empty,
    Adopted(Instance),
    Backup(Inheritance),
}

/// Returns the server to run, the data, and the empty instances to disable.
async fn inspect(args: &Args) -> anyhow::Result<(Server, Origin, Vec<Instance>)> {
    let (installed, backup) = (server::installed(args.options.server.as_deref())?, args.rebuild.inspect().await?);
    let engine = backup.as_ref().map(|(source, _)| source.engine).or(args.engine);
    let engine = engine.map_or_else(|| server::only_engine(&installed), Ok)?;
    let mut instances = instance::find(engine)?;
    let from = args.adoption.from.as_deref().map(fs::canonicalize).transpose().context("cannot use --from")?;
    let old = plan::instance_to_adopt(&instances, from.as_deref())?;
    instances.retain(|instance| !instance.has_data && Some(&instance.directory) != from.as_ref());
    let (version, origin) = match (old, backup) {
        (Some(old), Some(_)) => bail!(
            Reason::DataDirectoryNotEmpty.tag(format!("{} holds data: restore on a host without any", old.directory.display()))
        ),
        (Some(old), None) => {
            (fs::read_to_string(old.directory.join("PG_VERSION")).ok().and_then(|text| Version::of(&text)), Origin::Adopted(old))
        }
        (None, Some((source, inheritance))) => (Version::of(&source.server_version), Origin::Backup(inheritance)),
        (None, None) => (None, Origin::Empty),
    };
    let server = server::choose(&installed, engine, version)?;
    server.check()?;
    Ok((server, origin, instances))
}

/// Inspects the host and runs all checks.
async fn plan(args: &Args) -> anyhow::Result<Plan> {
    let name = args.rebuild.cluster_name(args.cluster.as_deref())?;
    let address = args.options.address.map_or_else(host::address, Ok)?;
    let (server, origin, instances) = inspect(args).await?;
    let cache_mb = plan::cache_mb(server.engine, host::memory_mb(), args.options.cache_mb)?;
    let (mut logins, files) = logins_and_files(&origin, &server, cache_mb);
    if let Some(arguments) = &args.locale {
        let is_new = server.engine == EngineKind::Postgres && matches!(origin, Origin::Empty);
        ensure!(is_new, Reason::InvalidRequest.tag("--locale is for a PostgreSQL cluster that starts empty: leave it out"));
        logins += &format!("  initdb_args: {}\n", json!(arguments));
    }
    let (adopt, rebuild) = match origin {
        Origin::Empty => (None, None),
        Origin::Adopted(old) => (Some(old), None),
        Origin::Backup(inheritance) => (None, Some(Box::new(inheritance))),
    };
    let mut template = config_text::template(&NewCluster {
        name: name.as_deref().unwrap_or("main"),
        engine: server.engine,
        data_dir: args.data_dir.as_deref().unwrap_or_else(|| Path::new(DATA_DIR)),
        port: args.port.or_else(|| rebuild.as_ref()?.port()),
        lease_ms: args.lease_ms,
        logins: &logins,
    });
    let devices = read_fencing_file(args)?;
    template.extend(devices.as_ref().map(|_| format!("fencing_file: {}\n", fencing::FILE)));
    template.extend(args.virtual_ip.map(|address| format!("virtual_ip: {{ address: {} }}\n", json!(address))));
    let machine = Machine { address, server: Some(server), cache_mb };
    let id = MemberId(args.first_id.unwrap_or(1).into());
    let mut plan = Plan { disable: instances, adopt, rebuild, ..Plan::new(&template, id, &machine, &[])? };
    plan.files.extend(files);
    plan.overrides_cache = args.options.cache_mb.is_some();
    let _listeners = (apply::preflight(&mut plan)?, host::listen(address, args.join_port)?);
    args.virtual_ip.iter().try_for_each(|address| virtual_ip::require_unused(SocketAddr::new(*address, args.join_port)))?;
    if let Some(text) = devices {
        let file = FencingFile::parse(&text).with_context(|| Reason::ConfigInvalid.tag("cannot use --fencing-file"))?;
        fencing::check_devices(&file, address, false)?;
        plan.files.push(File::new(fencing::FILE, Readers::Agent, text));
    }
    plan.adopt.iter().try_for_each(|old| adopt::dry_run(&plan, old, &args.adoption))?;
    args.rebuild.dry_run(&plan)?;
    Ok(plan)
}

fn read_fencing_file(args: &Args) -> anyhow::Result<Option<String>> {
    args.fencing_file.as_ref().map(apply::read).transpose()
}

/// Returns [`NewCluster::logins`], and the files with the token, passwords and parameters. An adopted server has its own accounts
/// and parameters.
fn logins_and_files(origin: &Origin, server: &Server, cache_mb: u64) -> (String, Vec<File>) {
    let secret = |name, readers| File::new(format!("{ETC}/{name}"), readers, token::random_secret() + "\n");
    let password = |name| secret(name, Readers::AgentAndArchiver);
    let mut files = vec![secret("token", Readers::Agent), password("admin"), password("replication")];
    let logins = match origin {
        Origin::Empty => {
            let settings = plan::server_settings(server, cache_mb);
            let settings = File::new(format!("{ETC}/server-settings.yaml"), Readers::AgentAndArchiver, settings);
            files.extend([password("app"), password("superuser"), settings]);
            config_text::accounts(Some(("app", "app")))
        }
        Origin::Adopted(_) if server.engine == EngineKind::Postgres => config_text::client_rules(),
        Origin::Adopted(_) => String::new(),
        Origin::Backup(inheritance) => {
            files.extend(inheritance.files().into_iter().chain([password("superuser")]));
            inheritance.config_lines()
        }
    };
    (logins, files)
}

/// Fails if a flag contradicts `config`. A repeated `regent init` must not report success for a cluster that differs from the
/// requested one.
fn require_unchanged(args: &Args, config: &Config) -> anyhow::Result<()> {
    let data_dir = config.database.as_ref().map(|database| &database.data_dir);
    // The copy does not exist before the bootstrap.
    let is_installed =
        |text: String| config.fencing_file.as_ref().is_some_and(|path| apply::read(path).ok().is_none_or(|copy| copy == text));
    crate::require_unchanged(&[
        ("--cluster", args.rebuild.cluster_name(args.cluster.as_deref())?.is_none_or(|name| name == config.cluster)),
        ("--fencing-file", read_fencing_file(args)?.is_none_or(is_installed)),
        (
            "--virtual-ip",
            args.virtual_ip.is_none() || args.virtual_ip == config.virtual_ip.as_ref().map(|virtual_ip| virtual_ip.address),
        ),
        ("--locale", args.locale.is_none() || args.locale.as_deref() == config.database.as_ref().map(Database::initdb_args)),
        ("--first-id", args.first_id.is_none_or(|id| config.configured_id() == Some(MemberId(id.into())))),
        ("--engine", args.engine.is_none_or(|engine| engine == config.engine)),
        ("--port", args.port.is_none_or(|port| port == config.server_ports()[0])),
        ("--data-dir", args.data_dir.is_none() || args.data_dir.as_ref() == data_dir),
        ("--address", args.options.address.is_none_or(|address| address == config.listen.host)),
    ])
}

fn bootstrap(args: &Args, plan: &Plan, config: &Config, lock: &fs::File) -> anyhow::Result<()> {
    apply::prepare(plan)?;
    if !host::has_entries(Path::new(CA_DIR)) {
        // Create the CA in a temporary directory and rename it, so that an interrupted command leaves no partial CA.
        let staging = tempfile::tempdir_in("/var/lib/regent")?;
        regent_certs::create(&staging.path().join("ca"), &config.cluster, &[(plan.id.0, config.listen.host.to_string())])?;
        fs::rename(staging.path().join("ca"), CA_DIR)?;
    }
    apply::certificates(plan.id)?.iter().try_for_each(apply::write)?;
    plan.adopt.iter().try_for_each(|old| adopt::run(plan, old, &args.adoption, lock))?;
    args.rebuild.run(plan, config, lock)?;
    apply::start(plan)
}

/// Waits for the member, starts the join service and prints the `regent join` command.
async fn enable_joining(args: &Args, config: &Config, plan: Option<&Plan>) -> anyhow::Result<()> {
    let view = cluster::wait_until_ready(config, args.options.timeout).await?;
    cluster::wait(config, args.options.timeout, crate::replace_ca::distrusting_member).await?;
    virtual_ip::require_working(config).await?;
    let address = SocketAddr::new(config.listen.host, args.join_port);
    let token = join_service::start(address, args.token_ttl).await?;
    let quote = if address.is_ipv6() { "'" } else { "" };
    let command = format!("regent join {quote}{address}{quote} --token {}", token.reveal());
    let notes: Vec<String> = plan.iter().flat_map(|plan| &plan.rebuild).flat_map(|inheritance| inheritance.notes()).collect();
    if args.options.json {
        let mut outcome = plan::outcome(config, plan.is_some());
        outcome["notes"] = json!(notes);
        outcome["join_command"] = json!(command);
        outcome["join_address"] = json!(address);
        outcome["token"] = json!(token.reveal());
        outcome["expires"] = json!(token.expires);
        println!("{outcome}");
        return Ok(());
    }
    println!("{}", cluster::summary(config, &view));
    let host = config.virtual_ip.as_ref().map_or_else(|| "any member".to_owned(), |virtual_ip| virtual_ip.address.to_string());
    println!("Clients connect to port {} of {host}.", config.listen.read_write);
    if let Some(app) = config.database.as_ref().and_then(|database| database.application.as_ref()) {
        let is_new = plan.is_some_and(|plan| plan.rebuild.is_none());
        let unless = if is_new { "" } else { ", unless you have changed it" };
        println!("The password of the user {} is in {}{unless}.", app.user, app.password_file.display());
    }
    notes.iter().for_each(|note| println!("{note}"));
    println!("\nRun this on each other host before {}. Add --witness on a host without a database.\n\n{command}", token.expires);
    Ok(())
}
