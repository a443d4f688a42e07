//! The SQL of MySQL and MariaDB for declared users and databases.

use async_trait::async_trait;
use regent_core::EngineKind;
use regent_core::declared::{Access, Privilege, User};

use super::clients;
use super::session::{Call, PersistentConnection, Row, Session, SqlError, escape_wildcards, identifier, literal};
use crate::EngineError;
use crate::declared::{ACTION, AccountList, Catalog, Grants, STATEMENT_TIMEOUT, refused};
use crate::user_accounts::{READ_PRIVILEGES, WRITE_PRIVILEGES};

const TABLE: &str = "regent.declared_objects";
const FIND_TABLE_SQL: &str = "SHOW TABLES FROM regent LIKE 'declared_objects'";
/// `ER_NONEXISTING_GRANT`.
const NO_SUCH_GRANT: u16 = 1141;

/// Runs a binlogged statement so that it cannot disturb a change of primary.
#[async_trait]
pub(crate) trait PrimaryWriter: Sync {
    async fn write(&self, session: &mut Session, call: &Call, sql: &str) -> Result<(), SqlError>;
}

pub(crate) struct FamilyCatalog<'a> {
    pub(crate) kind: EngineKind,
    /// It writes to the binlog.
    pub(crate) connection: PersistentConnection,
    pub(crate) writer: &'a dyn PrimaryWriter,
    /// The privileges that defeat fencing, separated by commas.
    pub(crate) bypass_privileges: &'static str,
}

/// `logins_sql` returns each account's `name`, `host` and `login`.
pub(crate) async fn list_accounts(session: &mut Session, call: &Call, logins_sql: &str) -> Result<AccountList, SqlError> {
    let mut list = AccountList::default();
    for row in session.rows(call, &format!("SELECT * FROM ({logins_sql}) a WHERE name NOT REGEXP '^regent(_|$)'")).await? {
        let (name, host) = (row.text("name"), row.text("host"));
        let grants = match session.rows(call, &format!("SHOW GRANTS FOR {}@{}", literal(name), literal(host))).await {
            Err(failed) if failed.number == NO_SUCH_GRANT => Vec::new(),
            grants => grants?,
        };
        list.add(name, &format!("{host} {}", row.text("login")), grants.iter().map(|grant| grant.first().to_owned()));
    }
    if !session.rows(call, FIND_TABLE_SQL).await?.is_empty() {
        let records = session.rows(call, &format!("SELECT name, record FROM {TABLE}")).await?;
        records.iter().for_each(|row| list.add_record(row.text("name"), row.text("record")));
    }
    Ok(list)
}

fn account(user: &User) -> String {
    format!("{}@'{}'", literal(&user.name), if user.is_local { "127.0.0.1" } else { "%" })
}

impl FamilyCatalog<'_> {
    async fn rows(&self, sql: &str) -> Result<Vec<Row>, SqlError> {
        let call = Call::new(ACTION, STATEMENT_TIMEOUT);
        self.connection.lock(&call).await?.rows(&call, sql).await
    }

    async fn write(&self, sql: &str) -> Result<(), SqlError> {
        let call = Call::new(ACTION, STATEMENT_TIMEOUT);
        self.writer.write(&mut *self.connection.lock(&call).await?, &call, sql).await
    }

    fn authentication(&self, user: &User) -> String {
        let password = crate::Secret::new(user.password.as_str());
        match self.kind {
            EngineKind::Mariadb => crate::mariadb::accounts::auth_clause(&password),
            _ => crate::mysql::accounts::auth_clause(&password),
        }
    }

    /// The quoted accounts with this name, each with its password hash and lock state.
    async fn accounts(&self, name: &str) -> Result<Vec<(String, String)>, SqlError> {
        let source = match self.kind {
            EngineKind::Mariadb => "HEX(Priv) AS state FROM mysql.global_priv",
            _ => "CONCAT(HEX(authentication_string), account_locked) AS state FROM mysql.user",
        };
        let rows = self.rows(&format!("SELECT Host, {source} WHERE User = {} ORDER BY Host", literal(name))).await?;
        let quoted = |row: &Row| format!("{}@{}", literal(name), literal(row.text("Host")));
        Ok(rows.iter().map(|row| (quoted(row), row.text("state").to_owned())).collect())
    }

    /// Lists the privileges. After `GRANT ALL`, the account could bypass fencing until a `REVOKE`.
    async fn administrator_privileges(&self) -> Result<String, SqlError> {
        let sql = "SELECT DISTINCT PRIVILEGE_TYPE FROM information_schema.USER_PRIVILEGES WHERE GRANTEE LIKE '''regent''@%'";
        let rows = self.rows(sql).await?;
        let is_safe = |name: &&str| !self.bypass_privileges.split(", ").any(|bypass| bypass == *name);
        Ok(rows.iter().map(Row::first).filter(is_safe).collect::<Vec<_>>().join(", "))
    }

    /// Each grant as `PRIVILEGES ON OBJECT`.
    async fn clauses(&self, grants: &Grants) -> Result<Vec<String>, SqlError> {
        // With partial revokes, MySQL reads `_` and `%` in a grant literally.
        let is_literal = self.rows("SHOW GLOBAL VARIABLES LIKE 'partial_revokes'").await?.iter().any(|row| row.flag("Value"));
        let on_database = |privileges: &str, name: &str| {
            format!("{privileges} ON {}.*", identifier(&if is_literal { name.to_owned() } else { escape_wildcards(name) }))
        };
        let mut clauses = Vec::new();
        for (name, access) in &grants.databases {
            clauses.push(match access {
                Access::Owner => on_database("ALL PRIVILEGES", name),
                Access::Write => on_database(WRITE_PRIVILEGES, name),
                _ => on_database(READ_PRIVILEGES, name),
            });
        }
        for privilege in &grants.privileges {
            match privilege {
                Privilege::Administrator => clauses.push(format!("{} ON *.*", self.administrator_privileges().await?)),
                Privilege::Replication => clauses.push("REPLICATION SLAVE, REPLICATION CLIENT, SHOW DATABASES ON *.*".to_owned()),
                _ => {
                    let replica = if self.kind == EngineKind::Mariadb { ", SLAVE MONITOR" } else { "" };
                    clauses.push(format!("PROCESS, REPLICATION CLIENT{replica} ON *.*"));
                    clauses.push("SELECT ON performance_schema.*".to_owned());
                }
            }
        }
        Ok(clauses)
    }
}

