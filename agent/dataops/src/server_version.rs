//! Compares the version of the member's binaries with that of the source server. A different major version would change the data
//! irreversibly.

use std::path::Path;

use regent_core::EngineKind;
use regent_core::versions::{self, Version};
use regent_engine::{Finding, Heritage};
use regent_node::config::{Config, Supervisor};

/// What the members get of the old server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TransferMethod {
    /// Its files, as they are.
    Files,
    /// Files where it gives them, else a dump.
    Copy,
    /// Definitions and rows, by logical replication.
    Rows,
}

/// Nothing is said where the old server did not tell its version.
pub(crate) fn compare(config: &Config, old: &Heritage, gets: TransferMethod) -> Vec<Finding> {
    let Some(supervisor) = config.supervisor.as_ref().filter(|supervisor| !supervisor.command.is_empty()) else {
        return vec![Finding::refuse(
            "the configuration does not specify the server binary",
            "add `command` to `supervisor`, for example [mysqld], and `user` where the server has its own",
        )];
    };
    let program = &supervisor.command[0];
    match ask_version(supervisor, program) {
        Ok(said) => judge(config.engine, program, &said, old, gets),
        Err(why) => vec![missing(program, &why)],
    }
}

/// What `program --version` prints, or why it failed.
pub(crate) fn ask_version(supervisor: &Supervisor, program: &str) -> Result<String, String> {
    let mut command = crate::server_user::server_binary(supervisor, Path::new(program)).map_err(|error| error.to_string())?;
    let output = command.arg("--version").output().map_err(|error| error.to_string())?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}

fn missing(program: &str, why: &str) -> Finding {
    Finding::refuse(format!("{program} --version: {why}"), "install the server's package, or correct `supervisor.command`")
}

fn judge(engine: EngineKind, program: &str, said: &str, heritage: &Heritage, gets: TransferMethod) -> Vec<Finding> {
    let verdict = versions::judge(engine, said);
    let refuses = verdict.refuses(true);
    let mut all = Vec::new();
    if !verdict.message.is_empty() {
        all.push(Finding { refuses, what: verdict.message, remedy: String::new() });
    }
    let (Some(new), Some(old)) = (Version::of(said), Version::of(&heritage.version)) else { return all };
    let fits = match gets {
        TransferMethod::Files => !new.outruns(old, engine) && !old.outruns(new, engine),
        TransferMethod::Copy => new.reads_dump_of(old, engine),
        TransferMethod::Rows => !old.outruns(new, engine),
    };
    // MySQL alone minds the last number.
    if !fits || (engine == EngineKind::Mysql && new < old) {
        all.push(Finding::refuse(
            format!("the old server is {}, {program} is {}", old.shown(engine), new.shown(engine)),
            match (gets, engine) {
                (TransferMethod::Copy, EngineKind::Mariadb) | (TransferMethod::Rows, _) => {
                    "install the same major version, or a later one"
                }
                (TransferMethod::Copy, EngineKind::Postgres) if new > old => {
                    "install the same version, or set `logical: true` in `move_in`"
                }
                (TransferMethod::Copy, EngineKind::Mysql) => {
                    "install the same major version, or the next one with long-term support"
                }
                _ => "install the same version; or upgrade the old server first, as its manual says",
            },
        ));
    } else if !new.clones(old) || heritage.is_dumped {
        all.extend(heritage.of_a_dump.iter().cloned());
    } else if !heritage.gives_clones {
        let told = |finding: &Finding| {
            Finding::tell(
                format!("blocks the migration if the server cannot load the clone plugin: {}", finding.what),
                finding.remedy.clone(),
            )
        };
        all.extend(heritage.of_a_dump.iter().map(told));
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(engine: EngineKind, said: &str, old: &str) -> bool {
        judge(engine, "mysqld", said, &of(old), TransferMethod::Files).iter().any(|finding| finding.refuses)
    }

    fn of(version: &str) -> Heritage {
        Heritage { version: version.to_owned(), ..Heritage::default() }
    }

    #[test]
    fn programs_of_another_series_are_refused_and_later_releases_are_good() {
        let mysql = |said: &str, old: &str| refused(EngineKind::Mysql, &format!("/usr/sbin/mysqld  Ver {said} for Linux"), old);
        assert!(mysql("9.7.0", "8.4.2") && mysql("8.4.2", "9.7.0") && mysql("8.4.2", "8.4.5"));
        assert!(!mysql("8.4.5", "8.4.2") && !mysql("8.4.2", "8.4.2") && !mysql("8.4.2", ""));
        let postgres = |said: &str, old: &str| refused(EngineKind::Postgres, &format!("postgres (PostgreSQL) {said}"), old);
        assert!(postgres("17.2", "15.13 (Debian 15.13-0+deb12u1)") && !postgres("15.10", "15.13"));
    }

    #[test]
    fn members_of_a_later_series_read_a_dump_and_never_its_files() {
        let mariadb = |said: &str, gets| {
            let all = judge(EngineKind::Mariadb, "mariadbd", said, &of("10.11.14-MariaDB"), gets);
            all.iter().any(|finding| finding.refuses)
        };
        assert!(
            !mariadb("mariadbd  Ver 11.8.9-MariaDB", TransferMethod::Copy)
                && mariadb("mariadbd  Ver 11.8.9-MariaDB", TransferMethod::Files)
        );
        assert!(mariadb("mariadbd  Ver 10.10.7-MariaDB", TransferMethod::Copy));
        let mysql = |said: &str, gives_clones| {
            let of_a_dump = vec![Finding::refuse("columns of type FLOAT", "")];
            let old = Heritage { of_a_dump, gives_clones, ..of("8.4.5") };
            judge(EngineKind::Mysql, "mysqld", said, &old, TransferMethod::Copy)
                .iter()
                .map(|finding| finding.refuses)
                .collect::<Vec<_>>()
        };
        assert_eq!(mysql("mysqld  Ver 8.4.5", true), Vec::<bool>::new(), "a clone rounds nothing");
        assert_eq!(mysql("mysqld  Ver 8.4.5", false), [false], "it may lack the plugin");
        assert_eq!(mysql("mysqld  Ver 9.7.0", true), [true]);
    }

    #[test]
    fn another_engines_program_is_refused() {
        assert!(refused(EngineKind::Mysql, "mariadbd  Ver 10.11.14-MariaDB for debian-linux-gnu", ""));
    }
}
