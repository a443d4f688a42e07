//! The table of contents of a `pg_dump` archive, and the role that restores each entry. No I/O.

use std::collections::{BTreeMap, BTreeSet};

/// The OID of a catalog, and of a row in it.
pub(crate) type Id = (u32, u32);
pub(crate) type Ids = BTreeSet<Id>;
/// For each object that can hold an expression, the roles that restore it. `None` is a superuser.
pub(crate) type Owners = BTreeMap<Id, Vec<Option<String>>>;

pub(crate) const PG_CLASS_OID: u32 = 1259;
const PG_DATABASE_OID: u32 = 1262;
/// The catalogs of types, functions, relations, defaults, constraints, rules, triggers, policies and statistics.
const EXPRESSION_CATALOGS: [u32; 9] = [1247, 1255, PG_CLASS_OID, 2604, 2606, 2618, 2620, 3256, 3381];
/// Entry kinds that the superuser restores in the last batch, so that the restore switches roles less often. No definition
/// depends on them, and none runs user code with the privileges of the restoring session.
const DEFERRED_KINDS: [&str; 8] = [
    "COMMENT ",
    "DEFAULT ACL ",
    "EVENT TRIGGER ",
    "MATERIALIZED VIEW DATA ",
    "ROW SECURITY ",
    "SECURITY LABEL ",
    "SEQUENCE OWNED BY ",
    "SEQUENCE SET ",
];

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) number: u32,
    pub(crate) id: Id,
    /// The entry's kind, followed by user-chosen names.
    text: String,
    depends_on: Vec<u32>,
}

pub(crate) struct Toc {
    entries: Vec<Entry>,
    ids: BTreeMap<u32, Id>,
}

/// Consecutive entries that one session restores.
#[derive(Debug, Default)]
pub(super) struct Batch<'a> {
    /// The roles whose privileges the session has, or none if the superuser restores the batch. There may be several, because
    /// linking a child table to its parent needs the owners of both.
    pub(super) owners: BTreeSet<String>,
    pub(super) entries: Vec<&'a Entry>,
}

impl Entry {
    pub(crate) fn is_acl(&self) -> bool {
        self.text.starts_with("ACL ")
    }

    fn parse(line: &str) -> Option<Self> {
        let (number, rest) = line.split_once("; ")?;
        let mut words = rest.splitn(3, ' ');
        let id = (words.next()?.parse().ok()?, words.next()?.parse().ok()?);
        Some(Self { number: number.parse().ok()?, id, text: words.next()?.to_owned(), depends_on: Vec::new() })
    }
}

impl Toc {
    /// From the output of `pg_restore --list --verbose`.
    pub(super) fn parse(listing: &str) -> Self {
        let mut entries: Vec<Entry> = Vec::new();
        for line in listing.lines() {
            match (line.strip_prefix(";\tdepends on:"), entries.last_mut()) {
                (Some(numbers), Some(entry)) => entry.depends_on = numbers.split(' ').filter_map(|n| n.parse().ok()).collect(),
                _ => entries.extend(Entry::parse(line)),
            }
        }
        Self { ids: entries.iter().map(|entry| (entry.number, entry.id)).collect(), entries }
    }

    pub(crate) fn all(&self) -> Vec<&Entry> {
        self.entries.iter().collect()
    }

    /// The entries for `ids`, with their comments and privileges, which have no OID.
    pub(crate) fn select(&self, ids: &Ids) -> Vec<&Entry> {
        let mut chosen = BTreeSet::new();
        let is_chosen = |entry: &&Entry| {
            let is_attached = entry.id == (0, 0) && !entry.depends_on.is_empty();
            (ids.contains(&entry.id) || (is_attached && entry.depends_on.iter().all(|other| chosen.contains(other))))
                && chosen.insert(entry.number)
        };
        self.entries.iter().filter(is_chosen).collect()
    }

    /// The entries that create the database itself.
    pub(super) fn database_entries(&self) -> Vec<&Entry> {
        let mut entries = self.select(&self.ids.values().copied().filter(|id| id.0 == PG_DATABASE_OID).collect());
        // List this entry explicitly. Otherwise `pg_restore --create` still runs it, but before the database exists.
        entries.extend(self.entries.iter().find(|entry| entry.id == (0, 0) && entry.text.starts_with("DATABASE PROPERTIES ")));
        entries
    }

