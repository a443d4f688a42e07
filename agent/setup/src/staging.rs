//! A temporary copy of the planned files, for the commands that run before those are installed.

use std::path::PathBuf;

use regent_sys::{file, fs};
use tempfile::TempDir;

use crate::plan::Plan;
use crate::{ETC, config_text};

pub(crate) struct Staging(TempDir);

impl Staging {
    pub(crate) fn of(plan: &Plan) -> anyhow::Result<Self> {
        let staging = Self(tempfile::Builder::new().prefix("regent-init").tempdir_in("/run")?);
        for file in &plan.files {
            if let Ok(name) = file.path.strip_prefix(ETC) {
                file::write_private(&staging.0.path().join(name), &file.text)?;
            }
        }
        // The CA does not exist yet, so use development TLS, whose certificates are not checked.
        let text = config_text::without_keys(&plan.config, &["tls"]) + &format!("tls: {{ development: {ETC} }}\n");
        fs::write(staging.path("regent.yaml"), text.replace(ETC, &staging.0.path().to_string_lossy()))?;
        Ok(staging)
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }
}
