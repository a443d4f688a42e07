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

/// The contents of the files to write, if any.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ClientAuthFiles {
    /// For `database.client_rules_file`.
    pub(super) rules: Option<String>,
    /// For `database.client_maps_file`.
    pub(super) maps: Option<String>,
}

/// `pg_hba.conf` options that contain passwords.
const PASSWORD_OPTIONS: [&str; 2] = ["ldapbindpasswd", "radiussecrets"];
const USE_SECRET_HINT: &str =
    "put your rules into a Secret under the key pg_hba.conf, and name it in the annotation regent.dev/client-rules-secret";
/// The rules to write when none are imported. They include a `peer` rule for `postgres`, because distributions give that role no
/// password.
const DEFAULT_RULES: &str = "host all all all md5\nlocal all postgres peer\nlocal all all md5";
const HEADER: &str = "# Written by `regent adopt`: the old server's client authentication rules. The same on all members.\n";

/// Converts the old server's rules into the files to write, and returns any warnings and blockers. `old` is `None` if the rules
/// require no more than password authentication.
pub(super) fn import(
    config: &Config,
    database: &Database,
    old: Option<&ClientRules>,
    is_pod: bool,
) -> (ClientAuthFiles, Vec<Finding>) {
    let (mut auth, findings) = convert(config, database, old, is_pod);
    // Create missing files with defaults, because a member rejects all clients while a configured file is missing.
    let defaults =
        [(&database.client_rules_file, &mut auth.rules, DEFAULT_RULES), (&database.client_maps_file, &mut auth.maps, "")];
    for (file, text, default) in defaults {
        if !is_pod && file.as_ref().is_some_and(|file| !file.exists()) {
            text.get_or_insert_with(|| format!("{HEADER}{default}\n"));
        }
    }
    (auth, findings)
}

fn convert(config: &Config, database: &Database, old: Option<&ClientRules>, is_pod: bool) -> (ClientAuthFiles, Vec<Finding>) {
    let (mut auth, mut findings) = (ClientAuthFiles::default(), Vec::new());
    let Some(old) = old else { return (auth, findings) };
    let Some(file) = &database.client_rules_file else {
        if database.client_rules.is_none() {
            findings.push(Finding::blocker(
                "no file is configured for the rules migrated from pg_hba.conf",
                "add `client_rules_file: /etc/regent/client-rules.conf` to `database` in the configuration of all members; or \
                 `client_rules: host all all all md5`, which admits any client with a valid password",
            ));
        }
        return (auth, findings);
    };
    if are_user_supplied(config, file, is_pod) {
        findings.push(Finding::warning(format!("{} applies instead of the old server's pg_hba.conf", file.display()), ""));
        return (auth, findings);
    }
    if is_pod && PASSWORD_OPTIONS.iter().any(|secret| old.rules.contains(secret)) {
        findings
            .push(Finding::blocker("pg_hba.conf contains passwords, which would be copied into a ConfigMap", USE_SECRET_HINT));
        return (auth, findings);
    }
    // Add no router addresses in a pod: clients come through a Service, which determines their source address.
    match inherit(&old.rules, &if is_pod { Vec::new() } else { router_addresses(config) }) {
        Ok(inherited) => {
            auth.rules = Some(format!("{HEADER}{}", inherited.rules));
            findings.extend(inherited.told.into_iter().map(|note| Finding::warning(format!("pg_hba.conf, {note}"), "")));
        }
        Err(errors) => findings.push(Finding::blocker(
            format!("unsupported rules in pg_hba.conf: {}", errors.join("; ")),
            if is_pod {
                USE_SECRET_HINT
            } else {
                "edit them so that each file is self-contained, or write `client_rules_file` yourself"
            },
        )),
    }
    let has_maps = old.maps.lines().any(|line| !line.trim().is_empty() && !line.trim_start().starts_with('#'));
    match &database.client_maps_file {
        _ if !has_maps || database.client_maps.is_some() => {}
        Some(file) if file.exists() => {}
        Some(_) => auth.maps = Some(format!("{HEADER}{}\n", old.maps.trim_end())),
        None => findings.push(Finding::blocker(
            "no file is configured for the maps migrated from pg_ident.conf",
            "add `client_maps_file: /etc/regent/client-maps.conf` to `database` in the configuration of all members",
        )),
    }
    // Validate now, because invalid rules would lock out all clients once the old server has stopped.
    if let Some(rules) = auth.rules.clone() {
        let maps = if auth.maps.is_some() { old.maps.clone() } else { String::new() };
        if let Err(reason) = (ClientRules { rules, maps }).check() {
            findings.push(Finding::blocker(
                format!("members would reject the migrated rules: {reason}"),
                "correct them on the old server",
            ));
        }
    }
    (auth, findings)
}

/// Whether `file` has user-supplied rules that replace the old server's. In a pod it comes from a Secret, and may appear later.
pub(super) fn are_user_supplied(config: &Config, file: &Path, is_pod: bool) -> bool {
    file.exists() || (is_pod && !file.starts_with(&config.directory))
}

