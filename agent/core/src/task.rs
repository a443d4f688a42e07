//! `POST /task`: a command that a member's archiver runs for `regentctl`, because only the archiver can read the repository.
//!
//! ```text
//!   regentctl ── API ──► agent ── Unix socket ──► archiver ──► regent restore --only, dump, changes
//!             ◄─────────── frames of standard output, standard error and the exit code ◄──┘
//! ```
//!
//! The command is cancelled when the caller stops sending.

use std::time::Duration;

use serde::{Deserialize, Serialize};

pub const PATH: &str = "/task";
/// The archiver sends a frame at least this often.
pub const KEEPALIVE: Duration = Duration::from_secs(5);

/// The first byte of a frame. Two bytes of length follow, in network order, and then the content.
pub mod frame {
    /// Its content is one byte: 0 after a success.
    pub const EXIT: u8 = 0;
    pub const STDOUT: u8 = 1;
    pub const STDERR: u8 = 2;
}

/// What a caller may run. An option that ends in `=` takes any value. None names a file, a repository or a program.
const ALLOWED: [(&str, &str); 5] = [
    (
        "restore",
        "--only= --as= --into-file=- --latest --at= --before= --backup-history= --backup= --hold-events --skip-transaction= --dry-run",
    ),
    ("dump create", ""),
    ("dump list", "--json"),
    ("dump export", "--dump= --backup-history="),
    ("changes", "--from= --to= --table= --kind= --min-rows= --limit= --backup-history= --json --export=-"),
];

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct Task {
    /// A command of `regent`.
    pub command: String,
    /// Each is `--name` or `--name=value`.
    pub options: Vec<String>,
}

impl Task {
    #[must_use]
    pub fn new(command: &str) -> Self {
        Self { command: command.to_owned(), options: Vec::new() }
    }

    #[must_use]
    pub fn flag(mut self, name: &str, is_set: bool) -> Self {
        self.options.extend(is_set.then(|| name.to_owned()));
        self
    }

    #[must_use]
    pub fn values(mut self, name: &str, values: impl IntoIterator<Item = impl std::fmt::Display>) -> Self {
        self.options.extend(values.into_iter().map(|value| format!("{name}={value}")));
        self
    }

    /// The arguments for `regent`.
    ///
    /// # Errors
    /// The command or an option is not allowed.
    pub fn arguments(&self) -> Result<Vec<&str>, String> {
        let allowed = ALLOWED.iter().find(|(command, _)| *command == self.command);
        let (command, options) = allowed.ok_or_else(|| format!("there is no task '{}'", self.command.escape_debug()))?;
        let is_allowed = |given: &str| {
            options.split_whitespace().any(|option| given == option || option.ends_with('=') && given.starts_with(option))
        };
        if let Some(other) = self.options.iter().find(|given| !is_allowed(given)) {
            return Err(format!("the task '{command}' has no option '{}'", other.escape_debug()));
        }
        if *command == "restore" && !self.has("--only=") {
            return Err("the task 'restore' needs --only: POST /restore restores a whole cluster".to_owned());
        }
        Ok(command.split(' ').chain(self.options.iter().map(String::as_str)).collect())
    }

    /// Whether the caller could get at rows of the backups, which an API token alone does not allow.
    #[must_use]
    pub fn reveals_rows(&self) -> bool {
        !matches!(self.command.as_str(), "dump create" | "dump list" | "changes") || self.has("--export")
    }

    fn has(&self, prefix: &str) -> bool {
        self.options.iter().any(|option| option.starts_with(prefix))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_listed_commands_and_options_are_run() {
        let restore = || Task::new("restore").values("--only", ["a b --in-place"]);
        assert_eq!(restore().flag("--latest", true).arguments(), Ok(vec!["restore", "--only=a b --in-place", "--latest"]));
        let refused = [
            Task::new("restore").flag("--latest", true),
            restore().values("--into-file", ["/etc/cron.d/x"]),
            restore().values("--store", ["s3://elsewhere"]),
            restore().flag("--as", true),
            Task::new("dump export").values("--key", ["/etc/shadow"]),
            Task::new("dispose"),
        ];
        for task in refused {
            assert!(task.arguments().is_err(), "{task:?}");
        }
    }

    #[test]
    fn exports_and_restores_reveal_rows() {
        let tasks = [Task::new("changes"), Task::new("changes").values("--export", ["-"]), Task::new("dump export")];
        assert_eq!(tasks.map(|task| task.reveals_rows()), [false, true, true]);
    }
}
