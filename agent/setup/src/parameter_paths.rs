//! The files and directories that parameters name, and without which the server fails at each start.

use std::path::Path;

use anyhow::bail;
use regent_core::Reason;
use regent_core::configuration::Values;
use regent_core::server_settings::variable_name;

use crate::ETC;

/// The server creates the paths of other parameters, or Regent does.
const NAMES: &str = "character_sets_dir file_key_management_filename ft_stopword_file init_file innodb_tmpdir lc_messages_dir \
    plugin_dir replica_load_tmpdir secure_file_priv slave_load_tmpdir ssl_ca ssl_ca_file ssl_cert ssl_cert_file ssl_key ssl_key_file tmpdir";

/// The parameters that name such paths.
pub(crate) fn select(mut parameters: Values) -> Values {
    parameters.retain(|name, _| NAMES.split_whitespace().any(|needed| needed == variable_name(name)));
    parameters
}

/// Fails if this host lacks a path of the [selected](select) `parameters`. Those in `data_dir` and in [`ETC`] arrive later.
pub(crate) fn require(parameters: &Values, data_dir: &Path) -> anyhow::Result<()> {
    let is_missing = |path: &&Path| path.is_absolute() && !path.starts_with(data_dir) && !path.starts_with(ETC) && !path.exists();
    for (name, value) in parameters {
        if let Some(path) = value.split(':').map(Path::new).find(is_missing) {
            let problem = format!("the parameter {} names {path:?}: create or copy it on this host", name.escape_debug());
            bail!(Reason::ConfigInvalid.tag(format!("{problem}, for the server's user")));
        }
    }
    Ok(())
}
