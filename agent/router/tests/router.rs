//! The router over real TCP.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::Duration;

use prometheus::Registry;
use regent_core::{Epoch, MemberId};
use regent_router::{Route, Router, RouterHandle, RouterOptions, Speaks, Token};
use regent_testkit::{InTime as _, assert_in_time};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::{Instant, timeout};

/// No test waits longer for anything.
const PATIENCE: Duration = Duration::from_secs(5);

/// A server that says its letter and then echoes, like a database that speaks first.
async fn server(letter: u8) -> String {
    serve(TcpListener::bind("127.0.0.1:0").await.expect("listen"), letter)
}

fn serve(listener: TcpListener, letter: u8) -> String {
    let address = listener.local_addr().expect("bound").to_string();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            tokio::spawn(async move {
                stream.write_all(&[letter]).await.ok();
                let (mut read, mut write) = stream.split();
                tokio::io::copy(&mut read, &mut write).await.ok();
            });
        }
    });
    address
}

/// An address that refuses connections and is nobody else's, for as long as the socket lives.
fn silent() -> (TcpSocket, String) {
    let socket = TcpSocket::new_v4().expect("a socket");
    socket.bind("127.0.0.1:0".parse().expect("address")).expect("bind");
    let address = socket.local_addr().expect("bound").to_string();
    (socket, address)
}

fn options() -> RouterOptions {
    let any: SocketAddr = "127.0.0.1:0".parse().expect("address");
    RouterOptions { read_only: Some(any), hold: Duration::from_secs(60), ..RouterOptions::new(any) }
}

fn start(options: RouterOptions) -> (Router, RouterHandle, Registry) {
    let registry = Registry::new();
    let router = Router::start(options, &registry).expect("router starts");
    let handle = router.handle();
    (router, handle, registry)
}

fn route(epoch: u64, member: u64, address: &str, writable: bool) -> Route {
    Route {
        token: Token { generation: 1, epoch: Epoch(epoch) },
        primary: Some((MemberId(member), address.to_owned())),
        writable,
        ..Route::default()
    }
}

async fn connect(router: &Router) -> TcpStream {
    TcpStream::connect(router.read_write()).await.expect("the router accepts")
}

async fn connect_read_only(router: &Router) -> TcpStream {
    TcpStream::connect(router.read_only().expect("open")).await.expect("the router accepts")
}

/// The letter of the server that answers.
async fn letter(stream: &mut TcpStream) -> char {
    let mut letter = [0];
    timeout(PATIENCE, stream.read_exact(&mut letter)).await.in_time("data or the end of the stream").expect("a server answers");
    char::from(letter[0])
}

/// Enough for a client to have said who it is.
async fn log_in(stream: &mut TcpStream) {
    let login = [b'l'; 60];
    stream.write_all(&login).await.expect("sent");
    let mut echo = [0; 60];
    timeout(PATIENCE, stream.read_exact(&mut echo)).await.in_time("data or the end of the stream").expect("echo");
    assert_eq!(echo, login);
}

async fn is_reset(stream: &mut TcpStream) -> bool {
    let read = timeout(PATIENCE, stream.read(&mut [0; 16])).await.in_time("data or the end of the stream");
    read.is_err_and(|error| error.kind() == ErrorKind::ConnectionReset)
}

async fn stays_held(stream: &mut TcpStream) -> bool {
    timeout(Duration::from_millis(150), stream.read(&mut [0])).await.is_err()
}

/// Sum of the series of `name` whose labels contain `label`.
fn figure(registry: &Registry, name: &str, label: &str) -> f64 {
    let families = registry.gather();
    let family = families.iter().find(|family| family.name() == name).expect("a registered figure");
    let has = |metric: &&prometheus::proto::Metric| metric.get_label().iter().any(|pair| pair.value() == label);
    family.get_metric().iter().filter(has).map(|m| m.get_counter().get_value() + m.get_gauge().get_value()).sum()
}

