//! Logging to standard error, as text or JSON. The log level can be changed at run time.

mod raft_warnings;

use std::io::{self, IsTerminal, Write};
use std::sync::{Arc, LazyLock, Mutex, PoisonError};

use clap::ValueEnum;
use regent_supervisor::Tail;
use tracing_subscriber::fmt::writer::MakeWriterExt;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Layer, Registry, fmt, reload};

static RECENT_OUTPUT: LazyLock<Mutex<Tail>> = LazyLock::new(|| Mutex::new(Tail::new(64 << 10)));

/// Changes what is logged, in the syntax of `RUST_LOG`.
pub type LogControl = Arc<dyn Fn(&str) -> Result<(), String> + Send + Sync>;

/// The format of log lines.
#[derive(Clone, Copy, ValueEnum)]
pub enum LogFormat {
    /// Write human-readable text.
    Text,
    /// Write one JSON object per line.
    Json,
}

pub fn start(format: LogFormat) -> LogControl {
    let (filter, control) = filter(&std::env::var("RUST_LOG").unwrap_or_else(|_| "info".to_owned()));
    let lines = fmt::layer().with_writer(io::stderr.and(|| RecentOutputWriter));
    let colours = io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none();
    let lines = match format {
        LogFormat::Text => lines.with_target(false).with_ansi(colours).boxed(),
        LogFormat::Json => lines.json().boxed(),
    };
    tracing_subscriber::registry().with(filter).with(lines).with(raft_warnings::RaftWarningLimit::default()).init();
    control
}

/// The last 64 KiB that this process logged, without a terminal's colours.
pub fn recent() -> String {
    let text = RECENT_OUTPUT.lock().unwrap_or_else(PoisonError::into_inner).whole_lines();
    let mut parts = text.split("\x1b[");
    parts.next().into_iter().chain(parts.map(|part| part.split_once('m').map_or(part, |(_, rest)| rest))).collect()
}

struct RecentOutputWriter;

impl Write for RecentOutputWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        RECENT_OUTPUT.lock().unwrap_or_else(PoisonError::into_inner).push(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Builds the log filter and its reload handle. The filter limits openraft to warnings, because openraft logs every message at
/// `info`. Regent logs the important Raft events itself.
fn filter(directives: &str) -> (reload::Layer<EnvFilter, Registry>, LogControl) {
    let quiet = |directives: &str| format!("openraft=warn,{directives}");
    let (filter, handle) = reload::Layer::new(EnvFilter::new(quiet(directives)));
    let control = move |text: &str| {
        let filter = EnvFilter::try_new(quiet(text)).map_err(|error| error.to_string())?;
        handle.reload(filter).map_err(|error| error.to_string())
    };
    (filter, Arc::new(control))
}

#[cfg(test)]
mod tests {
    use tracing::{Level, enabled};

    use super::*;

    #[test]
    fn openraft_stays_at_warn_when_the_level_is_raised() {
        let (filter, control) = filter("info");
        tracing::subscriber::with_default(tracing_subscriber::registry().with(filter), || {
            assert!(!enabled!(target: "regent", Level::DEBUG));
            control("debug").unwrap();
            assert!(enabled!(target: "regent", Level::DEBUG));
            assert!(!enabled!(target: "openraft", Level::INFO));
        });
    }
}
