use super::*;

fn server() -> Server {
    let privileged =
        Server { is_superuser: true, may_replicate: true, may_end_sessions: true, may_read_passwords: true, ..Server::default() };
    Server { version: "13.9".to_owned(), major: 13, has_logical_wal: true, free_slots: 4, free_senders: 3, ..privileged }
}

fn shop() -> Database {
    Database { name: "shop".to_owned(), allows_connections: true, is_owned_by_login: true, ..Database::default() }
}

fn target() -> TargetServer {
    TargetServer { major: 17, workers: 2, ..TargetServer::default() }
}

fn is_refused(findings: &[Finding], expected: &str) -> bool {
    matches!(findings, [finding] if finding.refuses && finding.what.contains(expected) && !finding.remedy.is_empty())
}

#[test]
fn ordinary_source_and_target_have_no_findings() {
    assert_eq!((check_source(&server(), &[shop()]), check_target(&target(), &server(), &[shop()])), (vec![], vec![]));
}

#[test]
fn source_blockers_are_refused_with_a_remedy() {
    let cases = [
        (Server { major: 12, ..server() }, shop(), "the oldest"),
        (Server { is_standby: true, ..server() }, shop(), "standby"),
        (Server { has_logical_wal: false, ..server() }, shop(), "its WAL level is too low"),
        (Server { free_slots: 3, ..server() }, shop(), "4 are needed"),
        (Server { free_senders: 2, ..server() }, shop(), "3 are needed"),
        (Server { may_replicate: false, ..server() }, shop(), "may not replicate"),
        (Server { may_end_sessions: false, ..server() }, shop(), "may not end sessions"),
        (Server { trusts_login: true, ..server() }, shop(), "no password"),
        (Server { has_unlimited_retention: true, ..server() }, shop(), "fill its disk"),
        (Server { reserved_roles: vec!["regent".to_owned()], ..server() }, shop(), "names that Regent reserves"),
        (Server { foreign_slots: vec!["regent_move_in_1_5".to_owned()], ..server() }, shop(), "another cluster"),
        (server(), Database { allows_connections: false, ..shop() }, "allow no connections: shop"),
        (server(), Database { is_owned_by_login: false, ..shop() }, "may not block connections"),
        (
            server(),
            Database { flagged_objects: vec![(0, "shop: public.log".to_owned())], ..shop() },
            "published: shop: public.log",
        ),
    ];
    for (server, database, expected) in cases {
        let findings = check_source(&server, &[database]);
        assert!(is_refused(&findings, expected), "{expected}: {findings:?}");
    }
}

#[test]
fn limits_of_a_managed_database_are_only_warnings() {
    let findings = check_source(
        &Server { is_superuser: false, has_unlimited_retention: true, may_read_passwords: false, ..server() },
        &[shop()],
    );
    assert_eq!(findings.iter().map(|finding| finding.refuses).collect::<Vec<_>>(), [false, false]);
}

#[test]
fn target_blockers_are_refused_with_a_remedy() {
    let default_db = Database { name: DEFAULT_DB.to_owned(), locale: "ENCODING 'LATIN1'".to_owned(), ..shop() };
    let cases = [
        (TargetServer { non_empty_databases: vec!["app".to_owned()], ..target() }, shop(), "already has objects"),
        (TargetServer { major: 12, ..target() }, shop(), "the members are 12"),
        (TargetServer { workers: 1, ..target() }, shop(), "needs a worker"),
        (target(), default_db, "LATIN1"),
    ];
    for (target, database, expected) in cases {
        let findings = check_target(&target, &server(), &[database]);
        assert!(is_refused(&findings, expected), "{expected}: {findings:?}");
    }
}
