//! Installation and command lines of the client programs.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};

use super::options::Client;
use super::process::Process;
use crate::cluster::run_verbose;

/// Builds the clients unless they are cached, and returns their directory.
pub(super) fn install(clients: &[Client]) -> Result<PathBuf> {
    let mut command = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/apps/install.sh"));
    command.args(clients.iter().map(|client| language(*client)));
    Ok(run_verbose(command).context("install the stock clients")?.trim().into())
}

pub(super) fn command(client: Client, clients_dir: &Path) -> Command {
    let dir = clients_dir.join(language(client));
    let (program, arguments): (PathBuf, &[&str]) = match client {
        // Turn off the optimizing compiler and parallel GC, which would take CPU time from the database servers.
        Client::Hikari => ("java".into(), &["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", ".:lib/*", "Client"]),
        Client::Sqlalchemy => (dir.join("venv/bin/python"), &["client.py"]),
        Client::Node | Client::Pgbouncer => ("node".into(), &["client.js"]),
        Client::Go => (dir.join("client"), &[]),
    };
    let mut command = Process::command(program);
    command.args(arguments).current_dir(dir);
    if client == Client::Sqlalchemy {
        // Use an empty CA bundle. PyMySQL parses the bundle for each connection although it verifies no certificate, and that
        // parsing starves the database servers of CPU.
        command.env("SSL_CERT_FILE", "/dev/null");
    }
    command
}

/// How long a worker can hang on a lost node, with the driver timeouts that Regent's manual recommends.
pub(super) fn max_hang_ms(client: Client) -> u64 {
    match client {
        // A worker waits for one read timeout (3 s), and for the validation of three idle connections (250 ms each). The sum is
        // doubled, because Java waits for the timeout again when it closes a TLS socket.
        Client::Hikari => 2 * (3000 + 3 * 250),
        // One read times out, then one connection attempt that began before the Service pointed to the new primary.
        Client::Sqlalchemy | Client::Node | Client::Go | Client::Pgbouncer => 3000 + 2000,
    }
}

fn language(client: Client) -> &'static str {
    match client {
        Client::Hikari => "java",
        Client::Sqlalchemy => "python",
        Client::Node | Client::Pgbouncer => "node",
        Client::Go => "go",
    }
}
