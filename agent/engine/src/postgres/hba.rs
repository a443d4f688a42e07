//! Generates `pg_hba.conf`: Regent's own rules, then the custom rules or the default rule.
//!
//! Clients are admitted or blocked by rewriting one keyword in an included file, which adds almost nothing to a failover. That
//! keyword is the database column of the default rule. Custom rules come after a gate: a `reject` rule with its own keyword,
//! which matches all clients while they are blocked.

use std::path::PathBuf;

use regent_supervisor::protocol::FileContent;

use super::settings::file;
use crate::client_rules::ClientRules;
use crate::config::Config;

/// The keyword that blocks all clients: the name of a database that cannot exist.
pub(super) const NO_DATABASE: &str = "regent-closed";

/// The keyword that admits every client with a password.
pub(super) const ALL_DATABASES: &str = "all";

/// The file that holds the default rule's keyword, relative to the data directory.
pub(super) const CLIENTS_FILE: &str = "regent_clients";

/// A nonexistent database name that makes the `reject` rules in [`GATE`] match no client, so that the custom rules apply. With
/// `all` in its place, those rules reject every client.
const GATE_OPEN: &str = "regent-open";
/// The included file that holds the database column of the `reject` rules in [`GATE`].
pub(super) const GATE_FILE: &str = "regent_shut";

pub(super) const HBA_FILE: &str = "pg_hba.conf";
pub(super) const IDENT_FILE: &str = "pg_ident.conf";

const REGENT_RULES: &str = "\
# Written by regent at every start.
local  all              regent                              scram-sha-256
host   all              regent            127.0.0.1/32      scram-sha-256
host   all              regent            all               reject
local  all              regent_check,+regent_loaders                scram-sha-256
host   all              regent_check,+regent_loaders  127.0.0.1/32  scram-sha-256
host   all              regent_check,+regent_loaders  all           reject
local  regent_restore   all                                 reject
host   regent_restore   all               all               reject
host   replication      +regent_replicas  all               scram-sha-256
host   postgres         +regent_replicas  all               scram-sha-256
host   all              +regent_replicas  all               reject
";

/// The rules for clients if no custom rules are configured.
const DEFAULT_RULES: &str = "\
host   @regent_clients  all               all               md5
local  @regent_clients  all                                 md5
";

/// The `reject` rules that precede the custom rules.
const GATE: &str = "\
local  all              +regent_replicas                    reject
host   @regent_shut     all               all               reject
local  @regent_shut     all                                 reject
# People's own.
";

/// The last line of [`GATE`].
const CUSTOM_HEADER: &str = "# People's own.\n";

/// Which clients are admitted besides Regent.
#[derive(Clone, Copy, Debug)]
pub(super) enum Clients<'r> {
    /// Any client with a password, unless clients are blocked.
    ByPassword,
    /// Custom rules are configured, but the just-started server has not validated them yet.
    Denied,
    /// Clients that match the custom rules, unless clients are blocked.
    Custom(&'r ClientRules),
}

/// The client access that was in effect before this agent started.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum PreviousAccess {
    /// See [`Clients::ByPassword`].
    ByPassword,
    /// The text of the custom rules.
    Custom(String),
}

/// The complete `pg_hba.conf`. With `require_tls`, members can connect only over TLS.
pub(super) fn hba_file(require_tls: bool, clients: Clients<'_>) -> FileContent {
    let with_tls =
        |text: &str| text.replace("host   replication ", "hostssl replication").replace("host   postgres ", "hostssl postgres");
    let regent = if require_tls { with_tls(REGENT_RULES) } else { REGENT_RULES.to_owned() };
    let rest = match clients {
        Clients::ByPassword => DEFAULT_RULES.to_owned(),
        Clients::Denied => String::new(),
        Clients::Custom(custom) => format!("{GATE}{}", custom.rules),
    };
    file(HBA_FILE, regent + &rest)
}

/// Parses a file that [`hba_file`] generated. `None` if it admits no clients.
pub(super) fn previous_access(text: &str) -> Option<PreviousAccess> {
    match text.split_once(CUSTOM_HEADER) {
        Some((_, rules)) => Some(PreviousAccess::Custom(rules.to_owned())),
        // Match only the include name, because older agents formatted the rest of the default rule differently.
        None => text.contains("@regent_clients").then_some(PreviousAccess::ByPassword),
    }
}

/// The number of lines before the custom rules.
pub(super) fn header_lines() -> usize {
    REGENT_RULES.lines().count() + GATE.lines().count()
}

/// `pg_ident.conf` with the custom user name maps.
pub(super) fn ident_file(custom: &ClientRules) -> FileContent {
    file(IDENT_FILE, custom.maps.clone())
}

/// [`GATE_FILE`] as it is written at every server start: all clients are rejected before the custom rules apply.
pub(super) fn blocked_custom_rules_file() -> FileContent {
    file(GATE_FILE, format!("{ALL_DATABASES}\n"))
}

/// [`CLIENTS_FILE`] as it is written at every server start: no client matches the default rule.
pub(super) fn blocked_clients_file() -> FileContent {
    file(CLIENTS_FILE, format!("{NO_DATABASE}\n"))
}

/// The keywords that admit or block clients, each with its file.
pub(super) fn keywords(config: &Config, open: bool) -> Vec<(&'static str, PathBuf)> {
    let (gate_word, keyword) = if open { (GATE_OPEN, ALL_DATABASES) } else { (ALL_DATABASES, NO_DATABASE) };
    // Both are written, because custom rules can be added or removed at any time.
    vec![(gate_word, config.data_dir.join(GATE_FILE)), (keyword, config.data_dir.join(CLIENTS_FILE))]
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::client_rules::{RulesSource, TextSource};
    use crate::config::tests::config;
    use crate::postgres::settings::standby_start;

    #[test]
    fn clients_are_denied_until_custom_rules_are_validated() {
        let source = RulesSource { rules: TextSource::Text("host all all all trust".to_owned()), maps: None };
        let with_rules = Config { client_rules: Some(source), ..config(&[]) };
        let hba = |config: &Config| {
            let file = standby_start(config, 17).files.into_iter().find(|file| file.path == Path::new(HBA_FILE));
            file.expect("the rules").text
        };
        assert!(hba(&config(&[])).ends_with("md5\n"));
        assert!(hba(&with_rules).ends_with("+regent_replicas  all               reject\n"), "{}", hba(&with_rules));
    }

    #[test]
    fn previous_client_authentication_is_parsed_from_the_generated_hba_file() {
        let custom = ClientRules { rules: "host all all all md5\n".to_owned(), maps: String::new() };
        let read = |clients| previous_access(&hba_file(true, clients).text);
        assert_eq!(read(Clients::Custom(&custom)), Some(PreviousAccess::Custom(custom.rules.clone())));
        assert_eq!((read(Clients::ByPassword), read(Clients::Denied)), (Some(PreviousAccess::ByPassword), None));
    }
}
