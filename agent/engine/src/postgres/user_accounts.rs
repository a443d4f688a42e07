//! Password rotation for user roles. A role has one password, so two roles alternate: `app` and `app_2`, which acts as `app` from
//! its first statement. Both have the privileges of `app`, which owns all that either creates.
//!
//! The server itself expires the old password (`VALID UNTIL`).

use std::num::NonZeroU32;
use std::time::Duration;

use async_trait::async_trait;
use ring::{digest, hmac, pbkdf2};

use super::Postgres;
use super::session::{Call, Lease, Row, identifier, literal};
use crate::error::EngineError;
use crate::user_accounts;
use crate::user_accounts::{DOING, Login, NewPassword, UserAccounts, refused, still_good};

/// Behind the name of the second role.
const SECOND: &str = "_2";
/// The first releases of their versions in which a role that acts as another does so until its session ends.
const SINCE: [u32; 5] = [130_018, 140_015, 150_010, 160_006, 170_002];
/// Longest name, bytes.
const NAME_MAX: usize = 63;

/// One of the two, as the server knows it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Role {
    name: String,
    /// It has a password.
    usable: bool,
    /// Until when, s since 1970; `None`: for ever.
    until: Option<u64>,
    /// It has the one that is wished for.
    has_new: bool,
}

/// What is to be done.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Change {
    /// It is so.
    Nothing { user: String, old_until: Option<u64> },
    /// The role in use gets the password, and the other one has none from now on.
    Here(String),
    /// The other role gets it, and the one in use ends at the instant of the wish.
    There { user: String, old: String },
}

#[async_trait]
impl UserAccounts for Postgres {
    async fn renew_password(&self, wish: &NewPassword, deadline: Duration) -> Result<Login, EngineError> {
        // It must outlive a failover: so the commit waits for a replica.
        let target = self.marker.target().clone();
        let mut session = target.connect(Call::new(DOING, deadline)).await?;
        let first = first_of(&mut session, &wish.account).await?;
        let second = format!("{first}{SECOND}");
        let keep = wish.keep_until.unwrap_or_default();
        let rows = session.rows(&facts(&first, &second, keep)).await?;
        if !rows.iter().any(|row| row.text("name") == first) {
            return Err(user_accounts::unknown(&wish.account));
        }
        if rows.iter().any(|row| row.text("name") == second && !row.flag("acts")) {
            return Err(refused(format!("a role {second} already exists, and the second login of {first} needs that name")));
        }
        if rows.iter().any(|row| row.flag("super")) {
            return Err(user_accounts::all_powerful(&first));
        }
        let password = wish.password.reveal();
        let roles: Vec<Role> = rows.iter().map(|row| role(row, password)).collect();
        let change = decide(&roles, (&first, &second), wish)?;
        let new = format!("LOGIN PASSWORD {} VALID UNTIL 'infinity'", literal(password));
        let (login, sql) = match change {
            Change::Nothing { user, old_until } => return Ok(Login { user, old_until, is_new: false }),
            Change::Here(user) => {
                let others = roles.iter().filter(|role| role.name != user);
                let ended: String =
                    others.map(|other| format!("ALTER ROLE {} PASSWORD NULL;", identifier(&other.name))).collect();
                let sql = format!("{ended} ALTER ROLE {} {new};", identifier(&user));
                (Login { user, old_until: None, is_new: true }, sql)
            }
            Change::There { user, old } => {
                let until = rows.first().map(|row| row.text("keep").to_owned()).unwrap_or_default();
                let mut sql = String::new();
                if user == second {
                    acts_as_first(&mut session).await?;
                    fits_rules(&mut session, &first, &second).await?;
                    sql = twin(&rows, &first, &second);
                }
                sql += &format!(
                    "ALTER ROLE {} {new}; ALTER ROLE {} VALID UNTIL {};",
                    identifier(&user),
                    identifier(&old),
                    literal(&until)
                );
                (Login { user, old_until: wish.keep_until, is_new: true }, sql)
            }
        };
        // Statistics of statements would show it to whoever may read them.
        session.run(&format!("BEGIN; SET LOCAL pg_stat_statements.track = 'none'; {sql} COMMIT")).await?;
        Ok(login)
    }
}

/// The role that `account` acts as: people may name either.
async fn first_of(session: &mut Lease<'_>, account: &str) -> Result<String, EngineError> {
    let Some(first) = account.strip_suffix(SECOND) else { return Ok(account.to_owned()) };
    let rows = session.rows(&facts(first, account, 0)).await?;
    let is_second = rows.iter().any(|row| row.text("name") == account && row.flag("acts"));
    Ok(if is_second { first } else { account }.to_owned())
}

