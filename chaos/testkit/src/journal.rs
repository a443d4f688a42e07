//! The file in which a test executable reports timeouts, other panics and skips to its runner.
//!
//! Each line has three fields, separated by tabs: kind, test and message.

use std::fs::File;
use std::io::Write as _;
use std::sync::Once;

use crate::TimeoutPanic;

/// The environment variable with the journal's path. Without it nothing is recorded.
pub const PATH_VARIABLE: &str = "REGENT_TEST_JOURNAL";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A wait helper reached its deadline.
    Timeout,
    /// Any other panic.
    Panic,
    /// The test did not run.
    Skip,
}

/// One line of the journal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    pub kind: Kind,
    /// The name of the thread. The test harness names each test's thread after the test.
    pub test: String,
    /// The first line of the message.
    pub message: String,
}

impl Entry {
    /// Parses one line. Returns `None` if it is malformed.
    #[must_use]
    pub fn parse(line: &str) -> Option<Self> {
        let (name, rest) = line.split_once('\t')?;
        let (test, message) = rest.split_once('\t')?;
        let kind = [Kind::Timeout, Kind::Panic, Kind::Skip].into_iter().find(|kind| format!("{kind:?}") == name)?;
        Some(Self { kind, test: test.to_owned(), message: message.to_owned() })
    }
}

/// Records every panic from now on, so that a timeout in one task cannot hide a failed assertion in another.
pub fn record_panics() {
    static INSTALLED: Once = Once::new();
    // Destructors call this too, through the wait helpers. Setting a hook while unwinding would abort the process, so skip it then.
    if std::thread::panicking() {
        return;
    }
    INSTALLED.call_once(|| {
        let print = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            match panic.payload().downcast_ref::<TimeoutPanic>() {
                Some(TimeoutPanic(message)) => record(Kind::Timeout, message),
                None => record(Kind::Panic, panic.payload_as_str().unwrap_or_default()),
            }
            print(panic);
        }));
    });
}

pub(crate) fn record(kind: Kind, message: &str) {
    let Some(path) = std::env::var_os(PATH_VARIABLE) else { return };
    let thread = std::thread::current();
    let line = format!("{kind:?}\t{}\t{}\n", thread.name().unwrap_or_default(), message.lines().next().unwrap_or_default());
    // Append with a single write, so that the lines of parallel tests do not interleave.
    let written = File::options().append(true).open(path).and_then(|mut file| file.write_all(line.as_bytes()));
    written.expect("append to the test journal");
}
