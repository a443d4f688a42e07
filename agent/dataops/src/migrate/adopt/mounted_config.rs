//! Warns about edits to configuration files mounted into a pod. Those files are imported at the adoption and ignored afterwards.

use std::collections::BTreeSet;
use std::process::Command;

use regent_core::EngineKind;
use regent_node::config::Config;
use regent_sys::file::write_private;
use regent_sys::fs;

use super::inspection_server::old_server_command;

/// The file that records the server options seen at the last check. It is not in the agent's directory, because the server's user
/// may be unable to access that directory at the next check.
const FILE: &str = "mounted-settings";

/// Options that were added or changed since the last check. Empty on the first check. Used only for a warning.
pub(super) fn changed_options(config: &Config) -> Vec<String> {
    let Some(current) = read_options(config) else { return Vec::new() };
    let path = config.exchange().join(FILE);
    let before = fs::read_to_string(&path).ok();
    if before.as_ref() != Some(&current)
        && let Err(error) = fs::create_dir_all(config.exchange()).and_then(|()| write_private(&path, current.as_bytes()))
    {
        println!("Cannot record the contents of mounted configuration files in {}: {error}", path.display());
    }
    before.map_or_else(Vec::new, |before| added_options(&before, &current))
}

/// The output of the server's `--print-defaults`. `None` for PostgreSQL.
pub(super) fn read_options(config: &Config) -> Option<String> {
    let argv = old_server_command(config).ok().filter(|_| config.engine != EngineKind::Postgres)?;
    let (binary, args) = argv.split_first()?;
    print_defaults(Command::new(binary), args)
}

pub(super) fn print_defaults(mut server: Command, arguments: &[impl AsRef<str>]) -> Option<String> {
    // `--print-defaults` must precede all arguments except the `--defaults*` options.
    let files = arguments.iter().map(AsRef::as_ref).take_while(|word| word.starts_with("--defaults") || *word == "--no-defaults");
    let output = server.args(files).arg("--print-defaults").output().ok()?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    output.status.success().then(|| text.lines().skip(1).collect::<Vec<_>>().join(" "))
}

/// The options in the output of `--print-defaults`, without their dashes.
pub(super) fn split_options(text: &str) -> impl Iterator<Item = String> {
    text.trim().split(" --").map(|word| word.trim().trim_start_matches("--").to_owned()).filter(|word| !word.is_empty())
}

fn added_options(before: &str, current: &str) -> Vec<String> {
    let options = |text: &str| -> BTreeSet<String> { split_options(text).collect() };
    options(current).difference(&options(before)).map(|option| redact(option)).collect()
}

/// Hides credentials from readers of Kubernetes Events.
fn redact(option: &str) -> String {
    const SENSITIVE: [&str; 6] = ["pass", "pwd", "auth", "token", "secret", "key"];
    match option.split_once('=') {
        Some((name, _)) if SENSITIVE.iter().any(|word| name.to_ascii_lowercase().contains(word)) => format!("{name}=…"),
        _ => option.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_added_or_changed_server_options_are_reported() {
        let before = "--sql-mode=ANSI --max_connections=77 --init-connect=SET a = 1 ";
        assert_eq!(added_options(before, before), Vec::<String>::new());
        assert_eq!(added_options(before, "--max_connections=99 --init-connect=SET a = 1"), ["max_connections=99"]);
        assert_eq!(added_options("", "--report-password=x"), ["report-password=…"]);
    }

    #[test]
    fn tokens_secrets_and_keys_are_redacted() {
        for name in ["vault-token", "client_secret", "s3-access-key", "ldap_bind_root_pwd", "Report-Password"] {
            assert_eq!(redact(&format!("{name}=x")), format!("{name}=…"));
        }
    }
}
