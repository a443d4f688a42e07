//! Password rotation for user roles. A role has one password, so two roles alternate: `app` and `app_2`, which acts as `app` from
//! its first statement. Both have the privileges of `app`, and `app` owns every object that either role creates.
//!
//! The server itself expires the old password (`VALID UNTIL`).

use std::num::NonZeroU32;
use std::time::Duration;

use async_trait::async_trait;
use ring::{digest, hmac, pbkdf2};

use super::passwords::verifier;
use super::session::{Call, Row, SessionGuard, identifier, literal};
use super::{Postgres, declared};
use crate::Secret;
use crate::declared::{AccountChanges, AccountList};
use crate::error::EngineError;
use crate::user_accounts;
use crate::user_accounts::{
    ACTION, COPY_ACTION, Login, NewPassword, StoredPasswords, UserAccounts, old_password_valid_error, refused,
};

const SECOND_ROLE_SUFFIX: &str = "_2";
/// For each major version, the first release in which a role's `role` setting lasts for the whole session.
const MIN_VERSIONS: [u32; 5] = [130_018, 140_015, 150_010, 160_006, 170_002];
/// The predefined roles that neither read a stored password nor reach the host.
const ORDINARY_ROLES: &str = "pg_checkpoint,pg_database_owner,pg_monitor,pg_read_all_settings,pg_read_all_stats,pg_signal_backend,\
    pg_stat_scan_tables,pg_use_reserved_connections";
/// The maximum length of a role name, in bytes.
const NAME_MAX: usize = 63;

/// One of the two alternating roles.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Role {
    name: String,
    /// The role has `LOGIN` and a password.
    can_login: bool,
    /// When the password expires, in Unix seconds. `None`: never.
    expires_at: Option<u64>,
    has_requested_password: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum PasswordChange {
    /// The password is already set.
    Nothing { user: String, old_until: Option<u64> },
    /// The active role gets the password, and the other role loses its own.
    Replace(String),
    /// The other role gets the password, and the active role's password expires at the requested time.
    Switch { user: String, old: String },
}

#[async_trait]
impl UserAccounts for Postgres {
    async fn renew_password(&self, request: &NewPassword, deadline: Duration) -> Result<Login, EngineError> {
        let mut session = self.marker.target().connect(Call::new(ACTION, deadline)).await?;
        let first = base_role(&mut session, &request.account).await?;
        let unusual = session.rows(&unusual_privileges_sql(&first)).await?.first().map(|row| row.text("privilege").to_owned());
        drop(session);
        user_accounts::require_ordinary(&request.account, unusual)?;
        self.renew_any_password(request, deadline).await
    }

    async fn renew_any_password(&self, request: &NewPassword, deadline: Duration) -> Result<Login, EngineError> {
        // The change must survive a failover, so use the settings of the `marker` connection, whose commits wait for replicas.
        let target = self.marker.target().clone();
        let mut session = target.connect(Call::new(ACTION, deadline)).await?;
        let first = base_role(&mut session, &request.account).await?;
        let second = format!("{first}{SECOND_ROLE_SUFFIX}");
        let keep_until = request.keep_until.unwrap_or_default();
        let rows = session.rows(&roles_sql(&first, &second, keep_until)).await?;
        if !rows.iter().any(|row| row.text("name") == first) {
            return Err(user_accounts::no_such_account(&request.account));
        }
        if rows.iter().any(|row| row.text("name") == second && !row.flag("acts")) {
            return Err(refused(format!("a role {second} already exists, and the second login of {first} needs that name")));
        }
        let password = request.password.reveal();
        let roles: Vec<Role> = rows.iter().map(|row| parse_role(row, password)).collect();
        let change = plan_password_change(&roles, (&first, &second), request)?;
        let options = format!("LOGIN PASSWORD {} VALID UNTIL 'infinity'", verifier(password));
        let (login, sql) = match change {
            PasswordChange::Nothing { user, old_until } => return Ok(Login { user, old_until, is_new: false }),
            PasswordChange::Replace(user) => {
                let others = roles.iter().filter(|role| role.name != user);
                let revoke: String =
                    others.map(|other| format!("ALTER ROLE {} PASSWORD NULL;", identifier(&other.name))).collect();
                let sql = format!("{revoke} ALTER ROLE {} {options};", identifier(&user));
                (Login { user, old_until: None, is_new: true }, sql)
            }
            PasswordChange::Switch { user, old } => {
                let until = rows.first().map(|row| row.text("keep").to_owned()).unwrap_or_default();
                let mut sql = String::new();
                if user == second {
                    check_version(&mut session).await?;
                    check_hba(&mut session, &first, &second).await?;
                    sql = mirror_role_sql(&rows, &first, &second);
                }
                sql += &format!(
                    "ALTER ROLE {} {options}; ALTER ROLE {} VALID UNTIL {};",
                    identifier(&user),
                    identifier(&old),
                    literal(&until)
                );
                (Login { user, old_until: request.keep_until, is_new: true }, sql)
            }
        };
        // Turn off `pg_stat_statements` tracking, which would show the verifier to anyone who can read that view.
        session.run(&format!("BEGIN; SET LOCAL pg_stat_statements.track = 'none'; {sql} COMMIT")).await?;
        Ok(login)
    }