#[async_trait]
impl Catalog for FamilyCatalog<'_> {
    async fn records(&self) -> Result<Vec<(String, String)>, EngineError> {
        if self.rows(FIND_TABLE_SQL).await?.is_empty() {
            let columns = "name VARCHAR(80) PRIMARY KEY, record TEXT NOT NULL";
            self.write(&format!("CREATE TABLE IF NOT EXISTS {TABLE} ({columns}) ENGINE=InnoDB COLLATE utf8mb4_bin")).await?;
        }
        let rows = self.rows(&format!("SELECT name, record FROM {TABLE}")).await?;
        Ok(rows.iter().map(|row| (row.text("name").to_owned(), row.text("record").to_owned())).collect())
    }

    async fn save_record(&self, key: &str, json: Option<String>) -> Result<(), EngineError> {
        let sql = match json {
            Some(json) => format!("REPLACE INTO {TABLE} VALUES ({}, {})", literal(key), literal(&json)),
            None => format!("DELETE FROM {TABLE} WHERE name = {}", literal(key)),
        };
        Ok(self.write(&sql).await?)
    }

    async fn user_state(&self, name: &str) -> Result<Option<String>, EngineError> {
        let mut lines = Vec::new();
        for (account, state) in self.accounts(name).await? {
            lines.push(state);
            lines.extend(self.rows(&format!("SHOW GRANTS FOR {account}")).await?.iter().map(|row| row.first().to_owned()));
        }
        // MariaDB lists the grants in the order in which it loaded them.
        lines.sort();
        Ok((!lines.is_empty()).then(|| lines.concat()))
    }

    async fn create_user(&self, user: &User) -> Result<(), EngineError> {
        Ok(self.write(&format!("CREATE USER {} {}", account(user), self.authentication(user))).await?)
    }

    async fn set_password(&self, user: &User) -> Result<(), EngineError> {
        Ok(self.write(&format!("ALTER USER {} {}", account(user), self.authentication(user))).await?)
    }

    async fn set_grants(&self, user: &User, revoke: &Grants, grant: &Grants) -> Result<(), EngineError> {
        let account = account(user);
        for clause in self.clauses(revoke).await? {
            match self.write(&format!("REVOKE {clause} FROM {account}")).await {
                Err(failed) if failed.number == NO_SUCH_GRANT => {}
                result => result?,
            }
        }
        let option = if grant.privileges.contains(&Privilege::Administrator) { " WITH GRANT OPTION" } else { "" };
        for clause in self.clauses(grant).await? {
            self.write(&format!("GRANT {clause} TO {account}{option}")).await?;
        }
        Ok(self.write(&format!("ALTER USER {account} ACCOUNT UNLOCK")).await?)
    }

    async fn lock_user(&self, name: &str) -> Result<(), EngineError> {
        for (account, _) in self.accounts(name).await? {
            self.write(&format!("ALTER USER {account} ACCOUNT LOCK")).await?;
        }
        let sessions = self.rows(&format!("SELECT id, user FROM {}", clients::process_list(self.kind))).await?;
        let ids = sessions.iter().filter(|row| row.text("user") == name).filter_map(|row| row.number("id")).collect();
        let call = Call::new(ACTION, STATEMENT_TIMEOUT);
        clients::kill(self.kind, &mut *self.connection.lock(&call).await?, &call, ids).await
    }

    async fn has_database(&self, name: &str) -> Result<bool, EngineError> {
        let sql = "SELECT schema_name, @@lower_case_table_names > 0 AS folds FROM information_schema.schemata";
        let matches = |row: &Row| row.first() == name || (row.flag("folds") && row.first() == name.to_lowercase());
        Ok(self.rows(sql).await?.iter().any(matches))
    }

    /// The owner gets its privileges together with its other grants.
    async fn create_database(&self, name: &str, _owner: &str) -> Result<(), EngineError> {
        Ok(self.write(&format!("CREATE DATABASE {}", identifier(name))).await?)
    }

    /// A new database is private.
    async fn revoke_public_access(&self, _database: &str) -> Result<(), EngineError> {
        Ok(())
    }

    async fn create_extension(&self, _database: &str, _name: &str) -> Result<bool, EngineError> {
        Err(refused("only PostgreSQL has extensions"))
    }

    async fn drop_database(&self, name: &str) -> Result<(), EngineError> {
        Ok(self.write(&format!("DROP DATABASE IF EXISTS {}", identifier(name))).await?)
    }
}
