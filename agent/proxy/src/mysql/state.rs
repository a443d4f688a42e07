//! Reads a session's state from one server, and restores it on another.

use std::collections::BTreeSet;

use tokio::time::Instant;

use super::connection::{Connection, Row, quote, text, unpadded};
use super::ledger::{DEALLOCATE_COUNTER, Ledger, PREPARE_COUNTER};
use super::statements::Statements;
use super::variables::{self, Assignment};
use super::wire::command::COM_INIT_DB;
use super::{Mysql, MysqlTracker};
use crate::error::{Cause, Error, Result, malformed};

/// Reads the session's [`Identity`]. It selects from a derived table, which makes MariaDB clear the warnings left by restoring
/// the session.
const IDENTITY_SQL: &str = "SELECT CAST(CURRENT_USER() AS BINARY), CAST(CURRENT_ROLE() AS BINARY), CAST(DATABASE() AS BINARY), \
    CAST(@@collation_database AS BINARY) FROM (SELECT 1) one LIMIT 1";
/// Errors for setting a privileged, global or read-only variable. They are ignored for a variable that the session never set,
/// because its value can then differ only through a global change after the login.
const NOT_SETTABLE_ERRORS: [u16; 4] = [1227, 1229, 1238, 1621];

pub(crate) struct State {
    identity: Identity,
    system_variables: Vec<Assignment>,
    user_variables: Vec<Assignment>,
}

#[derive(PartialEq, Eq)]
struct Identity {
    account: String,
    role: String,
    database: String,
    /// `LOAD DATA` reads files in this collation's character set.
    database_collation: String,
}

impl Identity {
    async fn read(connection: &mut Connection<'_>) -> Result<Self> {
        let response = connection.query(IDENTITY_SQL).await?;
        // Check the server's flag: a procedure can begin a transaction and then fail, which the tracker cannot see.
        if response.in_transaction {
            return Err(Error::Unmovable(Cause::Transaction));
        }
        let values = response.rows.iter().flatten().map(|value| text(value).map(str::to_owned));
        let [account, role, database, database_collation]: [String; 4] =
            values.collect::<Result<Vec<_>, _>>()?.try_into().map_err(malformed)?;
        Ok(Self { account, role, database, database_collation })
    }
}

impl Mysql {
    pub(super) async fn read_state(&self, connection: &mut Connection<'_>, round: u64, idle_since: Instant) -> Result<State> {
        let ledger = &self.tracker.ledger;
        let identity = Identity::read(connection).await?;
        let knows_database =
            ledger.context.database.as_ref().is_some_and(|known| known.eq_ignore_ascii_case(identity.database.as_bytes()));
        if !knows_database && ledger.statements.sources().next().is_some() {
            return Err(Error::Unmovable(Cause::PreparedStatement));
        }
        check_untracked_state(connection, ledger).await?;
        let cached = self.shared.mysql.system_variables.entry(round, &self.user, &[]);
        let catalog = cached.get_or_try_init(|| variables::Catalog::read(connection)).await?;
        let names = catalog.names_to_move(connection, &ledger.assigned_variables).await?;
        let system_variables = variables::read(connection, names).await?;
        let names =
            variables::user_variable_names(&self.shared, connection, self.member, self.greeting.connection_id(), idle_since)
                .await?;
        // Non-ASCII names are UTF-8 and would mean other variables in another client character set, so refuse to move.
        let is_utf8 = "SELECT @@character_set_client LIKE 'utf8%' LIMIT 1";
        if !names.concat().is_ascii() && connection.query_number(is_utf8).await? != Some(1) {
            return Err(Error::Unmovable(Cause::Setting));
        }
        let user_variables = variables::read(connection, names).await?;
        // Without privileges, only `RELEASE_ALL_LOCKS()` detects locks taken by stored programs. If it released any, close the
        // session.
        if connection.query_number("SELECT CAST(RELEASE_ALL_LOCKS() AS BINARY) FROM (SELECT 1) one LIMIT 1").await? != Some(0) {
            return Err(Error::Close(Cause::Lock));
        }
        Ok(State { identity, system_variables, user_variables })
    }
}

