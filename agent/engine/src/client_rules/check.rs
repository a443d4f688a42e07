//! Rejects client rules that Regent does not support. The server itself reports syntax errors.

use std::net::IpAddr;

use super::lines::{Line, Word, lines};

/// The first wrong ones are told.
const TOLD: usize = 3;

/// What is wrong with lines of `pg_hba.conf`, by line; empty when nothing is.
pub(super) fn rules(text: &str) -> Vec<String> {
    let all = lines(text);
    if all.is_empty() {
        return vec!["it contains no rule: to reject all clients, write `host all all all reject`".to_owned()];
    }
    told(&all, line)
}

/// The same for lines of `pg_ident.conf`.
pub(super) fn maps(text: &str) -> Vec<String> {
    let of_regent = |line: &Line| line.fields.get(2)?.iter().find(|word| is_regents(&word.text)).map(owned);
    told(&lines(text), |line| elsewhere(line).or_else(|| of_regent(line)))
}

/// What is wrong with one line of `pg_hba.conf`.
pub(super) fn line(line: &Line) -> Option<String> {
    elsewhere(line).or_else(|| rule(line))
}

fn told(all: &[Line], wrong: impl Fn(&Line) -> Option<String>) -> Vec<String> {
    let wrong = |line: &Line| garbled(line).or_else(|| wrong(line));
    all.iter().filter_map(|line| Some(format!("line {}: {}", line.number, wrong(line)?))).take(TOLD).collect()
}

/// Names of a file in another character set would be other names.
pub(super) fn garbled(line: &Line) -> Option<String> {
    let word = line.fields.iter().flatten().find(|word| word.text.contains(char::REPLACEMENT_CHARACTER))?;
    Some(format!("{}: this is not in UTF-8; write the file in UTF-8", word.text))
}

/// Other files may change, or be missing on another member, and nobody would look at them.
pub(super) fn elsewhere(line: &Line) -> Option<String> {
    let first = line.fields.first()?.first()?;
    if first.text.starts_with("include") {
        return Some(format!("{}: other files are not read; write their lines here", first.text));
    }
    let file = |word: &&Word| !word.quoted && word.text.len() > 1 && word.text.starts_with('@');
    let found = line.fields.iter().flatten().find(file)?;
    Some(format!("{}: other files are not read; write the names here", found.text))
}

fn rule(line: &Line) -> Option<String> {
    let field = |place: usize| line.fields.get(place).map(Vec::as_slice).unwrap_or_default();
    if field(1).iter().any(|word| word.text == "replication") {
        let why = "physical replication is reserved for members, because commits wait for their acknowledgements";
        return Some(format!("{why}; for a CDC consumer with a logical slot, name its database"));
    }
    if let Some(word) = field(2).iter().find(|word| is_regents(&word.text)) {
        return Some(owned(word));
    }
    if field(0).first().is_some_and(|kind| kind.text == "local") {
        return None;
    }
    let address = field(3).first()?.text.as_str();
    let has_mask = address.parse::<IpAddr>().is_ok();
    let method = line.fields.get(if has_mask { 5 } else { 4 })?.first()?.text.as_str();
    match method {
        "trust" if !is_everywhere(address) => Some(format!(
            "trust for {address}: routed clients have the address of the router's member; use a method that \
             authenticates, or the address `all`"
        )),
        "ident" => Some("ident would query the router's member instead of the client: use another method".to_owned()),
        "radius" if line.fields.iter().flatten().any(names_a_host) => {
            Some("radiusservers: use IP addresses; the server loads no rules at all while a name does not resolve".to_owned())
        }
        _ => None,
    }
}

/// Of a list in quotes the server takes each part.
fn names_a_host(word: &Word) -> bool {
    let list = word.text.strip_prefix("radiusservers=");
    list.is_some_and(|list| list.split(',').any(|server| server.trim().trim_matches('"').parse::<IpAddr>().is_err()))
}

/// Whether a rule for this address is one for all.
pub(super) fn is_everywhere(address: &str) -> bool {
    matches!(address, "all" | "0.0.0.0/0" | "::/0" | "::0/0")
}

pub(super) fn is_regents(name: &str) -> bool {
    let name = name.strip_prefix('+').unwrap_or(name);
    name == "regent" || name.starts_with("regent_")
}

fn owned(word: &Word) -> String {
    format!("{} is Regent's own account and has its own rules: remove it", word.text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_would_let_somebody_in_as_regent_or_past_its_routers_is_refused_by_line_and_name() {
        for (line, says) in [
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
            let said = rules(&format!("# first\n{line}\n"));
            assert!(said.len() == 1 && said[0].starts_with("line 2: ") && said[0].contains(says), "{line}: {said:?}");
        }
        assert!(maps("x root regent_m1\n")[0].contains("regent_m1 is"));
        assert!(maps("# M\u{fffd}ller\nx root M\u{fffd}ller\n")[0].starts_with("line 2: M\u{fffd}ller: this is not in UTF-8"));
    }

    #[test]
    fn what_people_have_is_taken() {
        let good = "local all all peer map=ops\n\
            hostssl shop app all cert clientcert=verify-full map=names\n\
            host all legacy 10.0.0.0/8 md5\n\
            host \"all\" \"@odd\" 10.0.0.1 255.255.255.255 scram-sha-256\n\
            host all all all ldap ldapserver=ldap.example \"ldapprefix=cn=\" \"ldapsuffix=, dc=example\"\n\
            host all all all radius \"radiusservers=10.0.0.9,10.0.0.8\" radiussecrets=x\n\
            host all all 0.0.0.0/0 trust\nhost all all all reject\n";
        assert_eq!(rules(good), Vec::<String>::new());
        assert_eq!(maps("names /^(.*)@example\\.com$ \\1\n"), Vec::<String>::new());
    }
}
