//! `regent check`: validates a configuration as the services' users, and with the database server's own binary.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use anyhow::{Context as _, anyhow, ensure};
use regent_core::{EngineKind, MemberId, Reason};
use regent_dataops::migrate::adopt;
use regent_engine::client_rules::ClientRules;
use regent_node::config::{self, Config, ignored_files};
use regent_node::server::local_check::LocalCheck;
use regent_node::setup;
use regent_sys::fs;

pub(crate) fn run(path: &Path, service: Option<&str>) -> anyhow::Result<()> {
    let config = Config::load_for_backups(path)?;
    match service {
        Some("agent") => return check_agent(&config),
        Some(_) => return check_archiver(&config),
        None => check_agent(&config).and_then(|()| check_archiver(&config))?,
    }
    config.virtual_ip.iter().try_for_each(regent_setup::virtual_ip::preflight)?;
    check_supervisor(&config)?;
    check_as_service_users(&config, path)?;
    let mut warnings = check_server(&config)?;
    warnings.extend(regent_node::state::exchange::permission_warning(config.exchange()));
    println!("{}: good; member {} of {} ({})", path.display(), config.member.name, config.cluster, config.engine);
    warnings.iter().for_each(|warning| println!("warning: {warning}"));
    print_advice(&config)
}

/// Checks everything that the agent reads. Skips the backup repository, whose credentials the agent may not have.
pub(crate) fn check_agent(config: &Config) -> anyhow::Result<()> {
    setup::check(config)?;
    setup::check_optional_files(config)?;
    for (name, value) in config.database.iter().flat_map(|database| &database.server_settings) {
        regent_core::server_settings::check_init_sql(config.engine, name, value)?;
    }
    client_rules(config).map(drop)
}

fn client_rules(config: &Config) -> anyhow::Result<Option<ClientRules>> {
    let source = config.database.as_ref().and_then(|database| database.rules_source().ok().flatten());
    let rules = source.map(|source| source.read()).transpose();
    rules.map_err(|error| anyhow!(Reason::ClientRulesInvalid.tag(format!("client authentication rules: {error}"))))
}

/// A witness without a `database` section uses only the backup schedule, and need not have the repository's keys.
fn check_archiver(config: &Config) -> anyhow::Result<()> {
    if let Some(backup) = config.backup.as_ref().filter(|_| config.database.is_some()) {
        regent_consensus::tls::install_provider();
        setup::check_engine(config)?;
        regent_archive::Repository::open(&backup.settings())?;
    }
    Ok(())
}

/// Checks what a start as root would refuse: an unknown user, and a link that leads out of a directory that another user owns.
fn check_supervisor(config: &Config) -> anyhow::Result<()> {
    if let Some(supervisor) = &config.supervisor {
        regent_supervisor::command_as(supervisor.user.as_deref(), supervisor.root.as_deref(), false, Path::new("true"))
            .context("supervisor.user")?;
    }
    let database = config.database.iter().flat_map(|database| [&database.data_dir, &database.run_dir]);
    for path in database.chain([&config.directory]) {
        let refused = fs::pin(path).err().filter(|error| error.kind() != std::io::ErrorKind::NotFound && fs::is_root());
        refused.map_or(Ok(()), Err).with_context(|| format!("cannot use {}", path.display()))?;
    }
    Ok(())
}

/// Root can read files that the services cannot. Each service's user is the owner of a file that it has created.
fn check_as_service_users(config: &Config, path: &Path) -> anyhow::Result<()> {
    let owner =
        |path: &Path| fs::metadata(path).ok().filter(|file| file.uid() != 0 && fs::is_root() && config.has_packaged_layout());
    let agent = owner(&config.directory).map(|dir| ("agent", dir.uid().to_string()));
    let archiver = owner(&config.exchange().join("archive.lock")).filter(|_| config.backup.is_some());
    // A draft elsewhere, such as in root's home directory, is not meant for the services yet.
    let path = std::path::absolute(path)?;
    let services = agent.into_iter().chain(archiver.map(|lock| ("archiver", format!("{}:{}", lock.uid(), lock.gid()))));
    for (service, user) in services.filter(|_| path.starts_with("/etc")) {
        let mut command = regent_supervisor::command_as(Some(&user), None, false, Path::new("/proc/self/exe"))?;
        let output =
            command.args(["check", "--service", service, "--config"]).arg(&path).output().context("cannot run the check")?;
        let message = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "as the {service}'s user: {}", message.trim().trim_start_matches("regent: "));
    }
    Ok(())
}

/// Runs the validation of `regentctl config`. Returns the warnings.
fn check_server(config: &Config) -> anyhow::Result<Vec<String>> {
    let (parameters, rules) = (config.parameters(), client_rules(config)?);
    let engine = setup::make_engine(config, config.configured_id().unwrap_or(MemberId(1)))?;
    let administration = engine.as_ref().and_then(|engine| engine.administration());
    let Some(administration) = administration.filter(|_| !parameters.is_empty() || rules.is_some()) else {
        return Ok(Vec::new());
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    match runtime.block_on(administration.check(&LocalCheck::new(config), &parameters, &BTreeSet::new(), rules.as_ref())) {
        Ok(check) if check.errors.is_empty() => Ok(check.warnings),
        Ok(check) => Err(anyhow!("the database server refuses the configuration: {}", check.errors.join("; "))),
        Err(error) => Ok(vec![format!("the database server did not check the parameters: {}", error.detail)]),
    }
}

fn print_advice(config: &Config) -> anyhow::Result<()> {
    if let Some(advice) = config.move_in.as_ref().and_then(config::MoveIn::advice) {
        println!("{advice}");
    }
    let has_remote_root = |database: &&config::Database| database.root_password_file.is_some() && database.root_host == "%";
    if config.engine != EngineKind::Postgres && config.database.as_ref().filter(has_remote_root).is_some() {
        println!("`root` may log in from any host, as in the official images: `root_host: localhost` restricts it to this host");
    }
    for warning in regent_node::address_rules::warnings(config)? {
        println!("warning: {warning}");
    }
    let overridden = adopt::overridden_settings(config);
    if !overridden.is_empty() {
        println!("Regent overrides these parameters of the adopted server: {}", overridden.join(", "));
    }
    if let Some(warning) = ignored_files::warning(config) {
        println!("{warning}");
    }
    Ok(())
}
