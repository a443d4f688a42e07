//! Decides what a new cluster takes from the configuration in the backups. No I/O.
//!
//! The server's user can write to the repository, so nothing in it may choose what root runs or which files it writes.
//! What grants a privilege needs the secret key's signature, or else the operator's word.

use std::collections::BTreeSet;

use regent_core::configuration::{MASK, SETTINGS, Values, is_secret, section};
use regent_core::server_settings::{self, TRUST_FUNCTION_CREATORS, variable_name};
use regent_core::{EngineKind, Settings};
use regent_node::config::policy;
use regent_node::state::saved_configuration::{
    APPLICATION_DATABASE, APPLICATION_PASSWORD, APPLICATION_USER, BackupSource, HOST, PORT, SavedConfiguration,
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::plan::{File, Readers};
use crate::{CLIENT_MAPS, CLIENT_RULES, ETC, config_text};

/// With these keys, a copy would archive or notify in its source's place, or let in the same people.
const SOURCES_OWN: [&str; 4] = ["backup.", "notifications.", "tokens.", "parameters.archive_"];
const UNSIGNED_REFUSAL: &str = "the stored configuration has no current signature, which takes a secret backup key on the \
    members. So anyone who could write to the repository may have added these entries. Nothing was changed: check them, and \
    repeat with `--unsigned keep` or `--unsigned skip`";
const PUBLIC_KEY_NOTE: &str = "The members have only the public backup key, so they run no restore drills. To give them the \
    secret key, run `regentctl config set --from-file backup.key=FILE`.";

pub(super) enum Purpose {
    /// The repository's URL, and the contents of its files.
    Replace {
        store: String,
        options: Option<String>,
        key: Option<GivenKey>,
    },
    Copy,
}

/// The operator's key file.
pub(super) struct GivenKey {
    pub(super) text: String,
    pub(super) public_keys: BTreeSet<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
pub(super) enum Unsigned {
    /// Restore them: only trusted people could write to the repository.
    Keep,
    /// Leave them out, and name them.
    Skip,
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Inheritance {
    /// The cluster configuration, with its secrets.
    pub(super) cluster: Values,
    /// What goes into this host's files, without [`HOST`].
    host: Values,
    settings: Value,
    /// The keys that do not come back.
    missing: Vec<String>,
    has_configuration: bool,
    is_copy: bool,
    pub(super) is_latest: bool,
    /// The arguments that have selected the data.
    #[serde(default)]
    pub(super) selection: Vec<String>,
    #[serde(default)]
    pub(super) unsigned: Option<Unsigned>,
    #[serde(default)]
    has_public_key_only: bool,
}

fn parameters(values: &Values) -> impl Iterator<Item = (&str, &String)> {
    values.iter().filter_map(|(key, value)| Some((key.strip_prefix("parameters.")?, value)))
}

impl Inheritance {
    pub(super) fn of(source: &BackupSource, purpose: Purpose, unsigned: Option<Unsigned>) -> Result<Self, String> {
        let (mut saved, is_copy) = (source.configuration.clone().unwrap_or_default(), matches!(purpose, Purpose::Copy));
        let settings = Settings::initial_document(&saved.values)?;
        let mut new = Self { settings, has_configuration: source.configuration.is_some(), is_copy, unsigned, ..Self::default() };
        if source.configuration.is_none() {
            source
                .parameters
                .iter()
                .for_each(|(name, value)| new.take(source.engine, &format!("{HOST}parameters.{name}"), value));
        }
        // The cluster's values come last, and win.
        let (host, cluster): (Vec<_>, Vec<_>) = saved.values.iter().partition(|(key, _)| key.starts_with(HOST));
        host.into_iter().chain(cluster).for_each(|(key, value)| new.take(source.engine, key, value));
        let is_trusted = saved.is_signed || unsigned == Some(Unsigned::Keep);
        if !is_trusted {
            let grants = [new.remove_grants(source.engine), remove_foreign_recipients(&mut saved, &purpose)].concat();
            if !grants.is_empty() && unsigned.is_none() {
                return Err(format!("{UNSIGNED_REFUSAL}:\n  {}", grants.join("\n  ")));
            }
            new.missing.extend(grants.iter().filter_map(|grant| grant.split(' ').next()).map(str::to_owned));
        }
        // A target cannot do without its URL.
        let has_url = |key: &str| key.rsplit_once('.').is_some_and(|(target, _)| !new.missing.contains(&format!("{target}.url")));
        new.cluster.retain(|key, _| section(key) != "notifications" || has_url(key));
        if let Purpose::Replace { store, options, key } = purpose {
            policy::check(source.engine, "backup.store", &store)?;
            let gives_secret_key = is_trusted && (saved.has_secret_key || saved.recipients.is_empty());
            new.has_public_key_only = key.is_some() && !gives_secret_key;
            let key = key.map(|key| backup_key(key, saved.recipients, gives_secret_key));
            let repository = [("store", Some(store)), ("options", options), ("key", key)];
            new.cluster.extend(repository.into_iter().filter_map(|(name, value)| Some((format!("backup.{name}"), value?))));
        }
        Ok(new)
    }

    fn take(&mut self, engine: EngineKind, key: &str, value: &str) {
        let name = key.strip_prefix(HOST).unwrap_or(key);
        if section(key) == SETTINGS || (self.is_copy && SOURCES_OWN.iter().any(|prefix| name.starts_with(prefix))) {
            return;
        }
        // A host's backup settings join the repository, which is part of the cluster configuration from now on.
        let is_for_host = name != key && section(name) != "backup";
        let is_valid = match name.split_once('.') {
            _ if value == MASK => false,
            _ if !is_for_host => policy::check(engine, name, value).is_ok(),
            Some(("parameters", parameter)) => {
                server_settings::check(engine, parameter).is_ok() && !policy::is_per_host(parameter)
            }
            _ => true,
        };
        match (is_valid, is_for_host) {
            (false, _) => self.missing.push(name.to_owned()),
            (true, true) => _ = self.host.insert(name.to_owned(), value.to_owned()),
            (true, false) => _ = self.cluster.insert(name.to_owned(), value.to_owned()),
        }
    }

    /// Removes what gives somebody access, and returns a line about each entry.
    fn remove_grants(&mut self, engine: EngineKind) -> Vec<String> {
        let is_grant = |key: &String, value: &mut String| {
            matches!(section(key), "tokens" | "notifications") || policy::needs_host_access(engine, key, Some(value))
        };
        let removed: Values = self.cluster.extract_if(.., is_grant).chain(self.host.extract_if(.., is_grant)).collect();
        // Without any value, the server would run with the older default, which is the grant.
        if parameters(&removed).any(|(name, _)| variable_name(name) == TRUST_FUNCTION_CREATORS) {
            self.cluster.insert(format!("parameters.{TRUST_FUNCTION_CREATORS}"), "OFF".to_owned());
        }
        let describe = |(key, value): (String, String)| {
            // The secret of a URL is in its path or its login. Its host is what the operator must check.
            let authority = value.split_once("://").and_then(|(_, rest)| rest.split(['/', '?', '#', '\\']).next());
            let host = authority.and_then(|authority| authority.rsplit('@').next()).filter(|_| key.ends_with(".url"));
            let shown = if is_secret(&key, &value) { host.unwrap_or(MASK) } else { &value };
            format!("{} {shown:?}", key.escape_debug())
        };
        removed.into_iter().map(describe).collect()
    }

    pub(crate) fn port(&self) -> Option<u16> {
        self.host.get(PORT)?.parse().ok()
    }

    /// The user, database and password.
    fn application(&self) -> Option<[&str; 3]> {
        let value = |key| self.host.get(key).map(String::as_str);
        Some([value(APPLICATION_USER)?, value(APPLICATION_DATABASE)?, value(APPLICATION_PASSWORD)?])
    }

    /// The last lines of the `database` section, and the `settings` section.
    pub(crate) fn config_lines(&self) -> String {
        let accounts = config_text::accounts(self.application().map(|[user, database, _]| (user, database)));
        let rules = if self.host.contains_key("client_rules") { config_text::client_rules() } else { String::new() };
        format!("{accounts}{rules}settings: {}\n", self.settings)
    }

    /// All files that [`Self::config_lines`] names but the superuser's password, and the parameters.
    pub(crate) fn files(&self) -> Vec<File> {
        let settings: String = parameters(&self.host).map(|(name, value)| format!("{name}: {}\n", json!(value))).collect();
        let rules = self.host.get("client_rules");
        let files = [
            (format!("{ETC}/server-settings.yaml"), Some(if settings.is_empty() { "{}\n".to_owned() } else { settings })),
            (format!("{ETC}/app"), self.application().map(|[.., password]| format!("{password}\n"))),
            (CLIENT_RULES.to_owned(), rules.cloned()),
            (CLIENT_MAPS.to_owned(), rules.map(|_| self.host.get("client_maps").cloned().unwrap_or_default())),
        ];
        files.into_iter().filter_map(|(path, text)| Some(File::new(path, Readers::AgentAndArchiver, text?))).collect()
    }

    pub(super) fn all_parameters(&self) -> Values {
        let is_overridden = |name: &str| parameters(&self.cluster).any(|(other, _)| variable_name(other) == variable_name(name));
        let own = parameters(&self.host).filter(|(name, _)| !is_overridden(name));
        own.chain(parameters(&self.cluster)).map(|(name, value)| (name.to_owned(), value.clone())).collect()
    }

    pub(crate) fn steps(&self) -> Vec<String> {
        let what = if self.has_configuration { "the data and the cluster configuration" } else { "the data" };
        [format!("Restore {what} from the backups.")].into_iter().chain(self.missing_note()).collect()
    }

    fn missing_note(&self) -> Option<String> {
        (!self.missing.is_empty()).then(|| format!("Not restored: {}.", self.missing.join(", ").escape_debug()))
    }

    /// What the operator must know or do afterwards.
    pub(crate) fn notes(&self) -> Vec<String> {
        let tokens: Vec<&str> = self.cluster.keys().filter_map(|key| key.strip_prefix("tokens.")).collect();
        let notes = [
            (self.is_copy, "This copy takes no backups, sends no notifications and runs no scheduled events.".to_owned()),
            (!self.has_configuration, "The backups have no configuration: set it again with `regentctl config`.".to_owned()),
            (self.application().is_none(), "Applications keep their passwords, but no file on this host has them.".to_owned()),
            (self.has_public_key_only, PUBLIC_KEY_NOTE.to_owned()),
            (!tokens.is_empty(), format!("These API tokens stay valid: {}.", tokens.join(", "))),
            (!self.is_latest, "Accounts that you made by hand are as at the recovery target: see the notes above.".to_owned()),
            (true, format!("The CA, the shared token and the superuser's password are new, and are in {ETC}.")),
        ];
        notes.into_iter().filter(|(applies, _)| *applies).map(|(_, note)| note).chain(self.missing_note()).collect()
    }
}

/// Removes and describes the public keys, other than the operator's own, that could read the new cluster's backups.
fn remove_foreign_recipients(saved: &mut SavedConfiguration, purpose: &Purpose) -> Vec<String> {
    let Purpose::Replace { key: Some(key), .. } = purpose else { return Vec::new() };
    let foreign = saved.recipients.extract_if(.., |recipient| !key.public_keys.contains(recipient));
    foreign.map(|recipient| format!("backup.key {recipient:?}")).collect()
}

/// The new members encrypt to the same keys as the lost ones, if those are known.
fn backup_key(given: GivenKey, recipients: BTreeSet<String>, gives_secret_key: bool) -> String {
    let lines: Vec<String> = match gives_secret_key {
        true => [given.text].into_iter().chain(recipients.difference(&given.public_keys).cloned()).collect(),
        false if recipients.is_empty() => given.public_keys.into_iter().collect(),
        false => recipients.into_iter().collect(),
    };
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn inherit(values: Value, purpose: Purpose) -> Inheritance {
        Inheritance::of(&source(json!({ "values": values, "is_signed": true })), purpose, None).unwrap()
    }

    fn source(configuration: Value) -> BackupSource {
        let source = json!({ "engine": "mysql", "server_version": "8.4.3", "parameters": {}, "configuration": configuration });
        serde_json::from_value(source).unwrap()
    }

    #[test]
    fn unsigned_grants_need_a_choice() {
        let values = json!({
            "tokens.mine": format!("admin {}", "0".repeat(64)), "host.parameters.mandatory_roles": "root", "parameters.back_log": "9",
        });
        let source = source(json!({ "values": values, "recipients": ["age1mine", "age1yours"] }));
        let refusal = Inheritance::of(&source, replace_with_key(), None).err().unwrap();
        assert!(["tokens.mine", "mandatory_roles \"root\"", "age1mine"].iter().all(|entry| refusal.contains(entry)), "{refusal}");
        let skipped = Inheritance::of(&source, replace_with_key(), Some(Unsigned::Skip)).unwrap();
        assert_eq!(skipped.missing, ["parameters.mandatory_roles", "tokens.mine", "backup.key"]);
        let rest = json!({ "backup.key": "age1yours", "backup.store": "s3://backups", "parameters.back_log": "9" });
        assert_eq!((json!(skipped.cluster), json!(skipped.host)), (rest, json!({})));
        let kept = Inheritance::of(&source, replace_with_key(), Some(Unsigned::Keep)).unwrap();
        assert_eq!((&*kept.host["parameters.mandatory_roles"], &*kept.cluster["backup.key"]), ("root", "age1mine\nage1yours"));
    }

    #[test]
    fn unsigned_notification_target_is_shown_by_its_host() {
        let source = source(json!({ "values": { "notifications.chat.url": "https://user:hunter2@chat.example.org/hunter2" } }));
        let refusal = Inheritance::of(&source, replace(), None).err().unwrap();
        assert!(refusal.ends_with("notifications.chat.url \"chat.example.org\""), "{refusal}");
    }

    fn replace() -> Purpose {
        Purpose::Replace { store: "s3://backups".to_owned(), options: None, key: None }
    }

    fn replace_with_key() -> Purpose {
        let key = GivenKey { text: "SECRET".to_owned(), public_keys: ["age1yours".to_owned()].into() };
        Purpose::Replace { store: "s3://backups".to_owned(), options: None, key: Some(key) }
    }

    #[test]
    fn skipped_opt_out_leaves_the_safe_value() {
        let key = "parameters.log_bin_trust_function_creators";
        let mut source = source(json!({ "values": { key: "ON" } }));
        source.engine = EngineKind::Mariadb;
        assert_eq!(Inheritance::of(&source, Purpose::Copy, Some(Unsigned::Skip)).unwrap().cluster[key], "OFF");
    }

    #[test]
    fn copy_gets_nothing_that_reaches_out_for_its_source() {
        let values = json!({
            "backup.at": "02:00", "host.backup.at": "03:00", "notifications.chat.url": "https://chat", "parameters.back_log": "9",
            "tokens.ci": format!("admin {}", "0".repeat(64)), "settings.durability": "strict",
            "host.parameters.archive_command": "upload %p",
        });
        let copy = inherit(values.clone(), Purpose::Copy);
        assert_eq!(
            (json!(copy.cluster), copy.settings),
            (json!({ "parameters.back_log": "9" }), json!({ "durability": "strict" }))
        );
        let cluster = inherit(values, replace()).cluster;
        assert_eq!((&*cluster["backup.at"], cluster.contains_key("tokens.ci")), ("02:00", true));
    }

    #[test]
    fn lost_secrets_and_paths_on_the_host_are_named_and_left_out() {
        let values = json!({
            "backup.key_file": "/etc/shadow", "host.parameters.ssl_key": "/etc/key", "host.parameters.lower_case_table_names": "1",
            "host.virtual_ip": MASK, "notifications.chat.format": "slack", "notifications.chat.url": MASK,
        });
        let new = inherit(values, replace());
        assert_eq!(new.missing, ["parameters.ssl_key", "virtual_ip", "backup.key_file", "notifications.chat.url"]);
        assert_eq!(json!(new.cluster), json!({ "backup.store": "s3://backups" }));
        assert_eq!(json!(new.all_parameters()), json!({ "lower_case_table_names": "1" }));
    }

    #[test]
    fn members_get_the_secret_key_only_by_a_signature_or_the_operators_word() {
        let key = |configuration: Value, unsigned| {
            Inheritance::of(&source(configuration), replace_with_key(), unsigned).unwrap().cluster["backup.key"].clone()
        };
        let signed = |has: bool| json!({ "recipients": ["age1one", "age1yours"], "has_secret_key": has, "is_signed": true });
        assert_eq!([key(signed(false), None), key(signed(true), None)], ["age1one\nage1yours", "SECRET\nage1one"]);
        for unsigned in [json!({ "recipients": ["age1yours"], "has_secret_key": true }), json!({}), Value::Null] {
            assert_eq!([key(unsigned.clone(), None), key(unsigned, Some(Unsigned::Keep))], ["age1yours", "SECRET"]);
        }
    }
}
