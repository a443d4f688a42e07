//! The scheduler: chooses the cases of one CI run from its seed.
//!
//! One shuffle makes every choice. Separate arithmetic on the seed for scenario, variant and engine would correlate them,
//! and some combinations would never run.

use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;

use super::table::{Case, Table};

/// The cases that CI runs for `seed`, in the order of the table.
#[must_use]
pub fn plan(table: &Table, seed: u64) -> Vec<Case<'_>> {
    let mut shuffled: Vec<Case<'_>> = table.cases().collect();
    shuffled.shuffle(&mut StdRng::seed_from_u64(seed));
    let (mandatory, optional): (Vec<_>, Vec<_>) =
        shuffled.into_iter().partition(|case| table.always.iter().any(|name| name == case.row.scenario()));

    let mut chosen: Vec<Case<'_>> = Vec::new();
    for case in mandatory {
        if !chosen.iter().any(|other| other.row.scenario() == case.row.scenario() && other.engine == case.engine) {
            chosen.push(case);
        }
    }
    for case in optional {
        // Another scenario finds more than a second variant of the same one.
        let is_new = chosen.iter().all(|other| other.row.scenario() != case.row.scenario());
        if is_new && seconds(&chosen) + case.row.seconds <= table.budget_seconds {
            chosen.push(case);
        }
    }
    table.cases().filter(|case| chosen.contains(case)).collect()
}

/// The expected duration of these cases.
#[must_use]
pub fn seconds(cases: &[Case<'_>]) -> u32 {
    cases.iter().map(|case| case.row.seconds).sum()
}
