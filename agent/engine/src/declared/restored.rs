//! Compares the accounts of restored data with those of the data that they replace. No I/O.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Grants, Record, user_key};

const DIFFERENCES_MAX: usize = 30;

/// A server's accounts, without Regent's own. It has no `Debug`, because it holds password hashes.
#[derive(Default, Serialize, Deserialize)]
pub struct AccountList {
    /// By user name, which covers all hosts on MySQL and MariaDB.
    accounts: BTreeMap<String, Account>,
    declared: BTreeMap<String, Record>,
}

#[derive(Default, Serialize, Deserialize)]
struct Account {
    logins: BTreeSet<String>,
    privileges: BTreeSet<String>,
}

impl AccountList {
    /// `login` changes with the password and the lock.
    pub(crate) fn add(&mut self, name: &str, login: &str, privileges: impl IntoIterator<Item = String>) {
        let account = self.accounts.entry(name.to_owned()).or_default();
        account.logins.insert(login.to_owned());
        account.privileges.extend(privileges);
    }

    /// Takes a row of the table of declared objects. An unreadable record counts as that of a removed user.
    pub(crate) fn add_record(&mut self, key: &str, json: &str) {
        let name = key.strip_prefix(&user_key("")).map(str::to_owned);
        self.declared.extend(name.map(|name| (name, serde_json::from_str(json).unwrap_or_default())));
    }

    /// The users that Regent has created for a `Database`, including removed ones.
    pub(crate) fn declared(&self) -> impl Iterator<Item = &str> {
        self.declared.keys().map(String::as_str)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.accounts.is_empty()
    }

    /// Whether the account exists here, and differs from that of `current` in a password or in its lock.
    pub(super) fn has_other_login(&self, current: &Self, name: &str) -> bool {
        let logins = |list: &Self, name: &str| list.accounts.get(name).map(|account| account.logins.clone());
        let differs = |name: &str| logins(self, name) != logins(current, name);
        self.accounts.contains_key(name) && (differs(name) || differs(&format!("{name}_2")))
    }

    /// The declared users that have been removed since, or have lost a grant. The controller unlocks those that it still
    /// declares, once it has corrected them.
    #[must_use]
    pub(crate) fn to_lock(&self, current: &Self) -> Vec<&str> {
        let is_covered = |name: &str, old: &Record| {
            let now = current.declared.get(name).filter(|now| !now.digest.is_empty() && current.accounts.contains_key(name));
            now.is_some_and(|now| old.granted.without(&now.granted) == Grants::default())
        };
        self.declared.iter().filter(|(name, old)| !is_covered(name, old)).map(|(name, _)| name.as_str()).collect()
    }

    /// A sentence for each account that is not as in `current`, apart from the declared and the `managed` ones.
    #[must_use]
    pub(crate) fn differences(&self, current: &Self, managed: &[&str]) -> Vec<String> {
        let managed: BTreeSet<&str> = managed.iter().copied().chain(self.declared()).chain(current.declared()).collect();
        // PostgreSQL's rotation gives `app` a second login, `app_2`.
        let is_managed =
            |name: &str| managed.contains(name) || name.strip_suffix("_2").is_some_and(|first| managed.contains(first));
        let names: BTreeSet<&String> = self.accounts.keys().chain(current.accounts.keys()).collect();
        let describe = |name: &String| {
            let difference = match (self.accounts.get(name), current.accounts.get(name)) {
                (Some(_), None) => "was dropped or renamed in the replaced data, and is back",
                (None, _) => "existed only in the replaced data, and is gone",
                (Some(old), Some(now)) if old.logins != now.logins => "has its earlier password or lock state again",
                (Some(old), Some(now)) if old.privileges != now.privileges => "has its earlier privileges again",
                _ => return None,
            };
            Some(format!("account '{}' {difference}", name.escape_debug()))
        };
        let mut all: Vec<String> = names.into_iter().filter(|name| !is_managed(name)).filter_map(describe).collect();
        let more = all.len().saturating_sub(DIFFERENCES_MAX);
        all.truncate(DIFFERENCES_MAX);
        all.extend((more > 0).then(|| format!("{more} more accounts differ from the current ones")));
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn declared(users: &[(&str, &str, &str)]) -> AccountList {
        let mut list = AccountList::default();
        for (name, access, digest) in users {
            let record =
                serde_json::json!({ "granted": { "databases": { "shop": access }, "privileges": [] }, "digest": digest });
            list.add(name, "", []);
            list.add_record(&user_key(name), &record.to_string());
        }
        list.add_record("database/shop", "{}");
        list
    }

    #[test]
    fn users_that_were_removed_or_have_lost_a_grant_are_locked() {
        let restored =
            declared(&[("kept", "read", "1"), ("lowered", "write", "1"), ("raised", "read", "1"), ("removed", "read", "1")]);
        let current =
            declared(&[("kept", "read", "2"), ("lowered", "read", "2"), ("raised", "write", "2"), ("removed", "read", "")]);
        assert_eq!(restored.to_lock(&current), ["lowered", "removed"]);
        assert_eq!(restored.to_lock(&AccountList::default()), ["kept", "lowered", "raised", "removed"]);
    }

    #[test]
    fn only_hand_made_accounts_that_differ_are_named() {
        let list = |accounts: &[(&str, &str, &str)]| {
            let mut list = AccountList::default();
            accounts.iter().for_each(|(name, login, grant)| list.add(name, login, [(*grant).to_owned()]));
            list
        };
        let restored =
            list(&[("app", "1", ""), ("dropped", "", ""), ("leaked", "1", ""), ("revoked", "", "ALL"), ("same", "", "")]);
        let current = list(&[("app", "2", ""), ("app_2", "", ""), ("leaked", "2", ""), ("revoked", "", ""), ("same", "", "")]);
        let expected = [
            "account 'dropped' was dropped or renamed in the replaced data, and is back",
            "account 'leaked' has its earlier password or lock state again",
            "account 'revoked' has its earlier privileges again",
        ];
        assert_eq!(restored.differences(&current, &["app"]), expected);
    }
}
