//! `regentctl`: inspects and manages a cluster through any member's API.
//!
//! ```text
//!   Args ──► Connection (addresses, TLS, token) ──► Client ──► /cluster, /switchover … of the first member that answers
//!                                                     └──► tables, JSON, or one plain error and an exit code
//! ```

#![cfg_attr(test, allow(clippy::disallowed_methods))]
#![deny(clippy::print_stderr, reason = "`terminal::note` removes control characters")]

mod account;
mod args;
mod audit;
mod backup;
mod certs;
mod change;
mod changes;
mod client;
mod config;
mod connection;
mod console;
mod database_ca;
mod doctor;
mod dump;
mod failure;
mod fencing;
mod host_access;
mod journal;
mod list;
mod member;
mod notifications;
mod operations;
mod parameters;
mod passwords;
mod plugin;
mod proxies;
mod restart;
mod restore;
mod secret;
mod settings;
mod sql;
mod stop;
mod tables;
mod task;
mod terminal;
mod token;
mod tunnels;
mod upgrade;
mod verify;
mod warming;
mod watch;

use std::io::{IsTerminal, Write};
use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches};
use tokio::signal::unix::{SignalKind, signal};

use args::{Args, Command, Output, PasswordsCommand};
use client::Client;
use connection::Connection;
use failure::Failure;
use tunnels::Tunnels;

const VERSION: &str = concat!(env!("CARGO_PKG_VERSION"), " (", env!("BUILD_COMMIT"), ")");

fn main() -> ExitCode {
    let plugin_args = plugin::is_invoked(std::env::args_os().next().as_deref()).then(plugin::parse);
    let (args, target) = match plugin_args {
        Some((args, target)) => (args, Some(target)),
        None => (parse(), None),
    };
    if let Command::Completion { shell } = args.command {
        clap_complete::generate(shell, &mut Args::command(), "regentctl", &mut std::io::stdout());
        return ExitCode::SUCCESS;
    }
    if let Command::Manpages { directory } = &args.command {
        let Err(error) = clap_mangen::generate_to(Args::command(), directory) else { return ExitCode::SUCCESS };
        terminal::note(&format!("regentctl: cannot write the man pages to {}: {error}", directory.display()));
        return ExitCode::FAILURE;
    }
    if let Command::Token { command } = &args.command
        && !command.is_cluster_wide()
    {
        return token::run(command, args.output).map_or_else(|failure| report_failure(&failure, None), |()| ExitCode::SUCCESS);
    }
    // In scripts, the address in use is printed only with `--verbose` or after a failure that it may explain.
    let show_source = args.verbose || (args.output == Output::Table && std::io::stdout().is_terminal());
    let connection = match &target {
        Some(target) => Tunnels::find(target).map(|tunnels| Connection::tunneled(tunnels, &args)),
        None => Connection::resolve(&args),
    };
    let connection = match connection {
        Ok(connection) => connection,
        Err(failure) => return report_failure(&failure, None),
    };
    let source = connection.source.clone();
    if show_source {
        terminal::note(&format!("regentctl: {source}"));
    }
    let is_server = matches!(args.command, Command::Console(_));
    let client = Client::new(connection, &args);
    let result = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| Failure::Usage(format!("cannot start the runtime: {error}")))
        .and_then(|runtime| runtime.block_on(until_terminated(run(args, client), is_server)));
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => report_failure(&failure, (!show_source).then_some(&source)),
    }
}

fn parse() -> Args {
    let matches = args::grouped(Args::command()).version(VERSION).get_matches();
    Args::from_arg_matches(&matches).unwrap_or_else(|error| error.format(&mut Args::command()).exit())
}

fn report_failure(failure: &Failure, source: Option<&String>) -> ExitCode {
    terminal::note(&format!("regentctl: {}", failure.message_with_reason()));
    if let Some(hint) = terminal::details_hint(&failure.to_string()) {
        terminal::note(hint);
    }
    if let Some(source) = source.filter(|_| matches!(failure, Failure::Unreachable(_) | Failure::Denied(_))) {
        terminal::note(&format!("regentctl: {source}"));
    }
    ExitCode::from(failure.exit_code())
}

/// Drops `command` on SIGTERM, so that its child processes are cleaned up.
async fn until_terminated(command: impl Future<Output = Result<(), Failure>>, is_server: bool) -> Result<(), Failure> {
    let sigterm = async {
        match signal(SignalKind::terminate()) {
            Ok(mut signal) => drop(signal.recv().await),
            Err(_) => std::future::pending().await,
        }
    };
    tokio::select! {
        result = command => result,
        () = sigterm => if is_server { Ok(()) } else { Err(Failure::OutcomeUnknown("interrupted by a signal".to_owned())) },
    }
}

