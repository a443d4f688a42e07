//! Has the server's binary try the migrated parameters as the server's user, while the old server still runs.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::Context as _;
use regent_core::MemberId;
use regent_engine::{Finding, SourceProfile};
use regent_node::config::Config;
use regent_node::server::local_check::LocalCheck;

/// `old` has the parameters with the paths that lead into `from`, because the new directory does not exist yet.
pub(super) fn check(config: &Config, from: &Path, old: &SourceProfile) -> Option<Finding> {
    match refusals(config.clone(), from, old) {
        Ok(errors) if errors.is_empty() => None,
        Ok(errors) => {
            let what = format!("the server would not start with the migrated parameters: {}", errors.join("; "));
            Some(Finding::blocker(what, "correct that in its configuration, and restart it"))
        }
        Err(error) => Some(Finding::warning(format!("the migrated parameters were not tried ({error:#})"), "")),
    }
}

fn refusals(mut config: Config, from: &Path, old: &SourceProfile) -> anyhow::Result<Vec<String>> {
    from.clone_into(&mut config.database.as_mut().context("there is no server")?.data_dir);
    let engine = regent_node::setup::make_engine(&config, config.configured_id().unwrap_or(MemberId(1)))?;
    let server = engine.as_ref().and_then(|engine| engine.administration()).context("there is no server")?;
    let (host, unchanged) = (LocalCheck::new(&config), BTreeSet::new());
    super::block_on(async { Ok(server.check(&host, &old.settings, &unchanged, None).await?.errors) })
}
