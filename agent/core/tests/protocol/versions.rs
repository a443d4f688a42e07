//! Version parsing and the table of supported versions.

use std::path::Path;

use regent_core::EngineKind::{Mariadb, Mysql, Postgres};
use regent_core::versions::{SupportLevel, Version, check_log, check_version, intermediate_lts, markdown};

#[test]
fn version_is_parsed_from_every_server_output_format() {
    let cases = [
        ("8.4.2", Version(8, 4, 2)),
        ("8.0.36-28", Version(8, 0, 36)),
        ("5.5.5-10.11.6-MariaDB-1:10.11.6+maria~ubu2204-log", Version(10, 11, 6)),
        ("17", Version(17, 0, 0)),
        ("17.2 (Debian 17.2-1.pgdg120+1)", Version(17, 2, 0)),
        ("18beta1", Version(18, 0, 0)),
        ("postgres (PostgreSQL) 16.14", Version(16, 14, 0)),
        ("/opt/mysql-9/bin/mysqld  Ver 8.4.0 for Linux on x86_64 (Source distribution)", Version(8, 4, 0)),
        (
            "2026-12-23T10:00:00.1Z 0 [System] [MY-010116] [Server] /usr/sbin/mysqld (mysqld 8.0.28) starting as process 7",
            Version(8, 0, 28),
        ),
        ("2026-12-23 10:00:00 0 [Note] Starting MariaDB 11.8.9-MariaDB source revision ab12 as process 7", Version(11, 8, 9)),
        ("2026-12-23 10:00:00 UTC [7] LOG:  starting PostgreSQL 15.20 (Debian) on x86_64", Version(15, 20, 0)),
    ];
    for (text, version) in cases {
        assert_eq!(Version::of(text), Some(version), "{text}");
    }
    assert_eq!(Version::of(""), None);
}

#[test]
fn mysql_upgrade_cannot_skip_an_lts_version() {
    let via = |engine, from: &str, to: &str| intermediate_lts(engine, Version::of(from).unwrap(), Version::of(to).unwrap());
    for (from, to, first) in [
        ("8.0.46", "8.4", None),
        ("8.0.46", "9.7.4", Some(Version(8, 4, 0))),
        ("8.4.9", "9.7", None),
        ("8.4.9", "9.2", None),
        ("9.2.0", "9.7", None),
        ("8.4.9", "26.7", Some(Version(9, 7, 0))),
    ] {
        assert_eq!(via(Mysql, from, to), first, "{from} to {to}");
    }
    assert_eq!(via(Mariadb, "10.11.19-MariaDB", "12.3"), None);
}

#[test]
fn common_versions_have_the_expected_support_level() {
    let verdicts = [
        (Mysql, "8.0.29", SupportLevel::Refused),
        (Mysql, "8.0.30", SupportLevel::Warned),
        (Mysql, "8.0.36-28", SupportLevel::Warned),
        (Mysql, "8.4.2", SupportLevel::Tested),
        (Mysql, "9.6.0", SupportLevel::Tested),
        (Mysql, "26.7.0", SupportLevel::Warned),
        (Mariadb, "10.6.20-MariaDB", SupportLevel::Refused),
        (Mariadb, "10.11.6-MariaDB", SupportLevel::Warned),
        (Mariadb, "10.11.19-MariaDB", SupportLevel::Tested),
        (Mariadb, "11.4.13-MariaDB", SupportLevel::Supported),
        (Mariadb, "11.8.9-MariaDB", SupportLevel::Tested),
        (Mariadb, "12.3.3-MariaDB", SupportLevel::Supported),
        (Postgres, "13.22", SupportLevel::Refused),
        (Postgres, "14", SupportLevel::Ending),
        (Postgres, "15.20", SupportLevel::Tested),
        (Postgres, "18", SupportLevel::Tested),
        (Postgres, "19beta1", SupportLevel::Warned),
    ];
    for (engine, text, level) in verdicts {
        let verdict = check_version(engine, text);
        assert_eq!(verdict.standing, level, "{engine} {text}: {}", verdict.message);
        let no_warning = matches!(level, SupportLevel::Tested | SupportLevel::Supported);
        assert_eq!(verdict.message.is_empty(), no_warning, "{engine} {text}: {}", verdict.message);
    }
}