async fn until(what: &str, mut check: impl FnMut() -> bool) {
    let end = Instant::now() + PATIENCE;
    while !check() {
        assert_in_time!(Instant::now() < end, "not in time: {what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test]
async fn a_connection_is_held_until_the_primary_is_writable_and_released_at_once() {
    let (router, handle, registry) = start(options());
    let a = server(b'A').await;
    let mut client = connect(&router).await;
    assert!(stays_held(&mut client).await);
    handle.set(route(1, 1, &a, false));
    assert!(stays_held(&mut client).await);
    let released = Instant::now();
    handle.set(route(1, 1, &a, true));
    assert_eq!(letter(&mut client).await, 'A');
    println!("released in {:?}", released.elapsed());
    assert_eq!(figure(&registry, "regent_router_held_connections_total", "read_write"), 1.0);
    assert_eq!(figure(&registry, "regent_router_held_connections", "read_write"), 0.0);
}

#[tokio::test]
async fn while_a_new_primary_awaits_its_replica_two_clients_get_in_and_readers() {
    let (router, handle, _) = start(options());
    let a = server(b'A').await;
    for epoch in [1, 2] {
        handle.set(Route { awaits_replica: true, ..route(epoch, 1, &a, true) });
        for _ in 0..2 {
            assert_eq!(letter(&mut connect(&router).await).await, 'A');
        }
        let mut third = connect(&router).await;
        assert!(stays_held(&mut third).await);
        assert_eq!(letter(&mut connect_read_only(&router).await).await, 'A');
        handle.set(route(epoch, 1, &a, true));
        assert_eq!(letter(&mut third).await, 'A');
    }
}

#[tokio::test]
async fn clients_that_were_led_to_a_dead_primary_count_among_the_first_of_the_next() {
    let (router, handle, registry) = start(options());
    let ((_socket, dead), a) = (silent(), server(b'A').await);
    handle.set(route(1, 1, &dead, true));
    let held = || figure(&registry, "regent_router_held_connections", "read_write");
    let mut clients = Vec::new();
    for _ in 0..5 {
        clients.push(connect(&router).await);
    }
    until("all are held", || held() == 5.0).await;
    handle.set(Route { awaits_replica: true, ..route(2, 2, &a, true) });
    let mut waiting = 0;
    until("two are let in", || held() <= 3.0).await;
    for client in &mut clients {
        waiting += usize::from(stays_held(client).await);
    }
    assert_eq!(waiting, 3);
}

#[tokio::test]
async fn a_client_that_spoke_first_while_it_was_held_is_heard() {
    let (router, handle, _) = start(options());
    let a = server(b'A').await;
    let mut client = connect(&router).await;
    client.write_all(b"startup").await.expect("sent");
    assert!(stays_held(&mut client).await);
    client.write_all(b" packet").await.expect("sent");
    handle.set(route(1, 1, &a, true));
    assert_eq!(letter(&mut client).await, 'A');
    let mut echo = [0; 14];
    timeout(PATIENCE, client.read_exact(&mut echo)).await.in_time("data or the end of the stream").expect("echo");
    assert_eq!(&echo, b"startup packet");
}

#[tokio::test]
async fn a_new_epoch_resets_old_connections_and_leads_new_ones_to_the_new_primary() {
    let (router, handle, registry) = start(options());
    let (a, b) = (server(b'A').await, server(b'B').await);
    handle.set(route(1, 1, &a, true));
    let mut old = connect(&router).await;
    assert_eq!(letter(&mut old).await, 'A');
    let changed = Instant::now();
    handle.set(route(2, 2, &b, true));
    assert!(is_reset(&mut old).await);
    println!("cut in {:?}", changed.elapsed());
    assert_eq!(letter(&mut connect(&router).await).await, 'B');
    assert_eq!(figure(&registry, "regent_router_cut_connections_total", "read_write"), 1.0);
}

#[tokio::test]
async fn a_switchover_cuts_then_holds_then_connects() {
    let (router, handle, _) = start(options());
    let (a, b) = (server(b'A').await, server(b'B').await);
    handle.set(route(1, 1, &a, true));
    let mut old = connect(&router).await;
    assert_eq!(letter(&mut old).await, 'A');
    handle.set(route(1, 1, &a, false));
    assert!(is_reset(&mut old).await);
    let mut new = connect(&router).await;
    assert!(stays_held(&mut new).await);
    handle.set(route(2, 2, &b, true));
    assert_eq!(letter(&mut new).await, 'B');
}

#[tokio::test]
async fn an_older_token_is_ignored() {
    let (router, handle, _) = start(options());
    let (a, b) = (server(b'A').await, server(b'B').await);
    assert!(handle.set(route(7, 2, &b, true)));
    let mut client = connect(&router).await;
    assert_eq!(letter(&mut client).await, 'B');
    assert!(!handle.set(route(6, 1, &a, true)));
    assert!(!handle.set(route(7, 1, &a, true)), "a second primary for one epoch");
    assert_eq!(handle.route().primary, Some((MemberId(2), b)));
    client.write_all(b"x").await.expect("the connection lives");
    assert_eq!(letter(&mut client).await, 'x');
}

#[tokio::test]
async fn without_a_quorum_old_held_and_new_connections_are_reset() {
    let (router, handle, registry) = start(options());
    let a = server(b'A').await;
    handle.set(route(1, 1, &a, true));
    let mut old = connect(&router).await;
    assert_eq!(letter(&mut old).await, 'A');
    handle.set(route(1, 1, &a, false));
    assert!(is_reset(&mut old).await);
    let mut held = connect(&router).await;
    assert!(stays_held(&mut held).await);
    handle.set(Route { refuse: true, ..route(1, 1, &a, true) });
    assert!(is_reset(&mut held).await);
    assert!(is_reset(&mut connect(&router).await).await);
    assert!(is_reset(&mut connect_read_only(&router).await).await);
    assert_eq!(figure(&registry, "regent_router_refused_connections_total", "no_quorum"), 3.0);
    handle.set(route(1, 1, &a, true));
    assert_eq!(letter(&mut connect(&router).await).await, 'A');
}

#[tokio::test]
async fn a_connection_is_not_held_for_longer_than_allowed() {
    let (router, _handle, registry) = start(RouterOptions { hold: Duration::from_millis(200), ..options() });
    let began = Instant::now();
    assert!(is_reset(&mut connect(&router).await).await);
    assert!(began.elapsed() >= Duration::from_millis(190), "{:?}", began.elapsed());
    assert_eq!(figure(&registry, "regent_router_refused_connections_total", "hold_over"), 1.0);
}

#[tokio::test]
async fn a_held_client_that_went_away_frees_its_place_even_after_it_spoke() {
    let (router, _handle, registry) = start(RouterOptions { max_held: 1, ..options() });
    let mut first = connect(&router).await;
    first.write_all(b"startup").await.expect("sent");
    until("held", || figure(&registry, "regent_router_held_connections", "read_write") == 1.0).await;
    let mut second = connect(&router).await;
    assert!(is_reset(&mut second).await, "one place only");
    drop(first);
    until("place free", || figure(&registry, "regent_router_held_connections", "read_write") == 0.0).await;
    assert!(stays_held(&mut connect(&router).await).await);
}

#[tokio::test]
async fn the_number_of_connections_is_bounded() {
    let (router, handle, registry) = start(RouterOptions { max_connections: 1, ..options() });
    let a = server(b'A').await;
    handle.set(route(1, 1, &a, true));
    let mut first = connect(&router).await;
    assert_eq!(letter(&mut first).await, 'A');
    assert!(is_reset(&mut connect(&router).await).await);
    assert_eq!(figure(&registry, "regent_router_refused_connections_total", "too_many"), 1.0);
    drop(first);
    until("closed", || figure(&registry, "regent_router_connections", "read_write") == 0.0).await;
}

async fn connect_from(address: &str, router: &Router) -> TcpStream {
    let socket = TcpSocket::new_v4().expect("a socket");
    socket.bind(format!("{address}:0").parse().expect("address")).expect("bind");
    socket.connect(router.read_write()).await.expect("the router accepts")
}

#[tokio::test]
async fn silent_connections_of_one_address_give_way_to_clients_of_others_and_sessions_stay() {
    let (router, handle, registry) = start(RouterOptions { max_connections: 6, max_held: 4, ..options() });
    let a = server(b'A').await;
    handle.set(route(1, 1, &a, true));
    let mut session = connect_from("127.0.0.2", &router).await;
    assert_eq!(letter(&mut session).await, 'A');
    log_in(&mut session).await;
    let mut flood = Vec::new();
    for _ in 0..5 {
        let mut silent = connect_from("127.0.0.2", &router).await;
        assert_eq!(letter(&mut silent).await, 'A');
        flood.push(silent);
    }
    assert!(is_reset(&mut connect_from("127.0.0.2", &router).await).await, "its own places are taken");
    let mut client = connect(&router).await;
    assert_eq!(letter(&mut client).await, 'A');
    assert!(is_reset(&mut flood[0]).await, "the oldest silent one made room");
    session.write_all(b"r").await.expect("sent");
    assert_eq!(letter(&mut session).await, 'r', "whoever has spoken stays");
    drop((flood, client));
    until("closed", || figure(&registry, "regent_router_connections", "read_write") == 1.0).await;

    // The same while clients wait for a primary.
    handle.set(route(2, 2, &a, false));
    let mut held = Vec::new();
    for number in 1..=4_u8 {
        held.push(connect_from("127.0.0.2", &router).await);
        // One after the other: who is the oldest counts.
        until("held", || figure(&registry, "regent_router_held_connections", "read_write") == f64::from(number)).await;
    }
    let mut client = connect(&router).await;
    assert!(is_reset(&mut held[0]).await);
    handle.set(route(2, 2, &a, true));
    assert_eq!(letter(&mut client).await, 'A');
}

#[tokio::test]
async fn a_server_never_hears_of_a_client_that_has_to_speak_first_and_does_not() {
    let (router, handle, registry) = start(RouterOptions { speaks: Speaks::Client, ..options() });
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("listen");
    handle.set(route(1, 1, &listener.local_addr().expect("bound").to_string(), true));
    let mut silent = connect(&router).await;
    let mut slow = connect(&router).await;
    // A login of 84 bytes, of which all but one come.
    let mut login = vec![7; 84];
    login[..4].copy_from_slice(&[0, 0, 0, 84]);
    slow.write_all(&login[..83]).await.expect("sent");
    assert!(stays_held(&mut slow).await && stays_held(&mut silent).await);
    assert!(timeout(Duration::from_millis(50), listener.accept()).await.is_err(), "a connection came for nothing");
    slow.write_all(&login[83..]).await.expect("sent");
    let (mut server, _) = timeout(PATIENCE, listener.accept()).await.in_time("the connection").expect("connected");
    let mut got = vec![0; 84];
    timeout(PATIENCE, server.read_exact(&mut got)).await.in_time("data or the end of the stream").expect("the login");
    assert_eq!(got, login);
    drop(silent);
    assert_eq!(figure(&registry, "regent_router_connections", "read_write"), 1.0);
    // Whoever has a statement cancelled may go at once, and it is cancelled all the same.
    let mut cancel = [9; 16];
    cancel[..8].copy_from_slice(&[0, 0, 0, 16, 4, 210, 22, 46]);
    let mut client = connect(&router).await;
    client.write_all(&cancel).await.expect("sent");
    drop(client);
    let (mut server, _) = timeout(PATIENCE, listener.accept()).await.in_time("the connection").expect("connected");
    let mut got = Vec::new();
    timeout(PATIENCE, server.read_to_end(&mut got)).await.in_time("data or the end of the stream").expect("the request");
    assert_eq!(got, cancel);
}

/// The server speaks first here. A client gets its greeting although as many as the router lets through say nothing, or a byte now and then.
#[tokio::test]
async fn clients_that_do_not_answer_the_server_keep_nobody_out_and_are_few() {
    let (router, handle, registry) = start(options());
    let a = server(b'A').await;
    handle.set(route(1, 1, &a, true));
    let mut session = connect_from("127.0.0.2", &router).await;
    assert_eq!(letter(&mut session).await, 'A');
    log_in(&mut session).await;
    let mut flood = Vec::new();
    for number in 0..300 {
        let mut silent = connect_from("127.0.0.2", &router).await;
        if number % 2 == 0 {
            silent.write_all(b"s").await.expect("sent");
        }
        flood.push(silent);
    }
    let open = || figure(&registry, "regent_router_connections", "read_write");
    until("the seats are taken", || open() >= 25.0).await;
    let began = Instant::now();
    let mut client = connect(&router).await;
    assert_eq!(letter(&mut client).await, 'A');
    println!("served after {:?}", began.elapsed());
    log_in(&mut client).await;
    until("few reach the server", || open() <= 34.0).await;
    until("silent ones gave way", || figure(&registry, "regent_router_refused_connections_total", "silent") > 0.0).await;
    log_in(&mut session).await;
}

#[tokio::test]
async fn clients_do_not_say_themselves_from_where_they_come_where_the_router_does() {
    for tells_origins in [true, false] {
        let (router, handle, registry) = start(RouterOptions { tells_origins, ..options() });
        handle.set(route(1, 1, &server(b'A').await, true));
        let mut client = connect(&router).await;
        assert_eq!(letter(&mut client).await, 'A');
        client.write_all(b"PRO").await.expect("sent");
        timeout(PATIENCE, client.read_exact(&mut [0; 3])).await.in_time("data or the end of the stream").expect("echo");
        client.write_all(b"XY TCP4 10.9.8.7 10.0.0.1 40000 3307\r\n").await.expect("sent");
        assert_eq!(is_reset(&mut client).await, tells_origins);
        let refused = figure(&registry, "regent_router_refused_connections_total", "own_header");
        assert_eq!(refused, f64::from(u8::from(tells_origins)));
    }
}

#[tokio::test]
async fn a_primary_that_does_not_accept_yet_is_tried_again() {
    let (router, handle, registry) = start(options());
    let (silent, address) = silent();
    handle.set(route(1, 1, &address, true));
    let mut client = connect(&router).await;
    assert!(stays_held(&mut client).await);
    serve(silent.listen(8).expect("listen"), b'A');
    assert_eq!(letter(&mut client).await, 'A');
    assert!(figure(&registry, "regent_router_connect_failures_total", "read_write") >= 1.0);
}

#[tokio::test]
async fn read_only_connections_go_round_skip_the_dead_and_fall_back_to_the_primary() {
    let (router, handle, _) = start(options());
    let (a, b, c) = (server(b'A').await, server(b'B').await, server(b'C').await);
    handle.set(Route { replicas: vec![b.clone(), c.clone()], ..route(1, 1, &a, true) });
    let mut seen = String::new();
    for _ in 0..4 {
        seen.push(letter(&mut connect_read_only(&router).await).await);
    }
    assert!(seen == "BCBC" || seen == "CBCB", "{seen}");
    let (_silent, gone) = silent();
    handle.set(Route { replicas: vec![gone.clone(), c.clone()], ..route(1, 1, &a, true) });
    for _ in 0..3 {
        assert_eq!(letter(&mut connect_read_only(&router).await).await, 'C');
    }
    handle.set(Route { replicas: vec![gone], ..route(1, 1, &a, true) });
    assert_eq!(letter(&mut connect_read_only(&router).await).await, 'A');
    handle.set(route(1, 1, &a, true));
    assert_eq!(letter(&mut connect_read_only(&router).await).await, 'A');
}

#[tokio::test]
async fn a_replica_that_stays_keeps_its_readers_through_a_failover() {
    let (router, handle, _) = start(options());
    let (a, b, c) = (server(b'A').await, server(b'B').await, server(b'C').await);
    handle.set(Route { replicas: vec![b.clone()], ..route(1, 1, &a, true) });
    let mut on_b = connect_read_only(&router).await;
    assert_eq!(letter(&mut on_b).await, 'B');
    handle.set(Route { replicas: vec![b.clone(), c.clone()], ..route(2, 3, &c, true) });
    on_b.write_all(b"x").await.expect("lives");
    assert_eq!(letter(&mut on_b).await, 'x');
    handle.set(Route { replicas: vec![c.clone()], ..route(2, 3, &c, true) });
    assert!(is_reset(&mut on_b).await);
}

#[tokio::test]
async fn a_reset_of_the_server_reaches_the_client_as_a_reset_and_an_end_as_an_end() {
    let (router, handle, _) = start(options());
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("listen");
    handle.set(route(1, 1, &listener.local_addr().expect("bound").to_string(), true));
    let mut client = connect(&router).await;
    let (server, _) = listener.accept().await.expect("connected");
    client.write_all(b"unread").await.expect("sent");
    server.peek(&mut [0]).await.expect("the data has come");
    drop(server); // unread data: the kernel sends a reset
    assert!(is_reset(&mut client).await);
    let mut client = connect(&router).await;
    let (server, _) = listener.accept().await.expect("connected");
    drop(server);
    assert_eq!(timeout(PATIENCE, client.read(&mut [0])).await.in_time("data or the end of the stream").expect("clean"), 0);
}

#[tokio::test]
async fn bytes_are_counted_both_ways() {
    let (router, handle, registry) = start(options());
    let a = server(b'A').await;
    handle.set(route(1, 1, &a, true));
    let mut client = connect(&router).await;
    assert_eq!(letter(&mut client).await, 'A');
    let sent = vec![7; 100_000];
    let (mut read, mut write) = client.split();
    let mut echo = vec![0; sent.len()];
    let (wrote, got) = tokio::join!(write.write_all(&sent), read.read_exact(&mut echo));
    wrote.expect("sent");
    got.expect("echoed");
    assert_eq!(echo, sent);
    assert_eq!(figure(&registry, "regent_router_bytes_total", "in"), 100_000.0);
    assert_eq!(figure(&registry, "regent_router_bytes_total", "out"), 100_001.0);
}

#[tokio::test]
async fn hundreds_of_held_connections_are_released_together_and_shutdown_resets_them() {
    let (router, handle, _) = start(options());
    let a = server(b'A').await;
    let mut clients = Vec::new();
    // Four open files each, and 1024 is a usual limit.
    for _ in 0..200 {
        clients.push(connect(&router).await);
    }
    assert!(stays_held(&mut clients[0]).await);
    let released = Instant::now();
    handle.set(route(1, 1, &a, true));
    let greeted = clients.into_iter().map(|mut client| async move {
        assert_eq!(letter(&mut client).await, 'A');
        log_in(&mut client).await;
        client
    });
    let mut clients = greeted.collect::<tokio::task::JoinSet<_>>().join_all().await;
    println!("200 released in {:?}", released.elapsed());
    // Their times are a bench's business: here a machine that stands still for a moment must not count.
    assert_in_time!(released.elapsed() < Duration::from_secs(10), "{:?} since the release", released.elapsed());
    router.shutdown().await;
    for client in &mut clients {
        assert!(is_reset(client).await);
    }
}
