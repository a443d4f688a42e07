//! `regent`: the agent beside a database server, and the supervisor that owns the server.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Parser, Subcommand};
use regent_dataops::migrate::{adopt, online};
use regent_dataops::{archiver, backup, restore, upgrade};
use regent_node::config::ignored_files;
use regent_node::logs::LogFormat;
use regent_node::pod::{existing_data, install, old_binaries, ownership};
use regent_node::server::temporary;
use regent_node::{config, logs, pod, setup};
use regent_supervisor::{Namespace, Options};

/// Failover for MySQL, MariaDB and PostgreSQL, decided by agents beside the servers.
#[derive(Parser)]
#[command(version, about, long_about = None)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

// Deferred: what the arguments of all commands take would stay with a supervisor for its whole life.
#[derive(Subcommand)]
#[command(defer = true)]
enum Command {
    /// Run the agent; the supervisor runs beside it.
    Agent(AgentArgs),
    /// Run supervisor and agent together, on a plain machine.
    Run(AgentArgs),
    /// Run the supervisor: `regent supervise --socket S --data-dir D --run-dir R -- mysqld`.
    Supervise(SuperviseArgs),
    /// Store the log of this member's server while it is primary, and make backups at their hour; `regent run` starts it.
    Archive(archiver::Args),
    /// Make the certificates of a cluster's agents; adds members to a CA that exists.
    Certs(CertsArgs),
    /// Check a settings file, and change nothing.
    Check {
        /// The settings file.
        #[arg(long)]
        config: PathBuf,
    },
    /// Make a backup of this member's database now.
    Backup(backup::Args),
    /// Found a cluster upon a backup, as it was at any instant.
    Restore(restore::Args),
    /// What runs in a pod upon a copy of a data volume that a snapshot has given; Regent's controllers write the command.
    #[command(hide = true)]
    Volume(restore::snapshot::Args),
    /// Found a cluster upon the data of a server that runs already: same data, accounts and settings, and a way back.
    Adopt(adopt::AdoptArgs),
    /// Look at the server outside that `move_in` names: all that keeps members from receiving from it, and what does not come along.
    MoveIn(online::Args),
    /// Bring PostgreSQL's data to another major version: first on a copy, which says what cannot work and how long it takes.
    Upgrade(upgrade::Args),
    /// Print which versions of the database servers Regent works with, as a table in Markdown.
    Versions,
    /// End the agent of this pod, so that it is started anew from the image that the pod names by now.
    Restart,
    /// Copy this binary, for an init container that brings it into the database's container.
    Install {
        /// Refuse if this volume holds a database that Regent did not make.
        #[arg(long)]
        volume: Option<PathBuf>,
        /// Make this directory, if this user may: where the kubelet makes it, on some volumes it belongs to root.
        #[arg(long)]
        make: Option<PathBuf>,
        #[command(flatten)]
        handover: install::Handover,
        /// Where to: a path, or a directory.
        target: PathBuf,
    },
    /// Copy the programs of this image's PostgreSQL, for an init container that brings them beside a newer version.
    Carry {
        /// The server's program.
        #[arg(long, default_value = "postgres")]
        program: PathBuf,
        /// Where to: an empty directory, whose path is the same beside the newer version.
        target: PathBuf,
    },
    /// Make the agent's folder on a pod's volume this user's own, for an init container.
    #[command(hide = true)]
    Folder {
        /// Open it to the group instead: the agent gets another user.
        #[arg(long)]
        share: bool,
        /// Where the volume refuses that, share it with its owner.
        #[arg(long, conflicts_with = "share")]
        or_group: bool,
        /// Leave it open until the agent starts: who is to found a cluster after all must see that there is none.
        #[arg(long, conflicts_with = "share")]
        early: bool,
        /// The folder.
        path: PathBuf,
    },
}

#[derive(clap::Args)]
struct AgentArgs {
    /// The settings file.
    #[arg(long, env = "REGENT_CONFIG", required_unless_present = "kubernetes")]
    config: Option<PathBuf>,
    /// Settings from the environment that the injection webhook writes; for `regent agent` only.
    #[arg(long, conflicts_with = "config")]
    kubernetes: bool,
    /// Given to the agent by the first process of its container, which starts it.
    #[arg(long, hide = true, requires = "kubernetes")]
    kept: bool,
    /// How log lines look. What is logged is said by RUST_LOG.
    #[arg(long, value_enum, default_value_t = LogFormat::Text, env = "REGENT_LOG_FORMAT")]
    log_format: LogFormat,
}

