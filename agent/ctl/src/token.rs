//! `regentctl token`: edits the file of named tokens.

use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown};
use std::path::{Path, PathBuf};

use regent_access::{NamedToken, Role};
use regent_sys::file::{PRIVATE, replace};
use serde_json::json;

use crate::args::Output;
use crate::failure::Failure;
use crate::tables;
use crate::terminal;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum TokenCommand {
    /// Create a token and print it, once. The file gets only its hash.
    #[command(after_help = "Examples:
  regentctl token create on-call --role operate > on-call.token")]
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
}

/// 256 random bits.
pub(crate) fn generate() -> String {
    hex::encode(rand::random::<[u8; 32]>())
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
            let tokens = fs::read_to_string(&file.file).and_then(|text| NamedToken::parse_all(&text).map_err(io::Error::other));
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
        let path = self.file.canonicalize().or_else(|_| std::path::absolute(&self.file))?;
        // Lock the directory, because two concurrent edits could restore a revoked token.
        let directory = File::open(path.with_file_name("."))?;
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
        terminal::note(&format!("regentctl: copy {} to every member", self.file.display()));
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