    async fn export_passwords(&self, account: &str, deadline: Duration) -> Result<StoredPasswords, EngineError> {
        let mut session = self.status.lock(Call::new(COPY_ACTION, deadline)).await?;
        let second = format!("{account}{SECOND_ROLE_SUFFIX}");
        let has_second_role = base_role(&mut session, &second).await? == account;
        let sql = format!(
            "SELECT format('ALTER ROLE %I %s PASSWORD %L VALID UNTIL %L', rolname, CASE WHEN rolcanlogin THEN 'LOGIN' \
             ELSE 'NOLOGIN' END, rolpassword, coalesce(rolvaliduntil, 'infinity')) AS statement FROM pg_authid \
             WHERE rolname = {} OR ({has_second_role} AND rolname = {})",
            literal(account),
            literal(&second)
        );
        let rows = session.rows(&sql).await?;
        Ok(StoredPasswords {
            has_second_role,
            ..StoredPasswords::new(account, rows.iter().map(|row| row.text("statement").to_owned()))
        })
    }

    async fn import_passwords(&self, passwords: &StoredPasswords, deadline: Duration) -> Result<(), EngineError> {
        let mut session = self.control.lock(Call::new(COPY_ACTION, deadline)).await?;
        let (first, second) = (&passwords.account, format!("{}{SECOND_ROLE_SUFFIX}", passwords.account));
        let rows = session.rows(&roles_sql(first, &second, 0)).await?;
        if !rows.iter().any(|row| row.text("name") == first) {
            return Ok(());
        }
        if passwords.has_second_role && rows.iter().any(|row| row.text("name") == second && !row.flag("acts")) {
            return Err(refused(format!("the restored data have another role named {second}")));
        }
        let mirror = if passwords.has_second_role { mirror_role_sql(&rows, first, &second) } else { String::new() };
        session.run(&format!("BEGIN; SET LOCAL pg_stat_statements.track = 'none'; {mirror} {} COMMIT", passwords.sql)).await
    }

    async fn list_accounts(&self, deadline: Duration) -> Result<AccountList, EngineError> {
        declared::list_accounts(&mut self.control.lock(Call::new(COPY_ACTION, deadline)).await?).await
    }

    async fn lock_restored_account(&self, account: &str, deadline: Duration) -> Result<(), EngineError> {
        declared::lock_logins(&mut self.control.lock(Call::new(COPY_ACTION, deadline)).await?, account).await
    }

    async fn revoke_restored_passwords(&self, account: &str, deadline: Duration) -> Result<(), EngineError> {
        self.lock_restored_account(account, deadline).await
    }

    async fn change_before_promotion(&self, changes: &AccountChanges<'_>, deadline: Duration) -> Result<(), EngineError> {
        // A standby cannot write. Clients stay locked out until the promotion proper.
        super::promotion::leave_recovery(&mut self.control.lock(Call::new(COPY_ACTION, deadline)).await?).await?;
        changes.apply(self).await
    }

    async fn has_other_password(&self, account: &str, password: &Secret, deadline: Duration) -> Result<bool, EngineError> {
        let mut session = self.status.target().connect(Call::new(COPY_ACTION, deadline)).await?;
        let rows = session.rows(&roles_sql(account, &format!("{account}{SECOND_ROLE_SUFFIX}"), 0)).await?;
        let roles = rows.iter().map(|row| parse_role(row, password.reveal())).filter(|role| role.can_login);
        Ok(roles.max_by_key(|role| role.expires_at.unwrap_or(u64::MAX)).is_some_and(|newest| !newest.has_requested_password))
    }
}

/// The role that `account` acts as: `app` for both `app` and `app_2`.
async fn base_role(session: &mut SessionGuard<'_>, account: &str) -> Result<String, EngineError> {
    let Some(first) = account.strip_suffix(SECOND_ROLE_SUFFIX) else { return Ok(account.to_owned()) };
    let rows = session.rows(&roles_sql(first, account, 0)).await?;
    let is_second = rows.iter().any(|row| row.text("name") == account && row.flag("acts"));
    Ok(if is_second { first } else { account }.to_owned())
}

