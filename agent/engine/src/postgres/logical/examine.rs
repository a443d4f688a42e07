//! Queries both servers before the migration, and periodically during it.

use std::collections::BTreeMap;

use regent_core::EngineKind;
use regent_core::logical::{Note, Seen};

use super::super::session::{Call, Row, identifier};
use super::judge::{self, Database, Server, TargetServer};
use super::{CONTROL, HOME, Logical, SHORT, definitions, names, once, traits};
use crate::config::Secret;
use crate::error::{EngineError, Fault};
use crate::examine::{Examined, Finding, Heritage, is_taken};

/// What one look has found.
#[derive(Clone, Debug, Default)]
pub struct Survey {
    /// The old server's.
    pub system_id: String,
    /// What stands against the move, and what does not come along.
    pub findings: Vec<Finding>,
    /// The databases that come along.
    pub seen: BTreeMap<String, Seen>,
}

/// All but closed templates, and those that the clouds keep for themselves. `locale` is for `CREATE DATABASE`; older servers lack some of its columns.
pub(super) const DATABASES: &str = "SELECT datname::text AS name, datallowconn::text AS open, pg_has_role(datdba, 'USAGE')::text AS owned, \
     format('ENCODING %L LC_COLLATE %L LC_CTYPE %L LOCALE_PROVIDER ', pg_encoding_to_char(encoding), datcollate, datctype) \
     || CASE j ->> 'datlocprovider' WHEN 'b' THEN format('builtin BUILTIN_LOCALE %L', j ->> 'datlocale') \
     WHEN 'i' THEN format('icu ICU_LOCALE %L', coalesce(j ->> 'datlocale', j ->> 'daticulocale')) \
     || coalesce(' ICU_RULES ' || quote_literal(j ->> 'daticurules'), '') ELSE 'libc' END AS locale \
     FROM pg_database d, to_jsonb(d) j WHERE (datallowconn OR NOT datistemplate) AND datconnlimit <> -2 \
     AND datname !~ '^(template1|rdsadmin|cloudsqladmin|alloydbadmin|alloydbmetadata|azure_maintenance|azure_sys|_aiven|_dodb)$' ORDER BY 1";

/// What people have said, and any session may say otherwise.
const SETTINGS: &str =
    "SELECT name, current_setting(name) AS value FROM pg_settings WHERE source = 'configuration file' AND context = 'user'";

// === impl Logical ===

impl Logical {
    /// Asks the old server everything, days before there is a cluster. Changes nothing.
    ///
    /// # Errors
    /// It cannot be asked.
    pub async fn examine(&self) -> Result<Examined, EngineError> {
        let call = Call::new("query the source server", SHORT);
        let (server, databases) = self.ask_there(call, true).await?;
        let said = once(self.there(CONTROL), call, SETTINGS).await?;
        let said = said.iter().map(|row| (row.text("name").to_lowercase(), row.text("value").to_owned()));
        let settings = said.filter(|(name, _)| !is_taken(EngineKind::Postgres, name)).collect();
        Ok(Examined {
            findings: judge::there(&server, &databases),
            holds: format!("the databases {}", databases.iter().map(|one| identifier(&one.name)).collect::<Vec<_>>().join(", ")),
            heritage: Heritage { version: server.version, settings, ..Heritage::default() },
        })
    }

    /// Looks at both servers. Changes nothing.
    ///
    /// # Errors
    /// One of them cannot be asked, or the old one is not that of the `note`.
    pub async fn survey(&self, note: Option<&Note>) -> Result<Survey, EngineError> {
        let call = Call::new("inspect the source server", SHORT);
        let (server, databases) = self.ask_there(call, note.is_none()).await?;
        if note.is_some_and(|note| note.system_id != server.system_id) {
            let why = "a different server now answers at the source's address: correct `move_in.from`";
            return Err(call.error(Fault::Foreign, why));
        }
        let mut findings = judge::there(&server, &databases);
        findings.extend(judge::here(&self.ask_here(note, &databases).await?, &server, &databases));
        let mut seen = BTreeMap::new();
        for database in databases.into_iter().filter(|database| database.is_open) {
            let has_copy = note.and_then(|note| note.copies.get(&database.name)).is_some_and(Option::is_some);
            let here = if has_copy { self.progress(&database.name).await? } else { None };
            seen.insert(
                database.name,
                Seen { definitions: database.definitions, behind: database.behind, last_mark: database.last_mark, here },
            );
        }
        Ok(Survey { system_id: server.system_id, findings, seen })
    }

