//! Translates `pg_hba.conf` into engine-neutral address rules.

use std::net::IpAddr;

use regent_access::Network;
use regent_access::address_rules::{NameMatcher, Rule};

use super::ClientRules;
use super::lines::{Line, Word, parse_lines};

impl ClientRules {
    /// The rules for TCP connections. They omit the options of the authentication methods, which can hold passwords.
    #[must_use]
    pub fn address_rules(&self) -> Vec<Rule> {
        let mut methods = Vec::new();
        parse_lines(&self.rules).iter().filter_map(|line| parse_rule(line, &mut methods)).collect()
    }
}

/// Translates one line. `methods` collects the distinct authentication methods with their options. A method's index in that list
/// becomes the rule's `policy_id`.
fn parse_rule<'a>(line: &'a Line, methods: &mut Vec<Vec<&'a str>>) -> Option<Rule> {
    let ([kind, databases, users], rest) = line.fields.split_first_chunk()?;
    let kind = match kind.first()?.text.as_str() {
        "local" => return None,
        "host" => NameMatcher::All,
        kind @ ("hostssl" | "hostnossl") => NameMatcher::Only(vec![kind.to_owned()]),
        kind => NameMatcher::Patterns(vec![kind.to_owned()]),
    };
    let mut words = rest.iter().flatten().map(|word| word.text.as_str());
    let address = match words.next()? {
        address if address.parse::<IpAddr>().is_ok() => format!("{address}/{}", words.next()?),
        address => address.to_owned(),
    };
    let networks =
        if address == "all" { Some(Network::all_addresses()) } else { Network::from_rule(&address).map(|one| vec![one]) };
    // `md5`, `scram-sha-256` and `password` ask for the same password, so treat them as one method.
    let method: Vec<_> = words.map(|word| if matches!(word, "md5" | "scram-sha-256") { "password" } else { word }).collect();
    if *method.first()? != "reject" && !methods.contains(&method) {
        methods.push(method.clone());
    }
    let name = format!("line {} of the client authentication rules ({address})", line.number);
    Some(Rule::new(name, vec![kind, names(databases), names(users)], networks, methods.iter().position(|known| *known == method)))
}

fn names(words: &[Word]) -> NameMatcher {
    if words.iter().any(|word| word.text == "all" && !word.quoted) {
        return NameMatcher::All;
    }
    let texts: Vec<_> = words.iter().map(|word| word.text.clone()).collect();
    let is_pattern = |text: &String| text.starts_with(['+', '/']) || matches!(&**text, "sameuser" | "samerole" | "samegroup");
    if texts.iter().any(is_pattern) { NameMatcher::Patterns(texts) } else { NameMatcher::Only(texts) }
}

#[cfg(test)]
mod tests {
    use regent_access::address_rules::{Forwarder, bypass_warnings};

    use super::*;

    #[test]
    fn only_rules_that_clients_can_bypass_through_a_router_are_reported() {
        const ANY: &str = "0.0.0.0/0";
        for (rules, allowed, expected) in [
            ("a 10.1.0.0/16 reject; all all md5", ANY, "1"),
            ("a 10.1.0.0/16 reject; all all md5", "10.2.0.0/16", ""),
            ("a 10.1.0.0/16 reject; b all md5", ANY, ""),
            ("+a 10.1.0.0/16 reject; b all md5", ANY, "1"),
            ("a 10.1.0.0/16 reject; a 10.0.0.1/32 reject; all all md5", ANY, ""),
            ("a 10.1.0.0/16 cert; all all md5", ANY, "1"),
            ("a 10.1.0.0/16 md5", ANY, ""),
            ("a 10.0.0.7 255.255.255.0 md5; all all reject", ANY, "1"),
            ("a 10.0.0.1/32 reject; a 10.0.0.0/24 md5", ANY, ""),
            ("a 10.1.0.0/17 md5; a 10.1.128.0/17 md5; a 10.0.0.1/32 md5", "10.1.0.0/16", ""),
            ("b 10.1.0.0/16 md5; a 10.0.0.1/32 md5", "10.1.0.0/16", "2"),
            ("a 10.0.0.1/32 md5; a all reject; all all md5", ANY, "1"),
            ("a 10.0.0.0/24 md5; a all reject; all all md5", "10.0.0.0/24", ""),
            ("a 10.0.0.1/32 md5; b all reject; all all md5", ANY, ""),
            ("a samenet md5", "10.1.0.0/16", "1"),
            ("a ::/0 reject; a all md5", "fd00::/8", "1"),
            ("all 127.0.0.1/32 pam; all 10.0.0.0/8 scram-sha-256; all 0.0.0.0/0 md5", ANY, ""),
        ] {
            let text = rules.split(';').map(|rule| format!("host all {rule}\n")).collect();
            let router = Forwarder::new("m1".to_owned(), vec![[10, 0, 0, 1].into()], vec![allowed.parse().unwrap()]);
            let warnings = bypass_warnings(&ClientRules { rules: text, maps: String::new() }.address_rules(), &[router]);
            assert_eq!(warnings.iter().filter_map(|text| text.split(' ').nth(1)).collect::<String>(), expected, "{rules}");
        }
    }
}
