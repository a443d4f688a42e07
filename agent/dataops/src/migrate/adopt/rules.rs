//! Imports the old server's client authentication rules into a file that all members have.

use std::collections::BTreeSet;
use std::net::{IpAddr, ToSocketAddrs as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use anyhow::Context as _;
use regent_engine::Finding;
use regent_engine::client_rules::{ClientRules, inherit};
use regent_node::config::{Config, Database};
use regent_sys::file::write_private;
use regent_sys::fs;
use serde::{Deserialize, Serialize};

/// What is written for it, if anything.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ClientAuthFiles {
    /// For `database.client_rules_file`.
    pub(super) rules: Option<String>,
    /// For `database.client_maps_file`.
    pub(super) maps: Option<String>,
}

/// Options of rules that are passwords.
const SECRETS: [&str; 2] = ["ldapbindpasswd", "radiussecrets"];
const IN_A_SECRET: &str =
    "put your rules into a Secret under the key pg_hba.conf, and name it in the annotation regent.dev/client-rules-secret";
/// Distributions give `postgres` no password, so it needs its `peer` rule.
const DEFAULT_RULES: &str = "host all all all md5\nlocal all postgres peer\nlocal all all md5";
const HEAD: &str = "# Written by `regent adopt`: the old server's rules for clients. The same on all members.\n";

/// What becomes of `old`: rules that say more than that people have passwords.
pub(super) fn take(
    config: &Config,
    database: &Database,
    old: Option<&ClientRules>,
    is_pod: bool,
) -> (ClientAuthFiles, Vec<Finding>) {
    let (mut doors, findings) = inherited(config, database, old, is_pod);
    // A member lets no client in while a file that the settings name is missing.
    let defaults =
        [(&database.client_rules_file, &mut doors.rules, DEFAULT_RULES), (&database.client_maps_file, &mut doors.maps, "")];
    for (file, text, default) in defaults {
        if !is_pod && file.as_ref().is_some_and(|file| !file.exists()) {
            text.get_or_insert_with(|| format!("{HEAD}{default}\n"));
        }
    }
    (doors, findings)
}

fn inherited(config: &Config, database: &Database, old: Option<&ClientRules>, is_pod: bool) -> (ClientAuthFiles, Vec<Finding>) {
    let (mut doors, mut findings) = (ClientAuthFiles::default(), Vec::new());
    let Some(old) = old else { return (doors, findings) };
    let Some(file) = &database.client_rules_file else {
        if database.client_rules.is_none() {
            findings.push(Finding::refuse(
                "no file is configured for the rules migrated from pg_hba.conf",
                "add `client_rules_file: /etc/regent/client-rules.conf` to `database` in the configuration of all members; or \
                 `client_rules: host all all all md5`, which admits any client with a valid password",
            ));
        }
        return (doors, findings);
    };
    if are_given(config, file, is_pod) {
        findings.push(Finding::tell(format!("{} applies instead of the old server's pg_hba.conf", file.display()), ""));
        return (doors, findings);
    }
    if is_pod && SECRETS.iter().any(|secret| old.rules.contains(secret)) {
        findings.push(Finding::refuse("pg_hba.conf contains passwords, which would be copied into a ConfigMap", IN_A_SECRET));
        return (doors, findings);
    }
    // Clients of pods come by a Service, and have the address that it leaves them.
    match inherit(&old.rules, &if is_pod { Vec::new() } else { routers(config) }) {
        Ok(inherited) => {
            doors.rules = Some(format!("{HEAD}{}", inherited.rules));
            findings.extend(inherited.told.into_iter().map(|told| Finding::tell(format!("pg_hba.conf, {told}"), "")));
        }
        Err(wrong) => findings.push(Finding::refuse(
            format!("unsupported rules in pg_hba.conf: {}", wrong.join("; ")),
            if is_pod {
                IN_A_SECRET
            } else {
                "edit them so that each file is self-contained, or write `client_rules_file` yourself"
            },
        )),
    }
    let has_maps = old.maps.lines().any(|line| !line.trim().is_empty() && !line.trim_start().starts_with('#'));
    match &database.client_maps_file {
        _ if !has_maps || database.client_maps.is_some() => {}
        Some(file) if file.exists() => {}
        Some(_) => doors.maps = Some(format!("{HEAD}{}\n", old.maps.trim_end())),
        None => findings.push(Finding::refuse(
            "no file is configured for the maps migrated from pg_ident.conf",
            "add `client_maps_file: /etc/regent/client-maps.conf` to `database` in the configuration of all members",
        )),
    }
    // After the old server's end nobody would get in.
    if let Some(rules) = doors.rules.clone() {
        let maps = if doors.maps.is_some() { old.maps.clone() } else { String::new() };
        if let Err(why) = (ClientRules { rules, maps }).check() {
            findings.push(Finding::refuse(
                format!("members would reject the migrated rules: {why}"),
                "correct them on the old server",
            ));
        }
    }
    (doors, findings)
}

/// Whether `file` holds people's own rules, so that the old server's do not count. In a pod it may come later, as it is a Secret's.
pub(super) fn are_given(config: &Config, file: &Path, is_pod: bool) -> bool {
    file.exists() || (is_pod && !file.starts_with(&config.directory))
}