    /// Groups `entries` by the roles that restore them. If an entry's owner is unknown, returns that entry's text as the error.
    pub(super) fn batches<'a>(&self, entries: &[&'a Entry], owners: &Owners) -> Result<Vec<Batch<'a>>, &'a str> {
        let (mut batches, mut privileges, mut last) = (Vec::<Batch<'a>>::new(), Vec::new(), Vec::new());
        for &entry in entries {
            if entry.is_acl() {
                privileges.push(entry);
            } else if !EXPRESSION_CATALOGS.contains(&entry.id.0) && DEFERRED_KINDS.iter().any(|kind| entry.text.starts_with(kind))
            {
                last.push(entry);
            } else {
                let roles = self.restoring_roles(entry, owners).ok_or(entry.text.as_str())?;
                // Restore pending ACLs before switching owners, because anyone may call a function until its privileges are
                // restored.
                if batches.last().is_none_or(|batch| batch.owners != roles) {
                    append(&mut batches, BTreeSet::new(), std::mem::take(&mut privileges));
                }
                append(&mut batches, roles, vec![entry]);
            }
        }
        append(&mut batches, BTreeSet::new(), [privileges, last].concat());
        Ok(batches)
    }

    /// The objects `with_code` that an entry evaluates which needs a superuser or more than one owner.
    pub(super) fn shared_code(&self, entries: &[&Entry], owners: &Owners, with_code: &Ids) -> Ids {
        let is_shared = |entry: &&&Entry| {
            let objects = self.objects_evaluated_by(entry);
            let roles: BTreeSet<_> = objects.iter().filter_map(|id| owners.get(id)).flatten().collect();
            let links = !entry.is_acl() && !DEFERRED_KINDS.iter().any(|kind| entry.id.0 == 0 && entry.text.starts_with(kind));
            links && (roles.len() > 1 || roles.contains(&None))
        };
        entries
            .iter()
            .filter(is_shared)
            .flat_map(|entry| self.objects_evaluated_by(entry))
            .filter(|id| with_code.contains(id))
            .collect()
    }

    /// The objects whose expressions the entry may evaluate.
    pub(super) fn objects_evaluated_by(&self, entry: &Entry) -> Vec<Id> {
        match entry.id {
            (0, table) if entry.text.starts_with("TABLE DATA ") => vec![(PG_CLASS_OID, table)],
            (0, _) => entry
                .depends_on
                .iter()
                .filter_map(|other| self.ids.get(other).copied())
                .filter(|id| id.0 == PG_CLASS_OID)
                .collect(),
            id if EXPRESSION_CATALOGS.contains(&id.0) => vec![id],
            _ => Vec::new(),
        }
    }

    fn restoring_roles(&self, entry: &Entry, owners: &Owners) -> Option<BTreeSet<String>> {
        let found: Vec<_> = self.objects_evaluated_by(entry).iter().map(|id| owners.get(id)).collect::<Option<_>>()?;
        Some(found.into_iter().flatten().cloned().collect::<Option<_>>().unwrap_or_default())
    }
}

fn append<'a>(batches: &mut Vec<Batch<'a>>, owners: BTreeSet<String>, entries: Vec<&'a Entry>) {
    match batches.last_mut() {
        Some(batch) if batch.owners == owners => batch.entries.extend(entries),
        _ if entries.is_empty() => {}
        _ => batches.push(Batch { owners, entries }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LISTING: &str = "; Archive created at 2026\n\
        1; 1255 20001 FUNCTION public f() ops\n2; 0 0 ACL public FUNCTION f() ops\n;\tdepends on: 1\n\
        3; 1259 20002 MATERIALIZED VIEW DATA t postgres app\n;\tdepends on: 1\n4; 0 0 COMMENT DATA t app\n;\tdepends on: 3\n\
        5; 0 20003 TABLE DATA public u app\n";

    fn numbers(entries: &[&Entry]) -> Vec<u32> {
        entries.iter().map(|entry| entry.number).collect()
    }

    #[test]
    fn selecting_a_dump_object_includes_its_acl_but_not_dependent_objects() {
        assert_eq!(numbers(&Toc::parse(LISTING).select(&Ids::from([(1255, 20001)]))), [1, 2]);
    }

    #[test]
    fn dump_entries_are_batched_by_catalog_owner_with_acls_in_separate_batches() {
        let toc = Toc::parse(LISTING);
        let owners = [((1255, 20001), "ops"), ((PG_CLASS_OID, 20002), "app"), ((PG_CLASS_OID, 20003), "app")];
        let mut owners: Owners = owners.map(|(id, name)| (id, vec![Some(name.to_owned())])).into();
        let batches = toc.batches(&toc.all(), &owners).unwrap();
        let summary: Vec<String> =
            batches.iter().map(|batch| format!("{:?}{:?}", batch.owners, numbers(&batch.entries))).collect();
        assert_eq!(summary, [r#"{"ops"}[1]"#, "{}[2]", r#"{"app"}[3, 5]"#, "{}[4]"]);

        owners.remove(&(PG_CLASS_OID, 20003));
        assert_eq!(toc.batches(&toc.all(), &owners).unwrap_err(), "TABLE DATA public u app");
    }
}