/// Refuses if a `pg_hba.conf` rule names only the first role, because it would not match the second.
async fn check_hba(session: &mut SessionGuard<'_>, first: &str, second: &str) -> Result<(), EngineError> {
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

/// Refuses PostgreSQL releases older than [`MIN_VERSIONS`]: they ignore the `role` setting, or lose it at `DISCARD ALL`, which
/// poolers send.
async fn check_version(session: &mut SessionGuard<'_>) -> Result<(), EngineError> {
    let rows = session.rows("SELECT current_setting('server_version_num') AS version").await?;
    let version = rows.first().and_then(|row| row.parse::<u32>("version")).unwrap_or_default();
    match MIN_VERSIONS.iter().find(|since| version / 10_000 == **since / 10_000) {
        Some(since) if version < *since => Err(refused(format!(
            "two passwords at a time need PostgreSQL {}.{}: update it, or expire the current password immediately",
            since / 10_000,
            since % 10_000
        ))),
        _ => Ok(()),
    }
}

/// Lists what a role and its second login can do beyond users' data and monitoring, through any depth of roles. `pg_shdepend` has
/// the grants of all databases, and the objects with an OID below 16384 are the server's own.
fn unusual_privileges_sql(first: &str) -> String {
    format!(
        "WITH held AS (SELECT DISTINCT p.* FROM pg_roles r JOIN pg_roles p ON pg_has_role(r.oid, p.oid, 'MEMBER') \
             WHERE r.rolname IN ({}, {})) \
         SELECT 'role ' || rolname AS privilege, rolname ~ '^(pg_|regent)' AS is_implied FROM held WHERE rolsuper OR rolcreaterole OR rolreplication \
             OR rolname ~ '^(pg_|regent)' AND rolname <> ALL ('{{{ORDINARY_ROLES}}}') \
         UNION ALL SELECT 'a grant on an entry of ' || classid::regclass, true FROM pg_shdepend JOIN held ON refobjid = held.oid \
             WHERE classid::regclass::text IN ('pg_parameter_acl', 'pg_foreign_data_wrapper') \
             OR objid < 16384 AND classid::regclass::text IN ('pg_proc', 'pg_class', 'pg_language') AND rolname !~ '^pg_' \
             OR classid = 'pg_namespace'::regclass AND objid = 'pg_catalog'::regnamespace ORDER BY is_implied LIMIT 1",
        literal(first),
        literal(&format!("{first}{SECOND_ROLE_SUFFIX}"))
    )
}

fn roles_sql(first: &str, second: &str, keep_until: u64) -> String {
    let (first, second, role_setting) = (literal(first), literal(second), literal(&format!("role={first}")));
    // SCRAM-SHA-256$ITERATIONS:SALT$STORED_KEY:SERVER_KEY
    let part = |field: u8, index: u8| format!("split_part(split_part(rolpassword, '$', {field}), ':', {index})");
    let scram = |text: String| format!("CASE WHEN rolpassword LIKE 'SCRAM-SHA-256$%' THEN {text} END");
    let hex = |text: String| scram(format!("encode(decode({text}, 'base64'), 'hex')"));
    format!(
        "SELECT rolname::text AS name, (rolcanlogin AND rolpassword IS NOT NULL)::text AS usable, \
         CASE WHEN isfinite(rolvaliduntil) THEN ceil(extract(epoch FROM rolvaliduntil))::bigint END::text AS until, \
         {} AS iterations, {} AS salt, {} AS stored, rolconnlimit::text AS connections, rolreplication::text AS replicates, \
         to_timestamp({keep_until})::text AS keep, \
         EXISTS (SELECT FROM pg_db_role_setting WHERE setrole = r.oid AND setdatabase = 0 AND {role_setting} = ANY(setconfig))::text AS acts \
         FROM pg_authid r WHERE rolname IN ({first}, {second}) ORDER BY rolname = {second}",
        scram(part(2, 1)),
        hex(part(2, 2)),
        hex(part(3, 1)),
    )
}

fn parse_role(row: &Row, password: &str) -> Role {
    let has_requested_password = row.parse("iterations").is_some_and(|iterations| {
        hex::decode(row.text("salt"))
            .ok()
            .zip(hex::decode(row.text("stored")).ok())
            .is_some_and(|(salt, stored)| scram_matches(password, iterations, &salt, &stored))
    });
    Role {
        name: row.text("name").to_owned(),
        can_login: row.flag("usable"),
        expires_at: row.parse("until"),
        has_requested_password,
    }
}

/// Whether `password` matches a SCRAM verifier. Per RFC 5802, its StoredKey (`stored`) is the hash of ClientKey.
fn scram_matches(password: &str, iterations: NonZeroU32, salt: &[u8], stored: &[u8]) -> bool {
    let mut salted = [0; digest::SHA256_OUTPUT_LEN];
    pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, iterations, salt, password.as_bytes(), &mut salted);
    let client = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &salted), b"Client Key");
    digest::digest(&digest::SHA256, client.as_ref()).as_ref() == stored
}

