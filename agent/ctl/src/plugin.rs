//! The `kubectl regent` plugin: the commands of `regentctl` for a cluster in Kubernetes.
//!
//! It connects through `kubectl`, so it supports every authentication method that `kubectl` does and never reads a kubeconfig.
//! The first positional argument names the database: `kubectl regent switchover -n prod shop --to shop-1`.

use std::ffi::OsStr;
use std::path::Path;

use clap::{Arg, ArgMatches, Command, CommandFactory, FromArgMatches};

use crate::args::Args;

/// The name by which `kubectl` finds its plugin.
const NAME: &str = "kubectl-regent";
/// Which database is meant.
const DATABASE: &str = "database";
/// Where it is: options that `kubectl` gets as they are.
const PLACE: [(&str, Option<char>, &str, &str); 3] = [
    ("namespace", Some('n'), "NAMESPACE", "Use this namespace instead of kubectl's current one"),
    ("context", None, "CONTEXT", "Use this kubeconfig context"),
    ("kubeconfig", None, "FILE", "Use this kubeconfig file"),
];
/// How plain machines are reached: nothing of it is needed here.
const ELSEWHERE: [&str; 8] = ["address", "config", "token_file", "token_without_tls", "ca", "cert", "key", "server_name"];

/// Which database, as it was said.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct KubeTarget {
    /// Its name; none where the namespace has one database only.
    pub(crate) database: Option<String>,
    /// Options for `kubectl`.
    pub(crate) options: Vec<String>,
}

/// Whether this program was called as `kubectl regent`.
pub(crate) fn is_called(program: Option<&OsStr>) -> bool {
    program.and_then(|program| Path::new(program).file_stem()).is_some_and(|name| name == NAME)
}

/// Reads the command line of the plugin; ends the process where it cannot be read.
pub(crate) fn parse() -> (Args, KubeTarget) {
    let matches = command().version(crate::VERSION).get_matches();
    let args = Args::from_arg_matches(&matches).unwrap_or_else(|error| error.format(&mut command()).exit());
    (args, place(&matches))
}

fn command() -> Command {
    let mut command = Args::command().name("kubectl regent").bin_name("kubectl regent").after_help(crate::args::CODES);
    for id in ELSEWHERE {
        command = command.mut_arg(id, |arg| arg.hide(true).hide_env(true));
    }
    for (id, short, value, help) in PLACE {
        let arg = Arg::new(id).long(id).short(short).value_name(value).help(help).help_heading("Connection").global(true);
        command = command.arg(arg);
    }
    with_database(command)
}

/// Each command that asks a cluster is told which one, first of all.
fn with_database(command: Command) -> Command {
    if matches!(command.get_name(), "completion" | "manpages" | "token") {
        return command;
    }
    let below: Vec<String> = command.get_subcommands().map(|one| one.get_name().to_owned()).collect();
    if !below.is_empty() {
        return below.into_iter().fold(command, |command, name| command.mut_subcommand(name, with_database));
    }
    let words: Vec<_> = command.get_positionals().map(|arg| (arg.get_id().clone(), arg.is_required_set())).collect();
    let needed = words.iter().any(|(_, required)| *required);
    let mut command = command;
    for (place, (id, _)) in words.into_iter().enumerate() {
        command = command.mut_arg(id, |arg| arg.index(place + 2));
    }
    if command.get_name() == "watch" {
        command = command.mut_arg("interval", |arg| arg.short(None::<char>));
    }
    let help = "Select the database. Optional if the namespace has only one and no other positional argument follows";
    command.arg(Arg::new(DATABASE).value_name("DATABASE").index(1).required(needed).help(help))
}

fn place(matches: &ArgMatches) -> KubeTarget {
    let given = |id: &str| matches.get_one::<String>(id).cloned();
    // One word each: a value that begins with `-` stays a value.
    let options = PLACE.iter().filter_map(|(id, ..)| Some(format!("--{id}={}", given(id)?))).collect();
    let mut leaf = matches;
    while let Some((_, below)) = leaf.subcommand() {
        leaf = below;
    }
    KubeTarget { database: leaf.try_get_one::<String>(DATABASE).ok().flatten().cloned(), options }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::Command as Asked;

    fn read(words: &str) -> Result<(Args, KubeTarget), String> {
        let matches = command().try_get_matches_from(words.split(' ')).map_err(|error| error.to_string())?;
        Ok((Args::from_arg_matches(&matches).map_err(|error| error.to_string())?, place(&matches)))
    }

    #[test]
    fn the_first_word_of_every_command_names_the_database() {
        command().debug_assert();
        let (_, place) = read("kubectl-regent list -n prod shop").unwrap();
        assert_eq!(place, KubeTarget { database: Some("shop".to_owned()), options: vec!["--namespace=prod".to_owned()] });
        let (args, place) = read("kubectl-regent reinit shop shop-1 --context=a -y").unwrap();
        assert!(matches!(args.command, Asked::Reinit { member, yes: true, .. } if member == "shop-1"));
        assert_eq!((place.database.as_deref(), place.options), (Some("shop"), vec!["--context=a".to_owned()]));
        let (args, place) = read("kubectl-regent config set shop durability=strict paused=false").unwrap();
        assert!(matches!(args.command, Asked::Config { .. }) && place.database.as_deref() == Some("shop"));
        assert_eq!(read("kubectl-regent list").unwrap().1, KubeTarget::default());
        assert!(read("kubectl-regent config set durability=strict").is_err(), "a setting is no database");
    }

    #[test]
    fn the_program_knows_by_its_name_what_it_is() {
        for (name, called) in [("/usr/bin/kubectl-regent", true), ("kubectl-regent.exe", true), ("regentctl", false)] {
            assert_eq!(is_called(Some(OsStr::new(name))), called, "{name}");
        }
    }
}
