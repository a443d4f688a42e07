//! `regentctl config`: the cluster configuration. The failover settings are in [`crate::settings`].

mod file;
mod outcome;

use std::path::PathBuf;

use outcome::Outcome;
use regent_client::Method;
use regent_core::configuration::{ALL_SECTIONS, Configuration, Values, section};
use regent_core::server_settings::canonical_name;
use regent_core::switchover::Policy;
use serde_json::{Value, json};

use crate::args::Output;
use crate::client::Client;
use crate::failure::Failure;
use crate::host_access::{self, HostAccess};
use crate::{settings, terminal};

const PATH: &str = "/configuration";

#[derive(Debug, clap::Subcommand)]
pub(crate) enum ConfigCommand {
    /// Print the cluster settings. The table also lists the cluster configuration.
    Show,
    /// Change database parameters, client rules, backups, notifications or cluster settings on all members.
    ///
    /// Every running member validates the change first. For a cluster setting, the value null restores the default.
    #[command(after_help = "Examples:
  regentctl config set parameters.work_mem=16MB --dry-run
  regentctl config set backup.store=s3://backups/regent --from-file backup.options=s3.txt
  regentctl config set durability=strict failover.max_lag=1000")]
    Set {
        /// Apply these name=value pairs together.
        #[arg(required_unless_present = "from_file")]
        assignments: Vec<String>,
        /// Take a value from a file, or from standard input with `-`. Use this for secrets.
        #[arg(long, value_name = "NAME=FILE")]
        from_file: Vec<String>,
        /// Validate and show the changes without applying them.
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        host: HostAccess,
    },
    /// Remove keys or whole sections, so that each host's files or the defaults apply again.
    #[command(after_help = "Examples:
  regentctl config unset parameters.work_mem notifications.chat")]
    Unset {
        /// Remove these keys, and all keys below them.
        #[arg(required = true)]
        keys: Vec<String>,
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// Replace the sections that a YAML file has, and print the differences. Other sections stay.
    #[command(after_help = "Examples:
  regentctl config export > cluster.yaml
  regentctl config apply cluster.yaml --dry-run")]
    Apply {
        /// Read this file, or standard input with `-`.
        file: PathBuf,
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// Print the cluster settings and configuration for `apply`, without secrets and tokens.
    Export,
    /// List the last 50 versions of the cluster settings and configuration, with who changed what.
    History,
    /// Return to an earlier version of the cluster settings and configuration. Tokens stay as they are.
    #[command(after_help = "Examples:
  regentctl config rollback
  regentctl config rollback --to 12 --dry-run")]
    Rollback {
        /// Restore this version instead of the previous one.
        #[arg(long, value_name = "VERSION")]
        to: Option<u64>,
        #[command(flatten)]
        options: ChangeOptions,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct ChangeOptions {
    /// Validate and show the changes without applying them.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    host: HostAccess,
}

#[derive(serde::Deserialize)]
struct Exported {
    values: Values,
    /// Older agents send none.
    #[serde(default)]
    settings: Values,
}

#[derive(serde::Deserialize)]
struct History {
    history: Vec<regent_core::configuration::Revision>,
    not_in_force: Option<u64>,
}

fn is_configuration(assignment: &str) -> bool {
    ALL_SECTIONS.contains(&section(assignment.split('=').next().unwrap_or_default()))
}

pub(crate) async fn run(client: &Client, command: ConfigCommand, output: Output) -> Result<(), Failure> {
    if let ConfigCommand::Set { assignments, from_file, dry_run, .. } = &command
        && from_file.is_empty()
        && !assignments.iter().any(|assignment| is_configuration(assignment))
    {
        return settings::set(client, assignments, *dry_run, output).await;
    }
    let connect = || client.to_database_member();
    let (mut body, options) = match command {
        ConfigCommand::Show => return show(client, output).await,
        ConfigCommand::Export => {
            let Exported { mut values, settings } = connect().await?.verbatim().get(PATH).await?;
            values.extend(settings);
            let document = file::nest(&values);
            return crate::print(output, &document, || file::to_yaml(&document));
        }
        ConfigCommand::History => {
            let History { history, not_in_force } = connect().await?.verbatim().get(PATH).await?;
            if let Some(version) = not_in_force {
                crate::terminal::note(&format!(
                    "warning: the settings of version {version} are not in force: see `regentctl config show`"
                ));
            }
            return crate::print(output, &history, || outcome::history(history.iter()));
        }
        ConfigCommand::Set { assignments, from_file, dry_run, host } => {
            (json!({ "set": parse_assignments(&assignments, &from_file)? }), ChangeOptions { dry_run, host })
        }
        ConfigCommand::Unset { keys, options } => (unset(&read(&connect().await?).await?, &keys)?, options),
        ConfigCommand::Apply { file, options } => (file::request(&file)?, options),
        ConfigCommand::Rollback { to, options } => {
            let current = read(&connect().await?).await?.version;
            (json!({ "rollback_to": to.unwrap_or_else(|| current.saturating_sub(1)), "if_version": current }), options)
        }
    };
    body["dry_run"] = json!(options.dry_run);
    let (password, member) = (options.host.admin_password()?, connect().await?);
    let reply = change(&member, &host_access::sign(&member, body, password.as_deref()).await?).await?;
    let outcome: Outcome = serde::Deserialize::deserialize(&reply).map_err(|error| Failure::OutcomeUnknown(error.to_string()))?;
    crate::print(output, &reply, || terminal::clean_lines(&outcome.text()))?;
    outcome.result()
}

/// `client` comes from [`Client::to_database_member`].
pub(crate) async fn read(client: &Client) -> Result<Configuration, Failure> {
    client.verbatim().get(PATH).await
}

pub(crate) async fn change(client: &Client, body: &Value) -> Result<Value, Failure> {
    client.verbatim().send_change(Method::POST, PATH, body).await
}

async fn show(client: &Client, output: Output) -> Result<(), Failure> {
    settings::show(client, output).await?;
    // The settings are public, and older agents have nothing else.
    match client.get::<Configuration>(PATH).await {
        Ok(Configuration { mut values, .. }) if output == Output::Table => {
            values.extend(Policy::of(&values).values());
            crate::print(output, &(), || values.iter().map(|(key, value)| format!("{key} = {value}\n")).collect())
        }
        _ => Ok(()),
    }
}

fn parse_assignments(assignments: &[String], from_file: &[String]) -> Result<Values, Failure> {
    let mut values = Values::new();
    for (index, assignment) in assignments.iter().chain(from_file).enumerate() {
        let (key, value) =
            assignment.split_once('=').ok_or_else(|| Failure::Usage(format!("'{assignment}' has no value: write name=value")))?;
        if !is_configuration(key) {
            return Err(Failure::Usage(format!(
                "'{key}' is in none of {}: change cluster settings in a command of their own",
                ALL_SECTIONS.join(", ")
            )));
        }
        let value = if index < assignments.len() {
            value.to_owned()
        } else {
            file::read_text(value.as_ref())?.trim_end_matches('\n').to_owned()
        };
        if values.insert(key.to_owned(), value).is_some() {
            return Err(Failure::Usage(format!("{key} is given twice")));
        }
    }
    Ok(values)
}

/// A key that is not set is only noted, so that the command can be repeated.
fn unset(current: &Configuration, keys: &[String]) -> Result<Value, Failure> {
    if let Some(key) = keys.iter().find(|key| !is_configuration(key) || key.contains('=')) {
        return Err(Failure::Usage(format!(
            "'{key}' is not a key in {}: for a cluster setting, set the value null",
            ALL_SECTIONS.join(", ")
        )));
    }
    for key in keys.iter().filter(|key| !current.values.keys().any(|set| canonical_name(set).starts_with(&canonical_name(key)))) {
        terminal::note(&format!("regentctl: the cluster configuration has no {key}"));
    }
    Ok(json!({ "unset": keys }))
}
