//! Reads the catalog of this member's running server.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use regent_core::MemberId;
use regent_engine::AccountSnapshot;
use regent_engine::traits::{DatabaseEngine, Relation};
use regent_node::config::Config;
use regent_node::setup::engine_of;

const TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) fn engine(config: &Config) -> anyhow::Result<Arc<dyn DatabaseEngine>> {
    let settings = config.engine_config(config.configured_id().unwrap_or(MemberId(1))).map_err(anyhow::Error::msg)?;
    engine_of(config.engine, settings.context("a witness has no database")?)
}

pub(crate) async fn accounts(config: &Config) -> anyhow::Result<AccountSnapshot> {
    Ok(AccountSnapshot::take(engine(config)?.user_accounts(), &config.configured_accounts()).await?)
}

pub(crate) async fn relations(config: &Config) -> anyhow::Result<Vec<Relation>> {
    Ok(engine(config)?.administration().context("this engine lists no relations")?.relations(TIMEOUT).await?)
}
