//! Converts an adopted server's parameters to a `postgresql.conf` in the data directory, which is cloned to all members.
//! Parameters that must be on the command line go into Regent's `server_settings`.

use std::collections::BTreeMap;

use regent_core::EngineKind;
use regent_supervisor::protocol::FileContent;

use super::super::settings::config_line;
use super::facts::Facts;
use crate::examine::is_managed;

/// Regent passes these on the command line, which overrides every file.
const COMMAND_LINE_PARAMETERS: [&str; 6] = [
    "archive_cleanup_command",
    "idle_replication_slot_timeout",
    "log_min_messages",
    "max_slot_wal_keep_size",
    "shared_buffers",
    "sync_replication_slots",
];

/// Parameters that are not kept: those of the logging collector, which Regent turns off, and paths of the old installation.
const DROPPED_PARAMETERS: [&str; 8] = [
    "log_directory",
    "log_file_mode",
    "log_filename",
    "log_rotation_age",
    "log_rotation_size",
    "log_truncate_on_rotation",
    "include",
    "stats_temp_directory",
];

pub(super) fn is_left_behind(name: &str) -> bool {
    is_managed(EngineKind::Postgres, name) || DROPPED_PARAMETERS.contains(&name)
}

/// Returns the parameters for `server_settings`, and the new `postgresql.conf`.
pub(super) fn settings(facts: &Facts) -> (BTreeMap<String, String>, FileContent) {
    // The last value of a name wins.
    let all: BTreeMap<&str, &str> = facts.settings.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
    let (mut args, mut lines) =
        (BTreeMap::new(), vec!["# People's settings, as the server had them when it was adopted.".to_owned()]);
    for (name, value) in all {
        if is_left_behind(name) {
            continue;
        }
        if COMMAND_LINE_PARAMETERS.contains(&name) {
            args.insert(name.to_owned(), value.to_owned());
            continue;
        }
        let copied = facts.certificates.iter().any(|(copied, _)| copied == name);
        let value = if copied { copied_file_name(name) } else { value.to_owned() };
        lines.push(config_line(name, &value.replace('\\', "\\\\")));
    }
    // Unset TLS file parameters need no line, because they default to names in the data directory.
    (args, FileContent { path: "postgresql.conf".into(), text: lines.join("\n") + "\n" })
}

/// Copies of the external TLS files for the data directory, so that every clone has them. A server does not start without them.
pub(super) fn certificates(facts: &Facts) -> Vec<FileContent> {
    facts
        .certificates
        .iter()
        .map(|(name, text)| FileContent { path: copied_file_name(name).into(), text: text.clone() })
        .collect()
}

fn copied_file_name(name: &str) -> String {
    format!("adopted-{}.pem", name.trim_end_matches("_file").replace('_', "-"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn facts(settings: &[(&str, &str)]) -> Facts {
        let settings = settings.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        Facts { settings, ..Facts::default() }
    }

    #[test]
    fn last_value_wins_and_managed_parameters_are_dropped() {
        let (args, file) = settings(&facts(&[
            ("work_mem", "4MB"),
            ("port", "5432"),
            ("work_mem", "64MB"),
            ("shared_buffers", "1GB"),
            ("search_path", r#""$user", it's"#),
        ]));
        let lines: Vec<&str> = file.text.lines().skip(1).collect();
        assert_eq!(lines, [r#"search_path = '"$user", it''s'"#, "work_mem = '64MB'"]);
        assert_eq!(args.into_iter().collect::<Vec<_>>(), [("shared_buffers".to_owned(), "1GB".to_owned())]);
    }

    #[test]
    fn external_certificates_are_copied_into_the_data_directory() {
        let pem = ("ssl_cert_file".to_owned(), "PEM".to_owned());
        let old = Facts { certificates: vec![pem], ..facts(&[("ssl_cert_file", "/etc/ssl/a.pem"), ("ssl_key_file", "k.pem")]) };
        let (_, file) = settings(&old);
        assert!(file.text.contains("ssl_cert_file = 'adopted-ssl-cert.pem'") && file.text.contains("ssl_key_file = 'k.pem'"));
        assert_eq!(certificates(&old)[0].path.to_str(), Some("adopted-ssl-cert.pem"));
    }
}
