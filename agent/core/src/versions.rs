//! The supported server versions. Checks, messages and the documentation all come from one table.

use std::fmt::{self, Write};

pub use crate::compat::names::versions::*;
use crate::ids::{EngineKind, MemberId};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SupportLevel {
    /// All fault scenarios are run against this version.
    Tested,
    /// Expected to work.
    Supported,
    /// It runs, but the operator is warned of a drawback.
    Warned,
    /// Existing clusters continue with a warning. New clusters are refused.
    Ending,
    /// It cannot work.
    Refused,
}

/// The result of checking a server version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verdict {
    /// The version's support level.
    pub standing: SupportLevel,
    /// One sentence with the version, the problem and the remedy. Empty if there is no problem.
    pub message: String,
}

/// A server version, such as 8.4.2. PostgreSQL has only two parts, so 17.2 is stored as 17.2.0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version(pub u32, pub u32, pub u32);

/// Engine, first version, label, support level and note. Applies up to the next row of the same engine.
struct SupportRow(EngineKind, Version, &'static str, SupportLevel, &'static str);

const fn row(
    engine: EngineKind,
    from: (u32, u32, u32),
    label: &'static str,
    level: SupportLevel,
    note: &'static str,
) -> SupportRow {
    SupportRow(engine, Version(from.0, from.1, from.2), label, level, note)
}

/// Oldest first within each engine. Each engine's first row refuses all versions that are too old.
const SUPPORT_TABLE: [SupportRow; 23] = {
    use EngineKind::{Mariadb, Mysql, Postgres};
    use SupportLevel::{Ending, Refused, Supported, Tested, Warned};
    const END_OF_LIFE: &str = "this release series gets no more fixes: upgrade to the next one with long-term support";
    const TOO_NEW: &str = "newer than what Regent was tested with: try it on a copy first";
    [
        row(
            Mysql,
            (0, 0, 0),
            "before 8.0.30",
            Refused,
            "it lacks settings that Regent needs: upgrade to the newest 8.0, then to 8.4",
        ),
        row(Mysql, (8, 0, 30), "8.0 from 8.0.30 on", Warned, "this release series gets no more fixes: upgrade to 8.4.2 or newer"),
        row(Mysql, (8, 1, 0), "8.1 to 8.3", Warned, "this release series gets no more fixes: upgrade to 8.4.2 or newer"),
        row(Mysql, (8, 4, 0), "8.4", Tested, ""),
        row(Mysql, (9, 0, 0), "9", Tested, ""),
        row(Mysql, (10, 0, 0), "after 9", Warned, TOO_NEW),
        row(Mariadb, (0, 0, 0), "before 10.10", Refused, "a former primary cannot rejoin as a replica: upgrade to 10.11"),
        row(Mariadb, (10, 10, 0), "10.10", Warned, END_OF_LIFE),
        row(Mariadb, (10, 11, 0), "10.11 before 10.11.19", Warned, "replication and cloning bugs are fixed in 10.11.19: update"),
        row(Mariadb, (10, 11, 19), "10.11 from 10.11.19 on", Tested, ""),
        row(Mariadb, (11, 0, 0), "11.0 to 11.3", Warned, END_OF_LIFE),
        row(Mariadb, (11, 4, 0), "11.4 before 11.4.13", Warned, "replication and cloning bugs are fixed in 11.4.13: update"),
        row(Mariadb, (11, 4, 13), "11.4 from 11.4.13 on", Supported, ""),
        row(Mariadb, (11, 5, 0), "11.5 to 11.7", Warned, END_OF_LIFE),
        row(Mariadb, (11, 8, 0), "11.8 before 11.8.9", Warned, "replication and cloning bugs are fixed in 11.8.9: update"),
        row(Mariadb, (11, 8, 9), "11.8 from 11.8.9 on", Tested, ""),
        row(Mariadb, (12, 0, 0), "12 before 12.3.3", Warned, "replication and cloning bugs are fixed in 12.3.3: update"),
        row(Mariadb, (12, 3, 3), "12 from 12.3.3 on", Supported, ""),
        row(Mariadb, (13, 0, 0), "after 12", Warned, TOO_NEW),
        row(
            Postgres,
            (0, 0, 0),
            "before 14",
            Refused,
            "it lacks functions that Regent needs: dump it and load it into 15 or newer",
        ),
        row(
            Postgres,
            (14, 0, 0),
            "14",
            Ending,
            "a server that crashes in a transaction of more than 64 savepoints does not start again: dump it and load it into 15 or newer",
        ),
        row(Postgres, (15, 0, 0), "15 to 18", Tested, ""),
        row(Postgres, (19, 0, 0), "after 18", Warned, TOO_NEW),
    ]
};

