//! Files of a cluster: directories, secrets, configuration and logs.

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::io::{Read as _, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _, chown};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use rand::distr::{Alphanumeric, SampleString as _};
use regent_core::Settings;
use serde_json::{Value, json};

use super::binaries::ServerBinary;
use super::layout::{Layout, Member};
use super::{Account, disk};

const MAX_TAIL_BYTES: u64 = 64 * 1024;

/// Creates the cluster's directories. The server's user owns the data and run directories.
pub(crate) fn create_directories(layout: &Layout, binary: &ServerBinary, separate_disks: bool) -> Result<()> {
    create_dir(&layout.base_dir, 0o755)?;
    create_dir(&layout.log_dir(), 0o755)?;
    create_dir(&layout.base_dir.join("secrets"), 0o700)?;
    let owner = match binary.user.as_deref() {
        Some("regent-db") => Some(999),
        Some(number) => Some(number.parse().context("read the server's user id")?),
        None => None,
    };
    for member in &layout.members {
        create_dir(&layout.member_dir(member), 0o755)?;
        if separate_disks {
            disk::create(layout, member)?;
        }
        create_dir(&layout.raft_dir(member), 0o700)?;
        let data = layout.data_dir(member);
        let db = data.parent().context("find the data directory's parent")?;
        for (dir, mode) in [(db, 0o700), (&layout.run_dir(member), 0o755)] {
            create_dir(dir, mode)?;
            if owner.is_some() {
                chown(dir, owner, owner).with_context(|| format!("give {} to the server's user", dir.display()))?;
            }
        }
    }
    Ok(())
}

/// Copies the `regent` binary, so that a rebuild during the run does not affect restarts.
pub(crate) fn copy_binary(layout: &Layout, regent: &Path) -> Result<PathBuf> {
    let dir = layout.base_dir.join("bin");
    create_dir(&dir, 0o755)?;
    let copy = dir.join("regent");
    fs::copy(regent, &copy).with_context(|| format!("copy {} to {}", regent.display(), copy.display()))?;
    Ok(copy)
}

/// Generates the passwords and the token, or copies those of another cluster. Returns the application's account.
pub(crate) fn write_secrets(layout: &Layout, copy_from: Option<&Path>) -> Result<Account> {
    let write_secret = |name: &str| -> Result<String> {
        let secret = match copy_from {
            Some(secrets) => fs::read_to_string(secrets.join(name)).context("read the other cluster's secrets")?,
            None => Alphanumeric.sample_string(&mut rand::rng(), 24),
        };
        let path = layout.secret_file(name);
        let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path).context("create a secret")?;
        file.write_all(secret.as_bytes()).with_context(|| format!("write {}", path.display()))?;
        Ok(secret)
    };
    for name in ["admin", "replication", "token"] {
        write_secret(name)?;
    }
    Ok(Account { user: "app".into(), password: write_secret("app")?, database: "app".into() })
}

/// Makes `user` the owner of the agents' directories, secrets and certificates.
pub(crate) fn chown_agent_files(layout: &Layout, user: u32) -> Result<()> {
    let mut paths = vec![layout.base_dir.join("secrets"), layout.tls_dir()];
    for dir in paths.clone() {
        paths.extend(fs::read_dir(&dir).with_context(|| format!("read {}", dir.display()))?.flatten().map(|entry| entry.path()));
    }
    paths.extend(layout.members.iter().map(|member| layout.raft_dir(member)));
    for path in paths {
        chown(&path, Some(user), Some(user)).with_context(|| format!("give {} to the agents (needs root)", path.display()))?;
    }
    Ok(())
}

/// Writes every member's configuration file as JSON, which is valid YAML and quotes every path.
pub(crate) fn write_configs(
    layout: &Layout,
    settings: &Value,
    parameters: &BTreeMap<String, String>,
    binary: &ServerBinary,
    last_member_joins: bool,
) -> Result<()> {
    let members: Vec<Value> = layout.members.iter().map(member_list_entry).collect();
    for (index, member) in layout.members.iter().enumerate() {
        let mut config = member_config(layout, member, &members, settings, binary);
        if !member.witness && !parameters.is_empty() {
            config["database"]["server_settings"] = json!(parameters);
        }
        if last_member_joins {
            let bootstrap_count = layout.members.len().saturating_sub(1);
            config["join"] = layout.members.iter().map(Member::peer_address).collect();
            config["tls"] = json!({ "ca": layout.tls_dir().join("ca.pem"), "ca_key": layout.tls_dir().join("ca.key") });
            config["members"] = json!(members[..bootstrap_count]);
            if index >= bootstrap_count {
                config["members"] = json!([]);
                config["member"] = member_list_entry(member);
                for key in ["id", "tags", "witness"] {
                    config["member"].as_object_mut().and_then(|fields| fields.remove(key));
                }
            }
        }
        let config = serde_json::to_string_pretty(&config)?;
        let path = layout.config_file(member);
        fs::write(&path, config + "\n").with_context(|| format!("write {}", path.display()))?;
    }
    Ok(())
}