/// Addresses of the members, whose routers clients come by.
fn routers(config: &Config) -> Vec<String> {
    let own = config.own_info().database_address;
    let all = config.members.iter().map(|member| member.database.clone()).chain([own]).filter(|address| !address.is_empty());
    let mut found = BTreeSet::new();
    for address in all {
        match address.to_socket_addrs() {
            Ok(resolved) => found.extend(resolved.map(|one| in_full(one.ip()))),
            // The server looks names up itself.
            Err(_) => found.extend(address.rsplit_once(':').map(|(host, _)| host.to_owned())),
        }
    }
    found.into_iter().collect()
}

fn in_full(address: IpAddr) -> String {
    format!("{address}/{}", if address.is_ipv4() { 32 } else { 128 })
}

// === impl ClientAuthFiles ===

impl ClientAuthFiles {
    /// May be repeated.
    pub(super) fn write(&self, database: &Database) -> anyhow::Result<()> {
        for (file, text) in self.files(database) {
            write_private(file, text.as_bytes()).with_context(|| format!("cannot write {}", file.display()))?;
            // It may hold the password of a directory: for those who read the agent's other files. In a pod all have one user.
            if rustix::process::geteuid().is_root() {
                let owner = fs::metadata(&database.admin_password_file)?;
                fs::chown(file, Some(owner.uid()), Some(owner.gid()))
                    .with_context(|| format!("cannot change the owner of {}", file.display()))?;
            }
        }
        Ok(())
    }

    /// The files that an adoption writes.
    pub(super) fn files<'a>(&'a self, database: &'a Database) -> impl Iterator<Item = (&'a Path, &'a str)> {
        let pairs = [(&database.client_rules_file, &self.rules), (&database.client_maps_file, &self.maps)];
        pairs.into_iter().filter_map(|(file, text)| Some((file.as_deref()?, text.as_deref()?)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(more: &str) -> Config {
        let text = format!(
            "{{cluster: c, engine: postgres, member: {{id: 1, name: m1}}, directory: /a, listen: {{host: 127.0.0.1, peer: 1, api: 2, read_write: 3}}, \
             members: [{{id: 1, name: m1, peer: '10.0.0.1:1', api: '10.0.0.1:2', database: '10.0.0.1:4'}}], tls: {{development: /t}}, \
             supervisor: {{socket: /s}}, database: {{data_dir: /d, run_dir: /r, port: 4, admin_password_file: /a, replication_password_file: /b{more}}}}}"
        );
        serde_saphyr::from_str(&text).unwrap()
    }

    fn taken(more: &str, rules: &str, maps: &str) -> (ClientAuthFiles, Vec<Finding>) {
        let config = config(more);
        let old = ClientRules { rules: rules.to_owned(), maps: maps.to_owned() };
        take(&config, config.database.as_ref().unwrap(), Some(&old), false)
    }

    #[test]
    fn rules_come_along_into_the_files_that_the_settings_name() {
        let files = ", client_rules_file: /nowhere/rules, client_maps_file: /nowhere/maps";
        let (doors, findings) = taken(files, "host all all 10.1.0.0/16 md5\n", "x a b\n");
        assert!(findings.len() == 1 && findings[0].what.contains("applies to all routed clients"), "{findings:?}");
        assert!(doors.rules.unwrap().ends_with("host all all 10.1.0.0/16 md5\nhost all all 10.0.0.1/32 md5\n"));
        assert!(doors.maps.unwrap().ends_with("x a b\n"));
    }

    #[test]
    fn what_no_member_would_take_is_refused_before_the_old_server_is_stopped() {
        let files = ", client_rules_file: /nowhere/rules, client_maps_file: /nowhere/maps";
        for (rules, maps, says) in [
            ("host all all all radius radiusservers=r.example radiussecrets=x\n", "", "use IP addresses"),
            ("host all all all cert map=x\n", "include other.conf\n", "pg_ident.conf: line 1"),
            ("host replication all all md5\n", "", "no rule"),
        ] {
            let (_, findings) = taken(files, rules, maps);
            assert!(findings.len() == 1 && findings[0].refuses && findings[0].what.contains(says), "{findings:?}");
        }
    }

    #[test]
    fn in_pods_they_come_along_unless_they_hold_passwords() {
        let config = config(", client_rules_file: /a/client-rules.conf");
        let take = |rules: &str| {
            let old = ClientRules { rules: rules.to_owned(), maps: String::new() };
            take(&config, config.database.as_ref().unwrap(), Some(&old), true)
        };
        let (doors, findings) = take("host all all 10.1.0.0/16 md5\n");
        assert!(doors.rules.unwrap().ends_with("\nhost all all 10.1.0.0/16 md5\n"), "no router's address: pods get new ones");
        assert!(findings.iter().all(|finding| !finding.refuses), "{findings:?}");
        let (_, findings) = take("host all all all ldap ldapserver=l ldapbindpasswd=x\n");
        assert!(findings[0].refuses && findings[0].remedy.contains("regent.dev/client-rules-secret"), "{findings:?}");
    }

    #[test]
    fn without_a_file_they_are_refused_with_the_line_to_add() {
        let refused = |more: &str, words: &str| {
            let (doors, findings) = taken(more, "host all all all ldap ldapserver=l\n", "x a b\n");
            assert!(doors == ClientAuthFiles::default() || doors.maps.is_none());
            assert!(findings.len() == 1 && findings[0].refuses && findings[0].remedy.contains(words), "{findings:?}");
        };
        refused("", "client_rules_file:");
        refused(", client_rules_file: /nowhere/rules", "client_maps_file:");
        let (_, findings) = taken(", client_rules: 'host all all all md5'", "host all all all ldap\n", "");
        assert!(findings.is_empty());
    }
}
