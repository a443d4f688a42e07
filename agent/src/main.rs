//! The `regent` binary: parses the command line and runs the agent, the supervisor or a data operation.
//!
//! The doc comments on commands and arguments are its `--help` text and the source of `docs/reference/regent.md`.

mod check;
mod children;
mod failure;
mod reload;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches as _, Parser, Subcommand};
use regent_core::Reason;
use regent_dataops::migrate::{adopt, online};
use regent_dataops::{archiver, backup, changes, dispose, dump, journal, repository, restore, upgrade};
use regent_node::logs::LogFormat;
use regent_node::pod::{existing_data, install, old_binaries, ownership};
use regent_node::server::temporary;
use regent_node::{config, logs, pod};
use regent_supervisor::{Namespace, Options};

use crate::children::Children;

const VERSION: &str = concat!(env!("CARGO_PKG_VERSION"), " (", env!("BUILD_COMMIT"), ")");

/// The commands in `--help`, by task.
const GROUPS: [(&str, &str); 6] = [
    ("Set up this host", "init join setup-proxy replace-ca certs check reload"),
    ("Migrate and upgrade", "adopt migrate upgrade versions"),
    ("Use the backups, also without a running cluster", "restore changes dump verify-backup repository journal dispose backup"),
    ("Run without the packages' units", "run proxy"),
    ("Other", "completion"),
    ("Internal, started by systemd or in a pod", "agent supervise archive virtual-ip install carry restart"),
];

/// Run MySQL, MariaDB or PostgreSQL with automatic failover. `regentctl` operates and restores a running cluster.
#[derive(Parser)]
#[command(version = VERSION, long_about = None)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

