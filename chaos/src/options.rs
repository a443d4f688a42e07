//! Options shared by all commands that start a cluster.

use std::path::PathBuf;

use anyhow::{Context, Result};
use regent_core::EngineKind;
use regent_core::settings::Durability;

use crate::cluster::{Binaries, Builder, Cluster, Isolation, Profile};

/// Configuration of the test cluster.
#[derive(Clone, Debug, clap::Args)]
pub struct ClusterOptions {
    /// mysql, mariadb or postgres.
    #[arg(long, default_value = "mysql")]
    pub engine: EngineKind,
    /// Number of members with a database.
    #[arg(long, default_value_t = 3)]
    pub members: usize,
    /// Add a member that only votes.
    #[arg(long)]
    pub witness: bool,
    /// The timings: default, classic (lease 3 s, no stall tolerance), fast (1 s) or slow (10 s).
    #[arg(long, default_value = "default")]
    pub profile: Profile,
    /// sync, strict or async.
    #[arg(long, default_value = "sync", value_parser = parse_durability)]
    pub durability: Durability,
    /// Give each member a network namespace instead of sharing the loopback interface (needs root).
    #[arg(long)]
    pub namespaces: bool,
    /// Use only IPv6, with all members on ::1.
    #[arg(long, conflicts_with = "namespaces")]
    pub ipv6: bool,
    /// Directory of the database binaries. By default, root builds a root file system and other users use PATH.
    #[arg(long)]
    pub bin_dir: Option<PathBuf>,
    /// Keep the cluster's files when it ends.
    #[arg(long)]
    pub keep: bool,
    /// Log filter of agents and supervisors.
    #[arg(long, default_value = "info")]
    pub agent_log: String,
}

fn parse_durability(text: &str) -> Result<Durability> {
    serde_json::from_value(text.into()).with_context(|| format!("unknown durability '{text}': use sync, strict or async"))
}

impl ClusterOptions {
    /// Locates the server binaries. Builds the root file system if it is missing, which takes half a minute.
    pub fn binaries(&self) -> Result<Binaries> {
        match &self.bin_dir {
            Some(dir) => Ok(Binaries::Directory(dir.canonicalize().with_context(|| format!("find {}", dir.display()))?)),
            None => Binaries::for_this_machine(self.engine),
        }
    }

    pub fn builder(&self) -> Result<Builder> {
        Ok(Cluster::builder(self.engine)
            .profile(self.profile)
            .members(self.members)
            .witness(self.witness)
            .durability(self.durability)
            .isolation(match (self.namespaces, self.ipv6) {
                (true, _) => Isolation::Namespaces,
                (false, true) => Isolation::Loopback6,
                (false, false) => Isolation::Loopback,
            })
            .binaries(self.binaries()?)
            .keep_files(self.keep)
            .log_filter(&self.agent_log))
    }

    /// Converts the options back to arguments, for a child `regent-chaos` process.
    #[must_use]
    pub fn to_args(&self) -> Vec<String> {
        let profile = match self.profile {
            Profile::Default => "default",
            Profile::Fast => "fast",
            Profile::Classic => "classic",
            Profile::Slow => "slow",
        };
        let mut args = vec![
            format!("--engine={}", self.engine),
            format!("--members={}", self.members),
            format!("--profile={profile}"),
            format!("--durability={}", format!("{:?}", self.durability).to_lowercase()),
            format!("--agent-log={}", self.agent_log),
        ];
        args.extend(self.bin_dir.iter().map(|dir| format!("--bin-dir={}", dir.display())));
        let flags =
            [("--witness", self.witness), ("--namespaces", self.namespaces), ("--ipv6", self.ipv6), ("--keep", self.keep)];
        for (name, on) in flags {
            args.extend(on.then(|| name.to_owned()));
        }
        args
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    #[derive(clap::Parser)]
    struct Cli {
        #[command(flatten)]
        options: ClusterOptions,
    }

    #[test]
    fn options_round_trip_through_arguments() {
        let args = ["x", "--engine=postgres", "--members=2", "--witness", "--ipv6", "--profile=fast", "--durability=strict"];
        let options = Cli::parse_from(args).options;
        let reparsed = Cli::parse_from(std::iter::once("x".to_owned()).chain(options.to_args())).options;
        assert_eq!(format!("{options:?}"), format!("{reparsed:?}"));
    }
}
