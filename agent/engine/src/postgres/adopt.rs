//! Creates Regent's roles in adopted data, and removes them on rollback.
//!
//! The existing superuser connects without a password through a private socket. No extension worker or vacuum runs meanwhile.

use std::path::Path;
use std::time::Duration;

use regent_core::MemberId;
use regent_supervisor::protocol::{Ask, Mend, Start};

use super::directory::{ask, connect_when_up, stop_cleanly};
use super::session::{Target, identifier, literal};
use super::{Postgres, hba, settings, sync_rule};
use crate::adoption::STATEMENTS;
use crate::config::Secret;
use crate::error::{EngineError, Fault};
use crate::examine::Heritage;
use crate::host::Host;

const ADOPT: &str = "adopt the data";
const GIVE_BACK: &str = "undo the adoption";

/// Everybody who is Regent's, the agent itself last.
const OWN_ROLES: &str = "SELECT rolname::text AS name FROM pg_roles WHERE rolname ~ '^regent(_check|_loaders|_load_[0-9a-f]{8}|_replicas|_m[0-9]+)?$' \
    ORDER BY rolname = 'regent', rolname = 'regent_replicas'";

// === impl Postgres ===

impl Postgres {
    pub(super) async fn adopt_data(&self, host: &dyn Host, members: &[MemberId], old: &Heritage) -> Result<(), EngineError> {
        self.look_at_programs(host, false).await?;
        let mut start = self.for_superuser(&old.superuser);
        start.files.extend(old.files.iter().cloned());
        ask(host, Ask::Start(start), Duration::from_secs(60)).await?;
        let made = self.make_roles(host, members, &old.superuser).await;
        let stopped = stop_cleanly(host, ADOPT).await;
        made.and(stopped)
    }

    async fn make_roles(&self, host: &dyn Host, members: &[MemberId], superuser: &str) -> Result<(), EngineError> {
        let target = self.as_superuser(superuser);
        let mut session = connect_when_up(host, &target).await?;
        // All or nothing: an adoption that was interrupted is repeated.
        if !session.rows("SELECT 1 FROM pg_roles WHERE rolname = 'regent'").await?.is_empty() {
            return Ok(());
        }
        let password = literal(self.config.admin_password.reveal());
        let agent = format!("CREATE ROLE regent SUPERUSER LOGIN REPLICATION PASSWORD {password};");
        session.run(&format!("BEGIN; {agent} {}COMMIT", self.own_roles(members))).await
    }

    pub(super) async fn give_data_back(&self, host: &dyn Host, old: &Heritage) -> Result<(), EngineError> {
        self.look_at_programs(host, false).await?;
        let mut start = self.for_superuser(&old.superuser);
        // With less it does not start where somebody has read changes.
        start.args.extend(["-c", "wal_level=logical"].map(str::to_owned));
        ask(host, Ask::Start(start), Duration::from_secs(60)).await?;
        let undone = async {
            self.drop_slots(host, old).await?;
            self.drop_roles(host, &old.superuser).await
        };
        let undone = undone.await;
        let stopped = stop_cleanly(host, GIVE_BACK).await;
        undone.and(stopped)
    }

    /// One that nobody moves on would keep all WAL for ever. Those of readers are people's.
    async fn drop_slots(&self, host: &dyn Host, old: &Heritage) -> Result<(), EngineError> {
        let target = self.as_superuser(&old.superuser);
        let mut session = connect_when_up(host, &target).await?;
        let readers = "SELECT slot_name::text AS name FROM pg_replication_slots WHERE slot_type = 'logical'";
        let readers: Vec<String> = session.rows(readers).await?.iter().map(|row| row.text("name").to_owned()).collect();
        if !readers.is_empty() && old.taken.get("wal_level").is_none_or(|level| level != "logical") {
            let detail = format!(
                "the old server does not start with logical replication slots ({}): start the cluster, drop them, and stop it again",
                readers.join(", ")
            );
            return Err(EngineError::new(GIVE_BACK, Fault::Refused, detail));
        }
        let own = "slot_type = 'physical' AND slot_name ~ '^regent_'";
        session.run(&format!("SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE {own}")).await
    }

    async fn drop_roles(&self, host: &dyn Host, superuser: &str) -> Result<(), EngineError> {
        let target = self.as_superuser(superuser);
        let mut session = connect_when_up(host, &target).await?;
        let text = |row: &super::session::Row| row.text("name").to_owned();
        let roles: Vec<String> = session.rows(OWN_ROLES).await?.iter().map(text).collect();
        let databases = "SELECT datname::text AS name FROM pg_database WHERE datallowconn AND datconnlimit <> -2";
        let databases: Vec<String> = session.rows(databases).await?.iter().map(text).collect();
        if roles.is_empty() {
            return Ok(());
        }
        // What the agent has made for people stays with them.
        let (all, heir) = (roles.join(", "), identifier(superuser));
        for database in databases {
            let target = target.clone().in_database(&database);
            let mut session = connect_when_up(host, &target).await?;
            session.run(&format!("REASSIGN OWNED BY {all} TO {heir}; DROP OWNED BY {all}")).await?;
        }
        session.run(&format!("DROP ROLE {all}")).await
    }

    /// A primary on which only the old database's superuser gets in.
    fn for_superuser(&self, name: &str) -> Start {
        let mut start = settings::recovery_only(&self.config, self.major(), &std::collections::BTreeMap::new());
        start.mend = Some(Mend::Wal);
        let rule = format!("local all {} trust\n", identifier(name));
        for file in start.files.iter_mut().filter(|file| file.path == Path::new(hba::HBA_FILE)) {
            file.text.insert_str(0, &rule);
        }
        start
    }

    fn as_superuser(&self, name: &str) -> Target {
        let target = Target::new("127.0.0.1", self.config.port, name, &Secret::new(""));
        let patience = STATEMENTS.as_millis().to_string();
        target.with_socket(self.config.run_dir.clone()).for_superuser().with("statement_timeout", &patience)
    }

    /// Members' roles, as a first database has them; for one transaction.
    pub(super) fn own_roles(&self, members: &[MemberId]) -> String {
        let role = settings::REPLICAS_ROLE;
        let mut all = format!(
            "{SCRAM_ITERATIONS}; CREATE ROLE {role}; GRANT pg_monitor TO {role}; GRANT EXECUTE ON FUNCTION pg_read_file(text), \
             pg_ls_dir(text, boolean, boolean), pg_stat_file(text, boolean), pg_read_binary_file(text), \
             pg_read_binary_file(text, bigint, bigint, boolean) TO {role}; GRANT CONNECT ON DATABASE postgres TO {role};",
        );
        for member in members.iter().chain([&self.config.member]).collect::<std::collections::BTreeSet<_>>() {
            let password = literal(self.config.replication_password.reveal());
            let account = crate::config::replication_account(*member);
            all += &format!("CREATE ROLE {account} LOGIN REPLICATION IN ROLE {role} PASSWORD {password};");
            all += &sync_rule::ignore_triggers(&account);
        }
        all + &sync_rule::ignore_triggers("regent")
    }
}

/// A person's choice for people's passwords would cost each connection of ours, and a failover, its time.
const SCRAM_ITERATIONS: &str = "\
    SELECT set_config('scram_iterations', '4096', true) WHERE current_setting('server_version_num')::int >= 160000";
