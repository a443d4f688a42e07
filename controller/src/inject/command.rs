//! Derives the server's binary and database parameters from the container's command and arguments.
//!
//! The image's entrypoint is dropped, because it would initialize every empty volume. The arguments are converted to named
//! parameters, because the agent puts its own arguments before and after them. For example, `--no-defaults` must come first.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Container;
use regent_core::EngineKind;
use regent_core::server_settings::{BadServerSetting, check_value, is_tolerated};

use super::expansion::{UnresolvedVariable, Variables};
use super::images::KnownImage;
use super::refusal::Refusal;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ServerCommand {
    /// The binary and its first arguments.
    pub(crate) program: Vec<String>,
    /// Database parameters, by name.
    pub(crate) settings: BTreeMap<String, String>,
    /// All arguments, as they were written.
    pub(crate) arguments: Vec<String>,
    /// The data directory that the arguments name.
    pub(crate) data_dir: Option<String>,
    /// The port that the arguments name.
    pub(crate) port: Option<u16>,
}

/// Reads command and arguments of `container`.
pub(crate) fn parse(
    known: Option<&KnownImage>,
    entrypoint: Option<&[String]>,
    engine: EngineKind,
    container: &Container,
) -> Result<ServerCommand, Refusal> {
    if let Some(args) = entrypoint {
        return Ok(ServerCommand { program: args.to_vec(), ..ServerCommand::default() });
    }
    let unknown = || {
        let command = [container.command.clone(), container.args.clone()];
        let args: Vec<String> = command.into_iter().flatten().flatten().collect();
        Refusal::UnknownCommand { container: container.name.clone(), command: format!("{args:?}") }
    };
    let known = known.ok_or_else(|| Refusal::UnknownImage {
        container: container.name.clone(),
        image: container.image.clone().unwrap_or_default(),
    })?;
    let variables = Variables::of(container);
    let args = container.command.iter().chain(&container.args).flatten().map(|arg| variables.expand(arg));
    let args: Vec<String> = args
        .collect::<Result<_, _>>()
        .map_err(|UnresolvedVariable(variable)| Refusal::HiddenVariable { container: container.name.clone(), variable })?;
    let mut args = args.iter().map(String::as_str).peekable();
    while args.next_if(|arg| known.entrypoints.contains(arg)).is_some() {}
    let alias = args.next_if(|arg| known.aliases.contains(arg));
    let program = alias.filter(|arg| arg.starts_with('/')).unwrap_or(known.program);
    let args: Vec<&str> = args.collect();
    let parsed = match engine {
        EngineKind::Postgres => parse_postgres(&args),
        EngineKind::Mysql | EngineKind::Mariadb => parse_mysql(&args),
    };
    let mut server = parsed.ok_or_else(unknown)?;
    server.program = vec![program.to_owned()];
    server.arguments = args.into_iter().map(str::to_owned).collect();
    Ok(server)
}

/// `--name=value`, `--name` and `--name value`.
fn parse_mysql(args: &[&str]) -> Option<ServerCommand> {
    let mut server = ServerCommand::default();
    let mut args = args.iter().peekable();
    while let Some(arg) = args.next() {
        let text = arg.strip_prefix("--").filter(|text| !text.is_empty())?;
        let (name, value) = match text.split_once('=') {
            Some((name, value)) => (name, value.to_owned()),
            None => match args.next_if(|next| !next.starts_with('-')) {
                Some(value) => (text, (*value).to_owned()),
                None => (text, "ON".to_owned()),
            },
        };
        server.set(&name.replace('-', "_"), value)?;
    }
    Some(server)
}

/// `-c name=value`, `--name=value`, `-D directory`, `-p port`, `-N connections`, `-B buffers`.
fn parse_postgres(args: &[&str]) -> Option<ServerCommand> {
    let mut server = ServerCommand::default();
    let mut args = args.iter();
    while let Some(arg) = args.next() {
        if let Some(text) = arg.strip_prefix("--") {
            let (name, value) = text.split_once('=')?;
            server.set(&name.replace('-', "_"), value.to_owned())?;
            continue;
        }
        let letter = arg.strip_prefix('-')?.chars().next()?;
        let rest = &arg[1 + letter.len_utf8()..];
        let value = if rest.is_empty() { args.next()? } else { rest };
        match letter {
            'c' => {
                let (name, value) = value.split_once('=').unwrap_or((value, "on"));
                server.set(&name.replace('-', "_"), value.to_owned())?;
            }
            'D' => server.set("data_directory", value.to_owned())?,
            'p' => server.set("port", value.to_owned())?,
            'N' => server.set("max_connections", value.to_owned())?,
            'B' => server.set("shared_buffers", value.to_owned())?,
            _ => return None,
        }
    }
    Some(server)
}

impl ServerCommand {
    /// Removes the parameters that Regent manages, and returns their names. An adopted server may legitimately have set them.
    pub(crate) fn remove_managed(&mut self, engine: EngineKind) -> Vec<String> {
        let is_managed = |name: &String, value: &mut String| {
            is_tolerated(engine, name, value) || matches!(check_value(engine, name, value), Err(BadServerSetting::Owned(_)))
        };
        self.settings.extract_if(.., is_managed).map(|(name, _)| name).collect()
    }

    fn set(&mut self, name: &str, value: String) -> Option<()> {
        match name {
            "datadir" | "data_directory" => self.data_dir = Some(value.trim_end_matches('/').to_owned()),
            "port" => self.port = Some(value.parse().ok()?),
            // Ignore `--user`: the server runs as the container's user, and only root could switch.
            "user" => {}
            _ => {
                self.settings.insert(name.to_owned(), value);
            }
        }
        Some(())
    }
}
