//! Moves a member's parameters from the command line, which a reload cannot change, into files.
//!
//! Temporary servers keep them on the command line, except for secrets, because other users can read it.

use std::path::Path;

use regent_core::configuration::is_secret_parameter;
use regent_core::{EngineKind, server_settings};
use regent_supervisor::protocol::{FileContent, Start};

use crate::postgres::settings::{clamp_log_level, config_line, file};
use crate::traits::Parameters;

pub(in crate::postgres) const PARAMETERS_FILE: &str = "regent_parameters.conf";
pub(in crate::postgres) const AUTO_FILE: &str = "postgresql.auto.conf";

/// `overrides` are this member's `ALTER SYSTEM` values. The agent keeps them, because a rewind or a clone brings the donor's file.
pub(in crate::postgres) fn make_reloadable(start: &mut Start, overrides: &Parameters) {
    let files = [take_parameters(start), file(AUTO_FILE, overrides.iter().map(|(name, value)| line(name, value)).collect())];
    start.files.retain(|file| file.path != Path::new(PARAMETERS_FILE) && file.path != Path::new(AUTO_FILE));
    start.files.extend(files);
}

/// Besides the managed parameters, this holds for those that the modules `tls` and `cdc` look for there.
pub(super) fn stays_on_command_line(name: &str) -> bool {
    server_settings::check(EngineKind::Postgres, name).is_err() || name.starts_with("ssl") || name == "sync_replication_slots"
}

/// Removes the reloadable parameters from the arguments, and returns the file that sets them instead.
pub(super) fn take_parameters(start: &mut Start) -> FileContent {
    let mut parameters = Parameters::new();
    for pair in std::mem::take(&mut start.args).chunks(2) {
        match pair {
            [flag, setting]
                if flag == "-c"
                    && let Some((name, value)) = setting.split_once('=')
                    && !stays_on_command_line(name) =>
            {
                parameters.insert(name.to_owned(), value.to_owned());
            }
            _ => start.args.extend_from_slice(pair),
        }
    }
    // By default pg_cron logs in without a password, which Regent's client rules do not allow.
    let has_cron = parameters.get("shared_preload_libraries").is_some_and(|libraries| libraries.contains("pg_cron"));
    if has_cron && !parameters.contains_key("cron.host") {
        parameters.entry("cron.use_background_workers".to_owned()).or_insert_with(|| "on".to_owned());
    }
    let secrets = start.files.iter().filter(|file| file.path == Path::new(PARAMETERS_FILE)).map(|file| file.text.clone());
    file(PARAMETERS_FILE, parameters.iter().map(|(name, value)| line(name, value)).chain(secrets).collect())
}

pub(in crate::postgres) fn secret_parameters(all: &[(String, String)]) -> FileContent {
    let secrets = all.iter().filter(|(name, value)| is_secret_parameter(name, value));
    file(PARAMETERS_FILE, secrets.map(|(name, value)| line(name, value)).collect())
}

fn line(name: &str, value: &str) -> String {
    config_line(name, &clamp_log_level(name, value)).replace('\\', "\\\\").replace('\n', "\\n") + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::tests::config;
    use crate::postgres::settings::standby_start;

    #[test]
    fn user_parameters_move_to_the_file_as_text_and_managed_ones_stay() {
        let mut start = standby_start(&config(&[("shared_buffers", "1GB"), ("app.note", "'\\\nfsync=off")]), 17);
        let text = take_parameters(&mut start).text;
        assert!(text.contains("app.note = '''\\\\\\nfsync=off'\n") && text.contains("shared_buffers = '1GB'\n"), "{text}");
        assert!(start.args.contains(&"fsync=on".to_owned()) && !start.args.concat().contains("shared_buffers"));
    }
}
