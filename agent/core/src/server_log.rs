//! Removes secrets from a server's log and messages. No I/O.

use crate::configuration::{MASK, is_secret_parameter};

/// The rest of a line is a password, or contains one. The first words are those of statements that a DBA may run.
const BEFORE_PASSWORD: [&str; 5] = ["password '", "password e'", "password=", "identified by", "password $"];

/// PostgreSQL logs each value that a reload changes after these words.
pub const CHANGED_TO: &str = "\" changed to \"";

/// `secrets` are the configured values.
#[must_use]
pub fn redact(log: &str, secrets: &[String]) -> String {
    let log = secrets.iter().fold(log.to_owned(), |log, secret| log.replace(secret, MASK));
    let redact_line = |line: &str| match start_of_secret(line) {
        Some(start) => format!("{}{MASK}\n", &line[..start]),
        None => line.to_owned(),
    };
    log.split_inclusive('\n').map(redact_line).collect()
}

fn start_of_secret(line: &str) -> Option<usize> {
    let changed = line.split_once("parameter \"").and_then(|(_, rest)| rest.split_once(CHANGED_TO));
    let of_parameter = changed.filter(|(name, value)| is_secret_parameter(name, value.trim_end().trim_end_matches('"')));
    let lower = line.to_ascii_lowercase();
    let of_passwords = BEFORE_PASSWORD.iter().filter_map(|words| Some(lower.find(words)? + words.len()));
    of_passwords.chain(of_parameter.map(|(_, value)| line.len() - value.len())).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn configured_and_former_secrets_and_passwords_in_statements_are_masked() {
        let log = "parameter \"work_mem\" changed to \"8MB\"\nparameter \"archive_command\" changed to \"former\"\n\
                   command was: current\nstatement: ALTER ROLE dba PASSWORD 'own'";
        let expected = "parameter \"work_mem\" changed to \"8MB\"\nparameter \"archive_command\" changed to \"(secret)\n\
                        command was: (secret)\nstatement: ALTER ROLE dba PASSWORD '(secret)\n";
        assert_eq!(redact(log, &["current".to_owned()]), expected);
    }
}