/// Detects session state that was created without the tracker seeing it.
async fn check_untracked_state(connection: &mut Connection<'_>, ledger: &Ledger) -> Result<()> {
    const CLOCK_SQL: &str = "SELECT @@timestamp LIMIT 1";
    const STATEMENT_COUNTERS: [&str; 2] = ["Com_stmt_prepare", "Com_stmt_close"];
    let clock = connection.query(CLOCK_SQL).await?.rows;
    let expected = ledger.expected_counters();
    let names: Vec<_> = expected.iter().map(|(name, ..)| *name).chain(STATEMENT_COUNTERS).collect();
    let counters = read_counters(connection, &names).await?;
    let counter = |name: &str| -> Option<u64> {
        let row = counters.iter().find(|row| row.iter().flatten().next().is_some_and(|own| unpadded(own) == name.as_bytes()))?;
        String::from_utf8(unpadded(row.last()?.as_ref()?)).ok()?.parse().ok()
    };
    let [opened, closed] = STATEMENT_COUNTERS.map(counter);
    let open = opened.zip(closed).and_then(|(opened, closed)| opened.checked_sub(closed));
    let has_no_named = ledger.statements.named_count() == 0 && open == Some(ledger.statements.sources().count() as u64);
    for (name, count, cause) in expected {
        if counter(name) != Some(count) && !(has_no_named && [PREPARE_COUNTER, DEALLOCATE_COUNTER].contains(&name)) {
            return Err(Error::Unmovable(cause));
        }
    }
    // With `sql_auto_is_null` on MariaDB, only the first `id IS NULL` after an insert finds the inserted row. The server does not
    // show whether such a query has run, so block the move.
    let auto_is_null = if connection.is_mariadb { "OR (@@sql_auto_is_null AND @@last_insert_id > 0)" } else { "" };
    let is_pending = connection.query_number(&format!("SELECT @@insert_id > 0 {auto_is_null} LIMIT 1")).await? != Some(0);
    // If `@@timestamp` has not advanced, `SET timestamp` has frozen the session's clock, which blocks the move.
    if is_pending || connection.query(CLOCK_SQL).await?.rows == clock { Err(Error::Unmovable(Cause::Setting)) } else { Ok(()) }
}

async fn read_counters(connection: &mut Connection<'_>, names: &[&str]) -> Result<Vec<Row>> {
    let show = format!("SHOW SESSION STATUS WHERE variable_name IN ('{}')", names.join("', '"));
    let rows = connection.query(&show).await?.rows;
    if rows.len() == names.len() {
        return Ok(rows);
    }
    // `SHOW` takes no `LIMIT`, so raise the session's `sql_select_limit` temporarily.
    let limit =
        connection.query_number("SELECT @@sql_select_limit LIMIT 1").await?.ok_or(Error::Unmovable(Cause::UnknownState))?;
    connection.query(&format!("SET sql_select_limit = {}", names.len())).await?;
    let response = connection.query(&show).await;
    connection.query(&format!("SET sql_select_limit = {limit}")).await.map_err(|_| Cause::Setting)?;
    Ok(response?.rows)
}

