//! Keeps the application's logins across a restore of a running cluster. Its passwords may have changed since the recovery
//! target, and since the password files were written.

use std::time::Duration;

use anyhow::Context as _;
use regent_core::MemberId;
use regent_node::config::Config;
use regent_node::server::temporary::TemporaryServer;
use regent_node::setup::engine_of;

const TIMEOUT: Duration = Duration::from_secs(30);

/// Gives the configured accounts in the restored data the passwords that they have on this member's live server. Returns a note
/// if that fails, because a restore must also work while the live server is broken.
pub(super) async fn carry_over((config, me): (&Config, MemberId), restored: &TemporaryServer) -> Option<String> {
    let error = try_carry_over(config, me, restored).await.err()?;
    Some(format!(
        "the application's password is that of `application.password_file`, because the current one was not kept: {error:#}"
    ))
}

async fn try_carry_over(config: &Config, me: MemberId, restored: &TemporaryServer) -> anyhow::Result<()> {
    let settings = config.engine_config(me).map_err(anyhow::Error::msg)?.context("a witness has no database")?;
    let Some(application) = settings.application.clone() else { return Ok(()) };
    let live = engine_of(config.engine, settings)?;
    let others = application.owner.iter().chain(&application.reader).map(|other| &other.user);
    for account in others.chain([&application.user]) {
        let passwords = live.user_accounts().export_passwords(account, TIMEOUT).await?;
        restored.engine().user_accounts().import_passwords(&passwords, TIMEOUT).await?;
    }
    Ok(())
}
