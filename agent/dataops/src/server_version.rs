//! Compares the version of the member's binaries with that of the source server. A different major version would change the data
//! irreversibly.

use std::path::Path;

use regent_core::EngineKind;
use regent_core::versions::{self, Version};
use regent_engine::{Finding, SourceProfile};
use regent_node::config::{Config, Supervisor};

/// How the source server's data reaches the members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TransferMethod {
    /// The source's data directory is used in place.
    InPlace,
    /// A physical copy if the source supports it, otherwise a dump.
    CloneOrDump,
    /// A logical migration copies the schema, and transfers the rows by logical replication.
    Logical,
}

/// Returns the blockers and warnings for using the source's data with this member's server binary. Skips the version comparison
/// if the source's version is unknown.
pub(crate) fn compare(config: &Config, old: &SourceProfile, method: TransferMethod) -> Vec<Finding> {
    let Some(supervisor) = config.supervisor.as_ref().filter(|supervisor| !supervisor.command.is_empty()) else {
        return vec![Finding::blocker(
            "the configuration does not specify the server binary",
            "add `command` to `supervisor`, for example [mysqld], and `user` where the server has its own",
        )];
    };
    let binary = &supervisor.command[0];
    match version_output(supervisor, binary) {
        Ok(output) => check_compatibility(config.engine, binary, &output, old, method),
        Err(error) => vec![missing_binary_finding(binary, &error)],
    }
}

/// The output of `binary --version`, or why it failed.
pub(crate) fn version_output(supervisor: &Supervisor, binary: &str) -> Result<String, String> {
    let mut command = crate::server_user::server_binary(supervisor, Path::new(binary)).map_err(|error| error.to_string())?;
    let output = command.arg("--version").output().map_err(|error| error.to_string())?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}

fn missing_binary_finding(binary: &str, error: &str) -> Finding {
    Finding::blocker(format!("{binary} --version: {error}"), "install the server's package, or correct `supervisor.command`")
}

fn check_compatibility(
    engine: EngineKind,
    binary: &str,
    output: &str,
    source: &SourceProfile,
    method: TransferMethod,
) -> Vec<Finding> {
    let verdict = versions::check_version(engine, output);
    let refuses = verdict.refuses(true);
    let mut all = Vec::new();
    if !verdict.message.is_empty() {
        all.push(Finding { refuses, what: verdict.message, remedy: String::new() });
    }
    let (Some(new), Some(old)) = (Version::of(output), Version::of(&source.version)) else { return all };
    let fits = match method {
        TransferMethod::InPlace => !new.is_newer_major(old, engine) && !old.is_newer_major(new, engine),
        TransferMethod::CloneOrDump => new.reads_dump_of(old, engine),
        TransferMethod::Logical => !old.is_newer_major(new, engine),
    };
    // Only MySQL also rejects a patch-level downgrade.
    if !fits || (engine == EngineKind::Mysql && new < old) {
        all.push(Finding::blocker(
            format!("the old server is {}, {binary} is {}", old.display(engine), new.display(engine)),
            match (method, engine) {
                (TransferMethod::CloneOrDump, EngineKind::Mariadb) | (TransferMethod::Logical, _) => {
                    "install the same major version, or a later one"
                }
                (TransferMethod::CloneOrDump, EngineKind::Postgres) if new > old => {
                    "install the same version, or set `logical: true` in `source`"
                }
                (TransferMethod::CloneOrDump, EngineKind::Mysql) => {
                    "install the same major version, or the next one with long-term support"
                }
                _ => "install the same version; or upgrade the old server first, as its manual says",
            },
        ));
    } else if !new.can_clone(old) || source.is_dumped {
        all.extend(source.of_a_dump.iter().cloned());
    } else if !source.gives_clones {
        let as_warning = |finding: &Finding| {
            Finding::warning(
                format!("blocks the migration if the server cannot load the clone plugin: {}", finding.what),
                finding.remedy.clone(),
            )
        };
        all.extend(source.of_a_dump.iter().map(as_warning));
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_refused(engine: EngineKind, output: &str, old: &str) -> bool {
        check_compatibility(engine, "mysqld", output, &source(old), TransferMethod::InPlace).iter().any(|finding| finding.refuses)
    }

    fn source(version: &str) -> SourceProfile {
        SourceProfile { version: version.to_owned(), ..SourceProfile::default() }
    }

    #[test]
    fn other_major_version_is_rejected_and_newer_patch_is_accepted() {
        let mysql =
            |output: &str, old: &str| is_refused(EngineKind::Mysql, &format!("/usr/sbin/mysqld  Ver {output} for Linux"), old);
        assert!(mysql("9.7.0", "8.4.2") && mysql("8.4.2", "9.7.0") && mysql("8.4.2", "8.4.5"));
        assert!(!mysql("8.4.5", "8.4.2") && !mysql("8.4.2", "8.4.2") && !mysql("8.4.2", ""));
        let postgres =
            |output: &str, old: &str| is_refused(EngineKind::Postgres, &format!("postgres (PostgreSQL) {output}"), old);
        assert!(postgres("17.2", "15.13 (Debian 15.13-0+deb12u1)") && !postgres("15.10", "15.13"));
    }

    #[test]
    fn newer_major_version_can_load_a_dump_but_not_data_files() {
        let mariadb = |output: &str, method| {
            let all = check_compatibility(EngineKind::Mariadb, "mariadbd", output, &source("10.11.14-MariaDB"), method);
            all.iter().any(|finding| finding.refuses)
        };
        assert!(
            !mariadb("mariadbd  Ver 11.8.9-MariaDB", TransferMethod::CloneOrDump)
                && mariadb("mariadbd  Ver 11.8.9-MariaDB", TransferMethod::InPlace)
        );
        assert!(mariadb("mariadbd  Ver 10.10.7-MariaDB", TransferMethod::CloneOrDump));
        let mysql = |output: &str, can_clone| {
            let dump_findings = vec![Finding::blocker("columns of type FLOAT", "")];
            let old = SourceProfile { of_a_dump: dump_findings, gives_clones: can_clone, ..source("8.4.5") };
            check_compatibility(EngineKind::Mysql, "mysqld", output, &old, TransferMethod::CloneOrDump)
                .iter()
                .map(|finding| finding.refuses)
                .collect::<Vec<_>>()
        };
        assert_eq!(mysql("mysqld  Ver 8.4.5", true), Vec::<bool>::new(), "a clone needs no rounding warning");
        assert_eq!(mysql("mysqld  Ver 8.4.5", false), [false], "a warning is given if the clone plugin may be missing");
        assert_eq!(mysql("mysqld  Ver 9.7.0", true), [true]);
    }

    #[test]
    fn binary_of_another_engine_is_rejected() {
        assert!(is_refused(EngineKind::Mysql, "mariadbd  Ver 10.11.14-MariaDB for debian-linux-gnu", ""));
    }
}
