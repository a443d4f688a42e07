//! The objects of a database and their dependencies, as `pg_depend` has them.

use std::collections::BTreeMap;

use crate::error::EngineError;
use crate::postgres::as_owner::{Id, Ids};
use crate::postgres::session::{Row, SessionGuard, identifier};

const OBJECTS: &str = "SELECT classid, objid, type, identity FROM (SELECT classid, objid FROM pg_depend WHERE objid >= 16384 \
    UNION SELECT tableoid, oid FROM pg_namespace UNION SELECT tableoid, oid FROM pg_extension) o, pg_identify_object(classid, objid, 0)";
const EDGES: &str = "SELECT DISTINCT classid, objid, refclassid, refobjid, deptype FROM pg_depend WHERE objid >= 16384";

/// An object, identified by a name that is also valid on another server.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Object {
    pub(super) kind: String,
    pub(super) identity: String,
}

#[derive(Default)]
pub(super) struct Graph {
    pub(super) objects: BTreeMap<Id, Object>,
    /// What each object refers to, with the `deptype`.
    uses: BTreeMap<Id, Vec<(Id, char)>>,
    used_by: BTreeMap<Id, Vec<(Id, char)>>,
}

pub(super) fn id(row: &Row, prefix: &str) -> Id {
    ["classid", "objid"].map(|column| row.parse(&format!("{prefix}{column}")).unwrap_or(0)).into()
}

/// Lists the database's objects without locking any table.
pub(super) async fn objects(session: &mut SessionGuard<'_>) -> Result<BTreeMap<Id, Object>, EngineError> {
    let object =
        |row: &Row| (id(row, ""), Object { kind: row.text("type").to_owned(), identity: row.text("identity").to_owned() });
    Ok(session.rows(OBJECTS).await?.iter().map(object).collect())
}

impl Object {
    /// Whether the object stores rows, so that restoring only its definition as a dependency would leave it empty.
    pub(super) fn stores_rows(&self) -> bool {
        matches!(self.kind.as_str(), "table" | "materialized view")
    }

    pub(super) fn move_sql(&self, schema: &str) -> String {
        format!("ALTER {} {} SET SCHEMA {}", self.kind.trim_end_matches(" object"), self.identity, identifier(schema))
    }

    /// The object of the same name in another schema, which is quoted as by `quote_ident`.
    pub(super) fn in_schema(&self, quoted: &str) -> Self {
        let mut is_quoted = false;
        let name = self.identity.trim_start_matches(|letter| {
            is_quoted ^= letter == '"';
            is_quoted || letter != '.'
        });
        Self { kind: self.kind.clone(), identity: format!("{quoted}{name}") }
    }
}

impl std::fmt::Display for Object {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {}", self.kind, self.identity)
    }
}

impl Graph {
    pub(super) async fn read(session: &mut SessionGuard<'_>) -> Result<Self, EngineError> {
        let mut graph = Self { objects: objects(session).await?, ..Self::default() };
        for row in session.rows(EDGES).await? {
            let (from, to, kind) = (id(&row, ""), id(&row, "ref"), row.parse("deptype").unwrap_or('n'));
            if from != to && graph.objects.contains_key(&from) && graph.objects.contains_key(&to) {
                graph.uses.entry(from).or_default().push((to, kind));
                graph.used_by.entry(to).or_default().push((from, kind));
            }
        }
        Ok(graph)
    }

    /// `tables` with their indexes, constraints, triggers, defaults and owned sequences.
    pub(super) fn with_attached_objects(&self, tables: &Ids) -> Ids {
        transitive_closure(tables, |id| edges(&self.used_by, id, "ai").collect())
    }

    /// The objects outside `table_objects` that `roots` depend on. The search stops at an object for which `exists` holds.
    pub(super) fn dependencies_of(&self, roots: &Ids, table_objects: &Ids, exists: impl Fn(&Object) -> bool) -> Ids {
        let next = |id: Id| -> Vec<Id> {
            let object = &self.objects[&id];
            match object.kind.as_str() {
                _ if roots.contains(&id) => edges(&self.uses, id, "nai").collect(),
                _ if table_objects.contains(&id) || object.stores_rows() => Vec::new(),
                // Follow an array type to its element type, and an extension member to its extension, because the restore report
                // names the element type or the extension instead.
                _ if exists(object) => edges(&self.uses, id, "ie").filter(|owner| exists(&self.objects[owner])).collect(),
                // Ignore a sequence's `OWNED BY` dependency, because the sequence can be restored without that table.
                "sequence" => edges(&self.uses, id, "n").collect(),
                "schema" => Vec::new(),
                _ => edges(&self.uses, id, "naie").chain(edges(&self.used_by, id, "ai")).collect(),
            }
        };
        &transitive_closure(roots, next) - table_objects
    }

    /// The other objects that `DROP … CASCADE` of `table_objects` would remove.
    pub(super) fn dependents(&self, table_objects: &Ids) -> Ids {
        &transitive_closure(table_objects, |id| edges(&self.used_by, id, "ni").chain(edges(&self.uses, id, "i")).collect())
            - table_objects
    }

    /// The objects among `ids` that are created by their own DDL statement. This excludes row types, array types and members of
    /// an extension.
    pub(super) fn top_level<'a>(&'a self, ids: &'a Ids) -> impl Iterator<Item = &'a Object> {
        ids.iter().filter(|id| edges(&self.uses, **id, "ieP").next().is_none()).map(|id| &self.objects[id])
    }
}

/// The objects linked to `id` by a dependency whose `pg_depend.deptype` is one of the letters in `kinds`.
fn edges<'a>(all: &'a BTreeMap<Id, Vec<(Id, char)>>, id: Id, kinds: &'a str) -> impl Iterator<Item = Id> + 'a {
    all.get(&id).into_iter().flatten().filter(|(_, kind)| kinds.contains(*kind)).map(|(other, _)| *other)
}

fn transitive_closure(start: &Ids, next: impl Fn(Id) -> Vec<Id>) -> Ids {
    let (mut found, mut queue) = (start.clone(), Vec::from_iter(start.iter().copied()));
    while let Some(id) = queue.pop() {
        queue.extend(next(id).into_iter().filter(|other| found.insert(*other)));
    }
    found
}
