//! Runs a command of [`regent_core::task`] on a member, and shows or stores its output.

use std::io::{IsTerminal as _, Write};
use std::path::Path;
use std::time::Duration;

use regent_core::backup::backup_member;
use regent_core::task::{Task, frame};
use regent_core::view::MemberView;
use serde_json::json;
use tempfile::NamedTempFile;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::time::timeout;

use crate::args::Output;
use crate::client::Client;
use crate::failure::Failure;
use crate::host_access::HostAccess;
use crate::terminal;

/// Many times the archiver's keepalive interval, because a restore can make its host slow.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(120);
/// The limit of a line of messages, and of the output that is collected for JSON.
const MAX_TEXT_BYTES: usize = 16 << 20;

/// Where a command runs, and with which rights.
pub(crate) struct Runner {
    client: Client,
    member: MemberView,
    admin_password: Option<String>,
}

impl Runner {
    /// Selects the `named` member. Otherwise it selects the primary if `needs_primary`, or else the member that takes the backups.
    pub(crate) async fn find(
        client: &Client,
        named: Option<&str>,
        needs_primary: bool,
        host: &HostAccess,
    ) -> Result<Self, Failure> {
        let view = client.cluster_after_election().await?;
        let has_server = |member: &&MemberView| !member.id.is_source() && !member.database_address.is_empty();
        let preferred = if needs_primary { view.primary } else { backup_member(&view) };
        let preferred = view.members.iter().filter(has_server).find(|member| Some(member.id) == preferred);
        let member = match (named, preferred) {
            (Some(name), _) => crate::member::find(&view, name)?.clone(),
            (None, Some(member)) => member.clone(),
            (None, None) if needs_primary => {
                return Err(Failure::Refused("the cluster has no primary of its own: see `regentctl list`".to_owned()));
            }
            (None, None) => client.to_database_member().await?.own_view().await?,
        };
        let admin_password = match host.admin_password()? {
            None => client.admin_password_from_secret().await,
            given => given,
        };
        Ok(Self { client: client.for_members(&[&member.api_address]), member, admin_password })
    }

    /// Runs a command whose output is a report. With JSON output, it is wrapped unless the command prints JSON itself.
    pub(crate) async fn report(&self, task: &Task, output: Output) -> Result<(), Failure> {
        if output == Output::Table {
            let mut lines = Lines::new(|line| drop(writeln!(std::io::stdout(), "{}", terminal::clean_line(line))));
            return self.run(task, &mut lines).await;
        }
        let mut text = String::new();
        self.run(task, &mut Lines::new(|line| text.extend((text.len() < MAX_TEXT_BYTES).then(|| format!("{line}\n"))))).await?;
        let mut reply = serde_json::from_str(&text).unwrap_or_else(|_| json!({ "message": text.trim_end() }));
        (reply["member"], reply["host"]) = (json!(self.member.name), json!(self.member.host()));
        crate::print(output, &reply, String::new)
    }

    /// Runs a command whose output is data. `file` appears when it is complete. `None` and `-` mean standard output.
    pub(crate) async fn export(&self, task: &Task, file: Option<&Path>, output: Output) -> Result<(), Failure> {
        let Some(file) = file.filter(|file| *file != Path::new("-")) else {
            if std::io::stdout().is_terminal() {
                return Err(Failure::Usage("an export is not written to a terminal: name a file, or use a pipe".to_owned()));
            }
            return self.run(task, &mut std::io::stdout()).await;
        };
        let unwritable = |error: std::io::Error| Failure::Usage(format!("cannot write {}: {error}", file.display()));
        if file.exists() {
            return Err(Failure::Usage(format!("{} already exists: choose another file", file.display())));
        }
        let path = std::path::absolute(file).map_err(unwritable)?;
        let directory = regent_sys::fs::pin(path.parent().unwrap_or(&path)).map_err(unwritable)?;
        let mut partial = NamedTempFile::new_in(&directory).map_err(unwritable)?;
        self.run(task, &mut partial).await?;
        let target = partial.path().with_file_name(path.file_name().unwrap_or_default());
        partial.as_file().sync_all().and_then(|()| Ok(partial.persist_noclobber(target)?)).map_err(unwritable)?;
        crate::print(output, &json!({ "file": path, "member": self.member.name }), || format!("Wrote {}.", file.display()))
    }

