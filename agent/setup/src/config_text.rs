//! Renders `regent.yaml`. A new member's file is made by editing the text of the first host's file. It therefore keeps what the
//! operator has added there, such as comments or a `backup` section.

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, anyhow};
use regent_core::{EngineKind, MemberId, Reason};
use regent_node::config::Config;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::server::Server;
use crate::{AGENT_DIR, CLIENT_MAPS, CLIENT_RULES, ETC, TLS_DIR};

/// An entry of `members`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Peer {
    pub(crate) id: MemberId,
    pub(crate) name: String,
    pub(crate) peer: String,
    pub(crate) api: String,
    /// Empty for a witness.
    pub(crate) database: String,
}

/// The host-specific part of a member's configuration.
pub(crate) struct Machine {
    pub(crate) address: IpAddr,
    /// `None` on a witness.
    pub(crate) server: Option<Server>,
    pub(crate) cache_mb: u64,
}

/// What `regent init` decides for all members.
pub(crate) struct NewCluster<'a> {
    pub(crate) name: &'a str,
    pub(crate) engine: EngineKind,
    pub(crate) data_dir: &'a Path,
    pub(crate) port: Option<u16>,
    pub(crate) lease_ms: Option<u64>,
    /// Further lines of the `database` section.
    pub(crate) logins: &'a str,
}

impl Peer {
    /// Builds the entry for the member at `address`. The ports come from `template`, because all members use the same ports.
    pub(crate) fn new(id: MemberId, address: IpAddr, witness: bool, template: &Config) -> Self {
        let with_port = |port| SocketAddr::new(address, port).to_string();
        let database = if witness { String::new() } else { with_port(template.server_ports()[0]) };
        Self { id, name: id.to_string(), peer: with_port(template.listen.peer), api: with_port(template.listen.api), database }
    }
}

/// The template for [`for_member`] on the first host.
pub(crate) fn template(cluster: &NewCluster<'_>) -> String {
    let is_postgres = cluster.engine == EngineKind::Postgres;
    let (name, data_dir, engine) = (json!(cluster.name), json!(cluster.data_dir), cluster.engine);
    let port = cluster.port.unwrap_or(if is_postgres { 5432 } else { 3306 });
    let mut text = format!(
        "cluster: {name}
engine: {engine}
member: {{ name: m1 }}
directory: {AGENT_DIR}
grace_ms: 90000
listen: {{ host: 0.0.0.0, peer: 7001, api: 8008, read_write: 6001, read_only: 6002 }}
tls: {{ development: {TLS_DIR} }}
token_file: {ETC}/token
token_needs_tls: true
database:
  data_dir: {data_dir}
  run_dir: /run/regent/db
  port: {port}
  cache_mb: 64
  admin_password_file: {ETC}/admin
  replication_password_file: {ETC}/replication
  server_settings_file: {ETC}/server-settings.yaml
"
    );
    if !is_postgres {
        text += "  admin_port: 33062\n  root_host: localhost\n";
    }
    text += cluster.logins;
    text.extend(cluster.lease_ms.map(|lease| format!("settings: {{ lease_ms: {lease} }}\n")));
    text
}

/// The lines for the superuser, and for the application's user and database.
pub(crate) fn accounts(application: Option<(&str, &str)>) -> String {
    let application = application.map(|(user, database)| {
        format!("  application: {{ user: {}, password_file: {ETC}/app, database: {} }}\n", json!(user), json!(database))
    });
    format!("  root_password_file: {ETC}/superuser\n{}", application.unwrap_or_default())
}

/// The lines for PostgreSQL's `pg_hba.conf` and `pg_ident.conf`.
pub(crate) fn client_rules() -> String {
    format!("  client_rules_file: {CLIENT_RULES}\n  client_maps_file: {CLIENT_MAPS}\n")
}

/// Adapts another member's configuration to `machine`. `members` must include the new member.
pub(crate) fn for_member(template: &str, id: MemberId, machine: &Machine, members: &[Peer]) -> anyhow::Result<String> {
    let listen = parse(template)?.listen;
    let (host, read_only) = (json!(machine.address), json!(listen.read_only));
    let ports = format!("peer: {}, api: {}, read_write: {}, read_only: {read_only}", listen.peer, listen.api, listen.read_write);
    let mut text = without_keys(template, &["member", "listen", "tls", "supervisor", "witness", "tags", "join"]);
    text += &format!("member: {{ id: {}, name: {id} }}\nlisten: {{ host: {host}, {ports} }}\n", id.0);
    text += &format!("tls: {{ ca: {TLS_DIR}/ca.pem, cert: {TLS_DIR}/{id}.pem, key: {TLS_DIR}/{id}.key }}\n");
    if let Some(server) = &machine.server {
        let (binary, user, cache) = (json!(server.binary), server.user(), format!("  cache_mb: {}\n", machine.cache_mb));
        text = text.split_inclusive('\n').map(|line| if line.starts_with("  cache_mb:") { &cache } else { line }).collect();
        text += &format!("supervisor: {{ socket: /run/regent/supervisor.sock, command: [{binary}], user: {user} }}\n");
    } else {
        text = without_keys(&text, &["database", "fencing_file", "virtual_ip"]) + "witness: true\n";
    }
    with_members(&text, members)
}

