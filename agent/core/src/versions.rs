//! The supported server versions. Checks, messages and the documentation all come from one table.

use std::fmt::{self, Write};

use crate::ids::{EngineKind, MemberId};

/// How Regent stands to a version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// The whole catalogue of faults is played with it.
    Tested,
    /// Expected to work.
    Supported,
    /// It runs, and something speaks against it: a person is told.
    Warned,
    /// A cluster that has it goes on with a warning; no new one is made with it.
    Ending,
    /// It cannot work.
    Refused,
}

/// What is to be done with a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verdict {
    /// How Regent stands to it.
    pub standing: Standing,
    /// The version, what speaks against it and the way out, one sentence; empty where nothing does.
    pub message: String,
}

/// The number of a server's version: 8.4.2; PostgreSQL's has two parts, 17.2.0 is 17.2.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version(pub u32, pub u32, pub u32);

/// From this version on, up to the next row of the same engine.
struct Row(EngineKind, Version, &'static str, Standing, &'static str);

const fn row(engine: EngineKind, from: (u32, u32, u32), shown: &'static str, standing: Standing, why: &'static str) -> Row {
    Row(engine, Version(from.0, from.1, from.2), shown, standing, why)
}

/// Oldest first within each engine; what is older than all of them is refused by the first row.
const TABLE: [Row; 23] = {
    use EngineKind::{Mariadb, Mysql, Postgres};
    use Standing::{Ending, Refused, Supported, Tested, Warned};
    const OLD_SERIES: &str = "this release series gets no more fixes: upgrade to the next one with long-term support";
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
        row(Mariadb, (10, 10, 0), "10.10", Warned, OLD_SERIES),
        row(Mariadb, (10, 11, 0), "10.11 before 10.11.19", Warned, "replication and cloning bugs are fixed in 10.11.19: update"),
        row(Mariadb, (10, 11, 19), "10.11 from 10.11.19 on", Tested, ""),
        row(Mariadb, (11, 0, 0), "11.0 to 11.3", Warned, OLD_SERIES),
        row(Mariadb, (11, 4, 0), "11.4 before 11.4.13", Warned, "replication and cloning bugs are fixed in 11.4.13: update"),
        row(Mariadb, (11, 4, 13), "11.4 from 11.4.13 on", Supported, ""),
        row(Mariadb, (11, 5, 0), "11.5 to 11.7", Warned, OLD_SERIES),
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

/// What stands before the version in the first line of a server's log.
const STARTS: [&str; 3] = ["(mysqld ", "starting PostgreSQL ", "Starting MariaDB "];

/// How the servers are called.
const fn product(engine: EngineKind) -> &'static str {
    match engine {
        EngineKind::Mysql => "MySQL",
        EngineKind::Mariadb => "MariaDB",
        EngineKind::Postgres => "PostgreSQL",
    }
}

/// The verdict on the server of `engine` that says `said` of itself: its version variable, `--version`, the first line of its log or
/// `PG_VERSION`. A text without a number tells nothing, and is no obstacle.
#[must_use]
pub fn judge(engine: EngineKind, said: &str) -> Verdict {
    let other = match engine {
        EngineKind::Mysql if said.contains("MariaDB") => Some(EngineKind::Mariadb),
        EngineKind::Mariadb if !said.contains("MariaDB") && (said.contains("MySQL") || said.contains("(mysqld ")) => {
            Some(EngineKind::Mysql)
        }
        _ => None,
    };
    if let Some(other) = other {
        let (is, wanted) = (product(other), product(engine));
        let message = format!(
            "the server is {is}, but the configuration says {wanted}: configure the binary of {wanted}, or set `engine: \
                 {other}`"
        );
        return Verdict { standing: Standing::Refused, message };
    }
    let Some(version) = Version::of(said) else { return Verdict { standing: Standing::Supported, message: String::new() } };
    let fits = |row: &&Row| row.0 == engine && row.1 <= version;
    let Some(Row(.., standing, why)) = TABLE.iter().rfind(fits) else {
        return Verdict { standing: Standing::Supported, message: String::new() };
    };
    let message = if why.is_empty() { String::new() } else { format!("{} {}: {why}", product(engine), version.shown(engine)) };
    Verdict { standing: *standing, message }
}

/// The same by the log of a server that was started: its first line tells the version.
#[must_use]
pub fn judge_log(engine: EngineKind, log: &str) -> Verdict {
    let line = log.lines().find(|line| STARTS.iter().any(|mark| line.contains(mark)));
    judge(engine, line.unwrap_or_default())
}