// Subcommands are built lazily. Otherwise a supervisor would keep the memory for all their arguments until it exits.
#[derive(Subcommand)]
#[command(defer = true)]
enum Command {
    /// Create a cluster on this host, with any existing data or from backups, and print the command that adds other hosts.
    #[command(after_help = "Examples:
  regent init --cluster shop --dry-run
  regent init --cluster shop --address 10.0.0.1 --json
  regent init --cluster shop --fencing-file fencing.yaml --virtual-ip 10.0.0.100
  regent init --replace shop --store s3://backups/regent --store-options s3 --key backup.key
  regent init --copy shop --store file:///mnt/backups --at '2026-11-21 10:59:59+01'")]
    Init(regent_setup::init::Args),
    /// Add this host to a cluster, as a replica or a witness.
    #[command(after_help = "Examples:
  regent join 10.0.0.1:7002 --token-file join-token
  regent join 10.0.0.1:7002 --token-file join-token --witness")]
    Join(regent_setup::join::Args),
    /// Create a new CA on this member, after the host with the CA's key was lost. The cluster keeps serving.
    #[command(after_help = "Examples:
  regent replace-ca
  regent replace-ca --trust MIIBhTCC")]
    ReplaceCa(regent_setup::replace_ca::Args),
    /// Configure and start the session proxy as a systemd service on this host.
    #[command(after_help = "Examples:
  regentctl token create web --role proxy --cluster | regent setup-proxy
  regent setup-proxy --agent 10.0.0.1:8008,10.0.0.2:8008 --cacert ca.pem --token-file proxy-token")]
    SetupProxy(regent_setup::proxy::Args),
    /// Print the keepalived configuration for the virtual IP. regent-virtual-ip.service runs this command.
    #[command(after_help = "Examples:
  regent virtual-ip > keepalived.conf")]
    VirtualIp(regent_setup::virtual_ip::Args),
    /// Answer `regent join` until the token expires. `regent init` starts this process.
    #[command(hide = true)]
    JoinService(regent_setup::join_service::Args),
    /// Run the agent. The supervisor must be started separately.
    Agent(AgentArgs),
    /// Run the supervisor and the agent together on a VM or bare-metal host.
    Run(AgentArgs),
    /// Restart only the agent with the installed binary and the current configuration. The database server keeps running.
    ///
    /// An invalid configuration is refused, and the running agent continues. The command returns when the new agent is ready.
    /// Clients of this member's router must reconnect. `systemctl reload regent-agent` runs this command.
    #[command(after_help = "Examples:
  regent reload --dry-run
  regent reload")]
    Reload(reload::Args),
    /// Run the supervisor, which starts and stops the database server.
    #[command(after_help = "Examples:
  regent supervise --socket /run/regent/supervisor.sock --data-dir /var/lib/regent/db/data --run-dir /run/regent/db -- mysqld")]
    Supervise(SuperviseArgs),
    /// Run a proxy that keeps client sessions open across a switchover.
    #[command(after_help = "Examples:
  regent proxy --agent 10.0.0.1:8008,10.0.0.2:8008 --cacert ca.pem --token-file proxy-token
  regent proxy --agent db1:8008 --cacert ca.pem --token-file proxy-token --listen 0.0.0.0:5432 --tls-host db.example.org")]
    Proxy(ProxyArgs),
    /// Archive the WAL or binlog while this member is primary, and take scheduled backups. `regent run` starts this process.
    Archive(archiver::Args),
    /// Create a CA and the agents' certificates, or add members to an existing CA.
    #[command(after_help = "Examples:
  regent certs --dir tls --cluster shop --member 1=db1 --member 2=db2 --member 3=db3")]
    Certs(CertsArgs),
    /// Validate a configuration file without changing anything. The database server's binary checks the parameters.
    Check {
        /// Validate this configuration file.
        #[arg(long, default_value = config::source::INSTALLED_FILE)]
        config: PathBuf,
        /// Only read the files of this service. The command passes this flag to itself, as that service's user.
        #[arg(long, hide = true, value_parser = ["agent", "archiver"])]
        service: Option<String>,
    },
    /// Take a base backup of this member's database now.
    Backup(backup::Args),
    /// Restore the newest backup into a temporary copy, test it, and record the result. Runs on any machine with the server binaries.
    VerifyBackup(restore::verify::Args),
    /// Find large deletes, updates and DDL in the archived WAL or binlog. `regentctl changes` does this for a running cluster.
    Changes(changes::Args),
    /// Take, list or export logical dumps in the backup repository.
    Dump(dump::Args),
    /// Scrub the backup repository, list its backup histories, or resolve a fork.
    Repository(repository::Args),
    /// Print the event journal that is archived in the backup repository, as JSON lines.
    #[command(after_help = "Examples:
  regent journal > journal.jsonl
  regent journal --store s3://backups/regent --store-options s3 --cluster shop > journal.jsonl
  regentctl report --archive journal.jsonl")]
    Journal(journal::Args),
    /// Delete a cluster's backups that are past a deadline, even the last one, and record it. The cluster may be gone.
    #[command(after_help = "Examples:
  regent dispose --store s3://backups/regent --store-options s3 --cluster shop --older-than 90d --dry-run
  regent dispose --store file:///mnt/backups --cluster shop --older-than 90d --json")]
    Dispose(dispose::Args),
    /// Restore a stopped or new cluster to a point in time (PITR), or run a drill. For a running one, use `regentctl restore`.
    Restore(restore::Args),
    /// Print what a backup repository has for a new cluster, including its secrets. `regent init` runs this command.
    #[command(hide = true)]
    BackupSource(restore::rebuild::Args),
    /// Verify or restore a volume snapshot in a pod. Regent's controllers generate this command.
    #[command(hide = true)]
    Volume(restore::snapshot::Args),
    /// Migrate a running server in place, keeping its data, accounts and parameters. Can be rolled back.
    #[command(after_help = "Examples:
  regent adopt --config regent.yaml --from /var/lib/mysql --dry-run
  regent adopt --config regent.yaml --from /var/lib/mysql --stop-unit mysql.service")]
    Adopt(adopt::AdoptArgs),
    /// Check the server in the `source` section for an online migration. Report what blocks replication and what is not migrated.
    #[command(visible_alias = "move-in")]
    Migrate(online::Args),
    /// Upgrade PostgreSQL to a new major version. Rehearse on a copy first to find incompatibilities and the time needed.
    #[command(after_help = "Examples:
  regent upgrade --config regent.yaml --to /usr/lib/postgresql/18/bin --rehearse")]
    Upgrade(upgrade::Args),
    /// Print the supported database versions as a Markdown table.
    Versions,
    /// Print a shell completion script.
    #[command(after_help = "Examples:
  regent completion bash > /etc/bash_completion.d/regent")]
    Completion {
        /// Generate the script for this shell.
        shell: clap_complete::Shell,
    },
    /// Write the man pages. `make dist` runs this command.
    #[command(hide = true)]
    Manpages {
        /// Write to this existing directory.
        directory: PathBuf,
    },
    /// Stop this pod's agent so that it restarts from the image now in the pod's spec.
    Restart,
    /// Copy this binary for use in the database container. Runs in an init container.
    Install {
        /// Fail if this volume holds a database that Regent did not create.
        #[arg(long)]
        volume: Option<PathBuf>,
        /// Create this directory if permitted. On some volumes it would belong to root if the kubelet created it.
        #[arg(long)]
        make: Option<PathBuf>,
        #[command(flatten)]
        handover: install::OwnershipArgs,
        /// Copy to this file or directory.
        target: PathBuf,
    },
    /// Copy this image's PostgreSQL binaries for use next to a newer major version. Runs in an init container.
    Carry {
        /// Use this server binary.
        #[arg(long, default_value = "postgres")]
        program: PathBuf,
        /// Copy to this empty directory. It must have the same path in the newer version's container.
        target: PathBuf,
    },
    /// Take ownership of the agent's directory on a pod's volume. Runs in an init container.
    #[command(hide = true)]
    Folder {
        /// Grant access to the group instead, because the agent will run as another user.
        #[arg(long)]
        share: bool,
        /// Share the directory with its owner if the volume does not allow taking ownership.
        #[arg(long, conflicts_with = "share")]
        or_group: bool,
        /// Leave the directory accessible until the agent starts, so that a bootstrap step can check that no cluster exists.
        #[arg(long, conflicts_with = "share")]
        early: bool,
        /// Change this directory.
        path: PathBuf,
    },
}

