//! How the server is started: its program, and its settings out of the container's arguments.
//!
//! The image's entrypoint is left out: it would initialise every empty volume. Arguments become settings by name, because the
//! agent puts its own in front (`--no-defaults` must be the first) and behind.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Container;
use regent_core::EngineKind;
use regent_core::server_settings::{BadServerSetting, check_value, is_tolerated};

use super::expansion::{Hidden, Variables};
use super::images::KnownImage;
use super::refusal::Refusal;

/// What is started.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Server {
    /// The program and its first arguments.
    pub(crate) program: Vec<String>,
    /// Settings of the server, by name.
    pub(crate) settings: BTreeMap<String, String>,
    /// All arguments, as they were written.
    pub(crate) arguments: Vec<String>,
    /// The data directory that the arguments name.
    pub(crate) data_dir: Option<String>,
    /// The port that the arguments name.
    pub(crate) port: Option<u16>,
}

/// Reads command and arguments of `container`.
pub(crate) fn server(
    known: Option<&KnownImage>,
    entrypoint: Option<&[String]>,
    engine: EngineKind,
    container: &Container,
) -> Result<Server, Refusal> {
    if let Some(words) = entrypoint {
        return Ok(Server { program: words.to_vec(), ..Server::default() });
    }
    let unknown = || {
        let command = [container.command.clone(), container.args.clone()];
        let words: Vec<String> = command.into_iter().flatten().flatten().collect();
        Refusal::UnknownCommand { container: container.name.clone(), command: format!("{words:?}") }
    };
    let known = known.ok_or_else(|| Refusal::UnknownImage {
        container: container.name.clone(),
        image: container.image.clone().unwrap_or_default(),
    })?;
    let variables = Variables::of(container);
    let words = container.command.iter().chain(&container.args).flatten().map(|word| variables.expand(word));
    let words: Vec<String> = words
        .collect::<Result<_, _>>()
        .map_err(|Hidden(variable)| Refusal::HiddenVariable { container: container.name.clone(), variable })?;
    let mut words = words.iter().map(String::as_str).peekable();
    while words.next_if(|word| known.entrypoints.contains(word)).is_some() {}
    let own = words.next_if(|word| known.aliases.contains(word));
    let program = own.filter(|word| word.starts_with('/')).unwrap_or(known.program);
    let words: Vec<&str> = words.collect();
    let read = match engine {
        EngineKind::Postgres => postgres(&words),
        EngineKind::Mysql | EngineKind::Mariadb => family(&words),
    };
    let mut server = read.ok_or_else(unknown)?;
    server.program = vec![program.to_owned()];
    server.arguments = words.into_iter().map(str::to_owned).collect();
    Ok(server)
}

/// `--name=value`, `--name` and `--name value`.
fn family(words: &[&str]) -> Option<Server> {
    let mut server = Server::default();
    let mut words = words.iter().peekable();
    while let Some(word) = words.next() {
        let text = word.strip_prefix("--").filter(|text| !text.is_empty())?;
        let (name, value) = match text.split_once('=') {
            Some((name, value)) => (name, value.to_owned()),
            None => match words.next_if(|next| !next.starts_with('-')) {
                Some(value) => (text, (*value).to_owned()),
                None => (text, "ON".to_owned()),
            },
        };
        server.take(&name.replace('-', "_"), value)?;
    }
    Some(server)
}

/// `-c name=value`, `--name=value`, `-D directory`, `-p port`, `-N connections`, `-B buffers`.
fn postgres(words: &[&str]) -> Option<Server> {
    let mut server = Server::default();
    let mut words = words.iter();
    while let Some(word) = words.next() {
        if let Some(text) = word.strip_prefix("--") {
            let (name, value) = text.split_once('=')?;
            server.take(&name.replace('-', "_"), value.to_owned())?;
            continue;
        }
        let letter = word.strip_prefix('-')?.chars().next()?;
        let rest = &word[1 + letter.len_utf8()..];
        let value = if rest.is_empty() { words.next()? } else { rest };
        match letter {
            'c' => {
                let (name, value) = value.split_once('=').unwrap_or((value, "on"));
                server.take(&name.replace('-', "_"), value.to_owned())?;
            }
            'D' => server.take("data_directory", value.to_owned())?,
            'p' => server.take("port", value.to_owned())?,
            'N' => server.take("max_connections", value.to_owned())?,
            'B' => server.take("shared_buffers", value.to_owned())?,
            _ => return None,
        }
    }
    Some(server)
}

// === impl Server ===

impl Server {
    /// Leaves out the settings that are Regent's own, and tells their names: a server that is adopted had every right to them.
    pub(crate) fn leave_out_owned(&mut self, engine: EngineKind) -> Vec<String> {
        let is_owned = |name: &String, value: &mut String| {
            is_tolerated(engine, name, value) || matches!(check_value(engine, name, value), Err(BadServerSetting::Owned(_)))
        };
        self.settings.extract_if(.., is_owned).map(|(name, _)| name).collect()
    }

    fn take(&mut self, name: &str, value: String) -> Option<()> {
        match name {
            "datadir" | "data_directory" => self.data_dir = Some(value.trim_end_matches('/').to_owned()),
            "port" => self.port = Some(value.parse().ok()?),
            // The server runs as the container's user; only root may change that.
            "user" => {}
            _ => {
                self.settings.insert(name.to_owned(), value);
            }
        }
        Some(())
    }
}