#[derive(clap::Args)]
struct SuperviseArgs {
    /// Unix socket for the agent.
    #[arg(long)]
    socket: PathBuf,
    /// Data directory of the server.
    #[arg(long)]
    data_dir: PathBuf,
    /// Directory for sockets, pid and secret files.
    #[arg(long)]
    run_dir: PathBuf,
    /// User of the server: a name or a number.
    #[arg(long)]
    user: Option<String>,
    /// User of the agent: besides root nobody else may connect. Without it the agent must be the supervisor's own user, or root. Where the
    /// supervisor is not root, the two need a group in common.
    #[arg(long)]
    agent: Option<String>,
    /// Root file system of the server, entered by chroot; data and run directory keep their paths in it.
    #[arg(long)]
    root: Option<PathBuf>,
    /// Never make a PID namespace.
    #[arg(long)]
    no_namespace: bool,
    /// Given by the process that starts a server for itself alone: it ends with that one.
    #[arg(long, hide = true, value_name = "PID")]
    bound_to: Option<u32>,
    /// The server's program, and arguments that it always gets.
    #[arg(last = true, required = true)]
    command: Vec<String>,
}

#[derive(clap::Args)]
struct CertsArgs {
    /// Where to.
    #[arg(long)]
    dir: PathBuf,
    /// Name of the cluster.
    #[arg(long)]
    cluster: String,
    /// A member, as ID=NAME; once for each.
    #[arg(long = "member", required = true, value_parser = parse_member)]
    members: Vec<(u64, String)>,
}

