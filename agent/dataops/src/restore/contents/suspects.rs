//! Decides from a drill's comparisons whether it is over. No I/O.

use regent_core::verify::{Table, TableChunk};

use super::Comparison;

/// A changing table must differ in this many restores.
const MAX_ATTEMPTS: u32 = 3;

#[derive(Default)]
pub(crate) struct Suspects {
    /// The chunks that have differed, and have not been equal since.
    pub(super) chunks: Vec<TableChunk>,
    /// The tables that have differed in every attempt.
    always: Vec<Table>,
    attempts: u32,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    NoDifference,
    Repeat(Vec<Table>),
    Differs(Vec<Table>),
    /// The attempts have neither confirmed nor cleared these tables.
    MayDiffer(Vec<Table>),
}

impl Suspects {
    pub(super) fn tables(&self) -> Vec<Table> {
        tables(&self.chunks)
    }

    /// An attempt that has compared nothing has an empty `comparison`.
    pub(crate) fn after(&mut self, comparison: &Comparison) -> Verdict {
        self.attempts += 1;
        let suspected = tables(&comparison.suspected);
        self.always = suspected.into_iter().filter(|table| self.attempts == 1 || self.always.contains(table)).collect();
        self.chunks.retain(|chunk| !comparison.equal.contains(chunk) && !comparison.suspected.contains(chunk));
        self.chunks.extend_from_slice(&comparison.suspected);
        if !comparison.differing.is_empty() {
            Verdict::Differs(comparison.differing.clone())
        } else if self.chunks.is_empty() {
            Verdict::NoDifference
        } else if self.attempts < MAX_ATTEMPTS {
            Verdict::Repeat(self.tables())
        } else if self.always.is_empty() {
            Verdict::MayDiffer(self.tables())
        } else {
            Verdict::Differs(self.always.clone())
        }
    }
}

fn tables(chunks: &[TableChunk]) -> Vec<Table> {
    chunks.iter().map(|chunk| chunk.table.clone()).collect::<std::collections::BTreeSet<_>>().into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::super::tests::chunk;
    use super::*;

    #[test]
    fn only_an_equal_digest_of_the_same_chunk_clears_a_suspect() {
        let (suspect, elsewhere) = (chunk("t"), TableChunk { after: Some(Vec::new()), ..chunk("t") });
        let differs = Comparison { suspected: vec![suspect.clone()], ..Comparison::default() };
        let equal = |chunk: &TableChunk| Comparison { equal: vec![chunk.clone()], ..Comparison::default() };
        let last = |attempts: &[&Comparison]| {
            let mut suspects = Suspects::default();
            attempts.iter().map(|comparison| suspects.after(comparison)).collect::<Vec<_>>().pop().unwrap()
        };
        let table = || vec![suspect.table.clone()];
        assert_eq!(last(&[&differs, &equal(&suspect)]), Verdict::NoDifference);
        assert_eq!(last(&[&differs, &equal(&elsewhere)]), Verdict::Repeat(table()));
        assert_eq!(last(&[&differs, &Comparison::default(), &equal(&elsewhere)]), Verdict::MayDiffer(table()));
        assert_eq!(last(&[&differs, &differs, &differs]), Verdict::Differs(table()));
    }
}
