//! Installation-wide defaults for fields that a `Database` omits.

use super::kind::{Backup, Database};

/// The repository value that disables backups.
const NO_REPOSITORY: &str = "none";

#[derive(Clone, Debug, Default)]
pub struct Defaults {
    /// The default backup configuration. An empty `store` means that there is no repository.
    pub backup: Backup,
    /// The Regent image that proxies run.
    pub image: String,
}

impl Defaults {
    /// Returns `database` with the defaults filled in.
    #[must_use]
    pub fn complete(&self, database: &Database) -> Database {
        let mut database = database.clone();
        let spec = database.spec.backup.get_or_insert_default();
        if spec.store.is_empty() && spec.claim.is_some() {
            spec.store.push_str("file:///backups");
        } else if spec.store.is_empty() {
            // Default credentials apply only to the default repository.
            let Backup { store, secret, key_secret, .. } = self.backup.clone();
            (spec.store, spec.secret, spec.key_secret) =
                (store, spec.secret.take().or(secret), spec.key_secret.take().or(key_secret));
        }
        if let Some(proxy) = &mut database.spec.proxy {
            proxy.image.get_or_insert_with(|| self.image.clone());
        }
        database
    }
}

impl Database {
    /// The backup configuration, if backups are enabled.
    #[must_use]
    pub fn backup_config(&self) -> Option<&Backup> {
        self.spec.backup.as_ref().filter(|backup| !backup.store.is_empty() && backup.store != NO_REPOSITORY)
    }

    /// Whether the user has explicitly disabled backups.
    #[must_use]
    pub fn backups_disabled(&self) -> bool {
        self.spec.backup.as_ref().is_some_and(|backup| backup.store == NO_REPOSITORY)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn default_repository_applies_if_a_database_omits_its_repository() {
        let backup = serde_json::from_value(json!({ "store": "s3://all/regent", "secret": "keys" })).unwrap();
        let (defaults, none) = (Defaults { backup, ..Defaults::default() }, Defaults::default());
        let resolve = |defaults: &Defaults, section: serde_json::Value| {
            let spec = serde_json::from_value(json!({ "engine": "mysql", "backup": section })).unwrap();
            let database = defaults.complete(&Database::new("shop", spec));
            let summary =
                database.backup_config().map(|backup| format!("{} {}", backup.store, backup.secret.as_deref().unwrap_or("-")));
            (summary.unwrap_or_default(), database.backups_disabled())
        };
        for (section, expected) in [
            (json!(null), "s3://all/regent keys"),
            (json!({ "keep": "30d" }), "s3://all/regent keys"),
            (json!({ "secret": "mine" }), "s3://all/regent mine"),
            (json!({ "claim": "nfs" }), "file:///backups -"),
            (json!({ "store": "s3://own" }), "s3://own -"),
        ] {
            assert_eq!(resolve(&defaults, section.clone()), (expected.to_owned(), false), "{section}");
        }
        assert_eq!(resolve(&defaults, json!({ "store": "none" })), (String::new(), true));
        assert_eq!(resolve(&none, json!(null)), (String::new(), false));
    }
}
