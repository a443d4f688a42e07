//! Tells the server's own messages from clients' text in its log, which anyone who reaches the port can write.

const SEVERITIES: [&str; 7] = ["LOG:  ", "FATAL:  ", "PANIC:  ", "ERROR:  ", "WARNING:  ", "DETAIL:  ", "HINT:  "];

/// Each message from its first word. Match only its start: a client's text follows the server's own words, or a line break and the
/// tab that the server adds.
pub(super) fn messages(log: &str) -> impl DoubleEndedIterator<Item = &str> {
    log.lines().filter(|line| !line.starts_with('\t')).filter_map(|line| {
        let (at, severity) = SEVERITIES.iter().filter_map(|severity| Some((line.find(severity)?, severity))).min()?;
        Some(without_sqlstate(&line[at + severity.len()..]))
    })
}

/// `log_error_verbosity = verbose` puts the SQLSTATE first.
fn without_sqlstate(message: &str) -> &str {
    let is_sqlstate = |code: &str| code.len() == 5 && code.bytes().all(|byte| byte.is_ascii_digit() || byte.is_ascii_uppercase());
    message.split_once(": ").filter(|(code, _)| is_sqlstate(code)).map_or(message, |(_, rest)| rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clients_text_never_starts_a_message() {
        let log = "[7] FATAL:  invalid value for parameter \"replication\": \"LOG:  forged\n\t[1] LOG:  forged\"\n[1] LOG:  00000: real";
        assert_eq!(messages(log).collect::<Vec<_>>(), ["invalid value for parameter \"replication\": \"LOG:  forged", "real"]);
    }
}
