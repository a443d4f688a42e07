//! The engine's configuration with the parameters and client rules that have changed since the agent started.

use std::sync::Arc;

use tokio::sync::watch;

use crate::Config;
use crate::traits::Parameters;

pub(crate) struct LiveConfig {
    desired: watch::Sender<Arc<Config>>,
    started: watch::Sender<Arc<Config>>,
}

impl LiveConfig {
    pub(crate) fn new(config: &Config) -> Self {
        let config = Arc::new(config.clone());
        Self { desired: watch::Sender::new(Arc::clone(&config)), started: watch::Sender::new(config) }
    }

    pub(crate) fn desired(&self) -> Arc<Config> {
        Arc::clone(&self.desired.borrow())
    }

    /// The configuration of the last server start. Fencing must go by it: for example, the event scheduler may still be running.
    pub(crate) fn started(&self) -> Arc<Config> {
        Arc::clone(&self.started.borrow())
    }

    /// Records a server start, and returns its configuration.
    pub(crate) fn start(&self) -> Arc<Config> {
        self.started.send_replace(self.desired());
        self.started()
    }

    pub(crate) fn update(&self, change: impl FnOnce(&mut Config)) {
        self.desired.send_modify(|config| change(Arc::make_mut(config)));
    }

    pub(crate) fn set_parameters(&self, parameters: &Parameters) {
        self.update(|config| config.server_settings = parameters.clone().into_iter().collect());
    }

    pub(crate) fn set_started_with(&self, parameters: &Parameters) {
        self.started.send_modify(|config| Arc::make_mut(config).server_settings = parameters.clone().into_iter().collect());
    }
}
