//! What can be said on the command line.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Parser, Subcommand, ValueEnum};
use clap_complete::Shell;

pub(crate) const CODES: &str = "\
Exit codes:
  0  done
  1  the cluster refused, or the change was rolled back
  2  wrong usage or configuration
  3  no member answered, or there is no leader
  4  not allowed: token or certificate missing or wrong
  5  outcome unknown: look at the cluster before you ask again";

const HELP: &str = "

Addresses come from --address, else REGENTCTL_ADDRESS, else --config, else ~/.config/regent/ctl.yaml, else 127.0.0.1:8008.
The file may hold: addresses (a list), token_file, ca, cert, key, server_name.

In Kubernetes: link this program as `kubectl-regent` into a folder of PATH, then `kubectl regent list -n NAMESPACE DATABASE`.";

/// Looks at a Regent cluster and changes it, through any member.
#[derive(Debug, Parser)]
#[command(name = "regentctl", version, after_help = format!("{CODES}{HELP}"))]
pub(crate) struct Args {
    /// Members to ask, the next one when one does not answer: host:port[,host:port…]; https://host:port for TLS.
    #[arg(long, short, global = true, env = "REGENTCTL_ADDRESS", value_delimiter = ',')]
    pub(crate) address: Vec<String>,
    /// File with the connection.
    #[arg(long, global = true, env = "REGENTCTL_CONFIG")]
    pub(crate) config: Option<PathBuf>,
    /// How to print.
    #[arg(long, short, global = true, value_enum, default_value = "table")]
    pub(crate) output: Output,
    /// File with the bearer token that allows changes. In a pod that Regent was injected into it is set.
    #[arg(long, global = true, env = "REGENTCTL_TOKEN_FILE")]
    pub(crate) token_file: Option<PathBuf>,
    /// Certificates (PEM) to trust; makes every connection TLS.
    #[arg(long = "cacert", alias = "ca", global = true)]
    pub(crate) ca: Option<PathBuf>,
    /// Own certificate (PEM), allows changes.
    #[arg(long, global = true, requires = "key")]
    pub(crate) cert: Option<PathBuf>,
    /// Its key (PEM).
    #[arg(long, global = true, requires = "cert")]
    pub(crate) key: Option<PathBuf>,
    /// Name that the members' certificates carry, where it is not the host of the address.
    #[arg(long, global = true)]
    pub(crate) server_name: Option<String>,
    /// Limit of one request: 500ms, 5s.
    #[arg(long, global = true, default_value = "5s", value_parser = duration)]
    pub(crate) timeout: Duration,
    /// Say on stderr which address and file are used; on a terminal it does so anyway.
    #[arg(long, short, global = true)]
    pub(crate) verbose: bool,
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Members, roles, lag, lease and why a member cannot be appointed.
    List {
        /// Fail with exit code 1 unless a primary serves: for scripts.
        #[arg(long)]
        serving: bool,
    },
    /// Appointments and switchovers that were given up, with their reasons; oldest first.
    History,
    /// The list, again and again; q or Ctrl-C ends. Not on a terminal: one line per change.
    Watch {
        /// Time between two looks.
        #[arg(long, short = 'n', default_value = "1s", value_parser = duration)]
        interval: Duration,
    },
    /// Planned change of primary. Waits for replicas to catch up while writes continue.
    #[command(
        after_help = "Examples:\n  regentctl switchover --dry-run --wait 1s   # is anything in the way?\n  regentctl switchover --to m2 --wait 10m"
    )]
    Switchover(Change),
    /// A switchover; with --allow-data-loss the appointment of a member that may lack acknowledged writes. Waits for its end.
    Failover {
        #[command(flatten)]
        change: Change,
        /// Appoint even a member that may lack acknowledged writes.
        #[arg(long)]
        allow_data_loss: bool,
    },
    /// End the writes of the server outside for which this cluster stands by, and serve in its place; waits for the end.
    ///
    /// The server outside is closed, all that it wrote is received, a member is appointed. If any of it takes too long, the server outside
    /// goes on as before.
    TakeOver {
        #[command(flatten)]
        change: Change,
        /// The server outside is gone for good: accept the loss of what never came here.
        #[arg(long)]
        lost: bool,
        /// Wait, for as long as it takes, until nothing stands against it: where people close the server outside themselves, until they have.
        #[arg(long, conflicts_with_all = ["lost", "dry_run"])]
        when_possible: bool,
    },
    /// Automatic failover off.
    Pause,
    /// Automatic failover on.
    Resume,
    /// Settings that all members share.
    Config {
        #[command(subcommand)]
        command: ConfigCommand,
    },
    /// Copy the data of a replica anew.
    Reinit {
        /// Whose: name or id.
        member: String,
        /// Even if it looks healthy.
        #[arg(long)]
        force: bool,
        /// Do not ask.
        #[arg(long, short)]
        yes: bool,
    },
    /// Whether the replicas hold what the primary holds: when each was last proven equal, and how far the present comparison is.
    Verify {
        /// Whose: name or id; all replicas' where nobody is named.
        member: Option<String>,
        /// Begin a comparison at once.
        #[arg(long)]
        now: bool,
        /// Begin one, wait for its end, so long at most, and fail with exit code 1 unless all are proven equal: 10m, 2h.
        #[arg(long, value_parser = duration)]
        wait: Option<Duration>,
    },
    /// After a majority of the agents was lost for good: one member goes on, and the others join it as new members.
    Recover {
        /// Who is left: name or id. Of several, the one that holds most.
        member: String,
        /// Check only, and say what would be done.
        #[arg(long)]
        dry_run: bool,
        /// Do not ask.
        #[arg(long, short)]
        yes: bool,
    },
    /// Backups: what there is, how they are, and one more.
    Backup {
        #[command(subcommand)]
        command: BackupCommand,
    },
    /// Bring the whole cluster back to another instant, from its backups, while it runs.
    ///
    /// The backup is brought back beside the data of one member; the cluster serves until it is ready, then for a moment not at all. What
    /// there was is kept until --done, and comes back by --undo.
    Restore(Restore),
    /// Bring PostgreSQL's data to the major version of the pods' image, while the cluster runs.
    ///
    /// First with --rehearse: on a copy, which tells what cannot work and how long it takes. The data of before are kept until `restore --done`,
    /// and come back by `restore --undo`. On plain machines `regent upgrade` does it.
    Upgrade(Upgrade),
    /// Members: who they are, how to add one, and removal.
    Member {
        #[command(subcommand)]
        command: MemberCommand,
    },
    /// Certificates of the members: until when they are good, and another CA in the place of the old one.
    Certs {
        #[command(subcommand)]
        command: Option<CertsCommand>,
    },
    /// Passwords of accounts in the databases: Regent's own, and yours.
    Passwords {
        #[command(subcommand)]
        command: PasswordsCommand,
    },
    /// Completion script for a shell.
    Completion {
        /// Which shell.
        shell: Shell,
    },
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Change {
    /// To whom: name or id; the best candidate where nobody is named.
    #[arg(long)]
    pub(crate) to: Option<String>,
    /// Do not wait for replicas or long writes, and accept a replica that is too old to follow. Writes may stall; none is lost.
    #[arg(long)]
    pub(crate) force: bool,
    /// Check only, and say what would be done.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Do not ask.
    #[arg(long, short)]
    pub(crate) yes: bool,
    /// How long to wait for replicas to catch up, and then for the result.
    #[arg(long, default_value = "60s", value_parser = duration)]
    pub(crate) wait: Duration,
}