/// Decides which of the two roles gets the new password. `roles` holds the first role, and the second role if it exists.
fn plan_password_change(
    roles: &[Role],
    (first, second): (&str, &str),
    request: &NewPassword,
) -> Result<PasswordChange, EngineError> {
    let in_use = roles.iter().max_by_key(|role| (role.can_login, role.expires_at.unwrap_or(u64::MAX)));
    let Some(in_use) = in_use else { return Err(user_accounts::no_such_account(first)) };
    let is_valid = |role: &&Role| role.can_login && role.expires_at.is_none_or(|until| until > request.now);
    let old = roles.iter().filter(|role| role.name != in_use.name).find(is_valid);
    let user = in_use.name.clone();
    if in_use.has_requested_password && in_use.expires_at.is_none() && (old.is_none() || request.keep_until.is_some()) {
        return Ok(PasswordChange::Nothing { user, old_until: old.and_then(|old| old.expires_at) });
    }
    match old {
        // There is no old password to keep.
        _ if request.keep_until.is_none() || !in_use.can_login => Ok(PasswordChange::Replace(user)),
        Some(_) => Err(old_password_valid_error(first)),
        None if second.len() > NAME_MAX => Err(refused(format!("the name {first} is too long for a second login {second}"))),
        None => Ok(PasswordChange::Switch { user: if user == first { second } else { first }.to_owned(), old: user }),
    }
}

/// SQL that gives the second role the first one's limits and settings. PostgreSQL takes these from the role that logs in, not
/// from the role that the session then acts as.
fn mirror_role_sql(rows: &[Row], first: &str, second: &str) -> String {
    let oid = |name: &str| format!("(SELECT oid FROM pg_authid WHERE rolname = {})", literal(name));
    let [role, other] = [first, second].map(identifier);
    let create = if rows.len() < 2 { format!("CREATE ROLE {other} IN ROLE {role};") } else { String::new() };
    let limits = rows.first().map_or_else(String::new, |row| {
        let replicates = if row.flag("replicates") { "REPLICATION" } else { "NOREPLICATION" };
        format!("ALTER ROLE {other} CONNECTION LIMIT {} {replicates};", row.parse::<i32>("connections").unwrap_or(-1))
    });
    format!(
        "{create} {limits} DELETE FROM pg_db_role_setting WHERE setrole = {to}; \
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

    fn request(keep_until: Option<u64>) -> NewPassword {
        NewPassword { account: "app".to_owned(), password: Secret::new("x"), keep_until, now: 100 }
    }

    fn role(name: &str, until: Option<u64>, has_requested_password: bool) -> Role {
        Role { name: name.to_owned(), can_login: true, expires_at: until, has_requested_password }
    }

    #[test]
    fn password_rotation_alternates_between_two_roles_and_keeps_the_old_password_until_expiry() {
        let decide = |roles: &[Role], keep| plan_password_change(roles, ("app", "app_2"), &request(keep));
        let switch = |user: &str, old: &str| Ok(PasswordChange::Switch { user: user.to_owned(), old: old.to_owned() });
        let (app, second) = (role("app", None, false), role("app_2", None, false));
        assert_eq!(decide(std::slice::from_ref(&app), Some(200)), switch("app_2", "app"));
        assert_eq!(decide(&[role("app", Some(99), false), second.clone()], Some(200)), switch("app", "app_2"));
        assert!(decide(&[role("app", Some(101), false), second.clone()], Some(200)).is_err(), "the old password has not expired");
        assert_eq!(decide(&[role("app", Some(101), false), second], None), Ok(PasswordChange::Replace("app_2".to_owned())));
        let repeated = decide(&[role("app", Some(200), false), role("app_2", None, true)], Some(300));
        assert_eq!(repeated, Ok(PasswordChange::Nothing { user: "app_2".to_owned(), old_until: Some(200) }));
        let no_password = Role { can_login: false, ..app };
        assert_eq!(decide(&[no_password], Some(200)), Ok(PasswordChange::Replace("app".to_owned())), "the role had no password");
    }

    /// The example from RFC 7677.
    #[test]
    fn password_is_checked_against_the_scram_verifier() {
        let salt = hex::decode("5b6d99689d12358eeca04b141236fa81").unwrap();
        let stored = hex::decode("586e5df283e6dceb5c3e791d8b8528ec191e664045ce971792e2e6b5bb13e2a6").unwrap();
        let iterations = NonZeroU32::new(4096).unwrap();
        assert!(scram_matches("pencil", iterations, &salt, &stored) && !scram_matches("pencils", iterations, &salt, &stored));
    }
}
