//! `regent-controller`: the injection webhook and the cluster reconciler.

mod cmd;

use std::process::ExitCode;
use std::sync::LazyLock;

use clap::Parser;
use cmd::args::{Args, Command};
use cmd::{check, databases, gateway, logs, rest, run, token};
use regent_controller::database;

/// The package version and Git commit. `chaos/kube/image.sh` passes the commit in `REGENT_COMMIT`. No build script is used for
/// this, because it would recompile this package's library at every commit.
static VERSION: LazyLock<String> =
    LazyLock::new(|| format!("{} ({:.8})", env!("CARGO_PKG_VERSION"), option_env!("REGENT_COMMIT").unwrap_or("unknown")));

fn main() -> ExitCode {
    regent_sys::build::abort_on_panic();
    let args = Args::parse();
    let result = match args.command {
        Some(Command::Version) => {
            println!("regent-controller {}", *VERSION);
            Ok(())
        }
        Some(Command::Check(check)) => run_single_threaded(check::probe(&check.url)),
        Some(Command::Token(token)) => {
            let _ = rustls::crypto::ring::default_provider().install_default();
            run_single_threaded(token::rotate(&token))
        }
        Some(Command::Inject(inject)) => check::inject(&inject),
        Some(Command::Kinds) => print_crds(),
        Some(Command::Databases(args)) => serve(args.log_format, databases::run(*args)),
        Some(Command::Rest(args)) => serve(args.log_format, rest::run(*args)),
        Some(Command::Gateway(args)) => serve(args.log_format, gateway::run(*args)),
        Some(Command::Run(args)) => serve(args.log_format, run::run(*args)),
        None => serve(args.run.log_format, run::run(args.run)),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("regent-controller: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn print_crds() -> anyhow::Result<()> {
    print!("{}", database::manifest()?);
    Ok(())
}

fn serve(format: logs::LogFormat, task: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<()> {
    logs::start(format);
    let _ = rustls::crypto::ring::default_provider().install_default();
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    runtime.block_on(task)
}

fn run_single_threaded(task: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<()> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(task)
}
