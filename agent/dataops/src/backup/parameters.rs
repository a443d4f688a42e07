//! The database parameters that a backup's data depend on. No I/O.

use std::collections::BTreeMap;

use anyhow::ensure;
use regent_core::Reason;
use regent_core::server_settings::variable_name;
use regent_node::config::Config;

type Settings = BTreeMap<String, String>;

/// Parameters that must match for a server to open the data correctly, with their defaults.
const REQUIRED_PARAMETERS: [(&str, &str); 4] = [
    ("aria_block_size", "8192"),
    ("innodb_data_file_path", "ibdata1:12m:autoextend"),
    ("innodb_page_size", "16384"),
    ("lower_case_table_names", "0"),
];
/// Parameters for which a mismatch causes only a warning. With a different value, some tables may not open, or applications may
/// store different data. Do not add parameters that hold secrets: the backup manifest is not encrypted.
const ADVISORY_PARAMETERS: [&str; 13] = [
    "character_set_server",
    "collation_server",
    "datestyle",
    "default_time_zone",
    "early_plugin_load",
    "file_key_management_filename",
    "innodb_ft_min_token_size",
    "plugin_load",
    "plugin_load_add",
    "search_path",
    "shared_preload_libraries",
    "sql_mode",
    "timezone",
];

/// What a base backup records of a member's `server_settings`.
pub(crate) fn settings_to_record(config: &Config) -> Settings {
    let given = config.database.iter().flat_map(|database| &database.server_settings);
    let normalized = given.map(|(name, value)| (variable_name(name), value.trim().to_owned()));
    normalized
        .filter(|(name, _)| {
            ADVISORY_PARAMETERS.contains(&name.as_str()) || REQUIRED_PARAMETERS.iter().any(|(required, _)| required == name)
        })
        .collect()
}

/// Compares a backup's settings with those of the member that restores it. Returns warnings.
///
/// # Errors
/// A required setting differs. The error lists every such setting.
pub(crate) fn compare(backup: &Settings, local: &Settings) -> anyhow::Result<Vec<String>> {
    let differing = REQUIRED_PARAMETERS.iter().filter_map(|(name, default)| {
        let [needed, given] = [backup, local].map(|settings| settings.get(*name).map_or(*default, String::as_str));
        (canonical(needed) != canonical(given)).then(|| format!("{name}: {needed:?}"))
    });
    let differing = differing.collect::<Vec<_>>().join(", ");
    ensure!(
        differing.is_empty(),
        Reason::BackupIncompatible
            .tag(format!("the backup needs these in `database.server_settings` of all members: {differing}"))
    );
    let advised =
        backup.iter().filter(|(name, value)| ADVISORY_PARAMETERS.contains(&name.as_str()) && local.get(*name) != Some(value));
    Ok(advised
        .map(|(name, value)| format!("the backup was made with {name}: {value:?}, which `database.server_settings` lacks"))
        .collect())
}

fn canonical(value: &str) -> String {
    let value = value.to_ascii_lowercase();
    // Ignore the system tablespace's maximum size, which need not match.
    let value = value.split(":max:").next().unwrap_or_default();
    value
        .strip_suffix('k')
        .and_then(|kib| kib.parse::<u32>().ok())
        .map_or_else(|| value.to_owned(), |kib| (u64::from(kib) << 10).to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(all: &[(&str, &str)]) -> Settings {
        all.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    }

    #[test]
    fn required_settings_must_match_after_applying_defaults_and_units() {
        let lower = settings(&[("lower_case_table_names", "1")]);
        assert!(compare(&lower, &settings(&[])).is_err_and(|error| error.to_string().contains("lower_case_table_names: \"1\"")));
        assert!(compare(&settings(&[]), &lower).is_err_and(|error| error.to_string().contains("lower_case_table_names: \"0\"")));
        let warnings = compare(&settings(&[("sql_mode", "ANSI")]), &settings(&[("innodb_page_size", "16K")]))
            .expect("compare with the default page size");
        assert!(matches!(&warnings[..], [only] if only.contains("sql_mode")), "{warnings:?}");
    }
}
