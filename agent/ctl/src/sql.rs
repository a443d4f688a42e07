//! `regentctl sql` and `regentctl kill`: a DBA's access to a member's server.
//!
//! ```text
//!   psql, mysql or mariadb ── private Unix socket ──► regentctl ── API, TLS ──► agent ── Unix socket ──► server
//! ```
//!
//! The server sees a local client, so `root@localhost` works from any member.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use regent_client::Method;
use regent_core::EngineKind;
use serde_json::json;
use tokio::net::UnixListener;
use tokio::signal::unix::{SignalKind, signal};

use crate::args::Output;
use crate::client::Client;
use crate::failure::Failure;
use crate::host_access::{self, HostAccess};

/// `psql` derives this name from the port.
const SOCKET: &str = ".s.PGSQL.5432";

#[derive(Debug, clap::Args)]
pub(crate) struct SqlArgs {
    /// Connect to this member instead of the primary.
    #[arg(long, value_name = "NAME")]
    member: Option<String>,
    /// Log in as this account instead of `postgres` or `root`.
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// Read the password from this file instead of the member's `root_password_file`. Without either, the client prompts.
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// Run this statement and exit.
    #[arg(long, short, value_name = "SQL")]
    command: Option<String>,
    #[command(flatten)]
    host: HostAccess,
    /// Pass these arguments to the client.
    #[arg(last = true)]
    client_args: Vec<String>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct KillArgs {
    /// Close this session: a `pid` of `pg_stat_activity`, or an `Id` of `SHOW PROCESSLIST`.
    session: u64,
    /// Look on this member instead of the primary.
    #[arg(long, value_name = "NAME")]
    member: Option<String>,
}

/// A client for the named member or the primary, and the cluster's engine.
async fn target(client: &Client, name: Option<&str>) -> Result<(Client, EngineKind), Failure> {
    let view = client.to_database_member().await?.cluster().await?;
    let primary = || view.members.iter().find(|member| Some(member.id) == view.primary && !member.id.is_source());
    let found = name.map_or_else(primary, |name| view.named(name)).zip(view.engine);
    let (member, engine) = found.ok_or_else(|| match name {
        Some(name) => Failure::Usage(format!("there is no member '{name}'")),
        None => Failure::Refused("the cluster has no primary of its own: choose a member with --member".to_owned()),
    })?;
    Ok((client.for_members(&[&member.api_address]), engine))
}

pub(crate) async fn kill(client: &Client, args: &KillArgs, output: Output) -> Result<(), Failure> {
    let (member, _) = target(client, args.member.as_deref()).await?;
    let reply = member.send_change(Method::POST, "/kill", &json!({ "session": args.session })).await?;
    crate::print(output, &reply, || {
        format!("closed session {} on {}", args.session, reply["member"].as_str().unwrap_or_default())
    })
}

fn client_command(engine: EngineKind, dir: &Path, args: &SqlArgs) -> Result<Command, Failure> {
    let (program, admin) =
        if engine == EngineKind::Postgres { ("psql".to_owned(), "postgres") } else { (engine.to_string(), "root") };
    let (mut command, user) = (Command::new(program), args.user.as_deref().unwrap_or(admin));
    let password = match args.password_file.as_deref() {
        None if user == "regent" => args.host.admin_password()?,
        None if user != admin => None,
        given => host_access::password(given, "root_password_file")?,
    };
    if engine == EngineKind::Postgres {
        // These two would send the password to another server.
        command.env_remove("PGHOSTADDR").env_remove("PGSERVICE").env("PGHOST", dir).env("PGPORT", "5432").env("PGUSER", user);
        if user == "regent" && std::env::var_os("PGDATABASE").is_none() {
            command.env("PGDATABASE", "postgres");
        }
        command
            .envs(password.map(|password| ("PGPASSWORD", password)))
            .args(args.command.iter().flat_map(|sql| ["--command", sql]));
    } else {
        // Unlike `MYSQL_PWD`, an option file wins over a password in `~/.my.cnf`.
        let quoted =
            password.map(|password| format!("=\"{}\"", password.replace('\\', "\\\\").replace('"', "\\\""))).unwrap_or_default();
        regent_sys::fs::write(dir.join("my.cnf"), format!("[client]\npassword{quoted}\n")).map_err(local_error)?;
        command.arg(format!("--defaults-file={}/my.cnf", dir.display())).arg(format!("--socket={}/{SOCKET}", dir.display()));
        command.args(["--host=localhost", "--user", user]).args((engine == EngineKind::Mariadb).then_some("--skip-ssl"));
        command.args(args.command.iter().flat_map(|sql| ["--execute", sql]));
    }
    command.args(&args.client_args);
    Ok(command)
}

fn local_error(error: std::io::Error) -> Failure {
    Failure::Usage(format!("cannot prepare the client's connection: {error}"))
}

pub(crate) async fn open(client: &Client, args: &SqlArgs) -> Result<(), Failure> {
    let ((member, engine), password) = (target(client, args.member.as_deref()).await?, args.host.admin_password()?);
    let tunnel =
        async |stream| member.tunnel("/sql", &host_access::sign(&member, json!({}), password.as_deref()).await?, stream).await;
    if password.is_none() {
        // Get the agent's refusal before the client prompts for the database's password.
        tunnel(tokio::net::UnixStream::pair().map_err(local_error)?.0).await?;
    }
    let dir =
        tempfile::Builder::new().prefix("regentctl").permissions(Permissions::from_mode(0o700)).tempdir().map_err(local_error)?;
    let (listener, mut command) =
        (UnixListener::bind(dir.path().join(SOCKET)).map_err(local_error)?, client_command(engine, dir.path(), args)?);
    // Ctrl-C is for the client, which cancels its statement over a second connection.
    let _interrupts = signal(SignalKind::interrupt()).map_err(local_error)?;
    let program = command.get_program().to_string_lossy().into_owned();
    let (mut exit, mut tunnels, mut refusal) =
        (tokio::task::spawn_blocking(move || command.status()), FuturesUnordered::new(), None);
    let status = loop {
        tokio::select! {
            Ok((stream, _)) = listener.accept() => tunnels.push(tunnel(stream)),
            Some(result) = tunnels.next() => refusal = result.err(),
            status = &mut exit => break status.unwrap_or_else(|error| Err(error.into())),
        }
    };
    match status.map_err(|error| Failure::Usage(format!("cannot run {program}: {error}: install the database's client")))? {
        status if status.success() => Ok(()),
        status => {
            Err(refusal.unwrap_or_else(|| Failure::Findings { code: 1, summary: format!("{program} ended with {status}") }))
        }
    }
}