#[derive(clap::Args)]
struct AgentArgs {
    /// Read this configuration file.
    #[arg(long, env = "REGENT_CONFIG", required_unless_present = "kubernetes")]
    config: Option<PathBuf>,
    /// Read the configuration from the environment that the injection webhook sets. Only for `regent agent`.
    #[arg(long, conflicts_with = "config")]
    kubernetes: bool,
    /// Run as the child of the container's first process, which passes this flag.
    #[arg(long, hide = true, requires = "kubernetes")]
    kept: bool,
    /// Set the log format. RUST_LOG sets the log level.
    #[arg(long, value_enum, default_value_t = LogFormat::Text, env = "REGENT_LOG_FORMAT")]
    log_format: LogFormat,
}

#[derive(clap::Args)]
struct ProxyArgs {
    #[command(flatten)]
    proxy: regent_proxy::Args,
    /// Set the log format. RUST_LOG sets the log level.
    #[arg(long, value_enum, default_value_t = LogFormat::Text, env = "REGENT_LOG_FORMAT")]
    log_format: LogFormat,
}

#[derive(clap::Args)]
struct SuperviseArgs {
    /// Listen for the agent on this Unix socket.
    #[arg(long)]
    socket: PathBuf,
    /// Use this data directory for the server.
    #[arg(long)]
    data_dir: PathBuf,
    /// Keep sockets, PID files and secret files in this directory.
    #[arg(long)]
    run_dir: PathBuf,
    /// Run the server as this user (name or UID).
    #[arg(long)]
    user: Option<String>,
    /// Accept connections only from this user and root. By default the agent must run as the supervisor's user or root. Unless
    /// the supervisor runs as root, the two users need a common group.
    #[arg(long)]
    agent: Option<String>,
    /// Run the server in this chroot. The data and run directories keep their paths inside it.
    #[arg(long)]
    root: Option<PathBuf>,
    /// Do not create a PID namespace.
    #[arg(long)]
    no_namespace: bool,
    /// Exit when this process exits. Used for temporary servers.
    #[arg(long, hide = true, value_name = "PID")]
    bound_to: Option<u32>,
    /// Run this server binary, always with these arguments.
    #[arg(last = true, required = true)]
    command: Vec<String>,
}

