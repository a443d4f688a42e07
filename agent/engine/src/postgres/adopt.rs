//! Creates Regent's roles when it takes over (adopts) an existing data directory, and removes them on rollback.
//!
//! The existing superuser connects without a password through a private socket. No extension worker or vacuum runs meanwhile.

use std::path::Path;
use std::time::Duration;

use regent_core::MemberId;
use regent_supervisor::protocol::{Rpc, Start, StartRepair};

use super::directory::{call_supervisor, connect_when_up, stop_cleanly};
use super::passwords::verifier;
use super::session::{Target, identifier};
use super::{Postgres, hba, settings, sync_rule};
use crate::adoption::SQL_TIMEOUT;
use crate::config::Secret;
use crate::error::{EngineError, Fault};
use crate::examine::SourceProfile;
use crate::host::Host;

const ADOPT_ACTION: &str = "adopt the data";
const ROLLBACK_ACTION: &str = "undo the adoption";

/// Lists Regent's roles, the agent's own last.
const REGENT_ROLES: &str = "SELECT rolname::text AS name FROM pg_roles WHERE rolname ~ '^regent(_check|_loaders|_load_[0-9a-f]{8}|_replicas|_m[0-9]+)?$' \
    ORDER BY rolname = 'regent', rolname = 'regent_replicas'";

impl Postgres {
    pub(super) async fn adopt_data(&self, host: &dyn Host, members: &[MemberId], old: &SourceProfile) -> Result<(), EngineError> {
        self.check_version(host, false).await?;
        let mut start = self.superuser_start(&old.superuser);
        start.files.extend(old.files.iter().cloned());
        call_supervisor(host, Rpc::Start(start), Duration::from_secs(60)).await?;
        let created = self.create_roles(host, members, &old.superuser).await;
        let stopped = stop_cleanly(host, ADOPT_ACTION).await;
        created.and(stopped)
    }

    async fn create_roles(&self, host: &dyn Host, members: &[MemberId], superuser: &str) -> Result<(), EngineError> {
        let target = self.superuser_target(superuser);
        let mut session = connect_when_up(host, &target).await?;
        // The roles are created in one transaction, so if `regent` exists, an earlier attempt has created them all.
        if !session.rows("SELECT 1 FROM pg_roles WHERE rolname = 'regent'").await?.is_empty() {
            return Ok(());
        }
        let password = verifier(self.config.admin_password.reveal());
        let agent = format!("CREATE ROLE regent SUPERUSER LOGIN REPLICATION PASSWORD {password};");
        session.run(&format!("BEGIN; {agent} {}COMMIT", self.member_roles_sql(members))).await
    }

    pub(super) async fn undo_adoption(&self, host: &dyn Host, old: &SourceProfile) -> Result<(), EngineError> {
        self.check_version(host, false).await?;
        let mut start = self.superuser_start(&old.superuser);
        // With a lower `wal_level`, a server that has logical slots does not start.
        start.args.extend(["-c", "wal_level=logical"].map(str::to_owned));
        call_supervisor(host, Rpc::Start(start), Duration::from_secs(60)).await?;
        let undone = async {
            self.drop_slots(host, old).await?;
            self.drop_roles(host, &old.superuser).await
        };
        let undone = undone.await;
        let stopped = stop_cleanly(host, ROLLBACK_ACTION).await;
        undone.and(stopped)
    }

    /// Drops Regent's slots, which would otherwise retain WAL forever. Logical slots belong to users and are kept.
    async fn drop_slots(&self, host: &dyn Host, old: &SourceProfile) -> Result<(), EngineError> {
        let target = self.superuser_target(&old.superuser);
        let mut session = connect_when_up(host, &target).await?;
        let cdc_slots = "SELECT slot_name::text AS name FROM pg_replication_slots WHERE slot_type = 'logical'";
        let cdc_slots: Vec<String> = session.rows(cdc_slots).await?.iter().map(|row| row.text("name").to_owned()).collect();
        if !cdc_slots.is_empty() && old.taken.get("wal_level").is_none_or(|level| level != "logical") {
            let detail = format!(
                "the old server does not start with logical replication slots ({}): start the cluster, drop them, and stop it again",
                cdc_slots.join(", ")
            );
            return Err(EngineError::new(ROLLBACK_ACTION, Fault::Refused, detail));
        }
        let is_regent = "slot_type = 'physical' AND slot_name ~ '^regent_'";
        session.run(&format!("SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE {is_regent}")).await
    }

    async fn drop_roles(&self, host: &dyn Host, superuser: &str) -> Result<(), EngineError> {
        let target = self.superuser_target(superuser);
        let mut session = connect_when_up(host, &target).await?;
        let text = |row: &super::session::Row| row.text("name").to_owned();
        let roles: Vec<String> = session.rows(REGENT_ROLES).await?.iter().map(text).collect();
        let databases = "SELECT datname::text AS name FROM pg_database WHERE datallowconn AND datconnlimit <> -2";
        let databases: Vec<String> = session.rows(databases).await?.iter().map(text).collect();
        if roles.is_empty() {
            return Ok(());
        }
        // Objects that the agent created for users are kept, and reassigned to the superuser.
        let (role_list, new_owner) = (roles.join(", "), identifier(superuser));
        for database in databases {
            let target = target.clone().in_database(&database);
            let mut session = connect_when_up(host, &target).await?;
            session.run(&format!("REASSIGN OWNED BY {role_list} TO {new_owner}; DROP OWNED BY {role_list}")).await?;
        }
        session.run(&format!("DROP ROLE {role_list}")).await
    }

    /// A request to start the server as a primary that is closed to clients. The existing superuser `name` can connect through
    /// the Unix socket without a password.
    fn superuser_start(&self, name: &str) -> Start {
        let mut start = settings::recovery_only_start(&self.config, self.major(), &std::collections::BTreeMap::new());
        start.mend = Some(StartRepair::Wal);
        let rule = format!("local all {} trust\n", identifier(name));
        for file in start.files.iter_mut().filter(|file| file.path == Path::new(hba::HBA_FILE)) {
            file.text.insert_str(0, &rule);
        }
        start
    }

    fn superuser_target(&self, name: &str) -> Target {
        let target = Target::new("127.0.0.1", self.config.port, name, &Secret::new(""));
        let timeout = SQL_TIMEOUT.as_millis().to_string();
        target.with_socket(self.config.run_dir.clone()).for_superuser().with_setting("statement_timeout", &timeout)
    }

    /// SQL that creates the members' roles, as at bootstrap. It must run in one transaction.
    pub(super) fn member_roles_sql(&self, members: &[MemberId]) -> String {
        let role = settings::REPLICAS_ROLE;
        let mut sql = format!(
            "CREATE ROLE {role}; GRANT pg_monitor TO {role}; GRANT EXECUTE ON FUNCTION pg_read_file(text), \
             pg_ls_dir(text, boolean, boolean), pg_stat_file(text, boolean), pg_read_binary_file(text), \
             pg_read_binary_file(text, bigint, bigint, boolean) TO {role}; GRANT CONNECT ON DATABASE postgres TO {role};",
        );
        for member in members.iter().chain([&self.config.member]).collect::<std::collections::BTreeSet<_>>() {
            let password = verifier(self.config.replication_password.reveal());
            let account = crate::config::replication_account(*member);
            sql += &format!("CREATE ROLE {account} LOGIN REPLICATION IN ROLE {role} PASSWORD {password};");
            sql += &sync_rule::skip_login_triggers_sql(&account);
        }
        sql + &sync_rule::skip_login_triggers_sql("regent")
    }
}
