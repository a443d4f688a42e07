//! A standalone supervisor, for tests and for images that cannot carry the full `regent` binary.
//!
//! `regent-supervisor --socket S --data-dir D --run-dir R [--user U] [--agent U] [--root DIR] [--namespace auto|never] -- PROGRAM [ARGS]`

use std::path::PathBuf;
use std::process::ExitCode;

use regent_supervisor::{Namespace, Options};

const USAGE: &str = "usage: regent-supervisor --socket PATH --data-dir PATH --run-dir PATH [--user USER] [--agent USER] [--root PATH] \
                     [--namespace auto|never] -- PROGRAM [ARGS]";

fn main() -> ExitCode {
    if let Some(code) = regent_supervisor::main_if_internal(std::env::args_os()) {
        return code;
    }
    match parse(std::env::args().skip(1)) {
        Ok(options) => regent_supervisor::run(options),
        Err(error) => {
            eprintln!("{error}\n{USAGE}");
            ExitCode::from(2)
        }
    }
}

fn parse(mut args: impl Iterator<Item = String>) -> Result<Options, String> {
    let (mut socket, mut data_dir, mut run_dir) = (None, None, None);
    let (mut user, mut agent, mut root, mut namespace) = (None, None, None, Namespace::Auto);
    while let Some(option) = args.next().filter(|option| option != "--") {
        let mut value = || args.next().ok_or_else(|| format!("{option} needs a value"));
        match option.as_str() {
            "--socket" => socket = Some(PathBuf::from(value()?)),
            "--data-dir" => data_dir = Some(PathBuf::from(value()?)),
            "--run-dir" => run_dir = Some(PathBuf::from(value()?)),
            "--user" => user = Some(value()?),
            "--agent" => agent = Some(value()?),
            "--root" => root = Some(PathBuf::from(value()?)),
            "--namespace" => {
                namespace = match value()?.as_str() {
                    "auto" => Namespace::Auto,
                    "never" => Namespace::Never,
                    other => return Err(format!("--namespace is auto or never, not {other}")),
                }
            }
            other => return Err(format!("unknown option {other}")),
        }
    }
    Ok(Options {
        socket: socket.ok_or("--socket is missing")?,
        data_dir: data_dir.ok_or("--data-dir is missing")?,
        run_dir: run_dir.ok_or("--run-dir is missing")?,
        user,
        agent,
        root,
        command: args.collect(),
        namespace,
    })
}
