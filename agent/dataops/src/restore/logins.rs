//! Keeps a restore from undoing what has changed in the accounts since the recovery target.

use std::time::Duration;

use regent_archive::layout::split_history_id;
use regent_archive::{BackupHistory, RecoveryTarget, Repository};
use regent_core::pod_env;
use regent_engine::{AccountSnapshot, UserAccounts};
use regent_node::config::Config;

use super::plan::RestorePlan;

const TIMEOUT: Duration = Duration::from_secs(30);

/// Which passwords and locks the restored data get, apart from those of Regent's accounts and the application's.
#[derive(Default)]
pub(super) enum Accounts {
    #[default]
    AsRestored,
    /// Those of the member's live server, also for the application.
    Live(Box<Config>),
    /// Those that the cluster recorded last.
    Recorded(AccountSnapshot),
    /// A new `Database` has its own Secrets, and its controller unlocks the users that it declares.
    OfNewDatabase,
}

#[derive(Default)]
pub(super) struct CarriedOver {
    /// Whether the application's account has the passwords of the live server.
    pub(super) is_complete: bool,
    pub(super) notes: Vec<String>,
}

impl Accounts {
    /// For data that will bootstrap a cluster. The account `except` gets a configured password instead.
    pub(super) async fn recorded(store: &Repository, plan: &RestorePlan, except: &str) -> anyhow::Result<Self> {
        // The end of the archive is newer than any record.
        if plan.recovery_plan.wish == RecoveryTarget::Latest {
            return Ok(Self::AsRestored);
        }
        let (name, cluster_id, mut newest) = (&plan.record.cluster, split_history_id(&plan.record.id).0, None);
        for history in store.histories(name).await?.iter().filter(|history| split_history_id(&history.id).0 == cluster_id) {
            newest = newest.max(BackupHistory::open(store, name, &history.id).accounts().await.ok().flatten());
        }
        let snapshot = newest.and_then(|(_, json)| serde_json::from_slice::<AccountSnapshot>(&json).ok());
        if snapshot.is_none() {
            println!("Note: the repository has no record of the latest accounts, so they are as at the recovery target.");
        }
        Ok(snapshot.map_or(Self::AsRestored, |snapshot| Self::Recorded(snapshot.without(except))))
    }

    pub(super) async fn apply(&self, restored: &dyn UserAccounts) -> anyhow::Result<CarriedOver> {
        let (none, mut carried) = (AccountSnapshot::default(), CarriedOver::default());
        let snapshot = match self {
            Self::AsRestored => return Ok(carried),
            Self::Recorded(snapshot) => snapshot,
            // A restore must also work while the live server is broken.
            Self::Live(config) => &match crate::live::accounts(config).await {
                Ok(live) => {
                    carried.is_complete = true;
                    live
                }
                Err(error) => {
                    carried.notes.push(format!(
                        "the live server's accounts are unknown ({error}): the application's password is that of \
                         `application.password_file`, and other accounts are as at the recovery target"
                    ));
                    none
                }
            },
            Self::OfNewDatabase => {
                for account in pod_env::EXTRA_ACCOUNTS {
                    restored.revoke_restored_passwords(account, TIMEOUT).await?;
                }
                &none
            }
        };
        let changes = snapshot.compare(restored).await?;
        changes.apply(restored).await?;
        carried.notes.extend(changes.notes);
        Ok(carried)
    }
}
