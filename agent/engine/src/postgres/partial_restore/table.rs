//! Plans the restore of one table with its partitions and child tables.
//!
//! The table is first detached from other objects on the temporary server, so that its dump refers only to objects that exist on
//! the primary or are restored with it.

use std::collections::BTreeSet;

use super::dependencies::{self, Graph, Object};
use super::load::TableLoad;
use super::script::{Load, Plan, Step};
use super::{ACTION, LONG_TIMEOUT, SHORT_TIMEOUT, check_roles, qualified, query_names};
use crate::error::{EngineError, Fault};
use crate::partial_restore::{Part, STAGING};
use crate::postgres::as_owner::{Ids, PG_CLASS_OID};
use crate::postgres::compare::exact_output_sql;
use crate::postgres::session::{Call, SessionGuard, literal};
use crate::postgres::{Postgres, user_code};

/// The kinds of object that move with a table that is restored into another schema.
const MOVABLE_KINDS: [&str; 8] =
    ["aggregate", "collation", "function", "operator", "sequence", "text search configuration", "text search dictionary", "type"];
const STATISTICS_KIND: &str = "statistics object";

struct Planner<'a> {
    session: SessionGuard<'a>,
    /// The primary's objects. `None` when writing a file, whose target server is assumed to have them all.
    primary_objects: Option<BTreeSet<Object>>,
    tables: Ids,
    /// The tables' OIDs as an SQL list.
    oids: String,
    /// Whether the table is restored as a copy, into a schema other than its original one.
    is_copy: bool,
    plan: Plan,
}

/// A query for the OID of a table and of each descendant, as `name`.
pub(super) fn hierarchy_sql(schema: &str, table: &str) -> String {
    format!(
        "WITH RECURSIVE t (name) AS (SELECT {}::regclass::oid UNION SELECT inhrelid FROM pg_inherits JOIN t ON inhparent = name) TABLE t",
        literal(&qualified(schema, table))
    )
}

pub(super) async fn plan(
    source: &Postgres,
    live: Option<&Postgres>,
    (part, table): (&Part, &str),
    into: &str,
) -> Result<Plan, EngineError> {
    let target = source.admin_target(&part.database);
    let mut session = target.connect(Call::new(ACTION, LONG_TIMEOUT)).await?;
    let oids = query_names(&mut session, &hierarchy_sql(&part.schema, table)).await?;
    let tables = oids.iter().filter_map(|oid| Some((PG_CLASS_OID, oid.parse().ok()?))).collect();
    let mut planner = Planner {
        session,
        primary_objects: None,
        tables,
        oids: oids.join(", "),
        is_copy: into != part.schema,
        plan: Plan::new(&part.database, Load::Table(TableLoad::default())),
    };
    if let Some(live) = live {
        let objects =
            dependencies::objects(&mut live.admin_target(&part.database).connect(Call::new(ACTION, SHORT_TIMEOUT)).await?)
                .await?;
        planner.primary_objects = Some(objects.into_values().collect());
    }
    let owner = planner.owner().await?;
    let resume_folding = user_code::disable_constant_folding(&mut planner.session).await?;
    let attach = planner.detach_from_parents().await?;
    planner.drop_cross_references().await?;
    if planner.is_copy {
        planner.create_target_schema(into, &qualified(&part.schema, table)).await?;
        planner.move_to_schema(into).await?;
    }
    planner.session.run(&resume_folding).await?;
    let restored = planner.add_steps(attach, owner).await?;
    let roles = format!(
        "SELECT DISTINCT pg_get_userbyid(refobjid) AS name FROM pg_shdepend JOIN pg_database d ON d.oid = dbid \
         WHERE datname = current_database() AND refclassid = 'pg_authid'::regclass AND objid IN ({})",
        oid_list(&restored)
    );
    check_roles(live, query_names(&mut planner.session, &roles).await?).await?;
    Ok(planner.plan)
}

fn oid_list(ids: &Ids) -> String {
    ids.iter().map(|(_, oid)| format!("{oid}, ")).chain(["0".to_owned()]).collect()
}

/// A subquery for the statements that grant `privileges` (rows of `aclexplode`) on `schema` (an SQL expression).
fn schema_grants(schema: &str, privileges: &str) -> String {
    format!(
        "(SELECT string_agg(format(E'GRANT %s ON SCHEMA %I TO %s;\\n', privilege_type, {schema}, \
         CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END), '') FROM {privileges})"
    )
}

