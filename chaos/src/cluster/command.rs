//! Runs small system tools (`ip`, `nft`, `regent certs`) to completion.

use std::ffi::OsStr;
use std::io::{self, ErrorKind};
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};

/// Time for a newly written binary to become executable. Only guards against a hang.
const FILE_BUSY_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs a tool; its error output becomes the error.
pub(crate) fn run<S: AsRef<OsStr>>(program: impl AsRef<OsStr>, args: impl IntoIterator<Item = S>) -> Result<()> {
    let mut command = Command::new(program);
    command.args(args).stdin(Stdio::null());
    let line = command_line(&command);
    let output = output_with_retry(&mut command).with_context(|| format!("run `{line}`"))?;
    if !output.status.success() {
        bail!("`{line}` failed ({}): {}", output.status, String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(())
}

/// Runs a tool with its standard error visible to the user, and returns its standard output.
pub(crate) fn run_verbose(mut command: Command) -> Result<String> {
    let line = command_line(&command);
    let output = command.stdin(Stdio::null()).stderr(Stdio::inherit()).output().with_context(|| format!("run `{line}`"))?;
    if !output.status.success() {
        bail!("`{line}` failed ({})", output.status);
    }
    String::from_utf8(output.stdout).with_context(|| format!("read what `{line}` printed"))
}

/// Runs the command, and retries on "Text file busy". That error occurs if another thread forked while the binary was being
/// written: the forked child keeps the binary open for writing until it calls exec.
fn output_with_retry(command: &mut Command) -> io::Result<Output> {
    let deadline = Instant::now() + FILE_BUSY_TIMEOUT;
    loop {
        match command.output() {
            Err(error) if error.kind() == ErrorKind::ExecutableFileBusy && Instant::now() < deadline => {
                std::thread::sleep(Duration::from_millis(5));
            }
            result => return result,
        }
    }
}

fn command_line(command: &Command) -> String {
    let argv = std::iter::once(command.get_program()).chain(command.get_args());
    argv.map(|arg| arg.to_string_lossy().into_owned()).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::os::unix::fs::OpenOptionsExt as _;

    use super::*;

    #[test]
    fn command_is_retried_while_its_executable_is_open_for_writing() {
        let dir = tempfile::tempdir().expect("directory");
        let path = dir.path().join("program");
        let mut file = std::fs::OpenOptions::new().write(true).create_new(true).mode(0o755).open(&path).expect("create");
        file.write_all(b"#!/bin/sh\n").expect("write");
        let closing = std::thread::spawn(move || {
            std::thread::sleep(Duration::from_millis(50));
            drop(file);
        });
        run(&path, [""; 0]).expect("run");
        closing.join().expect("closed");
    }
}