fn member_list_entry(member: &Member) -> Value {
    let mut entry = json!({
        "id": member.id, "name": member.name, "peer": member.peer_address(), "api": member.api_address(),
        "tags": member.tags,
    });
    if member.witness {
        entry["witness"] = json!(true);
    } else {
        entry["database"] = json!(member.database_address());
    }
    entry
}

fn member_config(layout: &Layout, member: &Member, members: &[Value], settings: &Value, binary: &ServerBinary) -> Value {
    let tls = layout.tls_dir();
    let mut config = json!({
        "cluster": "demo",
        "engine": layout.engine,
        "member": { "id": member.id, "name": member.name },
        "directory": layout.raft_dir(member),
        "listen": {
            "host": member.host, "peer": member.ports.peer, "api": member.ports.api,
            "read_write": member.ports.read_write, "read_only": member.ports.read_only,
        },
        "members": members,
        "tls": {
            "ca": tls.join("ca.pem"),
            "cert": tls.join(format!("{}.pem", member.name)),
            "key": tls.join(format!("{}.key", member.name)),
        },
        "token_file": layout.token_file(),
        "settings": settings,
        "tags": member.tags,
        "witness": member.witness,
    });
    if !member.witness {
        config["database"] = json!({
            "data_dir": layout.data_dir(member), "run_dir": layout.run_dir(member),
            "port": member.ports.database, "admin_port": member.ports.admin,
            "admin_password_file": layout.secret_file("admin"), "replication_password_file": layout.secret_file("replication"),
            "cache_mb": 64,
            "application": { "user": "app", "password_file": layout.secret_file("app"), "database": "app" },
        });
        config["supervisor"] = json!({ "socket": layout.supervisor_socket(member), "command": [binary.server] });
        if let Some(user) = &binary.user {
            config["supervisor"]["user"] = json!(user);
        }
        if let Some(root) = &binary.root {
            config["supervisor"]["root"] = json!(root);
        }
    }
    config
}

/// The `settings` section of the configuration file. Omits default values, because other versions of the agent may not know those
/// settings.
pub(crate) fn initial_settings(settings: &Settings, max_backlog_ms: Option<u64>) -> Result<Value> {
    let as_value = |settings: &Settings| serde_json::to_value(settings).context("write the cluster's settings");
    let (mut value, defaults) = (as_value(settings)?, as_value(&super::Profile::Default.settings())?);
    if let Some(fields) = value.as_object_mut() {
        fields.retain(|name, field| defaults.get(name) != Some(&*field));
        fields.extend(max_backlog_ms.map(|limit| ("max_backlog_ms".to_owned(), json!(limit))));
    }
    Ok(value)
}

/// All log files, sorted by name.
pub(crate) fn log_files(dir: &Path) -> Vec<PathBuf> {
    let mut found: Vec<PathBuf> = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path()).collect();
    found.sort();
    found
}

/// The last lines of every log.
pub(crate) fn log_tails(dir: &Path, lines: usize) -> String {
    let mut text = String::new();
    for path in log_files(dir) {
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let tail = tail(&path, lines).unwrap_or_else(|error| format!("cannot be read: {error}"));
        text.push_str(&format!("---- {name}\n{}\n", tail.trim_end()));
    }
    text
}

fn tail(path: &Path, lines: usize) -> std::io::Result<String> {
    let mut file = fs::File::open(path)?;
    let length = file.metadata()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(MAX_TAIL_BYTES)))?;
    let mut bytes = Vec::new();
    file.take(MAX_TAIL_BYTES).read_to_end(&mut bytes)?;
    let text = String::from_utf8_lossy(&bytes);
    let all: Vec<&str> = text.lines().collect();
    Ok(all[all.len().saturating_sub(lines)..].join("\n"))
}

fn create_dir(dir: &Path, mode: u32) -> Result<()> {
    fs::DirBuilder::new().mode(mode).create(dir).with_context(|| format!("make {}", dir.display()))?;
    // Set the mode again, because the umask may have removed permissions that the server's user needs.
    fs::set_permissions(dir, fs::Permissions::from_mode(mode)).with_context(|| format!("chmod {}", dir.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_tails_returns_the_last_lines_of_each_log() {
        let dir = tempfile::tempdir().expect("directory");
        fs::write(dir.path().join("m1-agent.log"), "one\ntwo\nthree\n").expect("log");
        assert_eq!(log_tails(dir.path(), 2), "---- m1-agent.log\ntwo\nthree\n");
    }

    #[test]
    fn initial_settings_keep_a_backlog_limit_of_zero() {
        let written = |limit| initial_settings(&crate::Profile::Default.settings(), limit).expect("serialize");
        assert_eq!((written(None), written(Some(0))), (json!({}), json!({ "max_backlog_ms": 0 })));
    }
}
