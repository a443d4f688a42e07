//! `watch`: refreshes in place on a terminal, else prints one line per change.
//!
//! It polls once per interval, bounded by the request timeout at each address. A slow poll delays the next, so polls never
//! overlap.

use std::io::{IsTerminal, Read, Write};
use std::time::Duration;

use regent_core::serving::Serving;
use regent_core::state::Phase;
use regent_core::status_keys::with_standard_keys;
use regent_core::view::ClusterView;
use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcsetattr};
use tokio::sync::mpsc;
use tokio::time::sleep;

use crate::args::Output;
use crate::client::Client;
use crate::failure::Failure;
use crate::{tables, terminal};

/// Reads key presses without line buffering or echo. Restores the terminal when dropped.
struct Keyboard {
    saved_modes: Option<Termios>,
    key_presses: mpsc::Receiver<u8>,
}

/// Runs until the user presses q or Ctrl-C, or stdout is closed.
pub(crate) async fn watch(client: &Client, interval: Duration, output: Output) -> Result<(), Failure> {
    let in_place = std::io::stdout().is_terminal() && output == Output::Table;
    let mut keys = in_place.then(Keyboard::open);
    let mut last = String::new();
    loop {
        let status = tokio::select! {
            status = client.cluster() => status,
            () = wait_for_quit(keys.as_mut()) => return Ok(()),
        };
        let written = if in_place { refresh(&status, interval) } else { print_if_changed(&status, &mut last, output) };
        if written.is_err() {
            return Ok(());
        }
        tokio::select! {
            () = sleep(interval) => {}
            () = wait_for_quit(keys.as_mut()) => return Ok(()),
        }
    }
}

async fn wait_for_quit(keys: Option<&mut Keyboard>) {
    let quit = async {
        match keys {
            Some(keys) => while !matches!(keys.key_presses.recv().await, Some(b'q' | b'Q' | 3) | None) {},
            None => std::future::pending().await,
        }
    };
    tokio::select! {
        _ = tokio::signal::ctrl_c() => {}
        () = quit => {}
    }
}

fn refresh(status: &Result<ClusterView, Failure>, interval: Duration) -> std::io::Result<()> {
    let text = match status {
        Ok(view) => tables::cluster(view),
        Err(failure) => terminal::clean_lines(&format!("{failure}\n")),
    };
    let text = format!("{text}{}", terminal::details_hint(&text).unwrap_or_default());
    let mut out = std::io::stdout().lock();
    // To avoid flicker, move the cursor home, clear each line to its end, and then clear the rest of the screen.
    write!(out, "\x1b[H{}\x1b[K\n\x1b[Kevery {interval:?}, q quits\x1b[J", text.trim_end().replace('\n', "\x1b[K\n"))?;
    out.flush()
}

fn print_if_changed(status: &Result<ClusterView, Failure>, last: &mut String, output: Output) -> std::io::Result<()> {
    let text = match status {
        Ok(view) => state_line(view),
        Err(failure) => terminal::clean_line(&failure.to_string()),
    };
    if text == *last {
        return Ok(());
    }
    let mut out = std::io::stdout().lock();
    match (output, status) {
        (Output::Json, Ok(view)) => {
            writeln!(out, "{}", terminal::escape_json(&with_standard_keys("/cluster", &serde_json::json!(view).to_string())))?
        }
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

/// The line that is compared between polls. It has roles, states, phases and messages, but no positions or times.
fn state_line(view: &ClusterView) -> String {
    let primary = view.primary.map_or_else(|| "none".to_owned(), |primary| tables::name(view, primary));
    let phase = match &view.phase {
        None => "-",
        Some(Phase::Appointed) => "appointed",
        Some(Phase::Serving) if Serving::of(view).ok => "serving",
        Some(Phase::Serving) => "not-serving",
        Some(Phase::Vacated { .. }) => "vacated",
    };
    let members = view.members.iter().map(|member| {
        let mut text = format!("{}={}/{}", member.name, member.role.as_str(), tables::variant_name(&member.server));
        if !member.why_not.is_empty() {
            text.push_str(&format!(" ({})", member.why_not));
        }
        text
    });
    format!(
        "epoch={} primary={primary} phase={phase} mode={} paused={} {} | {}",
        view.epoch.0,
        tables::variant_name(&view.sync.mode),
        view.paused,
        members.collect::<Vec<_>>().join(" "),
        view.status
    )
}

impl Keyboard {
    fn open() -> Self {
        let saved_modes = tcgetattr(std::io::stdin()).ok();
        if let Some(mut modes) = saved_modes.clone() {
            modes.local_modes.remove(LocalModes::ICANON | LocalModes::ECHO);
            // If this fails, keys need Enter, which is still usable.
            let _ = tcsetattr(std::io::stdin(), OptionalActions::Now, &modes);
        }
        let _ = write!(std::io::stdout(), "\x1b[2J\x1b[?25l");
        let (sender, key_presses) = mpsc::channel(16);
        // The thread ends with the process, because a terminal read cannot be cancelled.
        std::thread::spawn(move || {
            for byte in std::io::stdin().lock().bytes().map_while(Result::ok) {
                if sender.blocking_send(byte).is_err() {
                    return;
                }
            }
            // Keep the sender alive, so that a closed stdin does not quit the command.
            std::thread::park();
        });
        Self { saved_modes, key_presses }
    }
}

impl Drop for Keyboard {
    fn drop(&mut self) {
        if let Some(modes) = &self.saved_modes {
            let _ = tcsetattr(std::io::stdin(), OptionalActions::Now, modes);
        }
        let _ = writeln!(std::io::stdout(), "\x1b[?25h");
    }
}