#[derive(clap::Args)]
struct CertsArgs {
    /// Write the certificates and keys to this directory.
    #[arg(long)]
    dir: PathBuf,
    /// Issue the certificates for this cluster name.
    #[arg(long)]
    cluster: String,
    /// Issue a certificate for this member, given as ID=NAME. Repeat for each member.
    #[arg(long = "member", required = true, value_parser = parse_member)]
    members: Vec<(u64, String)>,
}

impl Command {
    /// The reason code for an error of this command that has no more specific one.
    fn fallback_reason(&self) -> Reason {
        match self {
            Self::Agent(_) | Self::Run(_) | Self::Restart | Self::Reload(_) => Reason::AgentFailed,
            Self::Supervise(_) => Reason::SupervisorFailed,
            Self::Proxy(_) => Reason::ProxyFailed,
            Self::Check { .. } => Reason::ConfigInvalid,
            Self::Archive(_) | Self::Backup(_) | Self::Dump(_) | Self::Repository(_) | Self::Journal(_) | Self::Dispose(_) => {
                Reason::BackupFailed
            }
            Self::Restore(_) | Self::Changes(_) | Self::BackupSource(_) | Self::VerifyBackup(_) | Self::Volume(_) => {
                Reason::RestoreFailed
            }
            Self::Adopt(_) | Self::Migrate(_) => Reason::MigrationFailed,
            Self::Init(_)
            | Self::Join(_)
            | Self::JoinService(_)
            | Self::ReplaceCa(_)
            | Self::SetupProxy(_)
            | Self::VirtualIp(_) => Reason::SetupFailed,
            Self::Upgrade(_) => Reason::UpgradeFailed,
            Self::Completion { .. } | Self::Manpages { .. } => Reason::InvalidRequest,
            Self::Certs(_) | Self::Versions | Self::Install { .. } | Self::Carry { .. } | Self::Folder { .. } => {
                Reason::SetupFailed
            }
        }
    }
}

fn grouped_command() -> clap::Command {
    let command = Cli::command();
    let template = regent_sys::help::grouped_template(&GROUPS, |name| {
        let found = command.find_subcommand(name)?;
        Some((found.get_about()?.to_string(), found.get_visible_aliases().collect()))
    });
    command.help_template(template)
}