/// Rules for clients that name the first role alone would keep the second one out.
async fn fits_rules(session: &mut Lease<'_>, first: &str, second: &str) -> Result<(), EngineError> {
    let (group, first_name, second) = (literal(&format!("+{first}")), literal(first), literal(second));
    let sql = format!(
        "SELECT line_number::text AS line FROM pg_hba_file_rules WHERE {first_name} = ANY(user_name) \
         AND NOT user_name && ARRAY['all', {group}, {second}]::text[] LIMIT 1"
    );
    match session.rows(&sql).await?.is_empty() {
        true => Ok(()),
        false => Err(refused(format!(
            "your client rules name {first}, and would not match its second login: write +{first} there, which matches both"
        ))),
    }
}

/// Older servers forget it at `DISCARD ALL`, which poolers say, or from the beginning.
async fn acts_as_first(session: &mut Lease<'_>) -> Result<(), EngineError> {
    let rows = session.rows("SELECT current_setting('server_version_num') AS version").await?;
    let version = rows.first().and_then(|row| row.parse::<u32>("version")).unwrap_or_default();
    match SINCE.iter().find(|since| version / 10_000 == **since / 10_000) {
        Some(since) if version < *since => Err(refused(format!(
            "two passwords at a time need PostgreSQL {}.{}: update it, or expire the current password immediately",
            since / 10_000,
            since % 10_000
        ))),
        _ => Ok(()),
    }
}

fn facts(first: &str, second: &str, keep: u64) -> String {
    let (first, second, acts) = (literal(first), literal(second), literal(&format!("role={first}")));
    // SCRAM-SHA-256$ITERATIONS:SALT$STORED_KEY:SERVER_KEY
    let part = |field: u8, place: u8| format!("split_part(split_part(rolpassword, '$', {field}), ':', {place})");
    let scram = |text: String| format!("CASE WHEN rolpassword LIKE 'SCRAM-SHA-256$%' THEN {text} END");
    let hex = |text: String| scram(format!("encode(decode({text}, 'base64'), 'hex')"));
    format!(
        "SELECT rolname::text AS name, (rolcanlogin AND rolpassword IS NOT NULL)::text AS usable, \
         CASE WHEN isfinite(rolvaliduntil) THEN ceil(extract(epoch FROM rolvaliduntil))::bigint END::text AS until, \
         {} AS iterations, {} AS salt, {} AS stored, rolconnlimit::text AS connections, rolreplication::text AS replicates, \
         (rolsuper OR rolcreaterole OR EXISTS (SELECT FROM pg_roles p WHERE (p.rolsuper OR p.rolcreaterole OR p.rolname IN \
         ('pg_execute_server_program', 'pg_write_server_files', 'pg_read_server_files')) AND pg_has_role(r.oid, p.oid, 'MEMBER')))::text AS super, \
         to_timestamp({keep})::text AS keep, \
         EXISTS (SELECT FROM pg_db_role_setting WHERE setrole = r.oid AND setdatabase = 0 AND {acts} = ANY(setconfig))::text AS acts \
         FROM pg_authid r WHERE rolname IN ({first}, {second}) ORDER BY rolname = {second}",
        scram(part(2, 1)),
        hex(part(2, 2)),
        hex(part(3, 1)),
    )
}

fn role(row: &Row, password: &str) -> Role {
    let has_new = row.parse("iterations").is_some_and(|iterations| {
        bytes(row.text("salt"))
            .zip(bytes(row.text("stored")))
            .is_some_and(|(salt, stored)| fits(password, iterations, &salt, &stored))
    });
    Role { name: row.text("name").to_owned(), usable: row.flag("usable"), until: row.parse("until"), has_new }
}

/// Of text in hexadecimal digits.
pub(super) fn bytes(hex: &str) -> Option<Vec<u8>> {
    (0..hex.len() / 2).map(|index| u8::from_str_radix(hex.get(2 * index..2 * index + 2)?, 16).ok()).collect()
}

/// RFC 5802: the stored key is the hash of the client's.
fn fits(password: &str, iterations: NonZeroU32, salt: &[u8], stored: &[u8]) -> bool {
    let mut salted = [0; digest::SHA256_OUTPUT_LEN];
    pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, iterations, salt, password.as_bytes(), &mut salted);
    let client = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &salted), b"Client Key");
    digest::digest(&digest::SHA256, client.as_ref()).as_ref() == stored
}