impl Planner<'_> {
    fn exists_on_primary(&self, object: &Object) -> bool {
        self.primary_objects.as_ref().is_none_or(|live| live.contains(object))
    }

    /// Finds the tables' owner, for [`TableLoad::owner`]. One session loads the tables and links them to their parent, so they
    /// must have one owner.
    async fn owner(&mut self) -> Result<BTreeSet<String>, EngineError> {
        let owners = format!(
            "SELECT DISTINCT CASE WHEN NOT rolsuper THEN rolname END AS name FROM pg_class c JOIN pg_database ON datname = current_database() \
             JOIN pg_roles r ON r.oid = CASE relowner WHEN 'pg_database_owner'::regrole::oid THEN datdba ELSE relowner END \
             WHERE c.oid IN ({0}) OR NOT {1} AND c.oid IN (SELECT inhparent FROM pg_inherits WHERE inhrelid IN ({0}))",
            self.oids, self.is_copy
        );
        let owners = query_names(&mut self.session, &owners).await?;
        if owners.len() > 1 && self.primary_objects.is_some() {
            let reason = "the table and its partitions or parent have different owners: restore the whole database, \
                or each partition into another schema";
            return Err(EngineError::new(ACTION, Fault::Refused, reason));
        }
        Ok(owners.into_iter().filter(|name| !name.is_empty()).collect())
    }

    /// Runs the statements that a query returns as `name`.
    async fn run_generated_sql(&mut self, query: &str) -> Result<(), EngineError> {
        for statement in query_names(&mut self.session, query).await? {
            self.session.run(&statement).await?;
        }
        Ok(())
    }

    /// Detaches the tables from parents that are not restored. Returns the statement that reattaches a partition once it has its
    /// indexes.
    async fn detach_from_parents(&mut self) -> Result<String, EngineError> {
        let parents = format!(
            "SELECT inhparent::regclass AS parent, inhrelid::regclass AS child, pg_get_expr(relpartbound, oid) AS bound \
             FROM pg_inherits JOIN pg_class ON oid = inhrelid WHERE inhrelid IN ({0}) AND inhparent NOT IN ({0})",
            self.oids
        );
        let mut attach = String::new();
        for row in self.session.rows(&parents).await? {
            let (parent, child) = (row.text("parent"), row.text("child"));
            let reattach =
                !self.is_copy && self.exists_on_primary(&Object { kind: "table".to_owned(), identity: parent.to_owned() });
            if let Some(bound) = row.optional("bound") {
                // Drop the referencing foreign keys first, because a partition whose rows are referenced cannot be detached.
                let keys = format!(
                    "SELECT format('ALTER TABLE %s DROP CONSTRAINT %I', conrelid::regclass, conname) AS name FROM pg_constraint \
                     WHERE conparentid = 0 AND confrelid IN (SELECT pg_partition_ancestors({}))",
                    literal(parent)
                );
                self.run_generated_sql(&keys).await?;
                self.session.run(&format!("ALTER TABLE {parent} DETACH PARTITION {child}")).await?;
                attach.extend(reattach.then(|| format!("ALTER TABLE {parent} ATTACH PARTITION {child} {bound};\n")));
            } else if !reattach {
                self.session.run(&format!("ALTER TABLE {child} NO INHERIT {parent}")).await?;
            }
            self.plan.report.left_out.extend((!reattach).then(|| format!("the link from {child} to its parent {parent}")));
        }
        Ok(attach)
    }

    /// Drops the tables' foreign keys, triggers and rules on the temporary server. A restore into another schema drops all of
    /// them. A restore into the original schema drops only those that need a table that the primary lacks.
    async fn drop_cross_references(&mut self) -> Result<(), EngineError> {
        let graph = Graph::read(&mut self.session).await?;
        let table_objects = graph.with_attached_objects(&self.tables);
        let dependents = if self.is_copy { Ids::new() } else { graph.dependents(&table_objects) };
        let lost =
            graph.top_level(&dependents).filter(|object| self.primary_objects.is_none() || !self.exists_on_primary(object));
        let published = graph.top_level(&table_objects).filter(|object| object.kind == "publication relation");
        let left_out: Vec<String> = lost.chain(published).map(Object::to_string).collect();
        self.plan.report.left_out.extend(left_out);
        // Warn about every OID column, because the catalog does not record whether it refers to large objects.
        let large_objects = format!(
            "SELECT format('the large objects that %s.%I may refer to: restore the whole database for them', attrelid::regclass, attname) \
             AS name FROM pg_attribute JOIN pg_type t ON t.oid = atttypid WHERE attrelid IN ({}) AND attnum > 0 \
             AND 'oid'::regtype::oid IN (t.oid, typbasetype, typelem) AND EXISTS (SELECT FROM pg_largeobject_metadata)",
            self.oids
        );
        self.plan.report.left_out.extend(super::query_names(&mut self.session, &large_objects).await?);
        let links = format!(
            "SELECT tableoid AS classid, oid AS objid, format('ALTER TABLE %s DROP CONSTRAINT %I', conrelid::regclass, conname) AS cut \
                FROM pg_constraint WHERE conrelid IN ({0}) AND contype = 'f' AND conparentid = 0 \
             UNION ALL SELECT tableoid, oid, format('DROP TRIGGER %I ON %s', tgname, tgrelid::regclass) \
                FROM pg_trigger WHERE tgrelid IN ({0}) AND NOT tgisinternal AND tgparentid = 0 \
             UNION ALL SELECT tableoid, oid, format('DROP RULE %I ON %s', rulename, ev_class::regclass) FROM pg_rewrite WHERE ev_class IN ({0})",
            self.oids
        );
        for link in self.session.rows(&links).await? {
            let id = dependencies::id(&link, "");
            let needs = graph.dependencies_of(&Ids::from([id]), &table_objects, |object| self.exists_on_primary(object));
            if self.is_copy || graph.top_level(&needs).any(|object| object.stores_rows() && !self.exists_on_primary(object)) {
                self.session.run(link.text("cut")).await?;
                self.plan.report.left_out.push(graph.objects[&id].to_string());
            }
        }
        // A sequence that another table owns is restored without that table.
        self.run_generated_sql(&format!(
            "SELECT format('ALTER SEQUENCE %s OWNED BY NONE', seqrelid::regclass) AS name FROM pg_sequence JOIN pg_depend ON objid = seqrelid \
             WHERE classid = {PG_CLASS_OID} AND deptype = 'a' AND refobjid NOT IN ({})",
            self.oids
        ))
        .await
    }

    /// Creates the target schema, with `USAGE` only for the roles that have it on the schema of `table`.
    async fn create_target_schema(&mut self, schema: &str, table: &str) -> Result<(), EngineError> {
        let usage = "aclexplode(coalesce(nspacl, acldefault('n', nspowner))) WHERE privilege_type = 'USAGE'";
        let grants = schema_grants(&literal(schema), usage);
        self.run_generated_sql(&format!(
            "SELECT concat(format('CREATE SCHEMA %I AUTHORIZATION %s;', {0}, relowner::regrole), {grants}) AS name \
             FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace \
             WHERE c.oid = {1}::regclass AND NOT EXISTS (SELECT FROM pg_namespace WHERE nspname = {0})",
            literal(schema),
            literal(table)
        ))
        .await
    }

    /// Moves the tables into `schema`, with the sequences that they use and the dependencies that the primary lacks.
    async fn move_to_schema(&mut self, schema: &str) -> Result<(), EngineError> {
        // Drop tables of the same name in the target schema, which an earlier restore may have left in the backup. Keep such a
        // table if it is a child of the restored table, and so part of this restore.
        self.run_generated_sql(&format!(
            "SELECT format('DROP TABLE IF EXISTS %I.%I CASCADE', {0}, relname) AS name FROM pg_class c \
                JOIN pg_namespace n ON n.oid = relnamespace WHERE c.oid IN ({1}) AND nspname <> {0} \
                AND to_regclass(format('%I.%I', {0}, relname))::oid NOT IN ({1})",
            literal(schema),
            self.oids
        ))
        .await?;
        let graph = Graph::read(&mut self.session).await?;
        let table_objects = graph.with_attached_objects(&self.tables);
        let stays = |object: &Object| object.kind != "sequence" && self.exists_on_primary(object);
        let needs = graph.dependencies_of(&table_objects, &table_objects, stays);
        let own = graph
            .top_level(&table_objects)
            .filter(|object| ["table", "foreign table", STATISTICS_KIND].contains(&object.kind.as_str()));
        let needed = graph.top_level(&needs).filter(|object| !stays(object) && MOVABLE_KINDS.contains(&object.kind.as_str()));
        let mut moved: Vec<&Object> = own.chain(needed).collect();
        // Move functions first, because their identities name argument types that may move too.
        moved.sort_by_key(|object| !object.identity.ends_with(')'));
        // Drop the sequences of an earlier copy. They are OWNED BY NONE, so DROP TABLE kept them.
        self.run_generated_sql(&format!(
            "SELECT format('DROP SEQUENCE IF EXISTS %I.%I CASCADE', {0}, relname) AS name FROM pg_class \
             WHERE relkind = 'S' AND oid IN ({1}) AND to_regclass(format('%I.%I', {0}, relname))::oid NOT IN ({1})",
            literal(schema),
            oid_list(&(&table_objects | &needs))
        ))
        .await?;
        self.set_aside_namesakes(&moved, schema).await?;
        for object in moved {
            self.session.run(&object.move_sql(schema)).await?;
        }
        Ok(())
    }

    /// Moves out of `schema` what has the name of one of `moved`, such as the types and functions of an earlier copy.
    async fn set_aside_namesakes(&mut self, moved: &[&Object], schema: &str) -> Result<(), EngineError> {
        let quoted = query_names(&mut self.session, &format!("SELECT quote_ident({}) AS name", literal(schema))).await?.concat();
        let existing: BTreeSet<Object> = dependencies::objects(&mut self.session).await?.into_values().collect();
        let namesakes = moved.iter().map(|object| object.in_schema(&quoted));
        for namesake in namesakes.filter(|namesake| existing.contains(namesake) && !moved.contains(&namesake)) {
            self.session.run(&format!("CREATE SCHEMA IF NOT EXISTS {STAGING}; {}", namesake.move_sql(STAGING))).await?;
        }
        Ok(())
    }

    /// The objects outside `table_objects` that the restore must create. Refuses what cannot be loaded.
    fn missing_dependencies(&mut self, graph: &Graph, table_objects: &Ids) -> Result<Ids, EngineError> {
        // A copy that is written to a file must create its own schema and sequences.
        let in_file = |object: &Object| {
            self.primary_objects.is_none() && self.is_copy && ["schema", "sequence"].contains(&object.kind.as_str())
        };
        let exists = |object: &Object| self.exists_on_primary(object) && !in_file(object);
        let (shared, missing): (Ids, Ids) =
            graph.dependencies_of(table_objects, table_objects, exists).iter().partition(|id| exists(&graph.objects[id]));
        let refuse = |reason: String| Err(EngineError::new(ACTION, Fault::Refused, reason));
        if let Some(table) = graph.top_level(&missing).find(|object| object.stores_rows()) {
            return refuse(format!("it depends on {table}, which the cluster lacks: restore that first, or the whole database"));
        }
        let mut relations = table_objects.iter().filter(|id| id.0 == PG_CLASS_OID).map(|id| &graph.objects[id]);
        if let Some(conflict) = relations.find(|object| {
            self.primary_objects.is_some() && self.exists_on_primary(object) && !object.identity.starts_with("pg_toast.")
        }) {
            return refuse(format!("{conflict} exists already: rename it first, or name another schema by --as"));
        }
        let listed = |ids| graph.top_level(ids).filter(|object| object.kind != "schema").map(Object::to_string).collect();
        self.plan.report.also_restored = listed(&missing);
        if self.is_copy || self.primary_objects.is_none() {
            self.plan.report.shared = listed(&shared);
        }
        Ok(missing)
    }

    /// Adds the restore steps to the plan, and returns all objects that they create.
    async fn add_steps(&mut self, attach: String, owner: BTreeSet<String>) -> Result<Ids, EngineError> {
        let graph = Graph::read(&mut self.session).await?;
        let table_objects = graph.with_attached_objects(&self.tables);
        let missing = self.missing_dependencies(&graph, &table_objects)?;
        let of_kind =
            |ids: &Ids, kind: &str| -> Ids { ids.iter().copied().filter(|id| graph.objects[id].kind == kind).collect() };
        let (schemas, sequences) = (of_kind(&missing, "schema"), of_kind(&missing, "sequence"));
        let (create_schemas, statistics) = (self.create_schemas_sql(&schemas).await?, of_kind(&table_objects, STATISTICS_KIND));
        let restored = &table_objects | &missing;
        if self.primary_objects.is_none() {
            self.plan.steps.push(Step::Sql(format!("{}{create_schemas}", exact_output_sql())));
            self.plan.steps.push(Step::Definitions(&(&missing - &schemas) - &sequences));
            self.add_dump_steps(&graph, &table_objects, &sequences, false).await?;
            self.plan.steps.extend([Step::Definitions(statistics), Step::Sql(format!("{}{attach}", exact_output_sql()))]);
            return Ok(restored);
        }
        self.plan.steps.push(Step::Sql(format!("BEGIN;\n{}", exact_output_sql())));
        let defers_grants = self.must_defer_grants(&table_objects).await?;
        self.add_dump_steps(&graph, &table_objects, &Ids::new(), defers_grants).await?;
        self.plan.steps.push(Step::Sql(format!("{}{attach}COMMIT;\n", exact_output_sql())));
        let mut set_sequences = String::new();
        for Object { identity, .. } in sequences.iter().map(|id| &graph.objects[id]) {
            let set = format!("format('SELECT setval(%L, %L, %L);', {}, last_value, is_called)", literal(identity));
            set_sequences.extend(query_names(&mut self.session, &format!("SELECT {set} AS name FROM {identity}")).await?);
        }
        let undo_statements = graph.top_level(&missing).map(|object| format!("DROP {object}")).collect();
        let missing = &missing - &schemas;
        self.plan.load = Load::Table(TableLoad {
            owner,
            table_objects,
            defers_grants,
            statistics,
            create_schemas,
            missing_dependencies: missing,
            set_sequences,
            undo_statements,
        });
        Ok(restored)
    }

    /// Whether the owner cannot load `table_objects` together with their grants: another role has made one, or the owner has given
    /// up a privilege that the load may need.
    async fn must_defer_grants(&mut self, table_objects: &Ids) -> Result<bool, EngineError> {
        let obstacles = format!(
            "SELECT FROM pg_class c LEFT JOIN pg_attribute ON attrelid = c.oid WHERE c.oid IN ({}) \
             AND (EXISTS (SELECT FROM aclexplode(relacl || attacl) WHERE grantor <> relowner) \
             OR NOT relacl @> acldefault((CASE relkind WHEN 'S' THEN 's' ELSE 'r' END)::\"char\", relowner)) LIMIT 1",
            oid_list(table_objects)
        );
        Ok(!self.session.rows(&obstacles).await?.is_empty())
    }

    /// Adds the steps that create, fill and compare the tables and `sequences`.
    async fn add_dump_steps(
        &mut self,
        graph: &Graph,
        table_objects: &Ids,
        sequences: &Ids,
        defers_grants: bool,
    ) -> Result<(), EngineError> {
        let mut args: Vec<String> =
            (&self.tables | sequences).iter().map(|id| format!("--table={}", graph.objects[id].identity)).collect();
        // Dump in UTF-8 if a table name is not ASCII, because pg_dump reads its arguments in the encoding of the dump.
        self.plan.dump_options.extend(args.iter().any(|table| !table.is_ascii()).then(|| "--encoding=UTF8".to_owned()));
        args.extend(defers_grants.then(|| "--no-privileges".to_owned()));
        let dump =
            |sections: &[&str]| Step::Dump(sections.iter().map(|name| format!("--section={name}")).chain(args.clone()).collect());
        let compared = oid_list(&(table_objects | sequences).into_iter().filter(|id| id.0 == PG_CLASS_OID).collect());
        self.plan.steps.push(dump(&["pre-data", "data"]));
        // Check the rows before adding foreign keys, which lock live tables until the commit.
        self.plan.add_row_check(&mut self.session, &format!("oid IN ({compared})"), None).await?;
        self.plan.steps.push(dump(&["post-data"]));
        if self.primary_objects.is_some() {
            self.plan.add_definition_check(&mut self.session, &format!("relation IN ({compared}) AND relation <> 0")).await?;
        }
        Ok(())
    }

    /// SQL that creates the schemas with their grants. It is generated here because `pg_dump` would not create `public`.
    async fn create_schemas_sql(&mut self, schemas: &Ids) -> Result<String, EngineError> {
        let grants = schema_grants("nspname", "aclexplode(nspacl)");
        let statements = format!(
            "SELECT concat(format(E'CREATE SCHEMA IF NOT EXISTS %I AUTHORIZATION %s;\\n', nspname, nspowner::regrole), \
             {grants}) AS name FROM pg_namespace WHERE oid IN ({})",
            oid_list(schemas)
        );
        Ok(query_names(&mut self.session, &statements).await?.concat())
    }
}