fn main() -> ExitCode {
    regent_sys::build::abort_on_panic();
    regent_sys::build::set_commit(env!("BUILD_COMMIT"));
    if let Some(code) =
        regent_supervisor::main_if_internal(std::env::args_os()).or_else(regent_node::fencing::ipmitool::exec_if_requested)
    {
        return code;
    }
    let command = match grouped_command().try_get_matches().and_then(|matches| Cli::from_arg_matches(&matches)) {
        Ok(cli) => cli.command,
        Err(error) if error.use_stderr() => {
            let _printed = error.print();
            eprintln!("regent: {}", Reason::InvalidRequest.tag("invalid command line"));
            return ExitCode::from(2);
        }
        Err(help) => help.exit(),
    };
    let fallback = command.fallback_reason();
    let result = match command {
        Command::Agent(args) if args.kubernetes && !args.kept => {
            logs::start(args.log_format);
            match pod::supervise_agent("--kept") {
                Ok(code) => return code,
                Err(error) => Err(error),
            }
        }
        Command::Agent(args) => run_agent(&args, &Children::default()),
        Command::Reload(args) => reload::run(&args),
        Command::Run(args) => run_with_supervisor(&args),
        Command::Supervise(args) => match temporary::bind_to_parent(args.bound_to) {
            Ok(()) => return run_supervisor(args),
            Err(error) => Err(error),
        },
        Command::Proxy(args) => {
            logs::start(args.log_format);
            regent_proxy::run(args.proxy)
        }
        Command::Init(args) => regent_setup::init::run(&args),
        Command::Join(args) => regent_setup::join::run(&args),
        Command::ReplaceCa(args) => regent_setup::replace_ca::run(&args),
        Command::SetupProxy(args) => regent_setup::proxy::run(&args),
        Command::VirtualIp(args) => regent_setup::virtual_ip::run(&args),
        Command::JoinService(args) => regent_setup::join_service::run(&args),
        Command::Archive(args) => archiver::run(&args),
        Command::Certs(args) => create_certs(&args),
        Command::Check { config, service } => check::run(&config, service.as_deref()),
        Command::Backup(args) => backup::run(&args),
        Command::Changes(args) => changes::run(&args),
        Command::Dump(args) => dump::run(&args),
        Command::Repository(args) => repository::run(&args),
        Command::VerifyBackup(args) => restore::verify::run(&args),
        Command::Journal(args) => journal::run(&args),
        Command::Dispose(args) => dispose::run(&args),
        Command::Restore(args) => regent_dataops::run_restore(&args),
        Command::BackupSource(args) => restore::rebuild::run(&args),
        Command::Volume(args) => restore::snapshot::run(&args),
        Command::Adopt(args) => adopt::run(&args),
        Command::Migrate(args) => online::run(&args),
        Command::Upgrade(args) => upgrade::run(&args),
        Command::Versions => {
            print!("{}", regent_core::versions::markdown());
            Ok(())
        }
        Command::Completion { shell } => {
            clap_complete::generate(shell, &mut Cli::command(), "regent", &mut std::io::stdout());
            Ok(())
        }
        Command::Manpages { directory } => clap_mangen::generate_to(Cli::command(), directory).map_err(anyhow::Error::from),
        Command::Restart => pod::restart(),
        Command::Install { volume, make, handover, target } => volume
            .map_or(Ok(()), |volume| existing_data::check_absent(&volume))
            .and_then(|()| make.map_or(Ok(()), |path| install::create_agent_dir(&path, handover)))
            .and_then(|()| install::install(&target))
            .map(|binary| println!("installed {}", binary.display())),
        Command::Carry { program, target } => {
            old_binaries::export(&program, &target).map(|version| println!("PostgreSQL {version} is in {}", target.display()))
        }
        Command::Folder { share: true, path, .. } => {
            ownership::remove_source_dir(&path);
            ownership::share(&path).map_err(anyhow::Error::from)
        }
        Command::Folder { share: false, or_group, early, path } => ownership::take(&path, "database", or_group).and_then(|()| {
            ownership::remove_source_dir(&path);
            if early { Ok(()) } else { ownership::make_private(&path).map_err(anyhow::Error::from) }
        }),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("regent: {}", failure::message_with_reason(&error, fallback));
            ExitCode::FAILURE
        }
    }
}

fn run_agent(args: &AgentArgs, children: &Children) -> anyhow::Result<()> {
    // In a pod the configuration is loaded later, because that may be slow and needs logging.
    let config = if args.kubernetes { None } else { Some(load_config(args)?) };
    let logs = logs::start(args.log_format);
    regent_consensus::tls::install_provider();
    // The agent's decisions, SQL queries and RPCs are short tasks, so they share one thread. An idle agent then wakes only that
    // thread. Client traffic has its own threads, so that it never delays a lease renewal.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let traffic = tokio::runtime::Builder::new_multi_thread().worker_threads(2).thread_name("router").enable_all().build()?;
    let Some((config, path)) = config else {
        return runtime.block_on(async {
            let (config, in_pod) = pod::start().await?;
            Box::pin(regent_runtime::run(config, logs, Some(in_pod), traffic.handle())).await
        });
    };
    let process = reload::listen(&config, path, children);
    match runtime.block_on(regent_runtime::run_on_host(config, logs, process.clone(), traffic.handle()))? {
        regent_runtime::Exit::Restart => process.restart(),
        _ => Ok(()),
    }
}

/// Returns the configuration and its path.
fn load_config(args: &AgentArgs) -> anyhow::Result<(config::Config, &std::path::Path)> {
    let Some(path) = &args.config else { anyhow::bail!("specify the configuration file with --config") };
    Ok((config::Config::load_host_files(path)?, path))
}

