//! Options of every program that starts a cluster.

use std::path::PathBuf;

use anyhow::{Context, Result};
use regent_core::EngineKind;
use regent_core::settings::Durability;

use crate::cluster::{Builder, Cluster, Isolation, Profile, Source};

/// How the cluster is to be.
#[derive(Clone, Debug, clap::Args)]
pub struct ClusterOptions {
    /// mysql, mariadb or postgres.
    #[arg(long, default_value = "mysql")]
    pub engine: EngineKind,
    /// Members with a database.
    #[arg(long, default_value_t = 3)]
    pub members: usize,
    /// One more member that only votes.
    #[arg(long)]
    pub witness: bool,
    /// default (lease 3 s), fast (1 s) or slow (10 s).
    #[arg(long, default_value = "default")]
    pub profile: Profile,
    /// sync, strict or async.
    #[arg(long, default_value = "sync", value_parser = durability)]
    pub durability: Durability,
    /// One network namespace a member instead of one loopback for all (root only).
    #[arg(long)]
    pub namespaces: bool,
    /// Addresses of IPv6 alone: ::1 for all.
    #[arg(long, conflicts_with = "namespaces")]
    pub ipv6: bool,
    /// Directory of the database's own programs; otherwise root builds a root file system, others use PATH.
    #[arg(long)]
    pub bin_dir: Option<PathBuf>,
    /// Keep the cluster's files when it ends.
    #[arg(long)]
    pub keep: bool,
    /// Log filter of agents and supervisors.
    #[arg(long, default_value = "info")]
    pub agent_log: String,
}

fn durability(text: &str) -> Result<Durability> {
    serde_json::from_value(text.into()).with_context(|| format!("unknown durability '{text}': say sync, strict or async"))
}

// === impl ClusterOptions ===

impl ClusterOptions {
    /// Where the servers come from; builds the root file system if there is none, which takes half a minute.
    ///
    /// # Errors
    /// When it cannot be built.
    pub fn source(&self) -> Result<Source> {
        match &self.bin_dir {
            Some(dir) => Ok(Source::Directory(dir.canonicalize().with_context(|| format!("find {}", dir.display()))?)),
            None => Source::for_this_machine(self.engine),
        }
    }

    /// A cluster of this kind.
    ///
    /// # Errors
    /// As [`Self::source`].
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
            .source(self.source()?)
            .keep(self.keep)
            .log(&self.agent_log))
    }

    /// The same as arguments, for another process of this program.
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
    struct Program {
        #[command(flatten)]
        options: ClusterOptions,
    }

    #[test]
    fn options_survive_the_way_through_arguments() {
        let given = ["x", "--engine=postgres", "--members=2", "--witness", "--ipv6", "--profile=fast", "--durability=strict"];
        let options = Program::parse_from(given).options;
        let again = Program::parse_from(std::iter::once("x".to_owned()).chain(options.to_args())).options;
        assert_eq!(format!("{options:?}"), format!("{again:?}"));
    }
}