/// The text that precedes the version in the first line of a server log.
const LOG_PREFIXES: [&str; 3] = ["(mysqld ", "starting PostgreSQL ", "Starting MariaDB "];

const fn product_name(engine: EngineKind) -> &'static str {
    match engine {
        EngineKind::Mysql => "MySQL",
        EngineKind::Mariadb => "MariaDB",
        EngineKind::Postgres => "PostgreSQL",
    }
}

/// Checks the version in `text`: the server's version variable, `--version` output, first log line or `PG_VERSION`. A text
/// without a number is accepted.
#[must_use]
pub fn check_version(engine: EngineKind, text: &str) -> Verdict {
    let other = match engine {
        EngineKind::Mysql if text.contains("MariaDB") => Some(EngineKind::Mariadb),
        EngineKind::Mariadb if !text.contains("MariaDB") && (text.contains("MySQL") || text.contains("(mysqld ")) => {
            Some(EngineKind::Mysql)
        }
        _ => None,
    };
    if let Some(other) = other {
        let (actual, expected) = (product_name(other), product_name(engine));
        let message = format!(
            "the server is {actual}, but the configuration says {expected}: configure the binary of {expected}, or set `engine: \
                 {other}`"
        );
        return Verdict { standing: SupportLevel::Refused, message };
    }
    let Some(version) = Version::of(text) else { return Verdict { standing: SupportLevel::Supported, message: String::new() } };
    let applies = |row: &&SupportRow| row.0 == engine && row.1 <= version;
    let Some(SupportRow(.., level, note)) = SUPPORT_TABLE.iter().rfind(applies) else {
        return Verdict { standing: SupportLevel::Supported, message: String::new() };
    };
    let message =
        if note.is_empty() { String::new() } else { format!("{} {}: {note}", product_name(engine), version.display(engine)) };
    Verdict { standing: *level, message }
}

/// Checks the version in the first line of a server's startup log.
#[must_use]
pub fn check_log(engine: EngineKind, log: &str) -> Verdict {
    let line = log.lines().find(|line| LOG_PREFIXES.iter().any(|prefix| line.contains(prefix)));
    check_version(engine, line.unwrap_or_default())
}

/// The first replica, with its version, that is too old to follow a primary of version `primary`. Unknown versions are accepted.
pub fn outdated_replica<'a>(
    engine: EngineKind,
    primary: &str,
    replicas: impl IntoIterator<Item = (MemberId, &'a str)>,
) -> Option<(MemberId, &'a str)> {
    let primary = Version::of(primary)?;
    replicas.into_iter().find(|(_, text)| Version::of(text).is_some_and(|replica| primary.is_newer_major(replica, engine)))
}

/// The message of a member whose MySQL is older than the last server that used its data.
pub const DATA_TOO_NEW: &str = "a newer server has changed its data, and this one cannot read them any more";

/// MySQL's long-term support versions. An upgrade cannot skip any of them.
const MYSQL_LTS: [Version; 3] = [Version(8, 0, 0), Version(8, 4, 0), Version(9, 7, 0)];

/// From this release on, MySQL clones across patch releases of a major version. Earlier ones need identical versions.
const CROSS_PATCH_CLONE_SINCE: Version = Version(8, 0, 37);

