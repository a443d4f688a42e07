//! Converts the `pg_hba.conf` of an adopted server, whose clients connected directly, so that it also covers clients that connect
//! through a router.

use std::net::IpAddr;

use super::check::{self, is_any_address, is_regent_account};
use super::lines::{Line, Word, parse_lines};

/// The converted rules.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Inherited {
    /// Lines of `pg_hba.conf`.
    pub rules: String,
    /// Warnings about rules whose effect has changed.
    pub told: Vec<String>,
}

/// Converts `text`, the old server's `pg_hba.conf`. The server sees a routed client under the router's address, so each rule for
/// specific addresses is repeated for all `routers`.
///
/// # Errors
/// Lists the lines that cannot be converted.
pub fn inherit(text: &str, routers: &[String]) -> Result<Inherited, Vec<String>> {
    let (mut rules, mut warnings, mut errors) = (Vec::new(), Vec::new(), Vec::new());
    for line in parse_lines(text) {
        match convert_line(line, routers) {
            Ok((converted, line_warnings)) => {
                rules.extend(converted);
                warnings.extend(line_warnings);
            }
            Err(reason) => errors.push(reason),
        }
    }
    match errors.is_empty() {
        true => Ok(Inherited { rules: rules.iter().map(|rule| format!("{rule}\n")).collect(), told: warnings }),
        false => Err(errors),
    }
}

/// Returns the converted lines and the warnings about them.
fn convert_line(mut line: Line, routers: &[String]) -> Result<(Vec<String>, Vec<String>), String> {
    let number = line.number;
    let refused = |line: &Line, reason: String| format!("line {number} ({}): {reason}", format_line(&line.fields));
    if let Some(reason) = check::invalid_utf8(&line).or_else(|| check::file_reference(&line)) {
        return Err(refused(&line, reason));
    }
    // Drop `replication` and Regent's accounts from the line, because Regent has its own rules for them.
    for (index, is_reserved) in [(1, is_replication as fn(&str) -> bool), (2, is_regent_account)] {
        let Some(field) = line.fields.get_mut(index) else { return Ok((Vec::new(), Vec::new())) };
        field.retain(|word| !is_reserved(&word.text));
        if field.is_empty() {
            return Ok((Vec::new(), Vec::new()));
        }
    }
    let address = match line.fields.get(3) {
        Some(field) if line.fields[0][0].text != "local" => field[0].text.clone(),
        _ => return Ok((vec![format_line(&line.fields)], Vec::new())),
    };
    let method_index = if address.parse::<IpAddr>().is_ok() { 5 } else { 4 };
    let Some(method) = line.fields.get(method_index).map(|field| field[0].text.clone()) else {
        return Ok((Vec::new(), Vec::new()));
    };
    let is_specific_address = !is_any_address(&address);
    let mut warnings = Vec::new();
    if method == "ident" || method == "trust" && is_specific_address {
        line.fields.truncate(method_index);
        line.fields.push(vec![Word { text: "md5".to_owned(), quoted: false }]);
        warnings.push(format!(
            "line {number} allowed logins without a password ({method} for {address}): a password is now required"
        ));
    }
    if let Some(reason) = check::line_problem(&line) {
        return Err(refused(&line, reason));
    }
    if is_specific_address && method == "reject" {
        warnings.push(format!("line {number} does not reject routed clients ({address})"));
    } else if is_specific_address && routers.is_empty() {
        warnings.push(format!("line {number} does not admit routed clients: it is for {address}"));
    } else if is_specific_address {
        warnings.push(format!("line {number} applies to all routed clients, from any address (it was for {address})"));
    }
    let mut converted = vec![format_line(&line.fields)];
    if is_specific_address && method != "reject" {
        converted.extend(routers.iter().filter(|router| **router != address).map(|router| {
            let mut fields = line.fields.clone();
            fields.splice(3..method_index, [vec![Word { text: router.clone(), quoted: false }]]);
            format_line(&fields)
        }));
    }
    Ok((converted, warnings))
}

fn is_replication(name: &str) -> bool {
    name == "replication"
}

fn format_line(fields: &[Vec<Word>]) -> String {
    let field = |field: &Vec<Word>| field.iter().map(format_word).collect::<Vec<_>>().join(",");
    fields.iter().map(field).collect::<Vec<_>>().join(" ")
}

