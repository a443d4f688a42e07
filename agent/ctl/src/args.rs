//! The command line of `regentctl`. The doc comments are its `--help` text and the source of `docs/reference/regentctl.md`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Parser, Subcommand, ValueEnum};
use clap_complete::Shell;

pub(crate) const EXIT_CODES: &str = "\
Exit codes:
  0  success
  1  the cluster refused, or the change was rolled back
  2  invalid usage or configuration
  3  no member responded, or there is no Raft leader
  4  not authorized: the token or certificate is missing or invalid
  5  outcome unknown: check the cluster's state before you retry";

const CONNECTION_HELP: &str = "

Addresses come from the first of: --address, REGENTCTL_ADDRESS, --config, ~/.config/regent/ctl.yaml,
/etc/regent/ctl.yaml, 127.0.0.1:8008.
The file accepts these keys: addresses (a list), token_file, ca, cert, key, server_name.

On Kubernetes, link this binary into your PATH as `kubectl-regent`, then run `kubectl regent list -n NAMESPACE DATABASE`.";

/// The commands in `--help`, by task.
const GROUPS: [(&str, &str); 7] = [
    ("Inspect", "list watch doctor history operations verify warming parameters console sql kill"),
    ("Operate", "switchover restart config member reclone pause resume stop start upgrade cutover fencing"),
    ("Back up and restore", "backup changes restore dump"),
    ("After the loss of members", "failover recover skip-transaction"),
    ("Secure", "token passwords certs"),
    ("Report", "audit report notifications"),
    ("Other", "completion"),
];

/// Lists the subcommands by task in the help of `command`.
pub(crate) fn grouped(command: clap::Command) -> clap::Command {
    let template = regent_sys::help::grouped_template(&GROUPS, |name| {
        let found = command.find_subcommand(name)?;
        Some((found.get_about()?.to_string(), found.get_visible_aliases().collect()))
    });
    command.help_template(template)
}

