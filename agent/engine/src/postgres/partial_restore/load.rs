//! Loads a restored database or table into the primary, each object with the privileges of its owner.

use std::collections::BTreeSet;

use super::script::{Contents, Load, Plan, Source};
use super::{ACTION, LONG_TIMEOUT};
use crate::error::{EngineError, Fault};
use crate::partial_restore::{Primary, STAGING};
use crate::postgres::as_owner::{Archive, Ids, OwnerLogin, RestoreTarget};
use crate::postgres::session::{Call, SessionGuard};
use crate::postgres::{Postgres, compare};

/// The steps before and after the transaction that loads a table.
#[derive(Default)]
pub(super) struct TableLoad {
    /// The name of the tables' owner, as a set of at most one role. Empty if the owner is a superuser.
    pub(super) owner: BTreeSet<String>,
    /// The tables with their indexes, constraints and sequences.
    pub(super) table_objects: Ids,
    /// The grants are not part of the transaction, because they need a superuser.
    pub(super) defers_grants: bool,
    pub(super) statistics: Ids,
    pub(super) create_schemas: String,
    /// What the tables need and the primary lacks. These objects may have other owners.
    pub(super) missing_dependencies: Ids,
    pub(super) set_sequences: String,
    /// Statements that drop the created schemas and `missing_dependencies` after a failed load. They are in no particular order.
    pub(super) undo_statements: Vec<String>,
}

impl TableLoad {
    pub(super) async fn run(
        &self,
        plan: &Plan,
        source: &mut Source<'_>,
        live: &Postgres,
        primary: &Primary<'_>,
    ) -> Result<(), EngineError> {
        let to = RestoreTarget { admin: live.admin_target(&plan.database), is_live: true };
        let with_code = self.check_code(&mut source.session).await?;
        let archive = source.dump_to_archive(&plan.dump_options, Contents::Schema).await?;
        let mut admin = to.admin.connect(Call::new(ACTION, LONG_TIMEOUT)).await?;
        let loaded = async {
            admin.run(&self.create_schemas).await?;
            archive.restore(&mut source.session, &to, &archive.toc.select(&self.missing_dependencies)).await?;
            admin.run(&self.set_sequences).await?;
            let mut login = to.admin.clone();
            if !self.owner.is_empty() {
                let owner =
                    OwnerLogin::create(&mut source.session, &mut admin, &self.owner, &self.table_objects, &with_code).await?;
                login = login.unprivileged(&owner.name, &owner.password);
            }
            let login = login.for_tool(primary.loader_dir.join("part.pgpass"), &admin.default_options().await?);
            plan.load(source, primary, login).await
        };
        if let Err(error) = Box::pin(loaded).await {
            self.undo(&mut admin).await;
            return Err(error);
        }
        let finished = self.finish(&archive, &mut source.session, &to).await;
        finished
            .map_err(|error| error.with_object("the table is restored and verified, but its privileges or statistics are not"))
    }

    /// Returns [`Archive::objects_with_users_code`], unless a superuser's table is among them.
    async fn check_code(&self, source: &mut SessionGuard<'_>) -> Result<Ids, EngineError> {
        let with_code = Archive::objects_with_users_code(source).await?;
        let lent = self.table_objects.intersection(&with_code).copied().filter(|_| self.owner.is_empty()).collect();
        Archive::refuse_lending(source, &lent).await.map(|()| with_code)
    }

    /// Restores what the tables' owner may be unable to: deferred grants and extended statistics.
    async fn finish(&self, archive: &Archive<'_>, source: &mut SessionGuard<'_>, to: &RestoreTarget) -> Result<(), EngineError> {
        let mut entries = archive.toc.select(&self.table_objects);
        entries.retain(|entry| self.defers_grants && entry.is_acl());
        entries.extend(archive.toc.select(&self.statistics));
        archive.restore(source, to, &entries).await
    }

    /// Drops what a failed load created, retrying while any drop succeeds. Without `CASCADE`, an object that a client already
    /// uses stays.
    async fn undo(&self, admin: &mut SessionGuard<'_>) {
        let mut pending: Vec<&String> = self.undo_statements.iter().collect();
        loop {
            let tried = pending.len();
            for statement in std::mem::take(&mut pending) {
                pending.extend(admin.run(statement).await.is_err().then_some(statement));
            }
            if pending.len() == tried {
                return;
            }
        }
    }
}

/// Fails where the load would refuse to run an ordinary role's code.
pub(super) async fn dry_run(plan: &Plan, source: &mut Source<'_>) -> Result<(), EngineError> {
    let archive = source.dump_to_archive(&plan.dump_options, Contents::Schema).await?;
    let entries = match &plan.load {
        Load::Table(table) => {
            table.check_code(&mut source.session).await?;
            archive.toc.select(&(&table.missing_dependencies | &table.statistics))
        }
        Load::Database { .. } => archive.toc.all(),
    };
    archive.check_code(&mut source.session, &entries).await.map(drop)
}

/// Loads the staging database, checks it against the backup, and runs `rename_sql` to give it its final name.
pub(super) async fn database(plan: &Plan, source: &mut Source<'_>, live: &Postgres, rename_sql: &str) -> Result<(), EngineError> {
    let (admin, call) = (live.admin_target("postgres").without_setting("synchronous_commit"), Call::new(ACTION, LONG_TIMEOUT));
    let to = RestoreTarget { admin: live.admin_target(STAGING), is_live: false };
    let archive = source.dump_to_archive(&plan.dump_options, Contents::SchemaAndRows).await?;
    archive.create_database(&mut source.session, &admin).await?;
    archive.restore(&mut source.session, &to, &archive.toc.all()).await?;
    if let Some(object) = first_difference(plan, &mut source.session, to.admin.connect(call).await?).await? {
        return Err(call.error(Fault::Server, format!("the copy differs from the backup: {object}")));
    }
    admin.connect(call).await?.run(rename_sql).await
}

async fn first_difference(
    plan: &Plan,
    source: &mut SessionGuard<'_>,
    mut copy: SessionGuard<'_>,
) -> Result<Option<String>, EngineError> {
    for (relation, digest) in &plan.digests {
        if relation.digest(&mut copy).await? != *digest {
            return Ok(Some(format!("the rows of {}", relation.name)));
        }
    }
    compare::differing_definition(source, &mut copy).await
}
