//! Chooses the cases of one CI run from the changed paths and a seed. A case is one scenario variant on one engine.
//!
//! All random choices come from one seeded shuffle of all cases. Computing the scenario, variant and engine separately from the
//! seed would correlate them, and some combinations would never run.

use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;

use super::table::{Case, Table};

/// The cases that CI runs for `seed`, in the order of the table.
#[must_use]
pub fn plan<'a>(table: &'a Table, seed: u64, changed_paths: &[String]) -> Vec<Case<'a>> {
    let mut shuffled: Vec<Case<'_>> = table.cases().collect();
    shuffled.shuffle(&mut StdRng::seed_from_u64(seed));
    let (mandatory, mut optional): (Vec<_>, Vec<_>) =
        shuffled.into_iter().partition(|case| table.always.iter().any(|name| name == case.row.scenario()));

    let mut chosen: Vec<Case<'_>> = Vec::new();
    for case in mandatory {
        if !chosen.iter().any(|other| other.row.scenario() == case.row.scenario() && other.engine == case.engine) {
            chosen.push(case);
        }
    }
    // A case that needs more than half of the remaining time fits only if it comes first, so it gets five chances.
    let remaining = table.budget_seconds.saturating_sub(total_seconds(&chosen));
    if let Some(first) = optional.get_mut(..5) {
        first.sort_by_key(|case| case.row.seconds * 2 <= remaining);
    }
    // Cases that test changed code come first, until two thirds of the time budget are used. The rest goes to random cases, so
    // that all run eventually.
    for &case in optional.iter().filter(|case| changed_paths.iter().any(|path| table.covers(case.row, path))) {
        if total_seconds(&chosen) < table.budget_seconds * 2 / 3 {
            add_if_it_fits(&mut chosen, case, table.budget_seconds);
        }
    }
    for case in optional {
        add_if_it_fits(&mut chosen, case, table.budget_seconds);
    }
    table.cases().filter(|case| chosen.contains(case)).collect()
}

fn add_if_it_fits<'a>(chosen: &mut Vec<Case<'a>>, case: Case<'a>, budget_seconds: u32) {
    // Allow one case per scenario, because another scenario finds more bugs than a second variant of the same one.
    let is_new = chosen.iter().all(|other| other.row.scenario() != case.row.scenario());
    if is_new && total_seconds(chosen) + case.row.seconds <= budget_seconds {
        chosen.push(case);
    }
}

/// The expected duration of these cases.
#[must_use]
pub fn total_seconds(cases: &[Case<'_>]) -> u32 {
    cases.iter().map(|case| case.row.seconds).sum()
}