#[derive(Debug, Subcommand)]
pub(crate) enum MemberCommand {
    /// Ids, names, addresses, and what stands between each and a full member.
    List,
    /// What a new member's settings file says of the cluster.
    AddHint,
    /// Remove a member, for good: its id is never used again. It stops its server.
    Remove {
        /// Whom: name or id.
        member: String,
        /// Check only, and say what would be done.
        #[arg(long)]
        dry_run: bool,
        /// Even if the cluster tolerates less without it.
        #[arg(long)]
        force: bool,
        /// Do not ask.
        #[arg(long, short)]
        yes: bool,
        /// How long to wait for the end.
        #[arg(long, default_value = "60s", value_parser = duration)]
        wait: Duration,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum PasswordsCommand {
    /// Put new passwords before the present ones, while everything runs: the accounts change once all members have them.
    Rotate(NewPasswords),
    /// Give an account of yours another password. Whoever has the old one gets in until a stated time, through failovers too.
    ///
    /// With PostgreSQL the name changes as well: app and app_2 take turns, and are the same role. For an object of kind Database:
    /// kubectl annotate database NAME regent.dev/new-passwords=24h
    Change(AccountPassword),
}

#[derive(Debug, clap::Args)]
pub(crate) struct AccountPassword {
    /// Its name, for example app.
    pub(crate) account: String,
    /// Where the new password is written before anything else is done. What the file holds already is taken as it is.
    #[arg(long)]
    pub(crate) file: PathBuf,
    /// How long the old one stays good: 1h, 7d.
    #[arg(long, default_value = "24h", value_parser = duration)]
    pub(crate) keep: Option<Duration>,
    /// The old one ends at once: somebody has it who must not.
    #[arg(long, conflicts_with = "keep")]
    pub(crate) now: bool,
    /// Do not ask.
    #[arg(long, short)]
    pub(crate) yes: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct NewPasswords {
    /// The members' password file (admin_password_file, replication_password_file); once for each.
    #[arg(long, required_unless_present = "secret", conflicts_with = "secret")]
    pub(crate) file: Vec<PathBuf>,
    /// In Kubernetes: kubectl get secret NAME-regent -o json | regentctl passwords rotate --secret --yes | kubectl replace -f -
    #[arg(long)]
    pub(crate) secret: bool,
    /// Check only, and say what would be done.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Do not ask.
    #[arg(long, short)]
    pub(crate) yes: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum CertsCommand {
    /// Until when each is good, which CA has signed it, and which CAs the member believes.
    List,
    /// Print the CA certificate with which clients verify every database server.
    DatabaseCa,
    /// Replace the CA while everything runs, in two steps: a new one beside the old one, then the new one alone.
    ///
    /// Each call does the step that is due, or says what it waits for; it can be interrupted and done again at any time. Afterwards
    /// whoever has only the old CA, or a certificate of it, is out.
    Rotate(Rotation),
}

#[derive(Debug, clap::Args)]
pub(crate) struct Rotation {
    /// Directory that `regent certs` has made, with the CA's key.
    #[arg(long, required_unless_present = "secret", conflicts_with = "secret")]
    pub(crate) dir: Option<PathBuf>,
    /// In Kubernetes: kubectl get secret NAME-regent -o json | regentctl certs rotate --secret --yes | kubectl replace -f -
    #[arg(long)]
    pub(crate) secret: bool,
    /// A member that is away and shall not be waited for: it needs the new files before it starts.
    #[arg(long, value_name = "MEMBER")]
    pub(crate) without: Vec<String>,
    /// Wait so long for the members, and do the next step too: 10m.
    #[arg(long, value_parser = duration)]
    pub(crate) wait: Option<Duration>,
    /// Check only, and say what would be done.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Do not ask.
    #[arg(long, short)]
    pub(crate) yes: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Restore {
    #[command(flatten)]
    pub(crate) to: RestoreTo,
    /// Out of the backups of another database that had this name, or of a time that a restore has replaced; a refusal names them.
    #[arg(long, value_name = "ID")]
    pub(crate) founding: Option<String>,
    /// By whom: name or id; a healthy replica where nobody is named.
    #[arg(long)]
    pub(crate) member: Option<String>,
    /// Only say what would be restored, and how long it takes.
    #[arg(long, conflicts_with_all = ["done", "undo"])]
    pub(crate) dry_run: bool,
    /// Do not ask.
    #[arg(long, short)]
    pub(crate) yes: bool,
    /// Do not wait for the end.
    #[arg(long)]
    pub(crate) no_wait: bool,
}

#[derive(Debug, clap::Args)]
#[group(required = true, multiple = false)]
pub(crate) struct RestoreTo {
    /// Everything that was archived.
    #[arg(long)]
    pub(crate) latest: bool,
    /// Exactly what was committed up to this instant, for example 2026-11-21T10:00:00Z or "2026-11-21 11:00:00+01".
    #[arg(long, value_name = "TIME")]
    pub(crate) at: Option<String>,
    /// Everything before this transaction: a GTID; with PostgreSQL a transaction's id or an LSN.
    #[arg(long, value_name = "TRANSACTION")]
    pub(crate) before: Option<String>,
    /// How far the restore is that is under way, or how the last one has ended.
    #[arg(long)]
    pub(crate) status: bool,
    /// Everything is as it should be: remove what was kept of the time before the restore.
    #[arg(long)]
    pub(crate) done: bool,
    /// Take a restore back: the data of before replace what was restored. One that is under way is given up.
    #[arg(long)]
    pub(crate) undo: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Upgrade {
    /// Only on a copy, while everything goes on.
    #[arg(long)]
    pub(crate) rehearse: bool,
    /// By whom: name or id; a healthy replica where nobody is named. It must have rehearsed it, and becomes primary.
    #[arg(long)]
    pub(crate) member: Option<String>,
    /// Check only, and say what would be done.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Do not ask.
    #[arg(long, short)]
    pub(crate) yes: bool,
    /// Do not wait for the end.
    #[arg(long)]
    pub(crate) no_wait: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum BackupCommand {
    /// All backups, and to which instants the database can be brought.
    List,
    /// How old the newest restorable instant is, and what is wrong; fails with exit code 1 if something is: for scripts.
    Status,
    /// Make one now, on a replica.
    Now {
        /// By whom: name or id.
        #[arg(long)]
        member: Option<String>,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum ConfigCommand {
    /// Print them.
    Show,
    /// Change some: durability=strict failover.max_lag=1000; null restores a default.
    Set {
        /// name=value, as many as you like: they are changed together.
        #[arg(required = true)]
        assignments: Vec<String>,
        /// Check only, and say what would change.
        #[arg(long)]
        dry_run: bool,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Output {
    /// For people.
    Table,
    /// For programs.
    Json,
}

fn duration(text: &str) -> Result<Duration, String> {
    let text = if text.bytes().all(|byte| byte.is_ascii_digit()) { format!("{text}s") } else { text.to_owned() };
    let wrong = || format!("'{text}' is no positive time: write 500ms or 5s");
    regent_sys::duration::parse(&text).filter(|duration| !duration.is_zero()).ok_or_else(wrong)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_has_no_dry_run_is_not_done_in_its_place() {
        let read = |wish: &str| Args::try_parse_from(["regentctl", "restore", wish, "--dry-run", "--yes"]).map(drop);
        assert!(read("--latest").is_ok());
        for wish in ["--done", "--undo"] {
            assert_eq!(read(wish).map_err(|error| error.kind()), Err(clap::error::ErrorKind::ArgumentConflict), "{wish}");
        }
    }
}
