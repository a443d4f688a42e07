//! Carries out a plan. The plan is saved first and each step is idempotent, so a repeated command resumes it.

use std::io::{ErrorKind, Write as _};
use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::fs::{PermissionsExt as _, fchown};
use std::path::Path;

use anyhow::{Context as _, ensure};
use regent_core::{MemberId, Reason};
use regent_node::config::ignored_files::DISPLACED_SERVER_OPTIONS;
use regent_node::config::{Config, Database};
use regent_sys::file;
use regent_sys::fs::{self, Permissions};

use crate::apparmor::Profile;
use crate::instance::Instance;
use crate::plan::{File, Plan, Readers, is_shareable};
use crate::{AGENT_DIR, CA_DIR, CONFIG, ETC, TLS_DIR, config_text, host};

/// The saved plan. It exists from the first change until the member has joined the cluster.
const PENDING_PLAN: &str = "/var/lib/regent/setup.json";

pub(crate) enum SetupState {
    Fresh,
    Interrupted(Plan),
    Configured,
}

pub(crate) fn setup_state() -> anyhow::Result<SetupState> {
    match fs::read(PENDING_PLAN) {
        Ok(text) => {
            Ok(SetupState::Interrupted(serde_json::from_slice(&text).with_context(|| format!("{PENDING_PLAN} is damaged"))?))
        }
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error).context(PENDING_PLAN),
        Err(_) if Path::new(CONFIG).exists() => Ok(SetupState::Configured),
        Err(_) => {
            for directory in [AGENT_DIR, CA_DIR, TLS_DIR] {
                host::require_empty(directory, "it is left from an earlier installation, so move it away")?;
            }
            Ok(SetupState::Fresh)
        }
    }
}

/// Checks that nothing blocks the plan, adds the server's AppArmor profile to it, and listens on the member's ports.
pub(crate) fn preflight(plan: &mut Plan) -> anyhow::Result<Vec<TcpListener>> {
    let config = config_text::parse(&plan.config)?;
    // Require an empty parent directory, because a reclone deletes the data directory's siblings.
    let remedy = "the data directory needs an empty parent. Move the contents away, or give `regent init` another --data-dir";
    data_parent(&config).map_or(Ok(()), |parent| host::require_empty(parent, remedy))?;
    plan.disable.iter().try_for_each(Instance::require_stoppable)?;
    config.virtual_ip.iter().try_for_each(crate::virtual_ip::preflight)?;
    require_locale(&config)?;
    if let Some((binary, parent)) = config.supervisor.as_ref().and_then(|own| own.command.first()).zip(data_parent(&config)) {
        plan.apparmor = Profile::find(Path::new(binary), parent)?.map(Box::new);
    }
    let listen = &config.listen;
    let ports = [listen.peer, listen.api, listen.read_write].into_iter().chain(listen.read_only);
    let mut listeners = ports.map(|port| host::listen(listen.host, port)).collect::<Result<Vec<_>, _>>()?;
    let stops_a_server = plan.disable.iter().chain(&plan.adopt).any(|old| old.is_running);
    for port in config.server_ports().into_iter().filter(|port| *port != 0) {
        if stops_a_server {
            listeners.extend(host::listen(listen.host, port).ok());
        } else {
            host::listen(Ipv4Addr::LOCALHOST.into(), port)?;
            listeners.push(host::listen(listen.host, port)?);
        }
    }
    Ok(listeners)
}

/// PostgreSQL refuses connections to a database whose locale the host lacks.
fn require_locale(config: &Config) -> anyhow::Result<()> {
    let arguments = config.database.as_ref().map(Database::initdb_args).unwrap_or_default();
    let Some(locale) = arguments.split(' ').find_map(|argument| argument.strip_prefix("--locale=")) else { return Ok(()) };
    let canonical = |name: &str| name.to_lowercase().replace(['-', '\'', '"'], "");
    let is_installed = host::run("locale", &["-a"])?.lines().any(|installed| canonical(installed) == canonical(locale));
    let message = format!("this host lacks the locale {locale}: install it, for example with `dpkg-reconfigure locales`");
    ensure!(is_installed, Reason::ConfigInvalid.tag(message));
    Ok(())
}

fn data_parent(config: &Config) -> Option<&Path> {
    config.database.as_ref()?.data_dir.parent()
}

/// Saves the plan, writes directories and files, and disables empty instances. Runs before any adoption.
pub(crate) fn prepare(plan: &Plan) -> anyhow::Result<()> {
    eprintln!("{}", plan.steps().join("\n"));
    fs::create_dir_all("/var/lib/regent")?;
    file::write_private(Path::new(PENDING_PLAN), serde_json::to_vec(plan)?).context(PENDING_PLAN)?;
    create_dir(Path::new(ETC), "regent", 0o751)?;
    create_dir(Path::new(TLS_DIR), "regent", 0o750)?;
    let config = config_text::parse(&plan.config)?;
    config.exchange.iter().try_for_each(|exchange| create_dir(exchange, "regent-archive", 0o2770))?;
    // Give the data directory's parent to the server's user, because a newly mounted volume belongs to root.
    if let Some((parent, user)) =
        data_parent(&config).zip(config.supervisor.as_ref().and_then(|supervisor| supervisor.user.as_ref()))
    {
        fs::create_dir_all(parent).with_context(|| format!("cannot create {}", parent.display()))?;
        let id = |flag| anyhow::Ok(Some(host::run("id", &[flag, user])?.parse()?));
        fs::chown(parent, id("-u")?, id("-g")?).with_context(|| format!("cannot give {} to {user}", parent.display()))?;
    }
    plan.apparmor.iter().zip(data_parent(&config)).try_for_each(|(profile, parent)| profile.extend(parent))?;
    // The configuration is written last. If it exists, rewrite nothing: the operator may have edited any of the files.
    if !Path::new(CONFIG).exists() {
        plan.files.iter().try_for_each(write)?;
        write(&File::new(CONFIG, Readers::AgentAndArchiver, &plan.config))?;
    }
    plan.disable.iter().try_for_each(disable)
}