async fn run(args: Args, client: Client) -> Result<(), Failure> {
    let output = args.output;
    match args.command {
        Command::List { serving } => list::run(&client, serving, output).await,
        Command::History => {
            let view = client.cluster().await?;
            print_status(output, "/history", &view.history, || tables::history(&view))
        }
        Command::Doctor(args) => doctor::run(&client, &args, output).await,
        Command::Watch { interval } => watch::watch(&client, interval, output).await,
        Command::Switchover(change) => change::switchover(&client, &change, output).await,
        Command::Failover { change, allow_data_loss } => change::failover(&client, &change, allow_data_loss, output).await,
        Command::SkipTransaction(args) => change::skip_transaction(&client, &args, output).await,
        Command::TakeOver { change, lost, when_possible } => {
            change::cutover(&client, &change, (lost, when_possible), output).await
        }
        Command::Stop { options, yes } => stop::stop(&client, &options, yes, output).await,
        Command::Start(options) => stop::start(&client, &options, output).await,
        Command::Pause => change::pause(&client, true, output).await,
        Command::Resume => change::pause(&client, false, output).await,
        Command::Config { command } => Box::pin(config::run(&client, command, output)).await,
        Command::Restart(args) => Box::pin(restart::run(&client, &args, output)).await,
        Command::Operations { command } => operations::run(&client, command, output).await,
        Command::Parameters => parameters::run(&client, output).await,
        Command::Sql(args) => sql::open(&client, &args).await,
        Command::Kill(args) => sql::kill(&client, &args, output).await,
        Command::Token { command } => token::run_in_cluster(&client, &command, output).await,
        Command::Reinit { member, force, yes } => change::reclone(&client, &member, force, yes, output).await,
        Command::Fencing { command } => fencing::run(&client, command, output).await,
        Command::Warming => warming::run(&client, output).await,
        Command::Verify { member, now, wait } => verify::run(&client, member.as_deref(), now, wait, output).await,
        Command::Recover { member, dry_run, yes } => change::recover(&client, &member, dry_run, yes, output).await,
        Command::Backup { command } => backup::run(&client, &command, output).await,
        Command::Changes(args) => Box::pin(changes::run(&client, &args, output)).await,
        Command::Dump { command } => Box::pin(dump::run(&client, &command, output)).await,
        Command::Restore(options) => Box::pin(restore::run(&client, &options, output)).await,
        Command::Upgrade(options) => upgrade::run(&client, &options, output).await,
        Command::Passwords { command: PasswordsCommand::Rotate(options) } => passwords::rotate(&client, &options, output).await,
        Command::Passwords { command: PasswordsCommand::Change(options) } => {
            account::change_password(&client, &options, output).await
        }
        Command::Certs { command } => certs::run(&client, command.as_ref(), output).await,
        Command::Member { command } => member::run(&client, &command, output).await,
        Command::Audit(selection) => audit::print_audit_log(&client, &selection, output).await,
        Command::Report(args) => audit::print_sla_report(&client, &args, output).await,
        Command::Notifications { command } => notifications::run(&client, command, output).await,
        Command::Console(args) => console::run(client.verbatim(), &args, output).await,
        Command::Completion { .. } | Command::Manpages { .. } => Ok(()), // handled in `main`
    }
}

/// Prints `value` as JSON, or the text that `table` returns. A closed pipe (`| head`) is not an error.
fn print(output: Output, value: &impl serde::Serialize, table: impl FnOnce() -> String) -> Result<(), Failure> {
    print_status(output, "", value, table)
}

/// Like [`print()`], but the JSON output repeats fields with legacy names under their current names, as the API does. `root` is
/// the API path or JSON key under which the API serves `value`. It determines which fields are repeated.
fn print_status(
    output: Output,
    root: &str,
    value: &impl serde::Serialize,
    table: impl FnOnce() -> String,
) -> Result<(), Failure> {
    let text = match output {
        Output::Table => table(),
        Output::Json => serde_json::to_string_pretty(value)
            .map(|text| terminal::escape_json(&regent_core::status_keys::with_standard_keys(root, &text)))
            .map_err(|error| Failure::Usage(format!("cannot encode the output: {error}")))?,
    };
    let _ = writeln!(std::io::stdout(), "{}", text.trim_end());
    if let Some(hint) = terminal::details_hint(&text).filter(|_| output == Output::Table || std::io::stdout().is_terminal()) {
        terminal::note(hint);
    }
    Ok(())
}
