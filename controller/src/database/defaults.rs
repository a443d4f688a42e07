//! Installation-wide defaults for fields that a `Database` omits.

use super::kind::{Backup, Database};

/// As a store: there are to be no backups.
const NONE: &str = "none";

/// What the installation has for all.
#[derive(Clone, Debug, Default)]
pub struct Defaults {
    /// Where backups go; an empty store is none.
    pub backup: Backup,
    /// The Regent image that proxies run.
    pub image: String,
}

// === impl Defaults ===

impl Defaults {
    /// `database`, as it is meant.
    #[must_use]
    pub fn complete(&self, database: &Database) -> Database {
        let mut database = database.clone();
        let own = database.spec.backup.get_or_insert_default();
        if own.store.is_empty() && own.claim.is_some() {
            own.store.push_str("file:///backups");
        } else if own.store.is_empty() {
            // The keys of one store are of no use in another.
            let Backup { store, secret, key_secret, .. } = self.backup.clone();
            (own.store, own.secret, own.key_secret) = (store, own.secret.take().or(secret), own.key_secret.take().or(key_secret));
        }
        if let Some(proxy) = &mut database.spec.proxy {
            proxy.image.get_or_insert_with(|| self.image.clone());
        }
        database
    }
}

// === impl Database ===

impl Database {
    /// How backups are made, if there are to be any.
    #[must_use]
    pub fn saves(&self) -> Option<&Backup> {
        self.spec.backup.as_ref().filter(|backup| !backup.store.is_empty() && backup.store != NONE)
    }

    /// Whether somebody has decided that there are none.
    #[must_use]
    pub fn renounces_backups(&self) -> bool {
        self.spec.backup.as_ref().is_some_and(|backup| backup.store == NONE)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_store_of_the_installation_counts_where_a_database_names_none() {
        let backup = serde_json::from_value(json!({ "store": "s3://all/regent", "secret": "keys" })).unwrap();
        let (defaults, none) = (Defaults { backup, ..Defaults::default() }, Defaults::default());
        let saves = |defaults: &Defaults, own: serde_json::Value| {
            let spec = serde_json::from_value(json!({ "engine": "mysql", "backup": own })).unwrap();
            let whole = defaults.complete(&Database::new("shop", spec));
            let told = whole.saves().map(|backup| format!("{} {}", backup.store, backup.secret.as_deref().unwrap_or("-")));
            (told.unwrap_or_default(), whole.renounces_backups())
        };
        for (own, expected) in [
            (json!(null), "s3://all/regent keys"),
            (json!({ "keep": "30d" }), "s3://all/regent keys"),
            (json!({ "secret": "mine" }), "s3://all/regent mine"),
            (json!({ "claim": "nfs" }), "file:///backups -"),
            (json!({ "store": "s3://own" }), "s3://own -"),
        ] {
            assert_eq!(saves(&defaults, own.clone()), (expected.to_owned(), false), "{own}");
        }
        assert_eq!(saves(&defaults, json!({ "store": "none" })), (String::new(), true));
        assert_eq!(saves(&none, json!(null)), (String::new(), false));
    }
}
