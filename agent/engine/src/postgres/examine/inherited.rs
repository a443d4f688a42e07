//! Converts an adopted server's parameters to a `postgresql.conf` in the data directory, which is cloned to all members.
//! Parameters that must be on the command line become server settings.

use std::collections::BTreeMap;

use regent_core::EngineKind;
use regent_supervisor::protocol::FileContent;

use super::super::settings::setting;
use super::facts::{CERTIFICATES, Facts};
use crate::examine::is_taken;

/// Regent gives the server these on its command line, where no file beats them.
const ON_COMMAND_LINE: [&str; 6] = [
    "archive_cleanup_command",
    "idle_replication_slot_timeout",
    "log_min_messages",
    "max_slot_wal_keep_size",
    "shared_buffers",
    "sync_replication_slots",
];

/// Of the collector of logs, which does not run, and of the old place.
const LEFT: [&str; 8] = [
    "log_directory",
    "log_file_mode",
    "log_filename",
    "log_rotation_age",
    "log_rotation_size",
    "log_truncate_on_rotation",
    "include",
    "stats_temp_directory",
];

/// Server settings, and the file.
pub(super) fn settings(facts: &Facts) -> (BTreeMap<String, String>, FileContent) {
    // The last one of a name counts.
    let all: BTreeMap<&str, &str> = facts.settings.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
    let (mut given, mut lines) =
        (BTreeMap::new(), vec!["# People's settings, as the server had them when it was adopted.".to_owned()]);
    for (name, value) in all {
        if is_taken(EngineKind::Postgres, name) || LEFT.contains(&name) {
            continue;
        }
        if ON_COMMAND_LINE.contains(&name) {
            given.insert(name.to_owned(), value.to_owned());
            continue;
        }
        let copied = facts.certificates.iter().any(|(copied, _)| copied == name);
        let value = if copied { own_name(name) } else { value.to_owned() };
        lines.push(setting(name, &value.replace('\\', "\\\\")));
    }
    // Their defaults are names in the data directory; a path that the server was built with is none.
    (given, FileContent { path: "postgresql.conf".into(), text: lines.join("\n") + "\n" })
}

/// Certificates go to all members with the data: a server whose file is missing does not start.
pub(super) fn certificates(facts: &Facts) -> Vec<FileContent> {
    debug_assert!(facts.certificates.iter().all(|(name, _)| CERTIFICATES.contains(&name.as_str())));
    facts.certificates.iter().map(|(name, text)| FileContent { path: own_name(name).into(), text: text.clone() }).collect()
}

fn own_name(name: &str) -> String {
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
    fn the_last_setting_of_a_name_counts_and_owned_ones_stay_out() {
        let (given, file) = settings(&facts(&[
            ("work_mem", "4MB"),
            ("port", "5432"),
            ("work_mem", "64MB"),
            ("shared_buffers", "1GB"),
            ("search_path", r#""$user", it's"#),
        ]));
        let lines: Vec<&str> = file.text.lines().skip(1).collect();
        assert_eq!(lines, [r#"search_path = '"$user", it''s'"#, "work_mem = '64MB'"]);
        assert_eq!(given.into_iter().collect::<Vec<_>>(), [("shared_buffers".to_owned(), "1GB".to_owned())]);
    }

    #[test]
    fn certificates_that_lie_elsewhere_go_with_the_data() {
        let pem = ("ssl_cert_file".to_owned(), "PEM".to_owned());
        let old = Facts { certificates: vec![pem], ..facts(&[("ssl_cert_file", "/etc/ssl/a.pem"), ("ssl_key_file", "k.pem")]) };
        let (_, file) = settings(&old);
        assert!(file.text.contains("ssl_cert_file = 'adopted-ssl-cert.pem'") && file.text.contains("ssl_key_file = 'k.pem'"));
        assert_eq!(certificates(&old)[0].path.to_str(), Some("adopted-ssl-cert.pem"));
    }
}