fn main() -> ExitCode {
    if let Some(code) = regent_supervisor::main_if_internal(std::env::args_os()) {
        return code;
    }
    let result = match Cli::parse().command {
        Command::Agent(args) if args.kubernetes && !args.kept => {
            logs::start(args.log_format);
            match pod::keep("--kept") {
                Ok(code) => return code,
                Err(error) => Err(error),
            }
        }
        Command::Agent(args) => agent(&args),
        Command::Run(args) => run_both(&args),
        Command::Supervise(args) => match temporary::bind(args.bound_to) {
            Ok(()) => return regent_supervisor::run(supervise(args)),
            Err(error) => Err(error),
        },
        Command::Archive(args) => archiver::run(&args),
        Command::Certs(args) => certs(&args),
        Command::Check { config } => check(&config),
        Command::Backup(args) => backup::run(&args),
        Command::Restore(args) => regent_dataops::run_restore(&args),
        Command::Volume(args) => restore::snapshot::run(&args),
        Command::Adopt(args) => adopt::run(&args),
        Command::MoveIn(args) => online::run(&args),
        Command::Upgrade(args) => upgrade::run(&args),
        Command::Versions => {
            print!("{}", regent_core::versions::markdown());
            Ok(())
        }
        Command::Restart => pod::restart(),
        Command::Install { volume, make, handover, target } => volume
            .map_or(Ok(()), |volume| existing_data::refuse(&volume))
            .and_then(|()| make.map_or(Ok(()), |path| install::make_folder(&path, handover)))
            .and_then(|()| install::install(&target))
            .map(|place| println!("installed {}", place.display())),
        Command::Carry { program, target } => {
            old_binaries::carry(&program, &target).map(|version| println!("PostgreSQL {version} is in {}", target.display()))
        }
        Command::Folder { share: true, path, .. } => {
            ownership::clear(&path);
            ownership::share(&path).map_err(anyhow::Error::from)
        }
        Command::Folder { share: false, or_group, early, path } => ownership::take(&path, "database", or_group).and_then(|()| {
            ownership::clear(&path);
            if early { Ok(()) } else { ownership::close(&path).map_err(anyhow::Error::from) }
        }),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("regent: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn agent(args: &AgentArgs) -> anyhow::Result<()> {
    // In a pod the settings are found later: that may take a while, and is logged.
    let config = if args.kubernetes { None } else { Some(settings(args)?.0) };
    let logs = logs::start(args.log_format);
    regent_consensus::tls::install_provider();
    // Decisions, SQL and RPC are all short: one thread, and an idle agent wakes no other. What clients send is not: it has
    // threads of its own, and never stands before a renewal.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let traffic = tokio::runtime::Builder::new_multi_thread().worker_threads(2).thread_name("router").enable_all().build()?;
    runtime.block_on(async {
        let (config, in_pod) = match config {
            Some(config) => (config, None),
            None => pod::start().await.map(|(config, in_pod)| (config, Some(in_pod)))?,
        };
        Box::pin(regent_runtime::run(config, logs, in_pod, traffic.handle())).await
    })
}

/// The settings file, read, and where it is.
fn settings(args: &AgentArgs) -> anyhow::Result<(config::Config, &std::path::Path)> {
    let Some(path) = &args.config else { anyhow::bail!("give the settings file by --config") };
    Ok((config::Config::load(path)?, path))
}

/// The supervisor as a child process of its own: it must survive the agent, and the agent must not be its thread.
fn run_both(args: &AgentArgs) -> anyhow::Result<()> {
    anyhow::ensure!(!args.kubernetes, "--kubernetes is for `regent agent`: in a pod supervisor and agent run apart");
    let (config, path) = settings(args)?;
    let mut child = None;
    if let (Some(supervisor), Some(database)) = (&config.supervisor, &config.database) {
        anyhow::ensure!(
            !supervisor.command.is_empty(),
            "{}: `regent run` needs supervisor.command, for example [mysqld]",
            path.display()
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
        child = Some(command.spawn()?);
    }
    let backups = config.backup.as_ref().filter(|_| config.database.is_some()).map(|_| archiver::ArchiverProcess::start(path));
    let result = agent(args);
    drop(backups);
    if let Some(mut child) = child {
        // The server is stopped by now, or its lease ends: the supervisor may go.
        archiver::terminate(&child);
        child.wait()?;
    }
    result
}

fn supervise(args: SuperviseArgs) -> Options {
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

fn certs(args: &CertsArgs) -> anyhow::Result<()> {
    regent_consensus::certs::create(&args.dir, &args.cluster, &args.members)?;
    println!("certificates of cluster {} are in {}", args.cluster, args.dir.display());
    Ok(())
}

fn check(path: &std::path::Path) -> anyhow::Result<()> {
    let config = config::Config::load(path)?;
    setup::check(&config)?;
    for (name, value) in config.database.iter().flat_map(|database| &database.server_settings) {
        regent_core::server_settings::check_run(config.engine, name, value)?;
    }
    if let Some(rules) = config.database.as_ref().and_then(|database| database.rules_source().ok().flatten()) {
        rules.read().map_err(|why| anyhow::anyhow!("the rules for clients: {why}"))?;
    }
    if let Some(backup) = &config.backup {
        regent_archive::Store::open(&backup.settings())?;
    }
    println!("{}: good; member {} of {} ({})", path.display(), config.member.name, config.cluster, config.engine);
    if let Some(advice) = config.move_in.as_ref().and_then(config::MoveIn::advice) {
        println!("{advice}");
    }
    let open = |database: &&config::Database| database.root_password_file.is_some() && database.root_host == "%";
    if config.engine != regent_core::EngineKind::Postgres && config.database.as_ref().filter(open).is_some() {
        println!(
            "`root` may log in from everywhere, as with the databases' own images: `root_host: localhost` keeps it to this machine"
        );
    }
    let overruled = adopt::overruled(&config);
    if !overruled.is_empty() {
        println!("Regent's own, whatever the adopted server had: {}", overruled.join(", "));
    }
    if let Some(said) = ignored_files::settings(&config) {
        println!("{said}");
    }
    Ok(())
}

fn parse_member(text: &str) -> Result<(u64, String), String> {
    let wrong = || format!("'{text}' is no ID=NAME, for example 1=m1");
    let (id, name) = text.split_once('=').ok_or_else(wrong)?;
    Ok((id.parse().map_err(|_| wrong())?, name.to_owned()))
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    #[test]
    fn no_comment_on_its_arguments_takes_the_place_of_a_commands_help() {
        let (listed, mut built) = (super::Cli::command(), super::Cli::command());
        built.build();
        for (listed, built) in listed.get_subcommands().zip(built.get_subcommands()) {
            assert_eq!(built.get_about(), listed.get_about());
        }
    }
}
