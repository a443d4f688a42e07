//! Converts the client rules of an adopted server, whose clients connected directly, so that they also cover routed clients.

use std::net::IpAddr;

use super::check::{self, is_everywhere, is_regents};
use super::lines::{Line, Word, lines};

/// What comes along.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Inherited {
    /// Lines of `pg_hba.conf`.
    pub rules: String,
    /// What counts otherwise than before, for people.
    pub told: Vec<String>,
}

/// `text` is the old server's `pg_hba.conf`. Whoever comes by a router has the address of its member, one of `routers`: each rule for some
/// addresses counts for those as well.
///
/// # Errors
/// What cannot come along, by line.
pub fn inherit(text: &str, routers: &[String]) -> Result<Inherited, Vec<String>> {
    let (mut rules, mut told, mut wrong) = (Vec::new(), Vec::new(), Vec::new());
    for line in lines(text) {
        match one(line, routers) {
            Ok((written, words)) => {
                rules.extend(written);
                told.extend(words);
            }
            Err(why) => wrong.push(why),
        }
    }
    match wrong.is_empty() {
        true => Ok(Inherited { rules: rules.iter().map(|rule| format!("{rule}\n")).collect(), told }),
        false => Err(wrong),
    }
}

/// The lines that come of one, and what people should know of them.
fn one(mut line: Line, routers: &[String]) -> Result<(Vec<String>, Vec<String>), String> {
    let number = line.number;
    let refused = |line: &Line, why: String| format!("line {number} ({}): {why}", written(&line.fields));
    if let Some(why) = check::garbled(&line).or_else(|| check::elsewhere(&line)) {
        return Err(refused(&line, why));
    }
    // Regent has its own for these.
    for (place, own) in [(1, is_replication as fn(&str) -> bool), (2, is_regents)] {
        let Some(field) = line.fields.get_mut(place) else { return Ok((Vec::new(), Vec::new())) };
        field.retain(|word| !own(&word.text));
        if field.is_empty() {
            return Ok((Vec::new(), Vec::new()));
        }
    }
    let address = match line.fields.get(3) {
        Some(field) if line.fields[0][0].text != "local" => field[0].text.clone(),
        _ => return Ok((vec![written(&line.fields)], Vec::new())),
    };
    let at = if address.parse::<IpAddr>().is_ok() { 5 } else { 4 };
    let Some(method) = line.fields.get(at).map(|field| field[0].text.clone()) else {
        return Ok((Vec::new(), Vec::new()));
    };
    let is_narrow = !is_everywhere(&address);
    let mut told = Vec::new();
    if method == "ident" || method == "trust" && is_narrow {
        line.fields.truncate(at);
        line.fields.push(vec![Word { text: "md5".to_owned(), quoted: false }]);
        told.push(format!(
            "line {number} allowed logins without a password ({method} for {address}): a password is now required"
        ));
    }
    if let Some(why) = check::line(&line) {
        return Err(refused(&line, why));
    }
    if is_narrow && method == "reject" {
        told.push(format!("line {number} does not reject routed clients ({address})"));
    } else if is_narrow && routers.is_empty() {
        told.push(format!("line {number} does not admit routed clients: it is for {address}"));
    } else if is_narrow {
        told.push(format!("line {number} applies to all routed clients, from any address (it was for {address})"));
    }
    let mut all = vec![written(&line.fields)];
    if is_narrow && method != "reject" {
        all.extend(routers.iter().filter(|router| **router != address).map(|router| {
            let mut fields = line.fields.clone();
            fields.splice(3..at, [vec![Word { text: router.clone(), quoted: false }]]);
            written(&fields)
        }));
    }
    Ok((all, told))
}

fn is_replication(name: &str) -> bool {
    name == "replication"
}

fn written(fields: &[Vec<Word>]) -> String {
    let field = |field: &Vec<Word>| field.iter().map(word).collect::<Vec<_>>().join(",");
    fields.iter().map(field).collect::<Vec<_>>().join(" ")
}

/// A word that does not begin with a quote keeps its meaning only if it does not get one.
fn word(Word { text, quoted }: &Word) -> String {
    let in_quotes = |text: &str| format!("\"{}\"", text.replace('"', "\"\""));
    let is_plain = |letter: char| !letter.is_whitespace() && !matches!(letter, ',' | '#' | '"');
    if *quoted {
        return in_quotes(text);
    }
    // One at the end of a line would have the next one go on with it.
    if text.chars().all(is_plain) && !text.ends_with('\\') {
        return text.clone();
    }
    let bare = text.find('=').map_or_else(|| text.chars().next().map_or(0, char::len_utf8), |at| at + 1);
    format!("{}{}", &text[..bare], in_quotes(&text[bare..]))
}

#[cfg(test)]
mod tests {
    use super::super::check;
    use super::*;

    const OLD: &str = "\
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
    fn rules_come_along_for_those_who_come_by_routers_too() {
        let inherited = inherit(OLD, &["10.0.0.1/32".to_owned(), "10.0.0.2/32".to_owned()]).expect("good");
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
        let told: Vec<&str> = inherited.told.iter().map(|told| &told[..told.find(" (").expect("for whom")]).collect();
        let by_a_router = |number| format!("line {number} applies to all routed clients, from any address");
        assert_eq!(told[0], "line 3 allowed logins without a password");
        assert_eq!(told[1..4], [3, 4, 5].map(by_a_router));
        assert_eq!(told[4..], ["line 6 does not reject routed clients"]);
        assert_eq!(check::rules(&inherited.rules), Vec::<String>::new());
    }

    #[test]
    fn a_backslash_at_the_end_of_a_rule_does_not_swallow_the_next_one() {
        let inherited = inherit("host all a all ldap ldapprefix=x\\ \nhost all all all reject\n", &[]).expect("good");
        assert_eq!(inherited.rules, "host all a all ldap ldapprefix=\"x\\\"\nhost all all all reject\n");
        assert_eq!(lines(&inherited.rules).len(), 2);
    }

    #[test]
    fn a_rule_that_names_a_file_is_not_left_out_unasked() {
        let wrong = inherit("host all all all md5\nhost all @banned all reject\ninclude more.conf\n", &[]).expect_err("refused");
        assert!(wrong.len() == 2 && wrong[0].starts_with("line 2 (host all @banned all reject): "), "{wrong:?}");
        assert!(wrong[1].starts_with("line 3 (include more.conf): "), "{wrong:?}");
    }

    #[test]
    fn a_rule_that_no_member_would_take_is_refused_by_its_old_line() {
        let wrong = inherit("# old\nhost all all all radius radiusservers=radius.example.com radiussecrets=x\n", &[])
            .expect_err("refused");
        assert!(wrong.len() == 1 && wrong[0].starts_with("line 2 (") && wrong[0].contains("use IP addresses"), "{wrong:?}");
    }
}
