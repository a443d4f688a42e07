//! The `kubectl regent` plugin: the commands of `regentctl` for a cluster in Kubernetes.
//!
//! It connects through `kubectl`, so it supports every authentication method that `kubectl` does and never reads a kubeconfig.
//! The first positional argument names the database: `kubectl regent switchover -n prod shop --to shop-1`.

use std::ffi::OsStr;
use std::path::Path;

use clap::{Arg, ArgMatches, Command, CommandFactory, FromArgMatches};

use crate::args::Args;

/// The name by which `kubectl` finds its plugin.
const PLUGIN_NAME: &str = "kubectl-regent";
/// The ID of the positional argument that names the database.
const DATABASE_ARG: &str = "database";
/// Options that are passed to `kubectl` unchanged.
const KUBECTL_OPTIONS: [(&str, Option<char>, &str, &str); 3] = [
    ("namespace", Some('n'), "NAMESPACE", "Use this namespace instead of kubectl's current one"),
    ("context", None, "CONTEXT", "Use this kubeconfig context"),
    ("kubeconfig", None, "FILE", "Use this kubeconfig file"),
];
/// Connection options for VMs and bare metal, which the plugin does not need.
const HIDDEN_OPTIONS: [&str; 8] = ["address", "config", "token_file", "token_without_tls", "ca", "cert", "key", "server_name"];

/// The database selected on the command line.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct KubeTarget {
    /// Optional if the namespace has only one database.
    pub(crate) database: Option<String>,
    /// Options for `kubectl`.
    pub(crate) options: Vec<String>,
}

/// Whether this program was called as `kubectl regent`.
pub(crate) fn is_invoked(argv0: Option<&OsStr>) -> bool {
    argv0.and_then(|argv0| Path::new(argv0).file_stem()).is_some_and(|name| name == PLUGIN_NAME)
}

/// Parses the plugin's command line. Exits the process if it is invalid.
pub(crate) fn parse() -> (Args, KubeTarget) {
    let matches = command().version(crate::VERSION).get_matches();
    let args = Args::from_arg_matches(&matches).unwrap_or_else(|error| error.format(&mut command()).exit());
    (args, kube_target(&matches))
}

fn command() -> Command {
    let mut command = Args::command().name("kubectl regent").bin_name("kubectl regent").after_help(crate::args::EXIT_CODES);
    for id in HIDDEN_OPTIONS {
        command = command.mut_arg(id, |arg| arg.hide(true).hide_env(true));
    }
    for (id, short, value, help) in KUBECTL_OPTIONS {
        let arg = Arg::new(id).long(id).short(short).value_name(value).help(help).help_heading("Connection").global(true);
        command = command.arg(arg);
    }
    crate::args::grouped(with_database_arg(command))
}

/// Adds the database as the first positional argument of each command that contacts a cluster.
fn with_database_arg(command: Command) -> Command {
    if matches!(command.get_name(), "completion" | "manpages" | "token") {
        return command;
    }
    let subcommands: Vec<String> = command.get_subcommands().map(|one| one.get_name().to_owned()).collect();
    if !subcommands.is_empty() {
        return subcommands.into_iter().fold(command, |command, name| command.mut_subcommand(name, with_database_arg));
    }
    let positionals: Vec<_> = command.get_positionals().map(|arg| (arg.get_id().clone(), arg.is_required_set())).collect();
    let needed = positionals.iter().any(|(_, required)| *required);
    let mut command = command;
    for (index, (id, _)) in positionals.into_iter().enumerate() {
        command = command.mut_arg(id, |arg| arg.index(index + 2));
    }
    if command.get_name() == "watch" {
        command = command.mut_arg("interval", |arg| arg.short(None::<char>));
    }
    let help = "Select the database. Optional if the namespace has only one and no other positional argument follows";
    command.arg(Arg::new(DATABASE_ARG).value_name("DATABASE").index(1).required(needed).help(help))
}

fn kube_target(matches: &ArgMatches) -> KubeTarget {
    let given = |id: &str| matches.get_one::<String>(id).cloned();
    // Use `--name=value`, so that a value starting with `-` is not taken for an option.
    let options = KUBECTL_OPTIONS.iter().filter_map(|(id, ..)| Some(format!("--{id}={}", given(id)?))).collect();
    let mut leaf = matches;
    while let Some((_, child)) = leaf.subcommand() {
        leaf = child;
    }
    KubeTarget { database: leaf.try_get_one::<String>(DATABASE_ARG).ok().flatten().cloned(), options }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::Command as CtlCommand;

    fn try_parse(line: &str) -> Result<(Args, KubeTarget), String> {
        let matches = command().try_get_matches_from(line.split(' ')).map_err(|error| error.to_string())?;
        Ok((Args::from_arg_matches(&matches).map_err(|error| error.to_string())?, kube_target(&matches)))
    }

    #[test]
    fn first_positional_argument_selects_the_database() {
        command().debug_assert();
        let (_, target) = try_parse("kubectl-regent list -n prod shop").unwrap();
        assert_eq!(target, KubeTarget { database: Some("shop".to_owned()), options: vec!["--namespace=prod".to_owned()] });
        let (args, target) = try_parse("kubectl-regent reinit shop shop-1 --context=a -y").unwrap();
        assert!(matches!(args.command, CtlCommand::Reinit { member, yes: true, .. } if member == "shop-1"));
        assert_eq!((target.database.as_deref(), target.options), (Some("shop"), vec!["--context=a".to_owned()]));
        let (args, target) = try_parse("kubectl-regent config set shop durability=strict paused=false").unwrap();
        assert!(matches!(args.command, CtlCommand::Config { .. }) && target.database.as_deref() == Some("shop"));
        assert_eq!(try_parse("kubectl-regent list").unwrap().1, KubeTarget::default());
        assert!(
            try_parse("kubectl-regent config set durability=strict").is_err(),
            "a setting is not accepted as a database name"
        );
    }

    #[test]
    fn plugin_mode_is_detected_from_the_binary_name() {
        for (name, expected) in [("/usr/bin/kubectl-regent", true), ("kubectl-regent.exe", true), ("regentctl", false)] {
            assert_eq!(is_invoked(Some(OsStr::new(name))), expected, "{name}");
        }
    }
}