pub(crate) fn start(plan: &Plan) -> anyhow::Result<()> {
    if plan.overrides_cache {
        remove_cache_parameter(&config_text::parse(&plan.config)?)?;
    }
    host::run("systemctl", &["daemon-reload"])?;
    systemctl(&["enable", "--now"], plan)
}

/// Removes the cache size from the database parameters, where it would take precedence over `database.cache_mb`.
fn remove_cache_parameter(config: &Config) -> anyhow::Result<()> {
    let file = config.database.as_ref().and_then(|database| database.server_settings_file.as_ref());
    let Some(path) = file.filter(|path| is_shareable(path)) else { return Ok(()) };
    let migrated = read(path)?;
    let text = config_text::without_keys(&migrated, &["shared_buffers", "innodb_buffer_pool_size"]);
    if text != migrated {
        eprintln!("--cache-mb replaces the old server's cache size.");
    }
    write(&File::new(path, Readers::AgentAndArchiver, text))
}

/// Stops the services and removes the configuration, so that a plan with another member ID can be applied.
pub(crate) fn roll_back(plan: &Plan) -> anyhow::Result<()> {
    systemctl(&["disable", "--now"], plan)?;
    fs::remove_file(CONFIG).context(CONFIG)
}

pub(crate) fn systemctl(action: &[&str], plan: &Plan) -> anyhow::Result<()> {
    let arguments: Vec<&str> = action.iter().copied().chain(plan.units.iter().map(String::as_str)).collect();
    host::run("systemctl", &arguments).map(drop)
}

pub(crate) fn finish() -> anyhow::Result<()> {
    fs::remove_file(PENDING_PLAN).context(PENDING_PLAN)
}

/// Fails if the agent is stopped, instead of starting it: an operator may have stopped it for a restore or an upgrade.
pub(crate) fn require_running() -> anyhow::Result<()> {
    let message = format!("{CONFIG} exists, but regent-agent is stopped: start Regent's services with `systemctl start`");
    ensure!(host::run("systemctl", &["is-active", "regent-agent"]).is_ok(), Reason::NotReady.tag(message));
    Ok(())
}

pub(crate) fn disable(old: &Instance) -> anyhow::Result<()> {
    if let Some(path) = old.start_conf().filter(|path| path.exists()) {
        fs::write(path, "manual\n")?;
    }
    let Some(unit) = &old.unit else { return Ok(()) };
    let options = Path::new(DISPLACED_SERVER_OPTIONS);
    if unit == "mysql.service" && options.parent().is_some_and(Path::exists) {
        let text = "# Regent's server has the port, and does not read this file.\n[mysqld]\nskip-networking\n";
        write(&File::new(options, Readers::Everyone, text))?;
    }
    // A unit that the operator has written cannot be masked, and neither can one that is masked already.
    let is_packaged = fs::symlink_metadata(Path::new("/etc/systemd/system").join(unit)).is_err();
    if host::has_unit(unit) || is_packaged {
        host::run("systemctl", &["disable", "--now", unit])?;
    }
    if is_packaged {
        host::run("systemctl", &["mask", unit])?;
    }
    Ok(())
}

pub(crate) fn read(path: impl AsRef<Path>) -> anyhow::Result<String> {
    fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.as_ref().display()))
}

pub(crate) fn write(new: &File) -> anyhow::Result<()> {
    let (group, mode) = match new.readers {
        Readers::Agent => (host::group_id("regent")?, 0o640),
        Readers::AgentAndArchiver => (host::group_id("regent-archive")?, 0o640),
        Readers::Everyone => (0, 0o644),
    };
    new.path.parent().map_or(Ok(()), fs::create_dir_all)?;
    let fill = |file: &mut fs::File| fchown(&*file, None, Some(group)).and_then(|()| file.write_all(new.text.as_bytes()));
    file::replace(&new.path, mode, fill).with_context(|| format!("cannot write {}", new.path.display()))
}

fn create_dir(path: &Path, group: &str, mode: u32) -> anyhow::Result<()> {
    fs::create_dir_all(path).with_context(|| format!("cannot create {}", path.display()))?;
    fs::chown(path, None, Some(host::group_id(group)?))?;
    Ok(fs::set_permissions(path, Permissions::from_mode(mode))?)
}

/// The files that a member needs from the CA's directory.
pub(crate) fn certificates(id: MemberId) -> anyhow::Result<Vec<File>> {
    let copy = |name| Ok(File::new(format!("{TLS_DIR}/{name}"), Readers::Agent, read(format!("{CA_DIR}/{name}"))?));
    ["ca.pem".to_owned(), format!("{id}.pem"), format!("{id}.key")].into_iter().map(copy).collect()
}

/// Reads the files in `/etc/regent` that `config` names, and decides which group may read each. The archiver may not read the
/// files for API tokens, notifications and fence devices.
pub(crate) fn shared_files(config: &str, witness: bool) -> anyhow::Result<Vec<File>> {
    let for_archiver = config_text::without_keys(config, &["token_file", "named_tokens_file", "notifications", "fencing_file"]);
    let for_archiver = config_text::named_files(&for_archiver, witness)?;
    let copy = |path| {
        let readers = if for_archiver.contains(path) { Readers::AgentAndArchiver } else { Readers::Agent };
        Ok(File::new(path, readers, read(path)?))
    };
    let named = config_text::named_files(config, witness)?;
    named.iter().filter(|path| is_shareable(path)).map(copy).collect()
}