/// Formats a word for `pg_hba.conf`, with quotes where needed. PostgreSQL reads a word that starts with a quote as a name, never
/// as a keyword. If the original word did not start with a quote, the opening quote therefore goes after an option's `name=`, or
/// else after the first character.
fn format_word(Word { text, quoted }: &Word) -> String {
    let in_quotes = |text: &str| format!("\"{}\"", text.replace('"', "\"\""));
    let is_plain = |letter: char| !letter.is_whitespace() && !matches!(letter, ',' | '#' | '"');
    if *quoted {
        return in_quotes(text);
    }
    // A trailing backslash needs quotes too, or it would join the next line to this one.
    if text.chars().all(is_plain) && !text.ends_with('\\') {
        return text.clone();
    }
    let equals_sign = text.find('=').filter(|at| text[..*at].chars().all(is_plain));
    let prefix_len = equals_sign.map_or_else(|| text.chars().next().map_or(0, char::len_utf8), |at| at + 1);
    format!("{}{}", &text[..prefix_len], in_quotes(&text[prefix_len..]))
}

#[cfg(test)]
mod tests {
    use super::super::check;
    use super::*;

    const OLD_HBA: &str = "\
local all postgres peer
local all all peer map=ops # people on this machine
host all all 127.0.0.1/32 trust
hostssl shop,crm \"Sales Team\" 10.1.0.0/16 cert clientcert=verify-full map=names
host shop +\"the staff\" 10.1.0.0 255.255.0.0 ldap ldapserver=l \"ldapbinddn=cn=a, dc=b\"
host all old 10.9.0.0/16 reject
host replication all 10.0.0.0/8 md5
host all all all scram-sha-256
";

    #[test]
    fn address_rules_are_repeated_for_routers() {
        let inherited = inherit(OLD_HBA, &["10.0.0.1/32".to_owned(), "10.0.0.2/32".to_owned()]).expect("inherit the rules");
        let lines: Vec<&str> = inherited.rules.lines().collect();
        assert_eq!(
            lines[..5],
            [
                "local all postgres peer",
                "local all all peer map=ops",
                "host all all 127.0.0.1/32 md5",
                "host all all 10.0.0.1/32 md5",
                "host all all 10.0.0.2/32 md5",
            ]
        );
        assert_eq!(lines[6], "hostssl shop,crm \"Sales Team\" 10.0.0.1/32 cert clientcert=verify-full map=names");
        assert_eq!(lines[9], "host shop +\"the staff\" 10.0.0.1/32 ldap ldapserver=l \"ldapbinddn=cn=a, dc=b\"");
        assert_eq!(lines[11..], ["host all old 10.9.0.0/16 reject", "host all all all scram-sha-256"]);
        let warnings: Vec<&str> =
            inherited.told.iter().map(|warning| &warning[..warning.find(" (").expect("find the parenthesis")]).collect();
        let routed_warning = |number| format!("line {number} applies to all routed clients, from any address");
        assert_eq!(warnings[0], "line 3 allowed logins without a password");
        assert_eq!(warnings[1..4], [3, 4, 5].map(routed_warning));
        assert_eq!(warnings[4..], ["line 6 does not reject routed clients"]);
        assert_eq!(check::hba_problems(&inherited.rules), Vec::<String>::new());
    }

    #[test]
    fn trailing_backslash_does_not_join_the_next_rule() {
        let inherited =
            inherit("host all a all ldap ldapprefix=x\\ \nhost all all all reject\n", &[]).expect("inherit the rules");
        assert_eq!(inherited.rules, "host all a all ldap ldapprefix=\"x\\\"\nhost all all all reject\n");
        assert_eq!(parse_lines(&inherited.rules).len(), 2);
    }

    #[test]
    fn short_hba_lines_round_trip_through_formatting_and_parsing() {
        let mut texts = vec![String::new()];
        for _ in 0..5 {
            texts = texts.iter().flat_map(|text| "a= ,#\"\\".chars().map(move |letter| format!("{text}{letter}"))).collect();
        }
        for line in texts.iter().flat_map(|text| parse_lines(text)) {
            assert_eq!(parse_lines(&format_line(&line.fields)), [line]);
        }
    }

    #[test]
    fn file_reference_is_refused_instead_of_dropped() {
        let errors = inherit("host all all all md5\nhost all @banned all reject\ninclude more.conf\n", &[]).expect_err("refused");
        assert!(errors.len() == 2 && errors[0].starts_with("line 2 (host all @banned all reject): "), "{errors:?}");
        assert!(errors[1].starts_with("line 3 (include more.conf): "), "{errors:?}");
    }

    #[test]
    fn unsupported_rule_is_refused_with_its_original_line_number() {
        let errors = inherit("# old\nhost all all all radius radiusservers=radius.example.com radiussecrets=x\n", &[])
            .expect_err("refused");
        assert!(errors.len() == 1 && errors[0].starts_with("line 2 (") && errors[0].contains("use IP addresses"), "{errors:?}");
    }
}