/// `roles`: the first one, and the second if there is one.
fn decide(roles: &[Role], (first, second): (&str, &str), wish: &NewPassword) -> Result<Change, EngineError> {
    let in_use = roles.iter().max_by_key(|role| (role.usable, role.until.unwrap_or(u64::MAX)));
    let Some(in_use) = in_use else { return Err(user_accounts::unknown(first)) };
    let is_good = |role: &&Role| role.usable && role.until.is_none_or(|until| until > wish.now);
    let old = roles.iter().filter(|role| role.name != in_use.name).find(is_good);
    let user = in_use.name.clone();
    if in_use.has_new && in_use.until.is_none() && (old.is_none() || wish.keep_until.is_some()) {
        return Ok(Change::Nothing { user, old_until: old.and_then(|old| old.until) });
    }
    match old {
        // There is nothing that could be kept.
        _ if wish.keep_until.is_none() || !in_use.usable => Ok(Change::Here(user)),
        Some(_) => Err(still_good(first)),
        None if second.len() > NAME_MAX => Err(refused(format!("the name {first} is too long for a second login {second}"))),
        None => Ok(Change::There { user: if user == first { second } else { first }.to_owned(), old: user }),
    }
}

/// Makes the second role what the first one is: its settings count for whoever logs in, not for whom it acts as.
fn twin(rows: &[Row], first: &str, second: &str) -> String {
    let oid = |name: &str| format!("(SELECT oid FROM pg_authid WHERE rolname = {})", literal(name));
    let [role, other] = [first, second].map(identifier);
    let made = if rows.len() < 2 { format!("CREATE ROLE {other} IN ROLE {role};") } else { String::new() };
    let limits = rows.first().map_or_else(String::new, |row| {
        let replicates = if row.flag("replicates") { "REPLICATION" } else { "NOREPLICATION" };
        format!("ALTER ROLE {other} CONNECTION LIMIT {} {replicates};", row.parse::<i32>("connections").unwrap_or(-1))
    });
    format!(
        "{made} {limits} DELETE FROM pg_db_role_setting WHERE setrole = {to}; \
         INSERT INTO pg_db_role_setting SELECT setdatabase, {to}, setconfig FROM pg_db_role_setting WHERE setrole = {from}; \
         ALTER ROLE {other} SET role = {acts}; ",
        to = oid(second),
        from = oid(first),
        acts = literal(first),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Secret;

    fn wish(keep_until: Option<u64>) -> NewPassword {
        NewPassword { account: "app".to_owned(), password: Secret::new("x"), keep_until, now: 100 }
    }

    fn role(name: &str, until: Option<u64>, has_new: bool) -> Role {
        Role { name: name.to_owned(), usable: true, until, has_new }
    }

    #[test]
    fn two_roles_take_turns_and_nobody_is_locked_out_before_the_time() {
        let decide = |roles: &[Role], keep| decide(roles, ("app", "app_2"), &wish(keep));
        let there = |user: &str, old: &str| Ok(Change::There { user: user.to_owned(), old: old.to_owned() });
        let (app, second) = (role("app", None, false), role("app_2", None, false));
        assert_eq!(decide(std::slice::from_ref(&app), Some(200)), there("app_2", "app"));
        assert_eq!(decide(&[role("app", Some(99), false), second.clone()], Some(200)), there("app", "app_2"));
        assert!(decide(&[role("app", Some(101), false), second.clone()], Some(200)).is_err(), "its time is not over");
        assert_eq!(decide(&[role("app", Some(101), false), second], None), Ok(Change::Here("app_2".to_owned())));
        let said_again = decide(&[role("app", Some(200), false), role("app_2", None, true)], Some(300));
        assert_eq!(said_again, Ok(Change::Nothing { user: "app_2".to_owned(), old_until: Some(200) }));
        let without = Role { usable: false, ..app };
        assert_eq!(decide(&[without], Some(200)), Ok(Change::Here("app".to_owned())), "it had none");
    }

    /// RFC 7677, its example.
    #[test]
    fn a_password_is_known_by_what_the_server_stores() {
        let salt = bytes("5b6d99689d12358eeca04b141236fa81").unwrap();
        let stored = bytes("586e5df283e6dceb5c3e791d8b8528ec191e664045ce971792e2e6b5bb13e2a6").unwrap();
        let iterations = NonZeroU32::new(4096).unwrap();
        assert!(fits("pencil", iterations, &salt, &stored) && !fits("pencils", iterations, &salt, &stored));
        assert_eq!(bytes("0aff"), Some(vec![10, 255]));
        assert_eq!(bytes("zz"), None);
    }
}
