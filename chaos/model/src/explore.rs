//! Breadth-first exploration of a model. It visits each reachable state once, by a shortest path.
//!
//! With `--progress`, a backward search also checks `can_become_well_again`: from every state, some path without further faults
//! must lead to a serving primary. States that have used the last epoch or ballot within the bounds are exempt. The check
//! ignores timers, so it does not bound the recovery time.
//!
//! With `--strict` there is no `Degraded` mode. One member may be lost for good, or replicas may need a reclone. A replica must
//! then also be able to acknowledge again, without a failover.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::hash::{BuildHasherDefault, Hash, Hasher};
use std::time::{Duration, Instant};

use crate::fingerprint::fingerprint;

/// A system of states and actions.
pub trait Model {
    type State: Copy + Hash;

    fn initial(&self) -> Self::State;

    /// All transitions out of `state`.
    fn steps(&self, state: &Self::State) -> Vec<Step<Self::State>>;

    /// The name of an invariant that `state` violates.
    fn violated_invariant(&self, state: &Self::State) -> Option<&'static str>;

    /// States that differ only by a permutation of the members. The first is `state` itself.
    fn symmetries(&self, state: &Self::State) -> Vec<Self::State>;

    /// The goal of the liveness check: the cluster has a writable primary, or an exploration bound prevents further failovers.
    fn is_recovered(&self, state: &Self::State) -> bool;

    /// A short description for a trace.
    fn describe(&self, state: &Self::State) -> String;
}

/// One state transition.
#[derive(Clone, Debug)]
pub struct Step<State> {
    pub label: Label,
    /// A fault or an optional action. Recovery must be possible without such steps.
    pub fault: bool,
    pub next: State,
}

/// The description of a step. It is formatted only when a trace is printed.
#[derive(Clone, Copy, Debug)]
pub struct Label {
    /// `{m}` stands for `member`, `{n}` for `number`, and `{o}` for `number` as a member's letter.
    pub template: &'static str,
    pub member: u8,
    /// The value for `{n}` or `{o}` in `template`, such as an epoch or another member's index.
    pub number: u8,
}

/// Limits of one exploration.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    pub max_states: usize,
    /// Also check that the cluster can recover from every state. Needs more memory.
    pub check_liveness: bool,
    /// The number of states between progress lines.
    pub log_every: Option<usize>,
}

/// What an exploration found.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// The number of distinct states.
    pub states: usize,
    /// The number of transitions, including those to known states.
    pub steps: usize,
    /// The greatest distance of any state from the initial state.
    pub depth: usize,
    /// Whether all states within the bounds were visited.
    pub complete: bool,
    pub elapsed: Duration,
    /// The violated predicate, with a shortest counterexample.
    pub violation: Option<Violation>,
}

#[derive(Clone, Debug)]
pub struct Violation {
    pub predicate: &'static str,
    /// Each action, and the state after it.
    pub trace: Vec<(String, String)>,
}

/// Passes keys through unchanged, because the state fingerprints used as keys are already hashes.
#[derive(Default)]
struct IdentityHasher(u64);

type StateIds = HashMap<u64, u32, BuildHasherDefault<IdentityHasher>>;

/// The explored part of the state graph. States are numbered in order of discovery.
struct Graph<'a, M: Model> {
    model: &'a M,
    ids: StateIds,
    hashes: Vec<u64>,
    parents: Vec<u32>,
    recovered: Vec<bool>,
    edges: Vec<(u32, u32)>,
}

pub fn explore<M: Model>(model: &M, limits: Limits) -> Outcome {
    let started = Instant::now();
    let mut graph = Graph::new(model);
    let first = model.initial();
    graph.insert(&first, 0, limits.check_liveness);
    let mut outcome = Outcome { states: 1, steps: 0, depth: 0, complete: false, elapsed: Duration::ZERO, violation: None };
    let mut level = vec![(0_u32, first)];
    'levels: while !level.is_empty() {
        let mut next_level = Vec::new();
        for (id, state) in &level {
            for step in model.steps(state) {
                outcome.steps += 1;
                let (to, is_new) = graph.insert(&step.next, *id, limits.check_liveness);
                if limits.check_liveness && !step.fault {
                    graph.edges.push((*id, to));
                }
                if !is_new {
                    continue;
                }
                if let Some(predicate) = model.violated_invariant(&step.next) {
                    outcome.violation = Some(Violation { predicate, trace: graph.trace(to) });
                    break 'levels;
                }
                next_level.push((to, step.next));
                if limits.log_every.is_some_and(|every| graph.hashes.len().is_multiple_of(every)) {
                    eprintln!("{} states, depth {}, {:.0?}", graph.hashes.len(), outcome.depth + 1, started.elapsed());
                }
            }
            if graph.hashes.len() >= limits.max_states {
                break 'levels;
            }
        }
        outcome.depth += usize::from(!next_level.is_empty());
        outcome.complete = next_level.is_empty();
        level = next_level;
    }
    if outcome.complete && limits.check_liveness {
        outcome.violation =
            graph.first_unrecoverable_state().map(|at| Violation { predicate: "can_become_well_again", trace: graph.trace(at) });
    }
    (outcome.states, outcome.elapsed) = (graph.hashes.len(), started.elapsed());
    outcome
}