/// The first of `replicas`, with what it says of its version, that could not follow a primary which says `primary`. Whoever says
/// nothing is no obstacle.
pub fn left_behind<'a>(
    engine: EngineKind,
    primary: &str,
    replicas: impl IntoIterator<Item = (MemberId, &'a str)>,
) -> Option<(MemberId, &'a str)> {
    let primary = Version::of(primary)?;
    replicas.into_iter().find(|(_, said)| Version::of(said).is_some_and(|replica| primary.outruns(replica, engine)))
}

/// What a member says whose MySQL is older than the one that its data have had.
pub const DATA_OF_NEWER: &str = "a newer server has changed its data, and this one cannot read them any more";

/// The series of MySQL with long-term support: data go from one to the next, and pass none of them by.
const LONG_TERM: [Version; 3] = [Version(8, 0, 0), Version(8, 4, 0), Version(9, 7, 0)];

/// From this release on MySQL clones others of its series; before, only its equals.
const CLONES_ITS_SERIES: Version = Version(8, 0, 37);

/// The series through which data of a server of `from` must go before one of `to` takes them; `None` where it takes them as they are.
#[must_use]
pub fn by_way_of(engine: EngineKind, from: Version, to: Version) -> Option<Version> {
    let between = |series: &Version| series.outruns(from, engine) && to.outruns(*series, engine);
    LONG_TERM.into_iter().filter(|_| engine == EngineKind::Mysql).find(between)
}

/// The table as the documentation has it, in Markdown.
#[must_use]
pub fn markdown() -> String {
    let mut table = "| server | versions | Regent | |\n| --- | --- | --- | --- |\n".to_owned();
    for Row(engine, _, shown, standing, why) in &TABLE {
        let server = product(*engine);
        let _ = writeln!(table, "| {server} | {shown} | {standing} | {why} |");
    }
    table
}

// === impl Verdict ===

impl Verdict {
    /// Whether the server must not be started; `new`: its data directory is still to be made.
    #[must_use]
    pub fn refuses(&self, new: bool) -> bool {
        self.standing == Standing::Refused || (new && self.standing == Standing::Ending)
    }
}

// === impl Standing ===

impl fmt::Display for Standing {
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

// === impl Version ===

impl Version {
    /// The first number in a text of the server's: `8.4.2`, `5.5.5-10.11.6-MariaDB`, `17.2 (Debian …)`, `18beta1`,
    /// `…/mysqld (mysqld 8.0.28) starting as process 1`.
    #[must_use]
    pub fn of(said: &str) -> Option<Self> {
        // Old MariaDB servers say this to old clients.
        let said = said.strip_prefix("5.5.5-").unwrap_or(said);
        // Numbers in paths and dates are none.
        let begin = STARTS
            .iter()
            .chain(&[" Ver ", "PostgreSQL) "])
            .find_map(|mark| said.find(mark).map(|at| at + mark.len()))
            .unwrap_or(0);
        let number = &said[begin..][said[begin..].find(|letter: char| letter.is_ascii_digit())?..];
        let end = number.find(|letter: char| !letter.is_ascii_digit() && letter != '.').unwrap_or(number.len());
        let mut parts = number[..end].split('.').map_while(|part| part.parse().ok());
        Some(Self(parts.next()?, parts.next().unwrap_or(0), parts.next().unwrap_or(0)))
    }

    /// Whether a replica of `other` must not follow a primary of this version: replication goes from old to new only. Releases of one
    /// series count as equal.
    #[must_use]
    pub fn outruns(self, other: Self, engine: EngineKind) -> bool {
        let series = |of: Self| if engine == EngineKind::Postgres { (of.0, 0) } else { (of.0, of.1) };
        series(self) > series(other)
    }

    /// Whether a member of this version can take a dump of a server of version `source`, and then receive from it.
    #[must_use]
    pub fn reads_dump_of(self, source: Self, engine: EngineKind) -> bool {
        let fits = match engine {
            // Replication passes none of its long-term series by, either.
            EngineKind::Mysql => by_way_of(engine, source, self).is_none(),
            EngineKind::Mariadb => true,
            // It gives files, and these fit one series only.
            EngineKind::Postgres => !self.outruns(source, engine),
        };
        // Dumps, like replication, go from old to new.
        fits && !source.outruns(self, engine)
    }

    /// Whether a MySQL server of this version can clone one of version `source`.
    #[must_use]
    pub fn clones(self, source: Self) -> bool {
        (self.0, self.1) == (source.0, source.1) && (self == source || self.min(source) >= CLONES_ITS_SERIES)
    }

    /// As people write it.
    #[must_use]
    pub fn shown(self, engine: EngineKind) -> String {
        match engine {
            EngineKind::Postgres => format!("{}.{}", self.0, self.1),
            _ => format!("{}.{}.{}", self.0, self.1, self.2),
        }
    }
}
