//! Gives the archiver the configuration to store with the backups.

use std::sync::Arc;
use std::time::Duration;

use regent_node::state::saved_configuration::SavedConfiguration;

use super::blocking;
use crate::shared::Shared;
use crate::tick;

/// Bounds how long an edited password or client rules file goes unnoticed.
const POLL_INTERVAL: Duration = Duration::from_secs(30);

/// A pod's configuration is in its manifest, and its agent has no backup key.
pub(super) async fn run(shared: Arc<Shared>) {
    let operations = &shared.operations;
    if operations.process.is_none() || operations.host_files.witness {
        return;
    }
    let (mut states, mut configs, mut saved) = (shared.consensus().state(), operations.config.subscribe(), None);
    loop {
        let (settings, members) = (shared.state().settings.clone(), shared.state().members.clone());
        let peers = members.values().map(|member| member.peer_address.clone()).collect();
        let (host_files, config) = (Arc::clone(&operations.host_files), Arc::clone(&configs.borrow_and_update()));
        if config.backup.is_some() {
            let (mut values, last) = (operations.adopted().values.clone(), saved.take());
            values.extend(settings.to_values(config.engine));
            let written = blocking(move || {
                let new = SavedConfiguration::collect(&host_files, &values, peers)?;
                if last.as_ref() != Some(&new) {
                    new.give_to_archiver(&config)?;
                }
                Ok(new)
            });
            saved = written.await.inspect_err(|error| tracing::warn!("The backups lack the configuration: {error:#}")).ok();
        }
        let has_changed = async {
            states.wait_for(|applied| applied.state.settings != settings || applied.state.members != members).await.is_ok()
        };
        tokio::select! {
            true = has_changed => {}
            // The key may be another one.
            Ok(()) = configs.changed() => saved = None,
            () = tick::sleep(POLL_INTERVAL) => {}
        }
    }
}
