//! The one table of versions: what servers say of themselves, and what Regent makes of it.

use std::path::Path;

use regent_core::EngineKind::{Mariadb, Mysql, Postgres};
use regent_core::versions::{Standing, Version, by_way_of, judge, judge_log, markdown};

#[test]
fn a_version_is_read_from_whatever_a_server_says_of_itself() {
    let said = [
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
    for (text, version) in said {
        assert_eq!(Version::of(text), Some(version), "{text}");
    }
    assert_eq!(Version::of(""), None);
}

#[test]
fn data_of_mysql_pass_no_series_with_long_term_support_by() {
    let way = |engine, from: &str, to: &str| by_way_of(engine, Version::of(from).unwrap(), Version::of(to).unwrap());
    for (from, to, first) in [
        ("8.0.46", "8.4", None),
        ("8.0.46", "9.7.4", Some(Version(8, 4, 0))),
        ("8.4.9", "9.7", None),
        ("8.4.9", "9.2", None),
        ("9.2.0", "9.7", None),
        ("8.4.9", "26.7", Some(Version(9, 7, 0))),
    ] {
        assert_eq!(way(Mysql, from, to), first, "{from} to {to}");
    }
    assert_eq!(way(Mariadb, "10.11.19-MariaDB", "12.3"), None);
}

#[test]
fn each_version_that_people_bring_has_its_verdict() {
    let verdicts = [
        (Mysql, "8.0.29", Standing::Refused),
        (Mysql, "8.0.30", Standing::Warned),
        (Mysql, "8.0.36-28", Standing::Warned),
        (Mysql, "8.4.2", Standing::Tested),
        (Mysql, "9.6.0", Standing::Tested),
        (Mysql, "26.7.0", Standing::Warned),
        (Mariadb, "10.6.20-MariaDB", Standing::Refused),
        (Mariadb, "10.11.6-MariaDB", Standing::Warned),
        (Mariadb, "10.11.19-MariaDB", Standing::Tested),
        (Mariadb, "11.4.13-MariaDB", Standing::Supported),
        (Mariadb, "11.8.9-MariaDB", Standing::Tested),
        (Mariadb, "12.3.3-MariaDB", Standing::Supported),
        (Postgres, "13.22", Standing::Refused),
        (Postgres, "14", Standing::Ending),
        (Postgres, "15.20", Standing::Tested),
        (Postgres, "18", Standing::Tested),
        (Postgres, "19beta1", Standing::Warned),
    ];
    for (engine, said, standing) in verdicts {
        let verdict = judge(engine, said);
        assert_eq!(verdict.standing, standing, "{engine} {said}: {}", verdict.message);
        let silent = matches!(standing, Standing::Tested | Standing::Supported);
        assert_eq!(verdict.message.is_empty(), silent, "{engine} {said}: {}", verdict.message);
    }
}

#[test]
fn a_cluster_goes_on_with_what_it_has_where_that_can_work_and_no_new_one_is_made_with_it() {
    let fourteen = judge(Postgres, "14.23");
    assert!(fourteen.refuses(true) && !fourteen.refuses(false));
    assert!(judge(Mysql, "8.0.28").refuses(false) && !judge(Mysql, "8.0.33").refuses(true));
    assert!(!judge(Mysql, "no number").refuses(true), "what is not known is no obstacle");
}

#[test]
fn a_server_that_ended_at_its_start_is_judged_by_its_log() {
    let log = "2026-12-23T10:00:00.1Z 0 [System] [MY-010116] [Server] /usr/sbin/mysqld (mysqld 8.0.28) starting as process 7\n\
               2026-12-23T10:00:00.2Z 0 [ERROR] [MY-000067] [Server] unknown variable 'innodb-redo-log-capacity=64M'.\n";
    assert!(judge_log(Mysql, log).refuses(false));
    assert_eq!(judge_log(Mysql, "2026-12-23 something else").standing, Standing::Supported);
}

#[test]
fn the_program_of_another_product_is_named_as_such() {
    let verdict = judge(Mysql, "mysqld  Ver 10.11.19-MariaDB-deb12 for debian-linux-gnu");
    assert!(verdict.refuses(false) && verdict.message.contains("the server is MariaDB"), "{}", verdict.message);
    assert!(judge(Mariadb, "mysqld  Ver 8.4.2 for Linux (MySQL Community Server - GPL)").refuses(false));
    assert!(!judge(Mariadb, "mysqld (mysqld 10.11.19-MariaDB) starting as process 7").refuses(false));
}

#[test]
fn a_replica_follows_an_older_or_equal_series_only() {
    let outruns = |engine, primary: &str, replica: &str| {
        Version::of(primary).zip(Version::of(replica)).is_some_and(|(primary, replica)| primary.outruns(replica, engine))
    };
    assert!(outruns(Mysql, "9.7.0", "8.4.5") && outruns(Mariadb, "11.8.9", "11.4.13"));
    assert!(!outruns(Mysql, "8.4.5", "9.7.0") && !outruns(Mysql, "8.4.5", "8.4.2") && !outruns(Postgres, "17.9", "17.2"));
}

#[test]
fn a_dump_is_read_by_a_later_series_and_never_by_an_earlier_one() {
    let reads = |engine, member: &str, source: &str| {
        Version::of(member).zip(Version::of(source)).is_some_and(|(member, source)| member.reads_dump_of(source, engine))
    };
    assert!(reads(Mariadb, "11.8.9", "10.6.20") && reads(Mariadb, "11.8.2", "11.8.9") && !reads(Mariadb, "10.11.19", "11.4.2"));
    assert!(reads(Postgres, "17.2", "17.9") && !reads(Postgres, "18.1", "17.9"));
    assert!(reads(Mysql, "8.4.5", "8.0.33") && reads(Mysql, "9.6.0", "8.4.2") && reads(Mysql, "9.7.0", "9.1.0"));
    assert!(!reads(Mysql, "9.7.0", "8.0.33") && !reads(Mysql, "8.4.5", "9.0.0"), "one step at a time");
}

#[test]
fn mysql_servers_of_one_series_are_cloned_and_very_old_ones_only_by_their_equals() {
    let clones = |own, source| Version::of(own).expect("own").clones(Version::of(source).expect("source"));
    assert!(clones("8.4.5", "8.4.2") && clones("8.0.33", "8.0.33"));
    assert!(!clones("9.7.0", "8.4.5") && !clones("8.0.40", "8.0.33"));
}

/// `regent versions` prints it.
#[test]
#[allow(clippy::disallowed_methods, reason = "the core reads no files, its tests may")]
fn the_support_matrix_has_this_table() {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/support-matrix.md");
    assert!(std::fs::read_to_string(page).unwrap().contains(&markdown()), "replace the table with that of `regent versions`");
}
