//! Seeds, changed here and there: a second for each target, and sixty for the one whose turn it is by `SEED`; or `REGENT_FUZZ_SECONDS`
//! for each. `SEED` (default 0) also determines the inputs, so a failure can be repeated.

use std::panic::{AssertUnwindSafe, catch_unwind, set_hook, take_hook};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed, TestRunner};
use regent_fuzz::TARGETS;

/// A change; places are shares of the whole, in 65536ths.
#[derive(Clone, Debug)]
enum Edit {
    Cut(u16, usize),
    Insert(u16, Vec<u8>),
    Repeat(u16, usize),
    /// Puts another number where there is one.
    Number(u16, &'static str),
}

const NUMBERS: [&str; 10] = [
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

fn edit() -> impl Strategy<Value = Edit> {
    prop_oneof![
        (any::<u16>(), 1..40_usize).prop_map(|(at, length)| Edit::Cut(at, length)),
        (any::<u16>(), prop::collection::vec(any::<u8>(), 1..6)).prop_map(|(at, bytes)| Edit::Insert(at, bytes)),
        (any::<u16>(), "[ -~\t\n]{1,8}").prop_map(|(at, text)| Edit::Insert(at, text.into_bytes())),
        (any::<u16>(), 1..200_usize).prop_map(|(at, length)| Edit::Repeat(at, length)),
        (any::<u16>(), prop::sample::select(NUMBERS.to_vec())).prop_map(|(at, number)| Edit::Number(at, number)),
        (any::<u16>(), prop::sample::select(NUMBERS.to_vec())).prop_map(|(at, number)| Edit::Number(at, number)),
    ]
}

fn apply(mut bytes: Vec<u8>, edit: &Edit) -> Vec<u8> {
    let place = |at: u16| usize::from(at) * bytes.len() / 65536;
    match edit {
        Edit::Cut(at, length) => {
            let from = place(*at);
            bytes.drain(from..(from + length).min(bytes.len()));
        }
        Edit::Insert(at, new) => {
            let at = place(*at);
            bytes.splice(at..at, new.iter().copied());
        }
        Edit::Repeat(at, length) => {
            let from = place(*at);
            let part = bytes[from..(from + length).min(bytes.len())].to_vec();
            bytes.splice(from..from, part);
        }
        Edit::Number(at, number) => {
            let from = place(*at);
            let Some(first) = bytes[from..].iter().position(u8::is_ascii_digit).map(|first| from + first) else { return bytes };
            let end = bytes[first..].iter().position(|byte| !byte.is_ascii_digit()).map_or(bytes.len(), |length| first + length);
            bytes.splice(first..end, number.bytes());
        }
    }
    bytes
}

/// What the last panic said, and where.
static SAID: Mutex<String> = Mutex::new(String::new());

#[test]
fn nothing_that_reads_what_others_wrote_can_be_upset() {
    let number = |name: &str| std::env::var(name).ok().and_then(|text| text.parse::<u64>().ok());
    let (each, turn) = (number("REGENT_FUZZ_SECONDS"), number("SEED").map(|seed| seed % TARGETS.len() as u64));
    let seed = number("SEED").unwrap_or_default();
    let mut found = Vec::new();
    let hook = take_hook();
    set_hook(Box::new(|panic| *SAID.lock().unwrap_or_else(PoisonError::into_inner) = panic.to_string()));
    for (place, target) in (0_u64..).zip(TARGETS) {
        let seconds = each.unwrap_or_else(|| if turn == Some(place) { 60 } else { 1 });
        let seeds = (target.seeds)();
        let inputs = (prop::sample::select(seeds), prop::collection::vec(edit(), 0..6))
            .prop_map(|(seed, edits)| edits.iter().fold(seed, apply));
        let begun = Instant::now();
        let mut tried = 0;
        while begun.elapsed() < Duration::from_secs(seconds) {
            // Each batch has a seed of its own, or it would repeat the previous one.
            let rng_seed = RngSeed::Fixed(seed.rotate_left(32) ^ tried);
            let mut runner = TestRunner::new(Config { cases: 64, rng_seed, failure_persistence: None, ..Config::default() });
            let result = runner.run(&inputs, |input| {
                let ended = catch_unwind(AssertUnwindSafe(|| (target.run)(&input)));
                let said = || SAID.lock().unwrap_or_else(PoisonError::into_inner).clone();
                ended.map_err(|_| TestCaseError::fail(format!("{}\n  of {:?}", said(), String::from_utf8_lossy(&input))))
            });
            tried += 64;
            if let Err(error) = result {
                found.push(format!("{}: {error}", target.name));
                break;
            }
        }
        println!("{}: {tried} inputs", target.name);
    }
    set_hook(hook);
    assert!(found.is_empty(), "SEED={seed}: {}", found.join("\n\n"));
}
