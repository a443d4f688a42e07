//! Follows the cached pages of each index from its root to the key ranges of its leaves.

use std::collections::BTreeSet;
use std::sync::Arc;

use async_trait::async_trait;
use regent_supervisor::protocol::DataRead;

use super::catalog::Index;
use super::key::{Key, range_condition};
use super::node::Node;
use super::pool_dump::CachedPages;
use crate::Host;
use crate::warming::{HotSet, LOAD_BYTES, Load, Part, batches, read_data};

/// Bounds the agent's memory. This many branches span at least 100 GiB.
const BRANCHES_MAX: usize = 30_000;
/// A table with fewer cached pages is not worth a report.
pub(super) const REPORTED_PAGES_MIN: u32 = 256;

pub(super) struct Branches {
    cached: CachedPages,
    /// The cached pages directly above the leaves.
    branches: Vec<Subtree>,
    skipped: Vec<String>,
    bytes: u64,
}

struct Subtree {
    index: Arc<Index>,
    page: u32,
    /// The index ID and level that the page must have. `None` for a root.
    expected: Option<(u64, usize)>,
    start: Option<Key>,
    end: Option<Key>,
}

impl Subtree {
    fn root(index: Arc<Index>) -> Self {
        Self { page: index.root, index, expected: None, start: None, end: None }
    }

    async fn read(&self, host: &dyn Host, page_size: u64) -> Option<Node> {
        self.index.columns.first()?;
        let request =
            DataRead::Bytes { path: self.index.path.clone().into(), offset: u64::from(self.page) * page_size, length: page_size };
        let node = Node::parse(&read_data(host, request).await.ok()?, &self.index.columns)?;
        self.expected.is_none_or(|expected| expected == (node.index_id, node.level)).then_some(node)
    }

    /// A table may have been dropped, renamed or rebuilt since it was listed.
    async fn index_exists(&self, host: &dyn Host, page_size: u64) -> bool {
        let root = Self::root(Arc::clone(&self.index)).read(host, page_size).await;
        root.is_some_and(|root| self.expected.is_none_or(|(index_id, _)| index_id == root.index_id))
    }

    /// The key at which child `number` begins. InnoDB does not maintain the first key of a level.
    fn boundary<'a>(&'a self, node: &'a Node, number: usize) -> Option<&'a Key> {
        if number == 0 { self.start.as_ref() } else { node.children.get(number).map(|(key, _)| key).or(self.end.as_ref()) }
    }

    fn child(&self, node: &Node, number: usize) -> Self {
        let [start, end] = [number, number + 1].map(|number| self.boundary(node, number).cloned());
        let expected = Some((node.index_id, node.level - 1));
        Self { index: Arc::clone(&self.index), page: node.children[number].1, expected, start, end }
    }
}

impl Branches {
    pub(super) async fn find(host: &dyn Host, cached: CachedPages, indexes: Vec<Index>, user_spaces: &[u32]) -> Self {
        let bytes = user_spaces.iter().map(|space| u64::from(cached.count_in(*space)) * cached.page_size).sum();
        let roots = indexes.into_iter().filter(|index| cached.contains(index.space, index.root));
        let mut pending: Vec<_> = roots.map(|index| Subtree::root(Arc::new(index))).collect();
        let mut found = Self { cached, branches: Vec::new(), skipped: Vec::new(), bytes };
        while found.branches.len() < BRANCHES_MAX
            && let Some(subtree) = pending.pop()
        {
            if matches!(subtree.expected, Some((_, 1))) {
                found.branches.push(subtree);
                continue;
            }
            match subtree.read(host, found.cached.page_size).await {
                Some(node) if node.level <= 1 => found.branches.push(subtree),
                Some(node) => {
                    pending.extend(
                        found
                            .hot_children(host, &subtree, &node)
                            .await
                            .into_iter()
                            .rev()
                            .map(|child| subtree.child(&node, child)),
                    );
                }
                None if found.cached.count_in(subtree.index.space) < REPORTED_PAGES_MIN => {}
                None => found.skipped.push(subtree.index.label.clone()),
            }
        }
        found.skipped.extend(pending.iter().map(|subtree| subtree.index.label.clone()));
        found.skipped.sort();
        found.skipped.dedup();
        found
    }

    /// A range scan goes from leaf to leaf, and never loads the parents that it passes. So a child also counts as hot if cached
    /// leaves continue into it from either side.
    async fn hot_children(&self, host: &dyn Host, subtree: &Subtree, node: &Node) -> BTreeSet<usize> {
        let (mut hot, count) = (BTreeSet::from_iter(self.cached_children(subtree, node)), node.children.len());
        for from_end in [false, true] {
            let mut may_continue = true;
            for child in (0..count).map(|step| if from_end { count - 1 - step } else { step }) {
                may_continue = hot.contains(&child)
                    || (may_continue
                        && self
                            .edge_leaf(host, subtree.child(node, child), from_end)
                            .await
                            .is_some_and(|leaf| self.cached.contains(subtree.index.space, leaf)));
                hot.extend(may_continue.then_some(child));
            }
        }
        hot
    }

    /// The page number of the subtree's first or last leaf.
    async fn edge_leaf(&self, host: &dyn Host, mut subtree: Subtree, is_last: bool) -> Option<u32> {
        while subtree.expected?.1 > 0 {
            let node = subtree.read(host, self.cached.page_size).await?;
            let last = node.children.len().checked_sub(1)?;
            subtree = subtree.child(&node, if is_last { last } else { 0 });
        }
        Some(subtree.page)
    }

    fn cached_children(&self, subtree: &Subtree, node: &Node) -> Vec<usize> {
        (0..node.children.len()).filter(|child| self.cached.contains(subtree.index.space, node.children[*child].1)).collect()
    }
}

#[async_trait]
impl HotSet for Branches {
    fn part_count(&self) -> usize {
        self.branches.len()
    }

    async fn part(&self, host: &dyn Host, number: usize) -> Option<Part> {
        let (branch, page_size) = (self.branches.get(number)?, self.cached.page_size);
        let Some(node) = branch.read(host, page_size).await else {
            return branch.index_exists(host, page_size).await.then(|| Part::Scans(Vec::new()));
        };
        let leaves = if node.level == 0 { vec![0] } else { self.cached_children(branch, &node) };
        let scan = |run: &[usize]| {
            let [start, end] = [run[0], run[0] + run.len()].map(|child| branch.boundary(&node, child));
            let sql = format!("{} {}", branch.index.select, range_condition(&branch.index.columns, start, end));
            Load { sql, bytes: run.len() as u64 * page_size }
        };
        let runs =
            leaves.chunk_by(|left, right| left + 1 == *right).flat_map(|run| run.chunks((LOAD_BYTES / page_size) as usize));
        let mut scans: Vec<_> = runs.map(scan).collect();
        // Conditions repeat if the keys differ only in columns that cannot be compared.
        scans.dedup_by(|left, right| left.sql == right.sql);
        Some(Part::Scans(batches(scans)))
    }

    fn bytes(&self) -> u64 {
        self.bytes
    }

    fn skipped(&self) -> &[String] {
        &self.skipped
    }
}