/// Runs the agent, with the supervisor as a child process. They cannot share a process: the supervisor must survive the agent.
fn run_with_supervisor(args: &AgentArgs) -> anyhow::Result<()> {
    anyhow::ensure!(
        !args.kubernetes,
        Reason::InvalidRequest.tag("--kubernetes is for `regent agent`: in a pod, the supervisor and the agent run separately")
    );
    let (config, path) = load_config(args)?;
    let mut children = Children::inherited();
    if let (None, Some(supervisor), Some(database)) = (children.supervisor, &config.supervisor, &config.database) {
        anyhow::ensure!(
            !supervisor.command.is_empty(),
            Reason::ConfigInvalid.tag(format!("{}: `regent run` needs supervisor.command, for example [mysqld]", path.display()))
        );
        let mut command = std::process::Command::new(std::env::current_exe()?);
        command.arg("supervise").arg("--socket").arg(&supervisor.socket);
        command.arg("--data-dir").arg(&database.data_dir).arg("--run-dir").arg(&database.run_dir);
        if let Some(user) = &supervisor.user {
            command.arg("--user").arg(user);
        }
        if let Some(root) = &supervisor.root {
            command.arg("--root").arg(root);
        }
        command.arg("--").args(&supervisor.command);
        children.start_supervisor(&mut command, &supervisor.socket)?;
    }
    let has_backups = config.backup.is_some() || config::Config::load(path).is_ok_and(|config| config.backup.is_some());
    if has_backups && config.database.is_some() || config.is_backup_host() {
        children.start_archiver(path);
    }
    let result = run_agent(args, &children);
    children.stop()?;
    result
}

fn run_supervisor(args: SuperviseArgs) -> ExitCode {
    // Print no reason code for a temporary server: its parent reports the supervisor's last line and adds its own code.
    let is_temporary = args.bound_to.is_some();
    let code = regent_supervisor::run(supervisor_options(args));
    if code != ExitCode::SUCCESS && !is_temporary {
        eprintln!("regent: {}", Reason::SupervisorFailed.tag("the supervisor failed"));
    }
    code
}

fn supervisor_options(args: SuperviseArgs) -> Options {
    Options {
        socket: args.socket,
        data_dir: args.data_dir,
        run_dir: args.run_dir,
        user: args.user,
        agent: args.agent,
        root: args.root,
        command: args.command,
        namespace: if args.no_namespace { Namespace::Never } else { Namespace::Auto },
    }
}

fn create_certs(args: &CertsArgs) -> anyhow::Result<()> {
    regent_consensus::certs::create(&args.dir, &args.cluster, &args.members)?;
    for file in regent_consensus::certs::add_hosts(&args.dir, &args.members)? {
        println!("reissued {} with the new address: copy it to its member", file.display());
    }
    println!("certificates of cluster {} are in {}", args.cluster, args.dir.display());
    Ok(())
}

fn parse_member(text: &str) -> Result<(u64, String), String> {
    let invalid = || format!("'{text}' is not ID=NAME, for example 1=m1");
    let (id, name) = text.split_once('=').ok_or_else(invalid)?;
    Ok((id.parse().map_err(|_| invalid())?, name.to_owned()))
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    #[test]
    fn help_lists_every_command_once() {
        let command = super::Cli::command();
        let mut all: Vec<_> = command.get_subcommands().filter(|each| !each.is_hide_set()).map(clap::Command::get_name).collect();
        let mut listed: Vec<_> = super::GROUPS.iter().flat_map(|(_, names)| names.split(' ')).collect();
        all.sort_unstable();
        listed.sort_unstable();
        assert_eq!(listed, all);
    }

    #[test]
    fn argument_struct_docs_do_not_override_subcommand_help() {
        let (listed, mut built) = (super::Cli::command(), super::Cli::command());
        built.build();
        for (listed, built) in listed.get_subcommands().zip(built.get_subcommands()) {
            assert_eq!(built.get_about(), listed.get_about());
        }
    }
}