pub(crate) fn with_members(text: &str, members: &[Peer]) -> anyhow::Result<String> {
    let mut text = without_keys(text, &["members"]) + "members:\n";
    for Peer { id, name, peer, api, database } in members {
        let role = if database.is_empty() { "witness: true".to_owned() } else { format!("database: {}", json!(database)) };
        text += &format!("  - {{ id: {}, name: {}, peer: {}, api: {}, {role} }}\n", id.0, json!(name), json!(peer), json!(api));
    }
    parse(&text)?.check().map_err(|error| anyhow!(Reason::ConfigInvalid.tag(error)))?;
    Ok(text)
}

/// Sets the addresses in `ctl.yaml`.
pub(crate) fn with_addresses(text: &str, members: &[Peer]) -> String {
    let addresses: Vec<&String> = members.iter().map(|member| &member.api).collect();
    format!("{}addresses: {}\n", without_keys(text, &["addresses"]), json!(addresses))
}

/// Removes top-level keys with their values.
pub(crate) fn without_keys(text: &str, keys: &[&str]) -> String {
    let mut is_dropped = false;
    let is_kept = |line: &&str| {
        if line.starts_with(char::is_alphabetic) {
            is_dropped = line.split_once(':').is_some_and(|(key, _)| keys.contains(&key));
        }
        !is_dropped || line.starts_with('#')
    };
    text.lines().filter(is_kept).flat_map(|line| [line, "\n"]).collect()
}

pub(crate) fn parse(text: &str) -> anyhow::Result<Config> {
    serde_saphyr::from_str(text).with_context(|| Reason::ConfigInvalid.tag("cannot use the first host's configuration"))
}

/// The values of all `…_file` keys, except database parameters. A witness gets no database, backup or fencing credentials.
pub(crate) fn named_files(text: &str, witness: bool) -> anyhow::Result<Vec<PathBuf>> {
    fn collect(key: &str, value: &Value) -> Vec<PathBuf> {
        match value {
            Value::String(path) if key.ends_with("_file") => vec![path.into()],
            Value::Array(items) => items.iter().flat_map(|item| collect(key, item)).collect(),
            Value::Object(map) if key != "server_settings" => map.iter().flat_map(|(key, item)| collect(key, item)).collect(),
            _ => Vec::new(),
        }
    }
    let text = without_keys(text, if witness { &["database", "backup", "fencing_file"] } else { &[] });
    Ok(collect("", &serde_saphyr::from_str(&text)?))
}

#[cfg(test)]
mod tests {
    use regent_core::versions::Version;

    use super::*;

    fn inherit(server: Option<Server>) -> String {
        let (engine, data_dir) = (EngineKind::Mysql, Path::new(crate::DATA_DIR));
        let first = template(&NewCluster {
            name: "null",
            engine,
            data_dir,
            port: None,
            lease_ms: None,
            logins: &accounts(Some(("app", "app"))),
        }) + "tags:\n  nofailover: true\n# Nightly\nbackup:\n  store: s3://backups/regent\n  options_file: /etc/regent/s3";
        let machine = Machine { address: "fd00::2".parse().unwrap(), server, cache_mb: 512 };
        let me = Peer::new(MemberId(2), machine.address, machine.server.is_none(), &parse(&first).unwrap());
        for_member(&first, me.id, &machine, &[me]).unwrap()
    }

    #[test]
    fn replica_inherits_added_settings_but_not_host_specific_ones() {
        let text = inherit(Some(Server { engine: EngineKind::Mysql, binary: "/mysqld".into(), version: Version(8, 4, 0) }));
        let config = parse(&text).unwrap();
        assert!(config.backup.is_some() && text.contains("# Nightly") && !config.own_info().tags.nofailover);
        assert_eq!((&*config.cluster, &*config.database_address()), ("null", "[fd00::2]:3306"));
        assert!(config.token_needs_tls);
        assert_eq!(config.database.unwrap().cache_mb, 512);
        assert!(named_files(&text, false).unwrap().contains(&"/etc/regent/s3".into()));
    }

    #[test]
    fn a_witness_needs_no_database_password_or_backup_key() {
        assert_eq!(named_files(&inherit(None), true).unwrap(), [Path::new("/etc/regent/token")]);
    }
}
