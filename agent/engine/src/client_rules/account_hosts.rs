//! Translates the hosts of MySQL and MariaDB accounts into engine-neutral address rules.

use std::cmp::Reverse;
use std::net::Ipv4Addr;
use std::time::Duration;

use regent_access::Network;
use regent_access::address_rules::{NameMatcher, Rule};

use crate::EngineError;
use crate::mysql_family::REGENT_ACCOUNT_PATTERN;
use crate::mysql_family::session::{Call, PersistentConnection};

#[must_use]
pub fn account_rule(user: &str, host: &str, is_locked: bool) -> Rule {
    let is_any_host = matches!(host, "%" | "");
    let networks = if is_any_host { Some(Network::all_addresses()) } else { parse_network(host).map(|one| vec![one]) };
    // Rules with the same class count as granting the same access. The grants are not read, so assume one class for accounts with
    // a specific host (0) and another for accounts with any host (1). A locked account has none: it rejects logins.
    let privilege_class = (!is_locked).then_some(usize::from(is_any_host));
    let name = format!("the account '{}'@'{}'", user.escape_debug(), host.escape_debug());
    Rule::new(
        name,
        vec![if user.is_empty() { NameMatcher::All } else { NameMatcher::Only(vec![user.to_owned()]) }],
        networks,
        privilege_class,
    )
}

/// Reads the accounts that TCP clients can use, except Regent's. `is_locked` is a condition on a row of `table`.
pub(crate) async fn read(
    connection: &PersistentConnection,
    table: &str,
    is_locked: &str,
    deadline: Duration,
) -> Result<Vec<Rule>, EngineError> {
    let call = Call::new("list the accounts' hosts", deadline);
    let sql = format!(
        "SELECT User AS name, Host AS host, {is_locked} AS is_locked, @@skip_name_resolve AS numeric_only FROM {table} \
         WHERE Host <> 'localhost' AND User NOT REGEXP '{REGENT_ACCOUNT_PATTERN}' ORDER BY User"
    );
    let mut rows = connection.lock(&call).await?.rows(&call, &sql).await?;
    rows.sort_by_key(|row| (match_order(row.text("host")), row.text("name").is_empty()));
    let usable = rows.iter().filter(|row| !(row.flag("numeric_only") && is_host_name(row.text("host"))));
    Ok(usable.map(|row| account_rule(row.text("name"), row.text("host"), row.flag("is_locked"))).collect())
}

/// The server tries the most specific host first: addresses, CIDR networks, networks with a mask, patterns, `%` and the empty host.
fn match_order(host: &str) -> (u8, Reverse<usize>) {
    let mask_bits = |mask: &str| mask.parse::<Ipv4Addr>().map(|mask| mask.to_bits().leading_ones() as usize);
    let (kind, length) = match (host, host.find(['%', '_']), host.split_once('/')) {
        ("", ..) => (5, 0),
        ("%", ..) => (4, 0),
        (_, Some(wildcard), _) => (3, wildcard),
        (_, _, Some((_, mask))) => mask_bits(mask).map_or_else(|_| (1, mask.parse().unwrap_or(0)), |bits| (2, bits)),
        _ => (0, 0),
    };
    (kind, Reverse(length))
}

fn is_host_name(host: &str) -> bool {
    !host.contains(':') && host.contains(char::is_alphabetic)
}

/// Parses an account's host as a network, including the patterns `10.1.%` and `10.1.%.%`.
fn parse_network(host: &str) -> Option<Network> {
    let prefix = host.trim_end_matches(".%");
    if prefix == host {
        return Network::from_rule(host);
    }
    let octets = prefix.split('.').count();
    Network::from_rule(&format!("{prefix}{}/{}", ".0".repeat(4_usize.checked_sub(octets)?), octets * 8))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_patterns_become_networks() {
        for host in ["10.1.%", "10.1.%.%", "10.1.0.0/16", "10.1.0.0/255.255.0.0"] {
            assert_eq!(parse_network(host), "10.1.0.0/16".parse().ok(), "{host}");
        }
        for host in ["10.1%", "10.%.0.1", "%.example.org", "10.1.2._", "1.2.3.4.5.%", "fd00:%"] {
            assert_eq!(parse_network(host), None, "{host}");
        }
    }

    #[test]
    fn the_most_specific_host_is_matched_first() {
        let networks = ["10.1.2.3", "10.1.2.0/24", "10.0.0.0/8", "10.1.2.0/255.255.255.0", "10.0.0.0/255.0.0.0"];
        let expected = [networks, ["10.1.2._", "10.1.%", "10.%", "%", ""]].concat();
        let mut hosts: Vec<_> = expected.iter().rev().copied().collect();
        hosts.sort_by_key(|host| match_order(host));
        assert_eq!(hosts, expected);
    }
}
