//! Named API tokens, their roles, and access by client address.
//!
//! The named tokens file has one line per token: `NAME ROLE SHA256`. It holds no secret. It is separate from `token_file`,
//! because an older agent would accept such a line as an admin token.

pub mod address_rules;
mod networks;

use std::cmp::Ordering;
use std::fmt;
use std::str::FromStr;

pub use networks::{AllowList, Network};
use ring::digest::{SHA256, digest};
use ring::hmac;
use serde::{Deserialize, Serialize};

/// Replaces message text in replies to unauthenticated callers.
pub const WITHHELD: &str = "details withheld";
/// The query parameter by which an admin names the user that it acts for. It affects the audit log, not privileges.
pub const ON_BEHALF_OF: &str = "on_behalf_of";
/// The query parameter with the address of the user that an admin acts for.
pub const CLIENT_ADDRESS: &str = "client_address";

/// The body field with which a caller proves access to a database member's files. See [`host_proof`].
pub const HOST_PROOF: &str = "host_proof";
/// The body field with the reply of [`CHALLENGE_PATH`]. The proof covers it, and is then valid only once.
pub const CHALLENGE: &str = "challenge";
pub const CHALLENGE_PATH: &str = "/challenge";
const NAME_MAX: usize = 64;

/// What a caller may do. A role includes the lesser ones: `view < operate < admin`, and `proxy < admin`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// Read everything, and change nothing.
    View,
    /// Make the changes that cannot lose data.
    Operate,
    /// Make every change.
    Admin,
    /// Make the requests of `regent proxy`, and no others.
    Proxy,
}

/// An authenticated caller: the reply to `GET /whoami`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// The name in the audit log.
    pub name: String,
    pub role: Role,
}

/// One line of the named tokens file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamedToken {
    pub identity: Identity,
    sha256: String,
}

impl Role {
    /// The minimum role to read the API's `path`. Logs need `admin`, because they can quote statements with their data.
    #[must_use]
    pub fn to_read(path: &str) -> Self {
        if path == "/logs" { Self::Admin } else { Self::View }
    }

    /// The minimum role for a change through the API's `path`. Unlisted paths and those that can discard data need `admin`. So
    /// does a switchover with `take_over`, which is a cutover from an external primary or another site.
    #[must_use]
    pub fn to_change(path: &str, take_over: bool) -> Self {
        match path {
            "/switchover" if !take_over => Self::Operate,
            "/pause" | "/resume" | "/backups" | "/verify" | "/notifications/test" => Self::Operate,
            _ => Self::Admin,
        }
    }
}

impl PartialOrd for Role {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        match (self, other) {
            _ if self == other => Some(Ordering::Equal),
            (Self::Admin, _) | (Self::Operate, Self::View) => Some(Ordering::Greater),
            (_, Self::Admin) | (Self::View, Self::Operate) => Some(Ordering::Less),
            _ => None,
        }
    }
}

impl Identity {
    /// Fails with the reason unless the caller has the role `needed`.
    pub fn require(&self, needed: Role) -> Result<(), String> {
        let Self { name, role } = self;
        if *role >= needed { Ok(()) } else { Err(format!("{name} has the role {role}, and this request needs {needed}")) }
    }
}

impl NamedToken {
    /// Fails if the name is invalid.
    pub fn new(name: &str, role: Role, token: &str) -> Result<Self, String> {
        Self::with_hash(name, role, sha256(token))
    }

    fn with_hash(name: &str, role: Role, sha256: String) -> Result<Self, String> {
        // Spaces are forbidden, so that no name can imitate "shared token" or "client certificate".
        let is_allowed = |c: char| c.is_alphanumeric() || ".-_@+".contains(c);
        if name.is_empty() || name.chars().count() > NAME_MAX || !name.chars().all(is_allowed) {
            return Err(format!("a name has 1 to {NAME_MAX} letters, digits and . - _ @ +"));
        }
        Ok(Self { identity: Identity { name: name.to_owned(), role }, sha256 })
    }

    /// Whether `token` has the stored hash. The comparison need not be constant-time, since hashes reveal nothing about a token.
    #[must_use]
    pub fn matches(&self, token: &str) -> bool {
        self.sha256.eq_ignore_ascii_case(&sha256(token))
    }

    /// Parses one line. A blank line or a comment gives `None`.
    pub fn parse(line: &str) -> Result<Option<Self>, String> {
        let content = line.trim_start_matches('\u{feff}').split('#').next().unwrap_or_default();
        match content.split_whitespace().collect::<Vec<_>>()[..] {
            [] => Ok(None),
            [name, role, hash] if hex::decode(hash).is_ok_and(|hash| hash.len() == SHA256.output_len()) => {
                Self::with_hash(name, role.parse()?, hash.to_owned()).map(Some)
            }
            _ => Err("expected NAME ROLE SHA256, as `regentctl token create` writes it".to_owned()),
        }
    }

    /// Parses a whole file. An error gives the line number, but never the line's content.
    pub fn parse_all(text: &str) -> Result<Vec<Self>, String> {
        let parse =
            |(number, line): (usize, &str)| Self::parse(line).map_err(|reason| format!("line {number}: {reason}")).transpose();
        (1..).zip(text.lines()).filter_map(parse).collect()
    }
}

/// Proves that the sender of `request` knows the password of the agents' database account, without revealing it.
#[must_use]
pub fn host_proof(password: &str, request: &str) -> String {
    hex::encode(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, password.as_bytes()), request.as_bytes()))
}

/// Compares hashes, so that timing reveals nothing about the right proof.
#[must_use]
pub fn is_host_proof(password: &str, request: &str, proof: &str) -> bool {
    sha256(&host_proof(password, request)) == sha256(proof)
}

fn sha256(token: &str) -> String {
    hex::encode(digest(&SHA256, token.as_bytes()))
}

impl fmt::Display for NamedToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {}", self.identity.name, self.identity.role, self.sha256)
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

impl FromStr for Role {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let found = [Self::View, Self::Operate, Self::Admin, Self::Proxy].into_iter().find(|role| role.to_string() == text);
        found.ok_or_else(|| "the roles are view, operate, admin and proxy".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_is_accepted_but_its_stored_hash_is_not_accepted_as_a_token() {
        let line = NamedToken::new("dba", Role::Operate, "secret").unwrap();
        let parsed = NamedToken::parse_all(&format!("\u{feff}# on call\r\n{line}\r\n")).unwrap().remove(0);
        assert_eq!((parsed.matches("secret"), parsed.matches(&line.sha256), parsed.identity.role), (true, false, Role::Operate));
        assert!(NamedToken::parse_all("\ndba admin secret").unwrap_err().starts_with("line 2"));
        assert!(NamedToken::new("a admin", Role::View, "secret").is_err());
    }
}