    /// A wrong password is tried only `at_first`: servers count them.
    async fn ask_there(&self, call: Call, at_first: bool) -> Result<(Server, Vec<Database>), EngineError> {
        let control = self.there(CONTROL);
        let place = format!("{}:{} as {}", self.place.host, self.place.port, self.place.login);
        let named = |error: EngineError| EngineError { detail: format!("{place}: {}", error.detail), ..error };
        let mut session = control.connect(call).await.map_err(named)?;
        let mut server = Server::read(&session.row(&Server::question(&self.name)).await?);
        server.names_taken =
            names(&mut session, "SELECT rolname::text AS name FROM pg_roles WHERE rolname ~ '^regent(_|$)'").await?;
        let others = format!(
            "SELECT slot_name::text AS name FROM pg_replication_slots WHERE slot_name ~ '^regent_move_in_' AND slot_name !~ '^{}'",
            self.name
        );
        server.others_slots = names(&mut session, &others).await?;
        let listed = if server.is_too_old() { Vec::new() } else { session.rows(DATABASES).await? };
        drop(session);
        let stranger = control.clone().for_user(&self.place.login, &Secret::new("regent asks whether any will do"));
        server.trusts = at_first && stranger.connect(call).await.is_ok();
        let mut databases = Vec::new();
        for row in &listed {
            databases.extend(self.ask_database(call, row).await.map_err(named)?);
        }
        Ok((server, databases))
    }

    /// None for the one that every server has, where people keep nothing in it.
    async fn ask_database(&self, call: Call, row: &Row) -> Result<Option<Database>, EngineError> {
        let (name, locale) = (row.text("name").to_owned(), row.text("locale").to_owned());
        let mut database =
            Database { name, locale, is_open: row.flag("open"), is_owned: row.flag("owned"), ..Database::default() };
        if !database.is_open {
            return Ok(Some(database));
        }
        let target = self.there(&database.name);
        let mut session = target.connect(call).await?;
        if database.name == HOME && !session.row(&definitions::used()).await?.flag("used") {
            return Ok(None);
        }
        for row in session.rows(&traits::question()).await? {
            database.traits.push((row.parse("kind").unwrap_or_default(), format!("{}: {}", database.name, row.text("name"))));
        }
        database.incomparable =
            traits::incomparable(&mut session).await?.iter().map(|name| format!("{}: {name}", database.name)).collect();
        database.definitions = session.row(&definitions::print(&self.name)).await?.text("print").to_owned();
        database.behind = self.behind(&mut session).await?;
        let marks = format!("{}.marks", self.name);
        // The owner of the database could have created a schema of that name.
        let is_ours = format!(
            "SELECT FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace WHERE c.oid = to_regclass('{marks}') \
             AND pg_get_userbyid(nspowner) = current_user"
        );
        if !session.rows(&is_ours).await?.is_empty() {
            database.last_mark =
                session.row(&format!("SELECT coalesce(max(number), 0) AS last FROM {marks}")).await?.parse("last");
        }
        Ok(Some(database))
    }

    async fn ask_here(&self, note: Option<&Note>, theirs: &[Database]) -> Result<TargetServer, EngineError> {
        let (target, call) = (self.here(HOME), Call::new("inspect the cluster's own databases", SHORT));
        let mut session = target.connect(call).await?;
        let limit = "SELECT min(setting::int)::text AS workers FROM pg_settings WHERE name IN \
             ('max_logical_replication_workers', 'max_worker_processes', 'max_replication_slots', 'max_active_replication_origins')";
        let workers = session.row(limit).await?.parse("workers").unwrap_or(0);
        let mut own = TargetServer { major: session.major().unwrap_or(0), workers, ..TargetServer::default() };
        for row in session.rows(DATABASES).await? {
            let name = row.text("name");
            if name == HOME {
                row.text("locale").clone_into(&mut own.home_locale);
            }
            let is_claimed = |note: &Note| !note.copies.contains_key(name) && theirs.iter().any(|theirs| theirs.name == name);
            if note.is_none_or(is_claimed)
                && once(self.here(name), call, &definitions::used()).await?.iter().any(|row| row.flag("used"))
            {
                own.used.push(name.to_owned());
            }
        }
        Ok(own)
    }
}