/// Inspect and manage a Regent cluster through any of its members.
#[derive(Debug, Parser)]
#[command(name = "regentctl", version, after_help = format!("{EXIT_CODES}{CONNECTION_HELP}"))]
pub(crate) struct Args {
    /// Connect to these members, trying each in turn: host:port[,host:port…]. Use https://host:port for TLS.
    #[arg(long, short, global = true, env = "REGENTCTL_ADDRESS", value_delimiter = ',', help_heading = "Connection")]
    pub(crate) address: Vec<String>,
    /// Read the connection options from this file.
    #[arg(long, global = true, env = "REGENTCTL_CONFIG", help_heading = "Connection")]
    pub(crate) config: Option<PathBuf>,
    /// Set the output format.
    #[arg(long, short, global = true, value_enum, default_value = "table", help_heading = "Output")]
    pub(crate) output: Output,
    /// Authenticate with the bearer token in this file. Already set in Regent's pods.
    #[arg(long, global = true, env = "REGENTCTL_TOKEN_FILE", help_heading = "Connection")]
    pub(crate) token_file: Option<PathBuf>,
    /// Send the token to other hosts over plain HTTP even to read the status. It can be intercepted.
    #[arg(long, global = true, env = "REGENTCTL_TOKEN_WITHOUT_TLS", help_heading = "Connection")]
    pub(crate) token_without_tls: bool,
    /// Trust these CA certificates (PEM) and use TLS for every connection.
    #[arg(long = "cacert", alias = "ca", global = true, help_heading = "Connection")]
    pub(crate) ca: Option<PathBuf>,
    /// Authenticate with this client certificate (PEM).
    #[arg(long, global = true, requires = "key", help_heading = "Connection")]
    pub(crate) cert: Option<PathBuf>,
    /// Read the client certificate's private key (PEM) from this file.
    #[arg(long, global = true, requires = "cert", help_heading = "Connection")]
    pub(crate) key: Option<PathBuf>,
    /// Expect this name in the members' certificates instead of the host in the address.
    #[arg(long, global = true, help_heading = "Connection")]
    pub(crate) server_name: Option<String>,
    /// Limit each request to this duration, such as 500ms or 5s.
    #[arg(long, global = true, default_value = "5s", value_parser = parse_duration, help_heading = "Connection")]
    pub(crate) timeout: Duration,
    /// Print the address and file in use to stderr. Always on for table output on a terminal.
    #[arg(long, short, global = true, help_heading = "Output")]
    pub(crate) verbose: bool,
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List members with their role, replication lag, lease and any reason they cannot be promoted.
    #[command(after_help = "Examples:
  regentctl list --address db1:8008,db2:8008
  regentctl list --serving --output json")]
    List {
        /// Exit with code 1 unless a primary is serving.
        #[arg(long)]
        serving: bool,
    },
    /// List promotions and aborted switchovers with their reasons, oldest first.
    History,
    /// Check quorum, ports, clocks, disks, versions, parameters, certificates and backups, and give a remedy for each problem.
    #[command(after_help = crate::doctor::HELP)]
    Doctor(crate::doctor::DoctorArgs),
    /// Refresh the member list until you press q or Ctrl-C. Without a terminal, print one line per change.
    Watch {
        /// Refresh at this interval.
        #[arg(long, short = 'n', default_value = "1s", value_parser = parse_duration)]
        interval: Duration,
    },
    /// Switch the primary role to a replica. Writes continue while replicas catch up.
    #[command(after_help = "Examples:
  regentctl switchover --dry-run --wait 1s   # check for blockers
  regentctl switchover --to m2 --wait 10m
  regentctl switchover --keep-sessions --drain-timeout 10s")]
    Switchover(crate::change::SwitchoverArgs),
    /// Check the fence devices of a two-member cluster, without switching anything off.
    #[command(after_help = "Examples:
  regentctl fencing
  regentctl fencing confirm m1")]
    Fencing {
        #[command(subcommand)]
        command: Option<crate::fencing::FencingCommand>,
    },
    /// Show how warm each replica's cache is.
    #[command(after_help = "Examples:
  regentctl warming
  regentctl config set warming.max_rate_mb=50")]
    Warming,
    /// Promote a replica and wait for the result. Without --allow-data-loss this is a switchover.
    #[command(after_help = "Examples:
  regentctl failover --to m2 --allow-data-loss --dry-run")]
    Failover {
        #[command(flatten)]
        change: PromoteArgs,
        /// Promote a member even if it may lack acknowledged writes.
        #[arg(long)]
        allow_data_loss: bool,
    },
    /// After the loss of the primary, let a MySQL or MariaDB replica pass over the transaction that has stopped its applier.
    ///
    /// The replica then applies the later transactions, which `failover --allow-data-loss` alone would give up.
    #[command(after_help = "Examples:
  regentctl skip-transaction m2 0-1-4711
  regentctl failover --to m2 --allow-data-loss")]
    SkipTransaction(crate::change::SkipArgs),
    /// Stop writes on the source and promote this standby cluster.
    ///
    /// Regent fences the source, receives its remaining transactions and promotes a member. If a step times out, the source
    /// resumes writes. The command waits for the result.
    #[command(name = "cutover", visible_alias = "take-over")]
    #[command(after_help = "Examples:
  regentctl cutover --dry-run
  regentctl cutover --when-possible")]
    TakeOver {
        #[command(flatten)]
        change: PromoteArgs,
        /// Declare the source permanently lost and accept the loss of unreplicated transactions.
        #[arg(long)]
        lost: bool,
        /// Wait without a time limit until nothing blocks the cutover, for example until you have fenced the source yourself.
        #[arg(long, conflicts_with_all = ["lost", "dry_run"])]
        when_possible: bool,
    },
    /// Disable automatic failover (enter maintenance mode).
    Pause,
    /// Enable automatic failover (leave maintenance mode).
    Resume,
    /// Shut down all database servers cleanly, and keep them down until `start`.
    ///
    /// The primary closes its client sessions, the replicas catch up, and the last commit is archived. The agents keep running.
    /// The cluster stays stopped across reboots.
    #[command(after_help = "Examples:
  regentctl stop --dry-run
  regentctl stop --yes --output json")]
    Stop {
        #[command(flatten)]
        options: crate::stop::Options,
        /// Skip the confirmation prompt.
        #[arg(long, short)]
        yes: bool,
    },
    /// Start a stopped cluster, and wait until it accepts writes.
    #[command(after_help = "Examples:
  regentctl start
  regentctl start --wait 30m --output json")]
    Start(crate::stop::Options),
    /// Restart the members one at a time, to apply pending parameters or to finish a package upgrade.
    ///
    /// The replicas go first, and the primary follows after one switchover. The agents continue if this command is interrupted. If
    /// the first server does not start, they restore the previous parameters and stop.
    #[command(after_help = "Examples:
  regentctl restart --dry-run
  regentctl restart --pending --yes")]
    Restart(crate::restart::Args),
    /// List, follow or cancel long operations, such as switchovers, restarts, restores, reclones and backups.
    #[command(after_help = "Examples:
  regentctl operations
  regentctl operations follow 12
  regentctl operations cancel 12")]
    Operations {
        #[command(subcommand)]
        command: Option<crate::operations::OperationsCommand>,
    },
    /// Compare the desired and the running database parameters on all members.
    Parameters,
    /// Open psql, mysql or mariadb on the primary, as the administrator.
    #[command(after_help = "Examples:
  regentctl sql
  regentctl sql --member m2 -c 'SELECT version()'
  regentctl sql -- app")]
    Sql(crate::sql::SqlArgs),
    /// End a query by closing its session. Its open transaction is rolled back.
    #[command(after_help = "Examples:
  regentctl kill 4711
  regentctl kill 4711 --member m2")]
    Kill(crate::sql::KillArgs),
    /// Show or change what all members share: database parameters, client rules, backups, notifications and settings.
    Config {
        #[command(subcommand)]
        command: crate::config::ConfigCommand,
    },
    /// Reclone a replica, replacing its data with a fresh copy.
    #[command(name = "reclone", visible_alias = "reinit")]
    #[command(after_help = "Examples:
  regentctl reclone m3
  regentctl reclone m3 --force")]
    Reinit {
        /// Reclone this member (name or ID).
        member: String,
        /// Reclone even if the replica appears healthy.
        #[arg(long)]
        force: bool,
        /// Skip the confirmation prompt.
        #[arg(long, short)]
        yes: bool,
    },
    /// Show when each replica last matched the primary, and the progress of the current consistency check.
    #[command(after_help = "Examples:
  regentctl verify m2 --wait 2h")]
    Verify {
        /// Select one replica (name or ID) instead of all.
        member: Option<String>,
        /// Start a consistency check now.
        #[arg(long)]
        now: bool,
        /// Start a check and wait up to this long, such as 10m or 2h. Exit with code 1 unless all selected replicas match.
        #[arg(long, value_parser = parse_duration)]
        wait: Option<Duration>,
    },
    /// Recover from permanent quorum loss. One member continues, and the others rejoin as new members.
    #[command(after_help = "Examples:
  regentctl recover m1 --dry-run")]
    Recover {
        /// Continue with this surviving member (name or ID). If several survive, choose the most advanced one.
        member: String,
        /// Run the checks and show the plan without changing anything.
        #[arg(long)]
        dry_run: bool,
        /// Skip the confirmation prompt.
        #[arg(long, short)]
        yes: bool,
    },
    /// List backups, show their status, or start a backup.
    Backup {
        #[command(subcommand)]
        command: BackupCommand,
    },
    /// Find large deletes, updates and DDL in the archived WAL or binlog, each with its target for `restore --before`.
    #[command(after_help = "Examples:
  regentctl changes --table app.orders
  regentctl changes --from 3d --kind delete --min-rows 1000
  regentctl changes --from 2h --export - | mysqlbinlog --verbose -")]
    Changes(crate::changes::Args),
    /// Take, list or export logical dumps.
    #[command(after_help = "Examples:
  regentctl dump create
  regentctl dump export --into-file shop.sql")]
    Dump {
        #[command(subcommand)]
        command: crate::dump::DumpCommand,
    },
    /// Restore a table, a database or the whole running cluster from its backups to a point in time (PITR).
    ///
    /// Without --only, one member restores the backup next to its current data. The cluster serves until that copy is ready, then is briefly
    /// unavailable. Regent keeps the pre-restore data until --done. Use --undo to roll back.
    #[command(after_help = "Examples:
  regentctl restore --at '2026-11-21 11:00:00+01' --dry-run
  regentctl restore --before 0-1-4711 --only app.orders
  regentctl restore --done")]
    Restore(Restore),
    /// Upgrade a running PostgreSQL cluster to the major version of its pods' image.
    ///
    /// Run --rehearse first. It upgrades a copy and reports incompatibilities and the time needed. Regent keeps the pre-upgrade
    /// data until `restore --done`. Use `restore --undo` to roll back. Outside Kubernetes, use `regent upgrade`.
    #[command(after_help = "Examples:
  regentctl upgrade --member shop-2 --rehearse
  regentctl upgrade --member shop-2")]
    Upgrade(Upgrade),
    /// List members, show how to add one, or remove one.
    Member {
        #[command(subcommand)]
        command: MemberCommand,
    },
    /// Show when the members' certificates expire, or rotate the CA.
    Certs {
        #[command(subcommand)]
        command: Option<CertsCommand>,
    },
    /// Rotate the passwords of Regent's database accounts or of user accounts.
    Passwords {
        #[command(subcommand)]
        command: PasswordsCommand,
    },
    /// Serve the web console on this machine, and print a link to it.
    #[command(after_help = "Examples:
  regentctl console
  regentctl console --port 8080   # then, from your desktop: ssh -L 8080:127.0.0.1:8080 db1")]
    Console(crate::console::ConsoleArgs),
    /// Show who changed what, and the cluster's own events, oldest first.
    #[command(after_help = "Examples:
  regentctl audit --from 24h
  regentctl audit --month 2026-11 --csv > audit.csv")]
    Audit(crate::audit::Selection),
    /// Report availability, outages, restore times and backup compliance.
    #[command(after_help = "Examples:
  regentctl report
  regentctl report --month 2026-11 --restore-target 30m --csv > sla.csv")]
    Report(crate::audit::ReportArgs),
    /// Test the notification targets, or show their status.
    Notifications {
        #[command(subcommand)]
        command: crate::notifications::NotificationsCommand,
    },
    /// Create, list or revoke named API tokens in a local file.
    Token {
        #[command(subcommand)]
        command: crate::token::TokenCommand,
    },
    /// Print a shell completion script.
    Completion {
        /// Generate the script for this shell.
        shell: Shell,
    },
    /// Write the man pages. `make dist` runs this command.
    #[command(hide = true)]
    Manpages {
        /// Write to this existing directory.
        directory: PathBuf,
    },
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct PromoteArgs {
    /// Promote this member (name or ID) instead of the best candidate.
    #[arg(long)]
    pub(crate) to: Option<String>,
    /// Do not wait for replicas or long-running writes, and proceed even if a replica is too old to follow. Writes may stall, but
    /// none is lost.
    #[arg(long)]
    pub(crate) force: bool,
    /// Run the checks and show the plan without changing anything.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Skip the confirmation prompt.
    #[arg(long, short)]
    pub(crate) yes: bool,
    /// Wait up to this long for replicas to catch up, and then for the result.
    #[arg(long, default_value = "60s", value_parser = parse_duration)]
    pub(crate) wait: Duration,
}

#[derive(Debug, Subcommand)]
pub(crate) enum MemberCommand {
    /// List each member's ID, name and addresses, and what it still lacks for full membership.
    List,
    /// Print the cluster's part of a new member's configuration file.
    AddHint,
    /// Remove a member permanently. The member stops its server, and its ID is never reused.
    Remove {
        /// Remove this member (name or ID).
        member: String,
        /// Run the checks and show the plan without changing anything.
        #[arg(long)]
        dry_run: bool,
        /// Remove the member even if that reduces fault tolerance.
        #[arg(long)]
        force: bool,
        /// Skip the confirmation prompt.
        #[arg(long, short)]
        yes: bool,
        /// Wait up to this long for the removal to finish.
        #[arg(long, default_value = "60s", value_parser = parse_duration)]
        wait: Duration,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum PasswordsCommand {
    /// Rotate the passwords of Regent's own accounts without downtime.
    ///
    /// The command writes each new password above the current one. The accounts change once all members have the new passwords.
    Rotate(RotatePasswords),
    /// Change a user account's password. The old one stays valid for a grace period, even across failovers.
    ///
    /// With PostgreSQL the login name changes too: app and app_2 alternate and act as the same role. For a Database resource,
    /// run: kubectl annotate database NAME regent.dev/new-passwords=24h
    #[command(after_help = "Examples:
  regentctl passwords change app --file new-password --keep 7d")]
    Change(PasswordArgs),
}

#[derive(Debug, clap::Args)]
pub(crate) struct PasswordArgs {
    /// Change this account, for example app.
    pub(crate) account: String,
    /// Write the new password to this file before changing anything. If the file already holds a password, use that one.
    #[arg(long)]
    pub(crate) file: PathBuf,
    /// Keep the old password valid for this long, such as 1h or 7d.
    #[arg(long, default_value = "24h", value_parser = parse_duration)]
    pub(crate) keep: Option<Duration>,
    /// Revoke the old password immediately, for example after a leak.
    #[arg(long, conflicts_with = "keep")]
    pub(crate) now: bool,
    /// Skip the confirmation prompt.
    #[arg(long, short)]
    pub(crate) yes: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct RotatePasswords {
    /// Update this password file (admin_password_file or replication_password_file). Repeat for each file.
    #[arg(long, required_unless_present = "secret", conflicts_with = "secret")]
    pub(crate) file: Vec<PathBuf>,
    /// Read a Kubernetes Secret from stdin and print the updated one: kubectl get secret NAME-regent -o json | regentctl
    /// passwords rotate --secret --yes | kubectl replace -f -
    #[arg(long)]
    pub(crate) secret: bool,
    /// Run the checks and show the plan without changing anything.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Skip the confirmation prompt.
    #[arg(long, short)]
    pub(crate) yes: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum CertsCommand {
    /// List each member's certificate expiry, issuing CA and trusted CAs.
    List,
    /// Print the CA certificate that clients use to verify every database server.
    DatabaseCa,
    /// Rotate the CA without downtime in two steps: add the new CA, then remove the old one.
    ///
    /// Each call performs the next step or reports what it is waiting for. You can interrupt and repeat it at any time.
    /// Afterwards, clients and members that have only the old CA or a certificate issued by it cannot connect.
    Rotate(RotateCa),
}

#[derive(Debug, clap::Args)]
pub(crate) struct RotateCa {
    /// Update this directory, which `regent certs` created. It must contain the CA's private key.
    #[arg(long, required_unless_present = "secret", conflicts_with = "secret")]
    pub(crate) dir: Option<PathBuf>,
    /// Read a Kubernetes Secret from stdin and print the updated one: kubectl get secret NAME-regent -o json | regentctl certs
    /// rotate --secret --yes | kubectl replace -f -
    #[arg(long)]
    pub(crate) secret: bool,
    /// Do not wait for this unreachable member. It needs the new files before it starts again.
    #[arg(long, value_name = "MEMBER")]
    pub(crate) without: Vec<String>,
    /// Wait up to this long for the members, such as 10m, then perform the next step too.
    #[arg(long, value_parser = parse_duration)]
    pub(crate) wait: Option<Duration>,
    /// Run the checks and show the plan without changing anything.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Skip the confirmation prompt.
    #[arg(long, short)]
    pub(crate) yes: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Restore {
    #[command(flatten)]
    pub(crate) to: RestoreTo,
    /// Restore from this backup history: that of an earlier cluster with the same name, or one that a restore replaced. A refused
    /// restore lists the IDs.
    #[arg(long = "backup-history", value_name = "ID", visible_alias = "founding")]
    pub(crate) founding: Option<String>,
    /// Start from this base backup instead of the newest that fits. `regentctl backup list` shows the IDs.
    #[arg(long, value_name = "ID", conflicts_with_all = ["done", "undo"])]
    pub(crate) backup: Option<String>,
    /// Disable all scheduled events and pg_cron jobs in the restored data, and print how to enable each.
    #[arg(long, conflicts_with_all = ["done", "undo"])]
    pub(crate) hold_events: bool,
    /// Leave out this transaction (a GTID) if it cannot be replayed. Its changes are then lost. May be repeated.
    #[arg(long, value_name = "TRANSACTION", conflicts_with_all = ["done", "undo"])]
    pub(crate) skip_transaction: Vec<String>,
    /// Restore on this member (name or ID). By default Regent selects a healthy replica.
    #[arg(long)]
    pub(crate) member: Option<String>,
    /// Show what would be restored and how long it would take, without restoring.
    #[arg(long, conflicts_with_all = ["done", "undo"])]
    pub(crate) dry_run: bool,
    /// Skip the confirmation prompt.
    #[arg(long, short)]
    pub(crate) yes: bool,
    /// Return without waiting for completion.
    #[arg(long)]
    pub(crate) no_wait: bool,
    #[command(flatten)]
    pub(crate) only: crate::restore::OnlyArgs,
}

#[derive(Debug, clap::Args)]
#[group(required = true, multiple = false)]
pub(crate) struct RestoreTo {
    /// Restore to the end of the WAL or binlog archive.
    #[arg(long)]
    pub(crate) latest: bool,
    /// Restore exactly the transactions committed before this time, such as 2026-11-21T10:00:00Z or "2026-11-21 11:00:00+01".
    #[arg(long, value_name = "TIME")]
    pub(crate) at: Option<String>,
    /// Restore everything before this transaction: a GTID, or a PostgreSQL transaction ID or LSN.
    #[arg(long, value_name = "TRANSACTION")]
    pub(crate) before: Option<String>,
    /// Show the progress of the current restore or the result of the last one.
    #[arg(long)]
    pub(crate) status: bool,
    /// Confirm the restore and delete the pre-restore data. After this, --undo is no longer possible.
    #[arg(long)]
    pub(crate) done: bool,
    /// Roll back to the pre-restore data, or cancel a restore in progress.
    #[arg(long)]
    pub(crate) undo: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Upgrade {
    /// Test the upgrade on a copy while the cluster keeps serving.
    #[arg(long)]
    pub(crate) rehearse: bool,
    /// Upgrade on this member (name or ID), which must have rehearsed the upgrade and becomes primary. By default Regent selects
    /// a healthy replica.
    #[arg(long)]
    pub(crate) member: Option<String>,
    /// Run the checks and show the plan without changing anything.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Skip the confirmation prompt.
    #[arg(long, short)]
    pub(crate) yes: bool,
    /// Return without waiting for completion.
    #[arg(long)]
    pub(crate) no_wait: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum BackupCommand {
    /// List all backups and the time ranges available for point-in-time recovery.
    List,
    /// Show the age of the latest recovery point and any problems. Exit with code 1 if there is a problem.
    Status,
    /// Take a base backup on a replica now.
    Now {
        /// Take the backup on this member (name or ID).
        #[arg(long)]
        member: Option<String>,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Output {
    /// Print human-readable text.
    Table,
    /// Print JSON.
    Json,
}

pub(crate) fn parse_duration(text: &str) -> Result<Duration, String> {
    let text = if text.bytes().all(|byte| byte.is_ascii_digit()) { format!("{text}s") } else { text.to_owned() };
    let invalid = || format!("'{text}' is not a positive duration: write 500ms or 5s");
    regent_sys::duration::parse(&text).filter(|duration| !duration.is_zero()).ok_or_else(invalid)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    /// Collects the `regentctl` command lines in the help of a command and its subcommands, including those in pipelines.
    fn examples(command: &mut clap::Command) -> Vec<String> {
        let help = command.render_long_help().to_string();
        let lines = help.lines().flat_map(|line| line.split(" | ")).flat_map(|line| line.split(" > ")).map(str::trim);
        let mut found: Vec<String> = lines.filter(|line| line.starts_with("regentctl ")).map(str::to_owned).collect();
        found.extend(command.get_subcommands_mut().flat_map(examples));
        found
    }

    #[test]
    fn help_lists_every_command_once() {
        let command = Args::command();
        let mut all: Vec<_> = command.get_subcommands().filter(|each| !each.is_hide_set()).map(clap::Command::get_name).collect();
        let mut listed: Vec<_> = GROUPS.iter().flat_map(|(_, names)| names.split(' ')).collect();
        all.sort_unstable();
        listed.sort_unstable();
        assert_eq!(listed, all);
    }

    #[test]
    fn every_example_in_the_help_parses() {
        let found = examples(&mut Args::command());
        assert!(found.len() > 10, "{found:?}");
        for example in found {
            let parsed = Args::try_parse_from(shlex::split(&example).unwrap());
            assert!(parsed.is_ok(), "{example}: {parsed:?}");
        }
    }

    #[test]
    fn password_keep_option_accepts_a_duration_in_days() {
        let args = Args::try_parse_from("regentctl passwords change app --file new --keep 7d".split(' ')).unwrap();
        let Command::Passwords { command: PasswordsCommand::Change(change) } = args.command else { panic!("wrong command") };
        assert_eq!(change.keep.unwrap().as_secs(), 7 * 24 * 3600);
    }

    #[test]
    fn restore_done_and_undo_reject_dry_run() {
        let parse = |flag: &str| Args::try_parse_from(["regentctl", "restore", flag, "--dry-run", "--yes"]).map(drop);
        assert!(parse("--latest").is_ok());
        for flag in ["--done", "--undo"] {
            assert_eq!(parse(flag).map_err(|error| error.kind()), Err(clap::error::ErrorKind::ArgumentConflict), "{flag}");
        }
    }
}
