//! Keeps a restore of a running cluster from undoing what has changed in its accounts since the recovery target.

use std::time::Duration;

use anyhow::Context as _;
use regent_core::{EngineKind, MemberId};
use regent_engine::{AccountList, EngineError, UserAccounts};
use regent_node::config::Config;
use regent_node::server::temporary::TemporaryServer;
use regent_node::setup::engine_of;

const TIMEOUT: Duration = Duration::from_secs(30);

pub(super) struct CarriedOver {
    /// Whether the accounts have the passwords of the live server.
    pub(super) is_complete: bool,
    pub(super) notes: Vec<String>,
}

/// Gives the configured and the declared accounts in the restored data the passwords that they have on this member's live server,
/// and locks those that were removed. A restore must also work while the live server is broken, so all declared accounts are then
/// locked.
pub(super) async fn carry_over((config, me): (&Config, MemberId), restored: &TemporaryServer) -> anyhow::Result<CarriedOver> {
    let settings = config.engine_config(me).map_err(anyhow::Error::msg)?.context("a witness has no database")?;
    let (live, restored) = (engine_of(config.engine, settings.clone())?, restored.engine().user_accounts());
    let (configured, old) = (configured_accounts(config.engine, &settings), restored.list_accounts(TIMEOUT).await?);
    let current =
        copy_passwords(live.user_accounts(), restored, configured.iter().copied().chain(old.declared()).collect()).await;
    let mut notes = match &current {
        Ok(current) => old.differences(current, &configured),
        Err(error) => vec![format!(
            "the live server's accounts are unknown ({error}): the application's password is that of `application.password_file`, \
             and other accounts are as at the recovery target"
        )],
    };
    let is_complete = current.is_ok();
    for account in old.to_lock(&current.unwrap_or_default()) {
        restored.lock_restored_account(account, TIMEOUT).await?;
        notes.push(format!("account '{}' stays locked unless the Database declares it", account.escape_debug()));
    }
    Ok(CarriedOver { is_complete, notes })
}

fn configured_accounts(engine: EngineKind, settings: &regent_engine::Config) -> Vec<&str> {
    let superuser = settings.root_password.as_ref().map(|_| if engine == EngineKind::Postgres { "postgres" } else { "root" });
    let others = settings.application.iter().flat_map(|application| application.owner.iter().chain(&application.reader));
    let application = settings.application.as_ref().map(|application| application.user.as_str());
    others.map(|other| other.user.as_str()).chain(application).chain(superuser).collect()
}

/// Returns the accounts of `live`.
async fn copy_passwords(
    live: &dyn UserAccounts,
    restored: &dyn UserAccounts,
    names: Vec<&str>,
) -> Result<AccountList, EngineError> {
    let current = live.list_accounts(TIMEOUT).await?;
    for account in names {
        restored.import_passwords(&live.export_passwords(account, TIMEOUT).await?, TIMEOUT).await?;
    }
    Ok(current)
}
