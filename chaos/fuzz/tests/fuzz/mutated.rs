//! Runs each fuzz target for one second on mutations of its sample inputs (seeds). If the environment variable `SEED` is set, it
//! selects one target to run for sixty seconds. `REGENT_FUZZ_SECONDS` sets the time for all targets. `SEED` (default 0) also
//! initializes the random number generator, so a failure can be reproduced.

use std::panic::{AssertUnwindSafe, catch_unwind, set_hook, take_hook};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed, TestRunner};
use regent_fuzz::TARGETS;

/// A change to a seed. The first field of each variant is an offset, in 65536ths of the input's length.
#[derive(Clone, Debug)]
enum Mutation {
    Delete(u16, usize),
    Insert(u16, Vec<u8>),
    Repeat(u16, usize),
    /// Replaces the next number in the input.
    Number(u16, &'static str),
}

const EDGE_NUMBERS: [&str; 10] = [
    "0",
    "1",
    "-1",
    "4294967295",
    "2147483648",
    "9223372036854775806",
    "9223372036854775807",
    "18446744073709551615",
    "1e999",
    "FFFFFFFF",
];

fn any_mutation() -> impl Strategy<Value = Mutation> {
    prop_oneof![
        (any::<u16>(), 1..40_usize).prop_map(|(at, length)| Mutation::Delete(at, length)),
        (any::<u16>(), prop::collection::vec(any::<u8>(), 1..6)).prop_map(|(at, bytes)| Mutation::Insert(at, bytes)),
        (any::<u16>(), "[ -~\t\n]{1,8}").prop_map(|(at, text)| Mutation::Insert(at, text.into_bytes())),
        (any::<u16>(), 1..200_usize).prop_map(|(at, length)| Mutation::Repeat(at, length)),
        (any::<u16>(), prop::sample::select(EDGE_NUMBERS.to_vec())).prop_map(|(at, number)| Mutation::Number(at, number)),
        (any::<u16>(), prop::sample::select(EDGE_NUMBERS.to_vec())).prop_map(|(at, number)| Mutation::Number(at, number)),
    ]
}

fn apply(mut bytes: Vec<u8>, mutation: &Mutation) -> Vec<u8> {
    let offset = |at: u16| usize::from(at) * bytes.len() / 65536;
    match mutation {
        Mutation::Delete(at, length) => {
            let from = offset(*at);
            bytes.drain(from..(from + length).min(bytes.len()));
        }
        Mutation::Insert(at, new) => {
            let at = offset(*at);
            bytes.splice(at..at, new.iter().copied());
        }
        Mutation::Repeat(at, length) => {
            let from = offset(*at);
            let part = bytes[from..(from + length).min(bytes.len())].to_vec();
            bytes.splice(from..from, part);
        }
        Mutation::Number(at, number) => {
            let from = offset(*at);
            let Some(first) = bytes[from..].iter().position(u8::is_ascii_digit).map(|first| from + first) else { return bytes };
            let end = bytes[first..].iter().position(|byte| !byte.is_ascii_digit()).map_or(bytes.len(), |length| first + length);
            bytes.splice(first..end, number.bytes());
        }
    }
    bytes
}

/// The message and location of the last panic.
static LAST_PANIC: Mutex<String> = Mutex::new(String::new());

#[test]
fn no_fuzz_target_panics_on_mutated_input() {
    let number = |name: &str| std::env::var(name).ok().and_then(|text| text.parse::<u64>().ok());
    let (duration_s, selected) = (number("REGENT_FUZZ_SECONDS"), number("SEED").map(|seed| seed % TARGETS.len() as u64));
    let seed = number("SEED").unwrap_or_default();
    let mut failures = Vec::new();
    let hook = take_hook();
    set_hook(Box::new(|panic| *LAST_PANIC.lock().unwrap_or_else(PoisonError::into_inner) = panic.to_string()));
    for (index, target) in (0_u64..).zip(TARGETS) {
        let seconds = duration_s.unwrap_or_else(|| if selected == Some(index) { 60 } else { 1 });
        let seeds = (target.seeds)();
        let inputs = (prop::sample::select(seeds), prop::collection::vec(any_mutation(), 0..6))
            .prop_map(|(seed, edits)| edits.iter().fold(seed, apply));
        let started = Instant::now();
        let mut tried = 0;
        while started.elapsed() < Duration::from_secs(seconds) {
            // Seed the random number generator differently for each batch. Otherwise every batch would try the same inputs.
            let rng_seed = RngSeed::Fixed(seed.rotate_left(32) ^ tried);
            let mut runner = TestRunner::new(Config { cases: 64, rng_seed, failure_persistence: None, ..Config::default() });
            let result = runner.run(&inputs, |input| {
                let outcome = catch_unwind(AssertUnwindSafe(|| (target.run)(&input)));
                let message = || LAST_PANIC.lock().unwrap_or_else(PoisonError::into_inner).clone();
                outcome.map_err(|_| TestCaseError::fail(format!("{}\n  of {:?}", message(), String::from_utf8_lossy(&input))))
            });
            tried += 64;
            if let Err(error) = result {
                failures.push(format!("{}: {error}", target.name));
                break;
            }
        }
        println!("{}: {tried} inputs", target.name);
    }
    set_hook(hook);
    assert!(failures.is_empty(), "SEED={seed}: {}", failures.join("\n\n"));
}
