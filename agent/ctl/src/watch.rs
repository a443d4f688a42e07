//! `watch`: refreshes in place on a terminal, else prints one line per change.
//!
//! It polls once per interval, bounded by the request timeout at each address. A slow poll delays the next, so polls never
//! overlap.

use std::io::{IsTerminal, Read, Write};
use std::time::Duration;

use regent_core::serving::Serving;
use regent_core::state::Phase;
use regent_core::view::ClusterView;
use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcsetattr};
use tokio::sync::mpsc;
use tokio::time::sleep;

use crate::args::Output;
use crate::client::Client;
use crate::failure::Failure;
use crate::{tables, terminal};

/// Keys without Enter and without echo, until dropped.
struct Keys {
    before: Option<Termios>,
    pressed: mpsc::Receiver<u8>,
}

/// Until q, Ctrl-C, or the reader of the lines goes away.
pub(crate) async fn watch(client: &Client, interval: Duration, output: Output) -> Result<(), Failure> {
    let in_place = std::io::stdout().is_terminal() && output == Output::Table;
    let mut keys = in_place.then(Keys::open);
    let mut last = String::new();
    loop {
        let look = tokio::select! {
            look = client.cluster() => look,
            () = end(keys.as_mut()) => return Ok(()),
        };
        let written = if in_place { refresh(&look, interval) } else { line(&look, &mut last, output) };
        if written.is_err() {
            return Ok(());
        }
        tokio::select! {
            () = sleep(interval) => {}
            () = end(keys.as_mut()) => return Ok(()),
        }
    }
}

async fn end(keys: Option<&mut Keys>) {
    let quit = async {
        match keys {
            Some(keys) => while !matches!(keys.pressed.recv().await, Some(b'q' | b'Q' | 3) | None) {},
            None => std::future::pending().await,
        }
    };
    tokio::select! {
        _ = tokio::signal::ctrl_c() => {}
        () = quit => {}
    }
}

fn refresh(look: &Result<ClusterView, Failure>, interval: Duration) -> std::io::Result<()> {
    let text = match look {
        Ok(view) => tables::cluster(view),
        Err(failure) => terminal::lines(&format!("{failure}\n")),
    };
    let text = format!("{text}{}", terminal::details_hint(&text).unwrap_or_default());
    let mut out = std::io::stdout().lock();
    // Home, each line cleared to its end, the rest of the screen cleared: no flicker.
    write!(out, "\x1b[H{}\x1b[K\n\x1b[Kevery {interval:?}, q quits\x1b[J", text.trim_end().replace('\n', "\x1b[K\n"))?;
    out.flush()
}

fn line(look: &Result<ClusterView, Failure>, last: &mut String, output: Output) -> std::io::Result<()> {
    let text = match look {
        Ok(view) => change(view),
        Err(failure) => terminal::line(&failure.to_string()),
    };
    if text == *last {
        return Ok(());
    }
    let mut out = std::io::stdout().lock();
    match (output, look) {
        (Output::Json, Ok(view)) => writeln!(out, "{}", terminal::json(&serde_json::json!(view).to_string()))?,
        (Output::Json, Err(_)) => writeln!(out, "{}", serde_json::json!({ "error": text }))?,
        (Output::Table, _) => writeln!(out, "{} {text}", jiff::Timestamp::now())?,
    }
    if output == Output::Table
        && let (None, Some(hint)) = (terminal::details_hint(last), terminal::details_hint(&text))
    {
        terminal::note(hint);
    }
    *last = text;
    out.flush()
}

/// What counts as a change: roles, states, phases and words, not positions and times.
fn change(view: &ClusterView) -> String {
    let primary = view.primary.map_or_else(|| "none".to_owned(), |primary| tables::name(view, primary));
    let phase = match &view.phase {
        None => "-",
        Some(Phase::Appointed) => "appointed",
        Some(Phase::Serving) if Serving::of(view).ok => "serving",
        Some(Phase::Serving) => "not-serving",
        Some(Phase::Vacated { .. }) => "vacated",
    };
    let members = view.members.iter().map(|member| {
        let mut text = format!("{}={}/{}", member.name, member.role.as_str(), tables::word(&member.server));
        if !member.why_not.is_empty() {
            text.push_str(&format!(" ({})", member.why_not));
        }
        text
    });
    format!(
        "epoch={} primary={primary} phase={phase} mode={} paused={} {} | {}",
        view.epoch.0,
        tables::word(&view.sync.mode),
        view.paused,
        members.collect::<Vec<_>>().join(" "),
        view.status
    )
}

// === impl Keys ===

impl Keys {
    fn open() -> Self {
        let before = tcgetattr(std::io::stdin()).ok();
        if let Some(mut modes) = before.clone() {
            modes.local_modes.remove(LocalModes::ICANON | LocalModes::ECHO);
            // Without it keys need Enter: still usable.
            let _ = tcsetattr(std::io::stdin(), OptionalActions::Now, &modes);
        }
        let _ = write!(std::io::stdout(), "\x1b[2J\x1b[?25l");
        let (sender, pressed) = mpsc::channel(16);
        // Ends with the process: a read of the terminal cannot be called back.
        std::thread::spawn(move || {
            for byte in std::io::stdin().lock().bytes().map_while(Result::ok) {
                if sender.blocking_send(byte).is_err() {
                    return;
                }
            }
            // A closed input is no wish to end.
            std::thread::park();
        });
        Self { before, pressed }
    }
}

impl Drop for Keys {
    fn drop(&mut self) {
        if let Some(before) = &self.before {
            let _ = tcsetattr(std::io::stdin(), OptionalActions::Now, before);
        }
        let _ = writeln!(std::io::stdout(), "\x1b[?25h");
    }
}
