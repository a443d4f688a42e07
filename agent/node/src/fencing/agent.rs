//! Runs a standard fence agent. It reads `name=value` lines from standard input, and answers with its exit status.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, ExitStatus};
use std::time::{Duration, Instant};

use regent_core::power_fencing::Power;
use rustix::fs::{MemfdFlags, memfd_create};
use rustix::process::{Pid, Signal, kill_process_group};

use super::{FenceDevice, ipmitool};

const AGENT_DIR: &str = "/usr/sbin";
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The exit status with which the action `status` reports a host that is off.
const STATUS_OFF: i32 = 2;
const OUTPUT_MAX: usize = 64 << 10;
const MESSAGE_MAX: usize = 300;
/// The values of all other options are removed from messages, because a misspelt option may hold a password.
const PUBLIC_OPTIONS: [&str; 5] = ["ip", "ipaddr", "ipport", "plug", "port"];

/// One use of a device. Its methods block.
pub struct FenceRun<'a> {
    pub device: &'a FenceDevice,
    /// The user and group IDs under which root runs the fence agent.
    pub user: Option<(u32, u32)>,
    pub is_cancelled: &'a dyn Fn() -> bool,
}

impl FenceRun<'_> {
    pub fn status(&self) -> Result<Power, String> {
        Ok(if self.run("status", &[0, STATUS_OFF])?.0 == STATUS_OFF { Power::Off } else { Power::On })
    }

    /// Reads the power state back, so that a program that merely exits with 0 confirms nothing.
    pub fn power_off(&self) -> Result<Power, String> {
        self.run("off", &[0]).and_then(|_| self.status())
    }

    /// Fails if the fence agent does not know an option. It would only ignore that option, and write its value to syslog.
    pub fn check_options(&self) -> Result<(), String> {
        let device = &FenceDevice { options: BTreeMap::new(), ..self.device.clone() };
        let reply = FenceRun { device, ..*self }.run("metadata", &[0]);
        let metadata = reply.map_err(|error| format!("the action `metadata` failed: {error}"))?.1.replace('-', "_");
        let unknown = self.device.options.keys().find(|name| !metadata.contains(&format!("name=\"{}\"", name.replace('-', "_"))));
        unknown.map_or(Ok(()), |name| Err(format!("the fence agent has no option `{name}`")))
    }

    /// Returns the exit status and the output.
    fn run(&self, action: &str, expected: &[i32]) -> Result<(i32, String), String> {
        let program = Path::new(AGENT_DIR).join(&self.device.agent);
        let (mut child, output) = self.spawn(&program, action).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => format!("{} is missing: install the package fence-agents", program.display()),
            _ => format!("cannot run {}: {error}", program.display()),
        })?;
        let status = self.wait(&mut child).map_err(|error| error.to_string())?;
        let mut bytes = vec![0; OUTPUT_MAX];
        let length = output.read_at(&mut bytes, 0).unwrap_or(0);
        let text = String::from_utf8_lossy(&bytes[..length]).into_owned();
        match status.code() {
            Some(code) if expected.contains(&code) => Ok((code, text)),
            _ => Err(format!("{} ({status})", summarize(&text, &self.device.options))),
        }
    }

    /// Input and output are files in memory, which unlike pipes block neither side.
    fn spawn(&self, program: &Path, action: &str) -> io::Result<(Child, File)> {
        let in_memory = || memfd_create("fence-agent", MemfdFlags::CLOEXEC).map(File::from);
        let (input, output, mut options) = (in_memory()?, in_memory()?, self.device.options.clone());
        let mut command = Command::new(program);
        command.env_clear().env("PATH", "/usr/sbin:/usr/bin").env("LANG", "C.UTF-8").current_dir("/").process_group(0);
        if let Some((user, group)) = self.user {
            command.uid(user).gid(group);
        }
        ipmitool::hide_password(&mut command, &mut options)?;
        // The action comes first, because a fence agent that reads none reboots the host.
        let lines: String = options.iter().map(|(name, value)| option_line(name, value)).collect();
        input.write_all_at(format!("action={action}\n{lines}").as_bytes(), 0)?;
        Ok((command.stdin(input).stdout(output.try_clone()?).stderr(output.try_clone()?).spawn()?, output))
    }

    fn wait(&self, child: &mut Child) -> io::Result<ExitStatus> {
        let (started, timeout) = (Instant::now(), Duration::from_millis(self.device.timeout_ms));
        while started.elapsed() < timeout && !(self.is_cancelled)() {
            if let Some(status) = child.try_wait()? {
                return Ok(status);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        // The whole group, or a helper such as ipmitool could still switch the host off.
        kill_process_group(Pid::from_child(child), Signal::KILL)?;
        child.wait()?;
        Err(io::Error::other(if (self.is_cancelled)() {
            "cancelled".to_owned()
        } else {
            format!("no answer within {timeout:?}")
        }))
    }
}

/// Fence agents strip outer spaces and one pair of quotes, so a value that has them is quoted.
fn option_line(name: &str, value: &str) -> String {
    let quote = if value.trim() != value || value.starts_with('"') { "\"" } else { "" };
    format!("{name}={quote}{value}{quote}\n")
}

/// The end of a fence agent's output as one line, without credentials.
fn summarize(output: &str, options: &BTreeMap<String, String>) -> String {
    let is_flag = |value: &str| value.len() < 2 || ["true", "false"].contains(&value);
    let mut secrets: Vec<&String> = options
        .iter()
        .filter(|(name, value)| !PUBLIC_OPTIONS.contains(&name.as_str()) && !is_flag(value))
        .map(|(_, value)| value)
        .collect();
    // The longest first, because a password may contain the user name.
    secrets.sort_by_key(|secret| std::cmp::Reverse(secret.len()));
    let text = secrets.into_iter().fold(output.to_owned(), |text, secret| text.replace(secret, "***"));
    let lines = text
        .lines()
        .map(|line| ["ERROR: ", "WARNING: "].iter().find_map(|level| line.split_once(level)).map_or(line, |(_, rest)| rest));
    let text = lines.map(str::trim).filter(|line| !line.is_empty()).collect::<Vec<_>>().join("; ").replace(char::is_control, " ");
    if text.is_empty() {
        "no output".to_owned()
    } else {
        text[text.ceil_char_boundary(text.len().saturating_sub(MESSAGE_MAX))..].to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A shell reads the option lines as assignments, so the last option can hold the test's script.
    fn power_off(script: &str) -> Result<Power, String> {
        let options = [
            ("pasword".to_owned(), "admin-hunter2".to_owned()),
            ("username".to_owned(), "admin".to_owned()),
            ("z".to_owned(), format!("; {script}")),
        ];
        let device = FenceDevice { agent: "/bin/sh".into(), options: options.into(), timeout_ms: 1000 };
        FenceRun { device: &device, user: None, is_cancelled: &|| false }.power_off()
    }

    #[test]
    fn only_a_successful_power_off_and_the_status_off_confirm() {
        assert_eq!(power_off("[ $action = off ] || exit 2"), Ok(Power::Off));
        assert_eq!(power_off("exit 0"), Ok(Power::On));
        assert!(power_off("exit 2").is_err());
        assert_eq!(power_off("sleep 600").unwrap_err(), "no answer within 1s");
    }

    #[test]
    fn errors_omit_credentials_even_under_a_misspelt_option() {
        assert_eq!(power_off("echo 12:00 ERROR: bad $pasword >&2; exit 1").unwrap_err(), "bad *** (exit status: 1)");
    }
}