/// The major version that an upgrade from `from` to `to` must pass through. `None` if it can be direct.
#[must_use]
pub fn intermediate_lts(engine: EngineKind, from: Version, to: Version) -> Option<Version> {
    let between = |lts: &Version| lts.is_newer_major(from, engine) && to.is_newer_major(*lts, engine);
    MYSQL_LTS.into_iter().filter(|_| engine == EngineKind::Mysql).find(between)
}

/// Renders the table of supported versions for the documentation.
#[must_use]
pub fn markdown() -> String {
    let mut table = "| server | versions | Regent | |\n| --- | --- | --- | --- |\n".to_owned();
    for SupportRow(engine, _, label, level, note) in &SUPPORT_TABLE {
        let server = product_name(*engine);
        let _ = writeln!(table, "| {server} | {label} | {level} | {note} |");
    }
    table
}

impl Verdict {
    /// Whether the server must not be started. `is_new`: its data directory is not created yet.
    #[must_use]
    pub fn refuses(&self, is_new: bool) -> bool {
        self.standing == SupportLevel::Refused || (is_new && self.standing == SupportLevel::Ending)
    }
}

impl fmt::Display for SupportLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Tested => "tested",
            Self::Supported => "supported",
            Self::Warned => "runs, with a warning",
            Self::Ending => "no new clusters",
            Self::Refused => "refused",
        })
    }
}

impl Version {
    /// Parses the first version number in a server's output: `8.4.2`, `5.5.5-10.11.6-MariaDB`, `17.2 (Debian …)`, `18beta1`,
    /// `…/mysqld (mysqld 8.0.28) starting as process 1`.
    #[must_use]
    pub fn of(text: &str) -> Option<Self> {
        // Old MariaDB servers put `5.5.5-` before their real version, for compatibility with old clients.
        let text = text.strip_prefix("5.5.5-").unwrap_or(text);
        // Skip numbers in paths and dates.
        let begin = LOG_PREFIXES
            .iter()
            .chain(&[" Ver ", "PostgreSQL) "])
            .find_map(|prefix| text.find(prefix).map(|at| at + prefix.len()))
            .unwrap_or(0);
        let number = &text[begin..][text[begin..].find(|letter: char| letter.is_ascii_digit())?..];
        let end = number.find(|letter: char| !letter.is_ascii_digit() && letter != '.').unwrap_or(number.len());
        let mut parts = number[..end].split('.').map_while(|part| part.parse().ok());
        Some(Self(parts.next()?, parts.next().unwrap_or(0), parts.next().unwrap_or(0)))
    }

    /// Whether this major version is newer than `other`'s. If so, `other` cannot be its replica: replication only goes from old
    /// to new.
    #[must_use]
    pub fn is_newer_major(self, other: Self, engine: EngineKind) -> bool {
        let major = |version: Self| if engine == EngineKind::Postgres { (version.0, 0) } else { (version.0, version.1) };
        major(self) > major(other)
    }

    /// Whether this version can load a dump from version `source`, and then replicate from it.
    #[must_use]
    pub fn reads_dump_of(self, source: Self, engine: EngineKind) -> bool {
        let compatible = match engine {
            // Like an upgrade, replication cannot skip a long-term support version.
            EngineKind::Mysql => intermediate_lts(engine, source, self).is_none(),
            EngineKind::Mariadb => true,
            // A physical copy works only within one major version.
            EngineKind::Postgres => !self.is_newer_major(source, engine),
        };
        // Dumps, like replication, go from old to new.
        compatible && !source.is_newer_major(self, engine)
    }

    /// Whether a MySQL server of this version can clone one of version `source`.
    #[must_use]
    pub fn can_clone(self, source: Self) -> bool {
        (self.0, self.1) == (source.0, source.1) && (self == source || self.min(source) >= CROSS_PATCH_CLONE_SINCE)
    }

    /// Formats the version in the engine's usual notation.
    #[must_use]
    pub fn display(self, engine: EngineKind) -> String {
        match engine {
            EngineKind::Postgres => format!("{}.{}", self.0, self.1),
            _ => format!("{}.{}.{}", self.0, self.1, self.2),
        }
    }
}
