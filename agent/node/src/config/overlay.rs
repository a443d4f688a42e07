//! Applies the cluster configuration on top of a host's files. Where both set a key, the cluster's value wins.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use regent_core::configuration::{Values, secret_id};
use regent_core::server_settings::{canonical_name, variable_name};
use regent_core::settings::InitialSettings;
use regent_engine::traits::Parameters;
use serde_json::{Value, json};

use super::{Config, NotificationTarget};
use crate::state::configuration::{self, secret_path};

/// The directories of the packaged systemd units.
const PACKAGED_AGENT_DIR: &str = "/var/lib/regent/agent";
const PACKAGED_EXCHANGE_DIR: &str = "/var/lib/regent/exchange";

/// The entries below `prefix`, without it.
fn entries<'a>(values: &'a Values, prefix: &'a str) -> impl Iterator<Item = (&'a str, &'a str)> {
    values.iter().filter_map(move |(key, value)| Some((key.strip_prefix(prefix)?, value.as_str())))
}

impl Config {
    /// The database parameters by canonical name.
    pub fn parameters(&self) -> Parameters {
        let settings = self.database.iter().flat_map(|database| &database.server_settings);
        settings.map(|(name, value)| (canonical_name(name), value.clone())).collect()
    }

    /// Whether the member has the layout of the packaged systemd units.
    pub fn has_packaged_layout(&self) -> bool {
        self.directory == Path::new(PACKAGED_AGENT_DIR)
    }

    /// Prepares a packaged member for backups that the cluster configuration may turn on later.
    pub(super) fn default_to_packaged_exchange(&mut self) {
        if self.has_packaged_layout() && self.backup.is_none() && Path::new(PACKAGED_EXCHANGE_DIR).is_dir() {
            self.exchange.get_or_insert_with(|| PACKAGED_EXCHANGE_DIR.into());
        }
    }

    /// Applies the copy that the agent has saved. Root never uses the archiver's copy, which the server's user could change.
    pub(super) fn with_saved_cluster_values(self) -> Result<Self, String> {
        let dir = configuration::source_dir(&self.directory);
        match configuration::read(&dir) {
            Err(error) if error.kind() == ErrorKind::PermissionDenied && !regent_sys::fs::is_root() => self.with_archivers_copy(),
            Err(error) => Err(format!("cannot read the cluster configuration in {}: {error}", dir.display())),
            Ok(saved) => self.with_cluster_values(&saved.values, &dir),
        }
    }

    pub(crate) fn with_archivers_copy(self) -> Result<Self, String> {
        let dir = self.exchange().to_owned();
        match configuration::read(&dir) {
            // This user runs none of the services, and can use only the host's files.
            Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(self),
            Err(error) => Err(format!("cannot read the cluster configuration in {}: {error}", dir.display())),
            Ok(saved) => self.with_cluster_values(&saved.values, &dir),
        }
    }

    /// Applies `values`, whose secrets are files in `dir`, and validates the result.
    pub fn with_cluster_values(mut self, values: &Values, dir: &Path) -> Result<Self, String> {
        if values.is_empty() {
            return Ok(self);
        }
        self.overlay_notifications(values, dir)?;
        let mut values = values.clone();
        // A witness has no secrets. As the backup host, it takes them from its own files.
        values.retain(|_, value| !self.witness || secret_id(value).is_none());
        self.overlay_database(&values, dir)?;
        self.overlay_backup(&values, dir)?;
        super::notifications::check(&self.notifications)?;
        self.backup.iter().try_for_each(|backup| backup.check(&self.cluster, self.engine))?;
        Ok(self)
    }

    fn overlay_database(&mut self, values: &Values, dir: &Path) -> Result<(), String> {
        let Some(database) = &mut self.database else { return Ok(()) };
        let reveal = |key: &str, value: &str| {
            configuration::reveal(dir, value).map_err(|error| format!("{key}: cannot read its secret: {error}"))
        };
        for (name, value) in entries(values, "parameters.") {
            database.server_settings.retain(|own, _| variable_name(own) != variable_name(name));
            database.server_settings.insert(name.to_owned(), reveal(name, value)?);
        }
        if let Some(rules) = values.get("client_rules") {
            (database.client_rules, database.client_rules_file) = (Some(reveal("client_rules", rules)?), None);
        }
        if let Some(maps) = values.get("client_maps") {
            (database.client_maps, database.client_maps_file) = (Some(maps.clone()), None);
        }
        database.rules_source().map(drop)
    }

    fn overlay_backup(&mut self, values: &Values, dir: &Path) -> Result<(), String> {
        if entries(values, "backup.").next().is_none() {
            return Ok(());
        }
        let mut backup = json!(self.backup);
        for (name, text) in entries(values, "backup.") {
            let value = text.parse::<u64>().ok().filter(|_| !name.ends_with("at")).map_or_else(|| json!(text), Value::from);
            match (secret_id(text), name.strip_prefix("keep.")) {
                (Some(id), _) => backup[format!("{name}_file")] = json!(secret_path(dir, id)),
                (None, Some(period)) => backup["keep"][period] = value,
                (None, None) => backup[name] = value,
            }
        }
        // A witness may lack the section that the other hosts have in their files.
        if backup["store"].is_null() {
            return if self.witness { Ok(()) } else { Err("backup.store is required".to_owned()) };
        }
        self.backup = serde_json::from_value(backup).map_err(|error| format!("backup: {}", InitialSettings::explain(&error)))?;
        Ok(())
    }

    fn overlay_notifications(&mut self, values: &Values, dir: &Path) -> Result<(), String> {
        let names: BTreeSet<&str> =
            entries(values, "notifications.").filter_map(|(key, _)| Some(key.rsplit_once('.')?.0)).collect();
        for name in names {
            let value = |field: &str| values.get(&format!("notifications.{name}.{field}"));
            let file = |field: &str| -> Option<PathBuf> { Some(secret_path(dir, secret_id(value(field)?)?)) };
            let format = serde_json::from_value(json!(value("format")));
            self.notifications.retain(|target| target.name != name);
            self.notifications.push(NotificationTarget {
                name: name.to_owned(),
                format: format.map_err(|_| format!("notifications.{name}.format must be slack or webhook"))?,
                url_file: file("url").ok_or_else(|| format!("notifications.{name}.url is required"))?,
                secret_file: file("secret"),
                ca_file: file("ca"),
            });
        }
        Ok(())
    }
}