/// The addresses of all members. When a client connects through a member's router, the server sees that member's address.
fn router_addresses(config: &Config) -> Vec<String> {
    let own = config.own_info().database_address;
    let all = config.members.iter().map(|member| member.database.clone()).chain([own]).filter(|address| !address.is_empty());
    let mut found = BTreeSet::new();
    for address in all {
        match address.to_socket_addrs() {
            Ok(resolved) => found.extend(resolved.map(|one| host_cidr(one.ip()))),
            // Keep a name that does not resolve here. PostgreSQL resolves host names in `pg_hba.conf` itself.
            Err(_) => found.extend(address.rsplit_once(':').map(|(host, _)| host.to_owned())),
        }
    }
    found.into_iter().collect()
}

fn host_cidr(address: IpAddr) -> String {
    format!("{address}/{}", if address.is_ipv4() { 32 } else { 128 })
}

impl ClientAuthFiles {
    /// Writes the rules and the user name maps to their configured files. Idempotent.
    pub(super) fn write(&self, database: &Database) -> anyhow::Result<()> {
        for (file, text) in self.files(database) {
            write_private(file, text.as_bytes()).with_context(|| format!("cannot write {}", file.display()))?;
            // The file may contain an LDAP password, so give it the owner of the agent's other secrets. A pod has only one user.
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

    fn config(extra: &str) -> Config {
        let text = format!(
            "{{cluster: c, engine: postgres, member: {{id: 1, name: m1}}, directory: /a, listen: {{host: 127.0.0.1, peer: 1, api: 2, read_write: 3}}, \
             members: [{{id: 1, name: m1, peer: '10.0.0.1:1', api: '10.0.0.1:2', database: '10.0.0.1:4'}}], tls: {{development: /t}}, \
             supervisor: {{socket: /s}}, database: {{data_dir: /d, run_dir: /r, port: 4, admin_password_file: /a, replication_password_file: /b{extra}}}}}"
        );
        serde_saphyr::from_str(&text).unwrap()
    }

    fn imported(extra: &str, rules: &str, maps: &str) -> (ClientAuthFiles, Vec<Finding>) {
        let config = config(extra);
        let old = ClientRules { rules: rules.to_owned(), maps: maps.to_owned() };
        import(&config, config.database.as_ref().unwrap(), Some(&old), false)
    }

    #[test]
    fn rules_are_imported_into_the_configured_files() {
        let files = ", client_rules_file: /nowhere/rules, client_maps_file: /nowhere/maps";
        let (auth, findings) = imported(files, "host all all 10.1.0.0/16 md5\n", "x a b\n");
        assert!(findings.len() == 1 && findings[0].what.contains("applies to all routed clients"), "{findings:?}");
        assert!(auth.rules.unwrap().ends_with("host all all 10.1.0.0/16 md5\nhost all all 10.0.0.1/32 md5\n"));
        assert!(auth.maps.unwrap().ends_with("x a b\n"));
    }

    #[test]
    fn invalid_rules_block_adoption() {
        let files = ", client_rules_file: /nowhere/rules, client_maps_file: /nowhere/maps";
        for (rules, maps, expected) in [
            ("host all all all radius radiusservers=r.example radiussecrets=x\n", "", "use IP addresses"),
            ("host all all all cert map=x\n", "include other.conf\n", "pg_ident.conf: line 1"),
            ("host replication all all md5\n", "", "no rule"),
        ] {
            let (_, findings) = imported(files, rules, maps);
            assert!(findings.len() == 1 && findings[0].refuses && findings[0].what.contains(expected), "{findings:?}");
        }
    }

    #[test]
    fn adoption_in_a_pod_imports_hba_rules_unless_they_contain_passwords() {
        let config = config(", client_rules_file: /a/client-rules.conf");
        let run = |rules: &str| {
            let old = ClientRules { rules: rules.to_owned(), maps: String::new() };
            import(&config, config.database.as_ref().unwrap(), Some(&old), true)
        };
        let (auth, findings) = run("host all all 10.1.0.0/16 md5\n");
        assert!(
            auth.rules.unwrap().ends_with("\nhost all all 10.1.0.0/16 md5\n"),
            "no rule for router addresses: pod IPs change"
        );
        assert!(findings.iter().all(|finding| !finding.refuses), "{findings:?}");
        let (_, findings) = run("host all all all ldap ldapserver=l ldapbindpasswd=x\n");
        assert!(findings[0].refuses && findings[0].remedy.contains("regent.dev/client-rules-secret"), "{findings:?}");
    }

    #[test]
    fn unconfigured_rules_or_maps_file_blocks_adoption_with_a_remedy() {
        let refused = |extra: &str, expected: &str| {
            let (auth, findings) = imported(extra, "host all all all ldap ldapserver=l\n", "x a b\n");
            assert!(auth == ClientAuthFiles::default() || auth.maps.is_none());
            assert!(findings.len() == 1 && findings[0].refuses && findings[0].remedy.contains(expected), "{findings:?}");
        };
        refused("", "client_rules_file:");
        refused(", client_rules_file: /nowhere/rules", "client_maps_file:");
        let (_, findings) = imported(", client_rules: 'host all all all md5'", "host all all all ldap\n", "");
        assert!(findings.is_empty());
    }
}
