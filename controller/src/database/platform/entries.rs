//! Tracks the declared users and databases in the status, and decides which of them were removed.

use super::accounts::Account;
use super::spec::DatabaseEntry;
use super::status::{Entry, PlatformStatus, State};

pub(super) fn track(status: &mut PlatformStatus, accounts: &[Account], databases: &[DatabaseEntry], generation: i64) {
    let entry = |name: &String| Entry { name: name.clone(), generation, ..Entry::default() };
    let users = accounts.iter().map(|account| Entry { secret: account.secret.clone(), ..entry(&account.spec.name) });
    status.users = merge(&status.users, users.collect(), |_| true);
    let databases = databases.iter().map(|each| Entry { reclaim_policy: each.reclaim_policy.clone(), ..entry(&each.name) });
    // A generation that the controller has missed may have changed the policy to Retain.
    let is_dropped = |old: &Entry| old.reclaim_policy == "Delete" && old.generation + 1 == generation;
    status.databases = merge(&status.databases, databases.collect(), is_dropped);
}

/// `needs_removal` tells whether an entry that has left the spec requires a change on the server.
fn merge(stored: &[Entry], mut entries: Vec<Entry>, needs_removal: impl Fn(&Entry) -> bool) -> Vec<Entry> {
    for old in stored {
        match entries.iter_mut().find(|entry| entry.name == old.name) {
            Some(entry) if entry.generation == old.generation => entry.clone_from(old),
            None if old.state == State::Removing || needs_removal(old) => {
                entries.push(Entry { state: State::Removing, ..old.clone() });
            }
            _ => {}
        }
    }
    entries
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Each step is a generation, and the entry's policy in it. Returns whether the database would be dropped.
    fn drops(steps: &[(i64, Option<&str>)]) -> bool {
        let mut status = PlatformStatus::default();
        for (generation, policy) in steps {
            let entry = policy.map(|policy| serde_json::from_value(json!({ "name": "blog", "reclaimPolicy": policy })).unwrap());
            track(&mut status, &[], entry.as_slice(), *generation);
        }
        status.databases.iter().any(|entry| entry.state == State::Removing)
    }

    #[test]
    fn database_is_dropped_only_if_its_last_version_said_so() {
        assert!(drops(&[(1, Some("Delete")), (2, None), (3, None)]));
        assert!(!drops(&[(1, Some("")), (2, None)]));
        assert!(!drops(&[(1, Some("Delete")), (2, Some("Retain")), (3, None)]));
        assert!(!drops(&[(1, Some("Delete")), (3, None)]), "generation 2 is unknown");
        assert!(!drops(&[(1, Some("Delete")), (2, None), (3, Some("Delete"))]), "the removal was withdrawn");
    }
}