#[test]
fn deprecated_version_is_refused_only_for_new_clusters() {
    let fourteen = check_version(Postgres, "14.23");
    assert!(fourteen.refuses(true) && !fourteen.refuses(false));
    assert!(check_version(Mysql, "8.0.28").refuses(false) && !check_version(Mysql, "8.0.33").refuses(true));
    assert!(!check_version(Mysql, "no number").refuses(true), "an unknown version is not refused");
}

#[test]
fn version_of_a_server_that_failed_to_start_is_read_from_its_log() {
    let log = "2026-12-23T10:00:00.1Z 0 [System] [MY-010116] [Server] /usr/sbin/mysqld (mysqld 8.0.28) starting as process 7\n\
               2026-12-23T10:00:00.2Z 0 [ERROR] [MY-000067] [Server] unknown variable 'innodb-redo-log-capacity=64M'.\n";
    assert!(check_log(Mysql, log).refuses(false));
    assert_eq!(check_log(Mysql, "2026-12-23 something else").standing, SupportLevel::Supported);
}

#[test]
fn binary_of_another_engine_is_refused_and_the_message_names_that_engine() {
    let verdict = check_version(Mysql, "mysqld  Ver 10.11.19-MariaDB-deb12 for debian-linux-gnu");
    assert!(verdict.refuses(false) && verdict.message.contains("the server is MariaDB"), "{}", verdict.message);
    assert!(check_version(Mariadb, "mysqld  Ver 8.4.2 for Linux (MySQL Community Server - GPL)").refuses(false));
    assert!(!check_version(Mariadb, "mysqld (mysqld 10.11.19-MariaDB) starting as process 7").refuses(false));
}

#[test]
fn replica_follows_only_an_older_or_equal_major_version() {
    let newer = |engine, primary: &str, replica: &str| {
        Version::of(primary).zip(Version::of(replica)).is_some_and(|(primary, replica)| primary.is_newer_major(replica, engine))
    };
    assert!(newer(Mysql, "9.7.0", "8.4.5") && newer(Mariadb, "11.8.9", "11.4.13"));
    assert!(!newer(Mysql, "8.4.5", "9.7.0") && !newer(Mysql, "8.4.5", "8.4.2") && !newer(Postgres, "17.9", "17.2"));
}

#[test]
fn dump_loads_into_a_later_major_version_but_never_an_earlier_one() {
    let reads = |engine, member: &str, source: &str| {
        Version::of(member).zip(Version::of(source)).is_some_and(|(member, source)| member.reads_dump_of(source, engine))
    };
    assert!(reads(Mariadb, "11.8.9", "10.6.20") && reads(Mariadb, "11.8.2", "11.8.9") && !reads(Mariadb, "10.11.19", "11.4.2"));
    assert!(reads(Postgres, "17.2", "17.9") && !reads(Postgres, "18.1", "17.9"));
    assert!(reads(Mysql, "8.4.5", "8.0.33") && reads(Mysql, "9.6.0", "8.4.2") && reads(Mysql, "9.7.0", "9.1.0"));
    assert!(!reads(Mysql, "9.7.0", "8.0.33") && !reads(Mysql, "8.4.5", "9.0.0"), "a major version cannot be skipped");
}

#[test]
fn mysql_clones_within_a_major_version_and_old_releases_need_an_exact_match() {
    let clones = |own, source| Version::of(own).expect("a version").can_clone(Version::of(source).expect("a version"));
    assert!(clones("8.4.5", "8.4.2") && clones("8.0.33", "8.0.33"));
    assert!(!clones("9.7.0", "8.4.5") && !clones("8.0.40", "8.0.33"));
}

/// If this test fails, replace the table in the page with the output of `regent versions`.
#[test]
#[allow(clippy::disallowed_methods, reason = "the core reads no files, its tests may")]
fn support_matrix_page_contains_the_current_version_table() {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs/reference/support-matrix.md");
    assert!(std::fs::read_to_string(page).unwrap().contains(&markdown()), "replace the table with that of `regent versions`");
}