impl State {
    pub(super) async fn restore(&self, connection: &mut Connection<'_>, tracker: &mut MysqlTracker) -> Result<()> {
        if let Some(option) = &tracker.last_set_option {
            connection.command(option).await?;
        }
        // Set the variables both before and after `SET ROLE`. A variable may need the privileges of the default role or of the
        // session's role, and setting one variable may change another.
        let has_changes = self.set_system_variables(connection, &BTreeSet::new()).await?;
        let Identity { role, database, .. } = Identity::read(connection).await?;
        if role != self.identity.role {
            connection.query(&self.set_role_sql(connection.is_mariadb)).await?;
        }
        if has_changes {
            self.set_system_variables(connection, &tracker.ledger.assigned_variables).await?;
        }
        if !self.user_variables.is_empty() {
            let assignments: Vec<_> = self.user_variables.iter().map(|(name, value)| format!("{name} = {value}")).collect();
            connection.query(&format!("SET {}", assignments.join(", "))).await?;
        }
        let mut database = database.into_bytes();
        reprepare(connection, &mut tracker.ledger.statements, &mut database).await?;
        change_database(connection, &mut database, self.identity.database.as_bytes()).await?;
        // Verify the user variables, because preparing can run functions that assign them.
        let names = self.user_variables.iter().map(|(name, _)| name.clone()).collect();
        if variables::read(connection, names).await? != self.user_variables {
            return Err(Cause::Setting.into());
        }
        let mut identity = Identity::read(connection).await?;
        if identity.database_collation != self.identity.database_collation {
            connection.query(&format!("SET SESSION collation_database = {}", quote(&self.identity.database_collation))).await?;
            identity = Identity::read(connection).await?;
        }
        if identity != self.identity {
            return Err(Error::Login("the account, role or database differs on the new primary"));
        }
        tracker.ledger.on_moved();
        Ok(())
    }

    /// Sets each system variable that differs from its captured value, and returns whether any differed. [`NOT_SETTABLE_ERRORS`]
    /// are ignored, except for the variables in `required`.
    async fn set_system_variables(&self, connection: &mut Connection<'_>, required: &BTreeSet<Vec<u8>>) -> Result<bool> {
        let names = self.system_variables.iter().map(|(name, _)| name.clone()).collect();
        let current = variables::read(connection, names).await?;
        let differing: Vec<_> = self.system_variables.iter().filter(|wanted| !current.contains(wanted)).collect();
        for (name, value) in &differing {
            let name = name.trim_start_matches('@');
            match connection.query(&format!("SET SESSION {name} = {value}")).await {
                Err(Error::Rejected { code, .. })
                    if NOT_SETTABLE_ERRORS.contains(&code) && !required.contains(name.as_bytes()) => {}
                result => drop(result?),
            }
        }
        Ok(!differing.is_empty())
    }

    /// The `SET ROLE` statement that restores the captured role. MySQL's `CURRENT_ROLE()` is already quoted. MariaDB's is a bare
    /// name.
    fn set_role_sql(&self, is_mariadb: bool) -> String {
        match self.identity.role.as_str() {
            "" => "SET ROLE NONE".to_owned(),
            role if is_mariadb => format!("SET ROLE {}", quote(role)),
            roles => format!("SET ROLE {roles}"),
        }
    }
}

/// Prepares each statement again in the database that was current originally, because it stays bound to that database.
async fn reprepare(connection: &mut Connection<'_>, statements: &mut Statements, database: &mut Vec<u8>) -> Result<()> {
    let mut sources: Vec<_> = statements.sources().filter_map(|(id, source)| Some((id, source?))).collect();
    // Statements prepared without a database come first, because a session cannot deselect its database.
    sources.sort_by_key(|(_, source)| &source.context.database);
    let mut ids = Vec::new();
    for (id, source) in sources {
        change_database(connection, database, source.context.database.as_deref().unwrap_or_default()).await?;
        match connection.command(&source.request).await {
            Err(Error::Rejected { .. }) => return Err(Cause::PreparedStatement.into()),
            response => ids.extend(id.zip(Some(response?.statement_id))),
        }
    }
    for (id, server_statement_id) in ids {
        statements.get(id).ok_or(Cause::PreparedStatement)?.mark_reprepared(server_statement_id);
    }
    Ok(())
}

async fn change_database(connection: &mut Connection<'_>, current: &mut Vec<u8>, wanted: &[u8]) -> Result<()> {
    if current != wanted {
        connection.command(&[&[COM_INIT_DB], wanted].concat()).await?;
        wanted.clone_into(current);
    }
    Ok(())
}
