//! `regentctl token`: edits the named tokens, in the cluster configuration or in a file.

use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown};
use std::path::{Path, PathBuf};

use regent_access::{NamedToken, Role};
use regent_sys::file::{PRIVATE, replace};
use regent_sys::fs::{self, Permissions};
use serde_json::json;

use crate::args::Output;
use crate::client::Client;
use crate::config;
use crate::failure::Failure;
use crate::tables;
use crate::terminal;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum TokenCommand {
    /// Create a token and print it, once. Only its hash is stored.
    #[command(after_help = "Examples:
  regentctl token create on-call --role operate --cluster > on-call.token")]
    Create {
        /// Show this name in the audit log.
        name: String,
        /// Grant this role: view, operate, admin or proxy.
        #[arg(long, default_value = "view")]
        role: Role,
        #[command(flatten)]
        file: TokenFile,
    },
    /// List names and roles.
    List(TokenFile),
    /// Remove a token.
    Revoke {
        /// Remove the token with this name.
        name: String,
        #[command(flatten)]
        file: TokenFile,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct TokenFile {
    /// Use this file, which is the agents' `named_tokens_file`.
    #[arg(long, default_value = "/etc/regent/named-tokens")]
    file: PathBuf,
    /// Use the cluster configuration instead of a file. The change reaches all members at once.
    #[arg(long, conflicts_with = "file")]
    cluster: bool,
}

/// 256 random bits.
pub(crate) fn generate() -> String {
    hex::encode(rand::random::<[u8; 32]>())
}

impl TokenCommand {
    pub(crate) fn is_cluster_wide(&self) -> bool {
        let (Self::Create { file, .. } | Self::Revoke { file, .. } | Self::List(file)) = self;
        file.cluster
    }
}

pub(crate) async fn run_in_cluster(client: &Client, command: &TokenCommand, output: Output) -> Result<(), Failure> {
    let client = client.to_database_member().await?;
    let current = config::read(&client).await?;
    let key = |name: &str, must_exist: bool| match format!("tokens.{name}") {
        key if current.values.contains_key(&key) == must_exist => Ok(key),
        _ => Err(Failure::Usage(format!(
            "{name} {}",
            if must_exist { "has no token" } else { "has a token already: revoke it first" }
        ))),
    };
    match command {
        TokenCommand::Create { name, role, .. } => {
            let token = format!("regent_{}", generate());
            let line = NamedToken::new(name, *role, &token).map_err(Failure::Usage)?.to_string();
            config::change(
                &client,
                &json!({ "set": { key(name, false)?: line[name.len() + 1..] }, "if_version": current.version }),
            )
            .await?;
            crate::print(output, &json!({ "name": name, "role": role, "token": token }), || token.clone())
        }
        TokenCommand::Revoke { name, .. } => {
            config::change(&client, &json!({ "unset": [key(name, true)?] })).await?;
            crate::print(output, &json!({ "revoked": name }), || format!("revoked {name}"))
        }
        TokenCommand::List(_) => {
            let tokens = current
                .values
                .iter()
                .filter_map(|(key, role)| Some([key.strip_prefix("tokens.")?, role].map(terminal::clean_line)));
            let rows: Vec<_> = tokens.collect();
            let all: Vec<_> = rows.iter().map(|[name, role]| json!({ "name": name, "role": role })).collect();
            crate::print(output, &all, || tables::plain(["NAME", "ROLE"], &rows))
        }
    }
}

pub(crate) fn run(command: &TokenCommand, output: Output) -> Result<(), Failure> {
    match command {
        TokenCommand::Create { name, role, file } => {
            let token = format!("regent_{}", generate());
            let line = NamedToken::new(name, *role, &token).map_err(Failure::Usage)?;
            file.edit(name, Some(&line)).map_err(|error| file.failure(&error))?;
            crate::print(output, &json!({ "name": name, "role": role, "token": token }), || token.clone())
        }
        TokenCommand::Revoke { name, file } => {
            file.edit(name, None).map_err(|error| file.failure(&error))?;
            crate::print(output, &json!({ "revoked": name }), || format!("revoked {name}"))
        }
        TokenCommand::List(file) => {
            let missing = || io::Error::other("there is no such file: --cluster lists the tokens in the cluster configuration");
            let text = fs::if_exists(fs::read_to_string(&file.file)).and_then(|text| text.ok_or_else(missing));
            let tokens = text.and_then(|text| NamedToken::parse_all(&text).map_err(io::Error::other));
            let all: Vec<_> = tokens.map_err(|error| file.failure(&error))?.into_iter().map(|token| token.identity).collect();
            let rows: Vec<_> = all.iter().map(|identity| [identity.name.clone(), identity.role.to_string()]).collect();
            crate::print(output, &all, || tables::plain(["NAME", "ROLE"], &rows))
        }
    }
}

impl TokenFile {
    fn failure(&self, error: &io::Error) -> Failure {
        Failure::Usage(format!("{}: {error}", self.file.display()))
    }

    /// Adds the token `new`. If `new` is `None`, removes the token called `name`. Comment lines in the file are kept.
    fn edit(&self, name: &str, new: Option<&NamedToken>) -> io::Result<()> {
        let path = fs::canonicalize(&self.file).or_else(|_| std::path::absolute(&self.file))?;
        // Lock the directory, because two concurrent edits could restore a revoked token.
        let directory = fs::open(path.with_file_name("."))?;
        directory.try_lock().map_err(|_| io::Error::other("another command is changing it: try again"))?;
        let text = match fs::read_to_string(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => String::new(),
            text => text?,
        };
        let exists = NamedToken::parse_all(&text).map_err(io::Error::other)?.iter().any(|token| token.identity.name == name);
        if exists == new.is_some() {
            let problem = if exists { "has a token already: revoke it first" } else { "has no token" };
            return Err(io::Error::other(format!("{name} {problem}")));
        }
        let others =
            text.lines().filter(|line| !matches!(NamedToken::parse(line), Ok(Some(token)) if token.identity.name == name));
        write(&path, &others.map(str::to_owned).chain(new.map(ToString::to_string)).map(|line| line + "\n").collect::<String>())?;
        terminal::note(&format!("regentctl: copy {} to every member, or use --cluster", self.file.display()));
        Ok(())
    }
}

/// Replaces the file atomically, and keeps its owner and mode. A new file is world-readable, so that the agent's user can read
/// it. That is safe, because the file holds only hashes of the tokens.
fn write(path: &Path, text: &str) -> io::Result<()> {
    let before = fs::metadata(path).ok();
    replace(path, PRIVATE, |file| {
        fchown(&*file, before.as_ref().map(|before| before.uid()), before.as_ref().map(|before| before.gid()))?;
        file.set_permissions(before.map_or_else(|| Permissions::from_mode(0o644), |before| before.permissions()))?;
        file.write_all(text.as_bytes())
    })
}
