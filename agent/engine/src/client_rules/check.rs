//! Rejects client rules that Regent does not support. The server itself reports syntax errors.

use std::net::IpAddr;

use super::lines::{Line, Word, parse_lines};

const MAX_REPORTED_PROBLEMS: usize = 3;

/// Returns the problems in a `pg_hba.conf`, with line numbers.
pub(super) fn hba_problems(text: &str) -> Vec<String> {
    let parsed = parse_lines(text);
    if parsed.is_empty() {
        return vec!["it contains no rule: to reject all clients, write `host all all all reject`".to_owned()];
    }
    problems(&parsed, line_problem)
}

/// Returns the problems in a `pg_ident.conf`, with line numbers.
pub(super) fn ident_problems(text: &str) -> Vec<String> {
    let check_user = |line: &Line| line.fields.get(2)?.iter().find(|word| is_regent_account(&word.text)).map(reserved_message);
    problems(&parse_lines(text), |line| file_reference(line).or_else(|| check_user(line)))
}

/// Returns the problem in one line of `pg_hba.conf`, if any.
pub(super) fn line_problem(line: &Line) -> Option<String> {
    file_reference(line).or_else(|| unsupported_rule(line))
}

fn problems(lines: &[Line], check: impl Fn(&Line) -> Option<String>) -> Vec<String> {
    let check = |line: &Line| invalid_utf8(line).or_else(|| check(line));
    lines.iter().filter_map(|line| Some(format!("line {}: {}", line.number, check(line)?))).take(MAX_REPORTED_PROBLEMS).collect()
}

/// Rejects a line that is not UTF-8, because its names would not match the intended users or databases.
pub(super) fn invalid_utf8(line: &Line) -> Option<String> {
    let word = line.fields.iter().flatten().find(|word| word.text.contains(char::REPLACEMENT_CHARACTER))?;
    Some(format!("{}: this is not in UTF-8; write the file in UTF-8", word.text))
}

/// Rejects `include` and `@file`: such files could change or be missing on another member, and Regent would not check them.
pub(super) fn file_reference(line: &Line) -> Option<String> {
    let first = line.fields.first()?.first()?;
    if first.text.starts_with("include") {
        return Some(format!("{}: other files are not read; write their lines here", first.text));
    }
    let is_file = |word: &&Word| !word.quoted && word.text.len() > 1 && word.text.starts_with('@');
    let found = line.fields.iter().flatten().find(is_file)?;
    Some(format!("{}: other files are not read; write the names here", found.text))
}

fn unsupported_rule(line: &Line) -> Option<String> {
    let field = |index: usize| line.fields.get(index).map(Vec::as_slice).unwrap_or_default();
    if field(1).iter().any(|word| word.text == "replication") {
        let reason = "physical replication is reserved for members, because commits wait for their acknowledgements";
        return Some(format!("{reason}; for a CDC consumer with a logical slot, name its database"));
    }
    if let Some(word) = field(2).iter().find(|word| is_regent_account(&word.text)) {
        return Some(reserved_message(word));
    }
    if field(0).first().is_some_and(|kind| kind.text == "local") {
        return None;
    }
    let address = field(3).first()?.text.as_str();
    let has_mask = address.parse::<IpAddr>().is_ok();
    let method = line.fields.get(if has_mask { 5 } else { 4 })?.first()?.text.as_str();
    match method {
        "trust" if !is_any_address(address) => Some(format!(
            "trust for {address}: routed clients have the address of the router's member; use a method that \
             authenticates, or the address `all`"
        )),
        "ident" => Some("ident would query the router's member instead of the client: use another method".to_owned()),
        "radius" if line.fields.iter().flatten().any(has_radius_host_name) => {
            Some("radiusservers: use IP addresses; the server loads no rules at all while a name does not resolve".to_owned())
        }
        _ => None,
    }
}

/// Whether `radiusservers` contains a host name. The list is split at commas even if quoted, as the server does.
fn has_radius_host_name(word: &Word) -> bool {
    let list = word.text.strip_prefix("radiusservers=");
    list.is_some_and(|list| list.split(',').any(|server| server.trim().trim_matches('"').parse::<IpAddr>().is_err()))
}

pub(super) fn is_any_address(address: &str) -> bool {
    matches!(address, "all" | "0.0.0.0/0" | "::/0" | "::0/0")
}

pub(crate) fn is_regent_account(name: &str) -> bool {
    let name = name.strip_prefix('+').unwrap_or(name);
    name == "regent" || name.starts_with("regent_")
}

fn reserved_message(word: &Word) -> String {
    format!("{} is Regent's own account and has its own rules: remove it", word.text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsafe_rules_are_refused_with_line_number() {
        for (line, expected) in [
            ("host replication all all md5", "physical replication"),
            ("host shop,replication all all md5", "physical replication"),
            ("host all regent all trust", "regent is Regent's own"),
            ("host all app,+regent_replicas all md5", "+regent_replicas is"),
            ("local all \"regent_m2\" peer", "regent_m2 is"),
            ("host all all 10.0.0.0/8 trust", "routed clients"),
            ("host all all 10.0.0.0 255.0.0.0 trust", "routed clients"),
            ("host all all samenet ident map=x", "instead of the client"),
            ("include other.conf", "other files"),
            ("host @shops all all md5", "@shops: other files"),
            ("host all all all radius radiusservers=a.example radiussecrets=x", "use IP addresses"),
        ] {
            let problems = hba_problems(&format!("# first\n{line}\n"));
            assert!(
                problems.len() == 1 && problems[0].starts_with("line 2: ") && problems[0].contains(expected),
                "{line}: {problems:?}"
            );
        }
        assert!(ident_problems("x root regent_m1\n")[0].contains("regent_m1 is"));
        assert!(
            ident_problems("# M\u{fffd}ller\nx root M\u{fffd}ller\n")[0]
                .starts_with("line 2: M\u{fffd}ller: this is not in UTF-8")
        );
    }

    #[test]
    fn typical_rules_are_accepted() {
        let good = "local all all peer map=ops\n\
            hostssl shop app all cert clientcert=verify-full map=names\n\
            host all legacy 10.0.0.0/8 md5\n\
            host \"all\" \"@odd\" 10.0.0.1 255.255.255.255 scram-sha-256\n\
            host all all all ldap ldapserver=ldap.example \"ldapprefix=cn=\" \"ldapsuffix=, dc=example\"\n\
            host all all all radius \"radiusservers=10.0.0.9,10.0.0.8\" radiussecrets=x\n\
            host all all 0.0.0.0/0 trust\nhost all all all reject\n";
        assert_eq!(hba_problems(good), Vec::<String>::new());
        assert_eq!(ident_problems("names /^(.*)@example\\.com$ \\1\n"), Vec::<String>::new());
    }
}
