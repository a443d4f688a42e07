//! Generates `pg_hba.conf`: Regent's own rules, then the custom rules or the default rule.
//!
//! One word in an included file admits or blocks clients, which adds almost nothing to a failover. The default rule takes its
//! databases from that word. Custom rules follow a line that rejects all clients while they are blocked.

use std::path::PathBuf;

use regent_supervisor::protocol::FileContent;

use super::settings::file;
use crate::client_rules::ClientRules;
use crate::config::Config;

/// The word that admits nobody: names a database that cannot exist beside ours.
pub(super) const CLOSED: &str = "regent-closed";

/// The word that admits everybody who has a password.
pub(super) const OPEN: &str = "all";

/// The file with that word, relative to the data directory.
pub(super) const CLIENTS_FILE: &str = "regent_clients";

/// The word that keeps nobody from people's own rules: no such database either. [`OPEN`] keeps everybody.
const NOT_SHUT: &str = "regent-open";
/// The file with that word.
pub(super) const SHUT_FILE: &str = "regent_shut";

/// The file that says who may connect.
pub(super) const HBA_FILE: &str = "pg_hba.conf";
/// The file with the names that other systems know people by.
pub(super) const IDENT_FILE: &str = "pg_ident.conf";

const HBA: &str = "\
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

/// Where people have said nothing.
const BY_PASSWORD: &str = "\
host   @regent_clients  all               all               md5
local  @regent_clients  all                                 md5
";

/// Before people's own rules.
const GATE: &str = "\
local  all              +regent_replicas                    reject
host   @regent_shut     all               all               reject
local  @regent_shut     all                                 reject
# People's own.
";

/// The last line of that.
const PEOPLES: &str = "# People's own.\n";

/// Who gets in beside Regent.
#[derive(Clone, Copy, Debug)]
pub(super) enum Clients<'r> {
    /// Whoever has a password, while the server is open.
    ByPassword,
    /// Nobody: people have rules of their own, and the server that has just started has not seen them yet.
    Nobody,
    /// Whoever fits them, while the server is open.
    By(&'r ClientRules),
}

/// Who got in before this agent came.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum PreviousAccess {
    /// See [`Clients::ByPassword`].
    ByPassword,
    /// See [`Clients::By`]: their lines.
    By(String),
}

/// The file with all of them; members come by TLS only where it is demanded.
pub(super) fn rules(demand_tls: bool, clients: Clients<'_>) -> FileContent {
    let members =
        |text: &str| text.replace("host   replication ", "hostssl replication").replace("host   postgres ", "hostssl postgres");
    let own = if demand_tls { members(HBA) } else { HBA.to_owned() };
    let rest = match clients {
        Clients::ByPassword => BY_PASSWORD.to_owned(),
        Clients::Nobody => String::new(),
        Clients::By(people) => format!("{GATE}{}", people.rules),
    };
    file(HBA_FILE, own + &rest)
}

/// What a file that was written so says of clients; `None`: of nobody.
pub(super) fn former(text: &str) -> Option<PreviousAccess> {
    match text.split_once(PEOPLES) {
        Some((_, rules)) => Some(PreviousAccess::By(rules.to_owned())),
        // Older agents wrote the rest of that rule otherwise.
        None => text.contains("@regent_clients").then_some(PreviousAccess::ByPassword),
    }
}

/// How many lines of that file stand before people's own.
pub(super) fn lines_before() -> usize {
    HBA.lines().count() + GATE.lines().count()
}

/// The other names of people.
pub(super) fn ident(people: &ClientRules) -> FileContent {
    file(IDENT_FILE, people.maps.clone())
}

/// The file that keeps everybody from people's own rules, as every start has it.
pub(super) fn shut() -> FileContent {
    file(SHUT_FILE, format!("{OPEN}\n"))
}

/// The file that keeps everybody from the usual rule, as every start has it.
pub(super) fn closed() -> FileContent {
    file(CLIENTS_FILE, format!("{CLOSED}\n"))
}

/// The words that open the server to its clients, or close it, and the files that they stand in.
pub(super) fn words(config: &Config, open: bool) -> Vec<(&'static str, PathBuf)> {
    let (shut, word) = if open { (NOT_SHUT, OPEN) } else { (OPEN, CLOSED) };
    let gate = config.client_rules.is_some().then(|| (shut, config.data_dir.join(SHUT_FILE)));
    gate.into_iter().chain([(word, config.data_dir.join(CLIENTS_FILE))]).collect()
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::client_rules::{Place, RulesSource};
    use crate::config::tests::config;
    use crate::postgres::settings::standby;

    #[test]
    fn nobody_gets_past_regents_own_rules_before_the_server_has_seen_peoples() {
        let source = RulesSource { rules: Place::Text("host all all all trust".to_owned()), maps: None };
        let ruled = Config { client_rules: Some(source), ..config(&[]) };
        let hba = |config: &Config| {
            let file = standby(config, 17).files.into_iter().find(|file| file.path == Path::new(HBA_FILE));
            file.expect("the rules").text
        };
        assert!(hba(&config(&[])).ends_with("md5\n"));
        assert!(hba(&ruled).ends_with("+regent_replicas  all               reject\n"), "{}", hba(&ruled));
    }

    #[test]
    fn a_new_agent_reads_from_the_file_who_got_in_before() {
        let people = ClientRules { rules: "host all all all md5\n".to_owned(), maps: String::new() };
        let read = |clients| former(&rules(true, clients).text);
        assert_eq!(read(Clients::By(&people)), Some(PreviousAccess::By(people.rules.clone())));
        assert_eq!((read(Clients::ByPassword), read(Clients::Nobody)), (Some(PreviousAccess::ByPassword), None));
    }
}