impl<'a, M: Model> Graph<'a, M> {
    fn new(model: &'a M) -> Self {
        Self {
            model,
            ids: StateIds::default(),
            hashes: Vec::new(),
            parents: Vec::new(),
            recovered: Vec::new(),
            edges: Vec::new(),
        }
    }

    fn canonical_hash(&self, state: &M::State) -> u64 {
        self.model.symmetries(state).iter().map(fingerprint).min().unwrap_or_default()
    }

    /// Returns the state's ID, and whether the state is new.
    fn insert(&mut self, state: &M::State, parent: u32, liveness: bool) -> (u32, bool) {
        let hash = self.canonical_hash(state);
        let id = u32::try_from(self.hashes.len()).unwrap_or(u32::MAX);
        match self.ids.entry(hash) {
            Entry::Occupied(known) => (*known.get(), false),
            Entry::Vacant(entry) => {
                entry.insert(id);
                self.hashes.push(hash);
                self.parents.push(parent);
                if liveness {
                    self.recovered.push(self.model.is_recovered(state));
                }
                (id, true)
            }
        }
    }

    /// The first state that cannot recover without a further fault. Searches backwards from the recovered states.
    fn first_unrecoverable_state(&mut self) -> Option<u32> {
        self.edges.sort_unstable_by_key(|(_, to)| *to);
        let mut reached = self.recovered.clone();
        let mut queue: Vec<u32> = (0..).zip(&reached).filter(|(_, recovered)| **recovered).map(|(id, _)| id).collect();
        while let Some(to) = queue.pop() {
            let first = self.edges.partition_point(|(_, other)| *other < to);
            for (from, _) in self.edges[first..].iter().take_while(|(_, other)| *other == to) {
                if !std::mem::replace(&mut reached[*from as usize], true) {
                    queue.push(*from);
                }
            }
        }
        (0..).zip(&reached).find(|(_, reached)| !**reached).map(|(id, _)| id)
    }

    /// Replays the path from the initial state to `to`.
    fn trace(&self, to: u32) -> Vec<(String, String)> {
        let mut path = vec![to];
        while let Some(last) = path.last().copied().filter(|last| *last != 0) {
            path.push(self.parents[last as usize]);
        }
        let mut state = self.model.initial();
        let mut trace = vec![("in the beginning".to_owned(), self.model.describe(&state))];
        for id in path.iter().rev().skip(1) {
            let wanted = self.hashes[*id as usize];
            let Some(step) = self.model.steps(&state).into_iter().find(|step| self.canonical_hash(&step.next) == wanted) else {
                break;
            };
            state = step.next;
            trace.push((step.label.to_string(), self.model.describe(&state)));
        }
        trace
    }
}

impl Label {
    #[must_use]
    pub fn new(template: &'static str, member: usize, number: u8) -> Self {
        Self { template, member: u8::try_from(member).unwrap_or(u8::MAX), number }
    }
}

/// A member's name in traces: A, B, and so on.
#[must_use]
pub fn member_letter(member: u8) -> char {
    char::from(b'A' + member.min(25))
}

impl std::fmt::Display for Label {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let text = self.template.replace("{m}", &member_letter(self.member).to_string());
        let text = text.replace("{n}", &self.number.to_string());
        f.write_str(&text.replace("{o}", &member_letter(self.number).to_string()))
    }
}

impl Hasher for IdentityHasher {
    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.0 = self.0.rotate_left(8) ^ u64::from(*byte);
        }
    }

    fn write_u64(&mut self, number: u64) {
        self.0 = number;
    }

    fn finish(&self) -> u64 {
        self.0
    }
}
