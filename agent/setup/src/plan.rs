//! Decides what to write, stop and start on a host. No I/O.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use regent_core::{EngineKind, MemberId};
use regent_node::config::Config;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::apparmor::Profile;
use crate::config_text::{self, Machine, Peer};
use crate::instance::Instance;
use crate::rebuild::Inheritance;
use crate::server::Server;
use crate::{CONFIG, CTL_CONFIG, DATA_DIR, ETC, TLS_DIR};

/// The group that may read a file. Only root may write.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) enum Readers {
    Agent,
    AgentAndArchiver,
    Everyone,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct File {
    pub(crate) path: PathBuf,
    pub(crate) readers: Readers,
    pub(crate) text: String,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Plan {
    pub(crate) id: MemberId,
    /// The text of `regent.yaml`.
    pub(crate) config: String,
    pub(crate) files: Vec<File>,
    /// The empty database instances to disable, because they would compete for the database port.
    pub(crate) disable: Vec<Instance>,
    pub(crate) adopt: Option<Instance>,
    pub(crate) units: Vec<String>,
    /// Whether `--cache-mb` overrides the cache size of an adopted server.
    #[serde(default)]
    pub(crate) overrides_cache: bool,
    #[serde(default)]
    pub(crate) rebuild: Option<Box<Inheritance>>,
    #[serde(default)]
    pub(crate) apparmor: Option<Box<Profile>>,
}

impl File {
    pub(crate) fn new(path: impl Into<PathBuf>, readers: Readers, text: impl Into<String>) -> Self {
        Self { path: path.into(), readers, text: text.into() }
    }
}

impl Plan {
    /// The CA that `regent join` received. The plan of `regent init` has none.
    pub(crate) fn received_ca(&self) -> Option<&File> {
        self.files.iter().find(|file| file.path == Path::new(crate::TLS_DIR).join("ca.pem"))
    }

    /// Plans the configuration files and services of member `id`. `others` are the existing members. `regent init` and
    /// `regent join` add the passwords and certificates later.
    pub(crate) fn new(template: &str, id: MemberId, machine: &Machine, others: &[Peer]) -> anyhow::Result<Self> {
        let base = config_text::parse(template)?;
        let members = with_member(others, Peer::new(id, machine.address, machine.server.is_none(), &base));
        let config = config_text::for_member(template, id, machine, &members)?;
        let ctl = config_text::with_addresses(&format!("ca: {TLS_DIR}/ca.pem\ntoken_file: {ETC}/token\n"), &members);
        let mut files = vec![File::new(CTL_CONFIG, Readers::Agent, ctl)];
        let mut units = vec!["regent-agent".to_owned()];
        if let (Some(server), Some(database)) = (&machine.server, &base.database) {
            files.extend(systemd_drop_ins(server, &database.data_dir)?);
            files.extend((server.engine != EngineKind::Postgres).then(|| slow_log_rotation(server, &database.data_dir)));
            units.insert(0, "regent-supervisor".to_owned());
            units.push("regent-archive".to_owned());
            units.extend(base.virtual_ip.is_some().then(|| crate::virtual_ip::UNIT.to_owned()));
        }
        Ok(Self {
            id,
            config,
            files,
            disable: Vec::new(),
            adopt: None,
            units,
            overrides_cache: false,
            rebuild: None,
            apparmor: None,
        })
    }

    pub(crate) fn steps(&self) -> Vec<String> {
        let disable = |old: &Instance| {
            Some(format!("Stop and mask {}. Its empty database stays in {}.", old.unit.as_ref()?, old.directory.display()))
        };
        let mut steps = vec![format!("Write the configuration, certificates and passwords of {} to {ETC}.", self.id)];
        steps.extend(self.disable.iter().filter_map(disable));
        steps.extend(self.adopt.iter().map(|old| format!("Stop the server on {} and adopt its data.", old.directory.display())));
        steps.extend(self.apparmor.iter().map(|profile| format!("Allow Regent's directories in {}.", profile.file.display())));
        steps.extend(self.rebuild.iter().flat_map(|inheritance| inheritance.steps()));
        steps.push(format!("Enable and start {}.", self.units.join(", ")));
        steps
    }
}

/// The output of a dry run. There is no plan if the host is set up.
pub(crate) fn preview(plan: Option<&Plan>, json: bool) -> String {
    let steps = plan.map(Plan::steps).unwrap_or_default();
    match plan {
        _ if json => json!({ "changed": false, "steps": steps, "config": plan.map(|plan| &plan.config) }).to_string(),
        Some(plan) => format!("# {CONFIG}\n{}\n{}\nDry run: nothing was changed.", plan.config, steps.join("\n")),
        None => "This host is already set up.\nDry run: nothing was changed.".to_owned(),
    }
}

/// The JSON output shared by `regent init` and `regent join`.
pub(crate) fn outcome(config: &Config, changed: bool) -> Value {
    json!({ "changed": changed, "cluster": config.cluster, "engine": config.engine, "member": config.member.name })
}

/// Adds `new` to the members. It replaces any member with the same address, as after a reinstall.
pub(crate) fn with_member(others: &[Peer], new: Peer) -> Vec<Peer> {
    let mut members: Vec<Peer> = others.iter().filter(|other| other.peer != new.peer).cloned().collect();
    members.push(new);
    members
}

/// Whether one host may give this file to another, which writes it as root.
pub(crate) fn is_shareable(path: &Path) -> bool {
    path.parent().is_some_and(|parent| parent.starts_with(ETC)) && !path.iter().any(|part| part == "..")
}

fn systemd_drop_ins(server: &Server, data_dir: &Path) -> anyhow::Result<[File; 2]> {
    let mut supervisor = format!("[Service]\nEnvironment=SERVER_USER={} SERVER={}\n", server.user(), server.binary.display());
    if data_dir != Path::new(DATA_DIR) {
        let data_dir = data_dir.to_string_lossy();
        crate::plain_path(&data_dir).map_err(anyhow::Error::msg).context("database.data_dir")?;
        supervisor += &format!(
            "ExecStart=\nExecStart=/usr/bin/regent supervise --socket /run/regent/supervisor.sock --agent regent \
             --user ${{SERVER_USER}} --data-dir {data_dir} --run-dir /run/regent/db -- ${{SERVER}}\n"
        );
    }
    // Require the data volume's mount, or the member would start on an empty directory.
    supervisor += &format!("[Unit]\nRequiresMountsFor={}\n", data_dir.display());
    let file = |unit, text| File::new(format!("/etc/systemd/system/{unit}.service.d/override.conf"), Readers::Everyone, text);
    Ok([file("regent-supervisor", supervisor), file("regent-archive", format!("[Service]\nUser={}\n", server.user()))])
}

/// MySQL and MariaDB write their slow query log past the supervisor. `copytruncate` needs no login to the server.
fn slow_log_rotation(server: &Server, data_dir: &Path) -> File {
    let options = ["daily", "rotate 7", "compress", "copytruncate", "missingok", "notifempty"].join("\n  ");
    let text = format!("{}/*-slow.log {{\n  su {user} {user}\n  {options}\n}}\n", data_dir.display(), user = server.user());
    File::new("/etc/logrotate.d/regent", Readers::Everyone, text)
}

/// The instance that `regent init` adopts.
pub(crate) fn instance_to_adopt(instances: &[Instance], from: Option<&Path>) -> anyhow::Result<Option<Instance>> {
    let chosen: Vec<&Instance> =
        instances.iter().filter(|instance| from.map_or(instance.has_data, |from| instance.directory == from)).collect();
    match (&chosen[..], from) {
        ([], Some(from)) => bail!("no server runs on {}: start it, or correct --from", from.display()),
        ([instance, other, ..], _) => {
            bail!("both {} and {} hold data: choose one with --from", instance.directory.display(), other.directory.display())
        }
        _ => Ok(chosen.first().copied().cloned()),
    }
}

/// The cache size: a smaller share of memory than in a pod, because the host also runs the servers that verify backups. The
/// default is a multiple of 128 MiB, to which MySQL would round up.
pub(crate) fn cache_mb(engine: EngineKind, memory_mb: u64, requested: Option<u64>) -> anyhow::Result<u64> {
    let share = if engine == EngineKind::Postgres { memory_mb / 4 } else { memory_mb / 2 };
    match requested {
        Some(requested) if requested >= memory_mb => bail!("this host has only {memory_mb} MiB of memory: lower --cache-mb"),
        _ => Ok(requested.unwrap_or_else(|| (share / 128).max(1) * 128)),
    }
}

/// The initial `server-settings.yaml`. A larger cache needs more WAL or redo log between checkpoints.
pub(crate) fn server_settings(server: &Server, cache_mb: u64) -> String {
    let redo = (cache_mb / 8).clamp(128, 2048);
    match server.engine {
        EngineKind::Postgres => format!("max_wal_size: \"{}MB\"\n", (cache_mb / 2).clamp(1024, 8192)),
        EngineKind::Mysql if server.version >= regent_core::versions::Version(8, 0, 30) => {
            format!("innodb_redo_log_capacity: \"{}\"\n", redo << 20)
        }
        _ => format!("innodb_log_file_size: \"{}\"\n", redo << 20),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_files_under_etc_regent_are_shareable() {
        let paths = ["/etc/regent/tls/ca.pem", "/etc/regent/../shadow", "/etc/regent-proxy/token", "/etc/regent"];
        assert_eq!(paths.map(|path| is_shareable(Path::new(path))), [true, false, false, false]);
    }

    #[test]
    fn sole_instance_with_data_is_adopted_and_several_need_the_from_option() {
        let all = [("/empty", false), ("/a", true), ("/b", true)].map(|(directory, has_data)| Instance {
            directory: directory.into(),
            has_data,
            is_running: true,
            unit: None,
        });
        let adopted =
            |count, from: Option<&str>| instance_to_adopt(&all[..count], from.map(Path::new)).map(|found| Some(found?.directory));
        assert_eq!(adopted(1, None).unwrap(), None);
        assert_eq!(adopted(2, None).unwrap(), Some("/a".into()));
        assert_eq!(adopted(3, Some("/b")).unwrap(), Some("/b".into()));
        assert!(adopted(3, None).is_err() && adopted(3, Some("/c")).is_err());
    }

    #[test]
    fn default_cache_size_scales_with_memory() {
        assert_eq!([400, 15_900].map(|memory| cache_mb(EngineKind::Postgres, memory, None).unwrap()), [128, 3968]);
        assert_eq!(cache_mb(EngineKind::Mysql, 15_900, None).unwrap(), 7936);
        assert!(cache_mb(EngineKind::Mysql, 2048, Some(4096)).is_err());
    }
}