    async fn run(&self, task: &Task, stdout: &mut dyn Write) -> Result<(), Failure> {
        let place = format!("{} ({})", self.member.name, self.member.host());
        let body = crate::host_access::sign(&self.client, json!(task), self.admin_password.as_deref()).await?;
        let stream = self.client.upgrade(regent_core::task::PATH, &body).await.map_err(|failure| match failure {
            Failure::Refused(message) if message.contains(regent_core::compat::NO_SUCH_PATH) => {
                Failure::Refused(format!("the agent of {place} is too old for this: run `regent {}` on that host", task.command))
            }
            other => other,
        })?;
        terminal::note(&format!("regentctl: running on {place}"));
        // The command's error is its last message.
        let mut error: Option<String> = None;
        let mut stderr = Lines::new(|line| match (&mut error, line.strip_prefix("regent: ")) {
            (Some(error), _) => error.extend((error.len() < MAX_TEXT_BYTES).then(|| format!("\n{line}"))),
            (None, Some(first)) => error = Some(first.to_owned()),
            (None, None) => terminal::note(line),
        });
        match relay(stream, stdout, &mut stderr, &place).await? {
            true => Ok(()),
            false => Err(Failure::Refused(error.unwrap_or_else(|| format!("the command has failed on {place}")))),
        }
    }
}

/// Returns whether the command succeeded. Ctrl-C cancels it, and waits for its cleanup. A second one does not wait.
async fn relay(
    stream: impl AsyncRead + AsyncWrite,
    stdout: &mut dyn Write,
    stderr: &mut dyn Write,
    place: &str,
) -> Result<bool, Failure> {
    let (mut frames, mut requests) = tokio::io::split(stream);
    let lost = |cause: &dyn std::fmt::Display| {
        Failure::OutcomeUnknown(format!("{cause}: {place} cancels the command, unless it had ended"))
    };
    let interrupts = async {
        let _first = tokio::signal::ctrl_c().await;
        terminal::note("regentctl: cancelling");
        let _closed = requests.shutdown().await;
        tokio::signal::ctrl_c().await
    };
    let output = async {
        loop {
            let next = timeout(SILENCE_TIMEOUT, next_frame(&mut frames)).await.map_err(|_| lost(&"the member is silent"))?;
            match next.map_err(|error| lost(&format!("the connection has ended ({error})")))? {
                (frame::EXIT, code) => return stdout.flush().map(|()| code == [0]).map_err(unwritable),
                (frame::STDOUT, content) => stdout.write_all(&content),
                (_, content) => stderr.write_all(&content),
            }
            .map_err(unwritable)?;
        }
    };
    tokio::select! {
        result = output => result,
        _ = interrupts => Err(lost(&"interrupted")),
    }
}

fn unwritable(error: std::io::Error) -> Failure {
    Failure::Usage(format!("cannot write the output: {error}"))
}

async fn next_frame(frames: &mut (impl AsyncRead + Unpin)) -> std::io::Result<(u8, Vec<u8>)> {
    let (kind, mut content) = (frames.read_u8().await?, vec![0; frames.read_u16().await?.into()]);
    frames.read_exact(&mut content).await.map(|_| (kind, content))
}

/// Passes on each complete line.
struct Lines<F> {
    pending: Vec<u8>,
    on_line: F,
}

impl<F: FnMut(&str)> Lines<F> {
    fn new(on_line: F) -> Self {
        Self { pending: Vec::new(), on_line }
    }
}

impl<F: FnMut(&str)> Write for Lines<F> {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        for part in bytes.split_inclusive(|byte| *byte == b'\n') {
            self.pending.extend_from_slice(part);
            if part.ends_with(b"\n") || self.pending.len() > MAX_TEXT_BYTES {
                (self.on_line)(String::from_utf8_lossy(&std::mem::take(&mut self.pending)).trim_end_matches('\n'));
            }
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}
