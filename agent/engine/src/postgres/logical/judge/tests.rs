use super::*;

fn server() -> Server {
    let rights =
        Server { is_superuser: true, may_replicate: true, may_end_sessions: true, reads_passwords: true, ..Server::default() };
    Server { version: "13.9".to_owned(), major: 13, is_logical: true, free_slots: 4, free_streams: 3, ..rights }
}

fn shop() -> Database {
    Database { name: "shop".to_owned(), is_open: true, is_owned: true, ..Database::default() }
}

fn own() -> TargetServer {
    TargetServer { major: 17, workers: 2, ..TargetServer::default() }
}

fn is_refused(all: &[Finding], words: &str) -> bool {
    matches!(all, [one] if one.refuses && one.what.contains(words) && !one.remedy.is_empty())
}

#[test]
fn an_ordinary_server_can_be_followed() {
    assert_eq!((there(&server(), &[shop()]), here(&own(), &server(), &[shop()])), (vec![], vec![]));
}

#[test]
fn what_keeps_a_server_from_being_followed_is_refused_with_a_remedy() {
    let cases = [
        (Server { major: 12, ..server() }, shop(), "the oldest"),
        (Server { is_standby: true, ..server() }, shop(), "standby"),
        (Server { is_logical: false, ..server() }, shop(), "its WAL level is too low"),
        (Server { free_slots: 3, ..server() }, shop(), "4 are needed"),
        (Server { free_streams: 2, ..server() }, shop(), "3 are needed"),
        (Server { may_replicate: false, ..server() }, shop(), "may not replicate"),
        (Server { may_end_sessions: false, ..server() }, shop(), "may not end sessions"),
        (Server { trusts: true, ..server() }, shop(), "no password"),
        (Server { keeps_all: true, ..server() }, shop(), "fill its disk"),
        (Server { names_taken: vec!["regent".to_owned()], ..server() }, shop(), "names that Regent reserves"),
        (Server { others_slots: vec!["regent_move_in_1_5".to_owned()], ..server() }, shop(), "another cluster"),
        (server(), Database { is_open: false, ..shop() }, "allow no connections: shop"),
        (server(), Database { is_owned: false, ..shop() }, "may not block connections"),
        (server(), Database { traits: vec![(0, "shop: public.log".to_owned())], ..shop() }, "published: shop: public.log"),
    ];
    for (server, database, words) in cases {
        let all = there(&server, &[database]);
        assert!(is_refused(&all, words), "{words}: {all:?}");
    }
}

#[test]
fn what_the_owner_of_a_managed_database_cannot_mend_is_only_told() {
    let all = there(&Server { is_superuser: false, keeps_all: true, reads_passwords: false, ..server() }, &[shop()]);
    assert_eq!(all.iter().map(|finding| finding.refuses).collect::<Vec<_>>(), [false, false]);
}

#[test]
fn a_cluster_that_cannot_take_it_says_why() {
    let home = Database { name: HOME.to_owned(), locale: "ENCODING 'LATIN1'".to_owned(), ..shop() };
    let cases = [
        (TargetServer { used: vec!["app".to_owned()], ..own() }, shop(), "already has objects"),
        (TargetServer { major: 12, ..own() }, shop(), "the members are 12"),
        (TargetServer { workers: 1, ..own() }, shop(), "needs a worker"),
        (own(), home, "LATIN1"),
    ];
    for (own, database, words) in cases {
        let all = here(&own, &server(), &[database]);
        assert!(is_refused(&all, words), "{words}: {all:?}");
    }
}
