//! The router over real TCP.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::Duration;

use prometheus::Registry;
use regent_core::{Epoch, MemberId};
use regent_router::{FirstSender, Route, Router, RouterHandle, RouterOptions, Token};
use regent_testkit::{InTime as _, assert_in_time};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::{Instant, timeout};

const TIMEOUT: Duration = Duration::from_secs(5);

/// Starts a server that sends `letter` as its greeting and then echoes its input.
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

/// Reserves an address that refuses connections until the socket is dropped.
fn closed_port() -> (TcpSocket, String) {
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

/// Reads one byte, normally the greeting that identifies the server.
async fn read_letter(stream: &mut TcpStream) -> char {
    let mut letter = [0];
    timeout(TIMEOUT, stream.read_exact(&mut letter)).await.in_time("data or the end of the stream").expect("a server answers");
    char::from(letter[0])
}

/// Sends enough bytes for the router to treat the login as started.
async fn log_in(stream: &mut TcpStream) {
    let login = [b'l'; 60];
    stream.write_all(&login).await.expect("sent");
    let mut echo = [0; 60];
    timeout(TIMEOUT, stream.read_exact(&mut echo)).await.in_time("data or the end of the stream").expect("echo");
    assert_eq!(echo, login);
}

async fn is_reset(stream: &mut TcpStream) -> bool {
    let read = timeout(TIMEOUT, stream.read(&mut [0; 16])).await.in_time("data or the end of the stream");
    read.is_err_and(|error| error.kind() == ErrorKind::ConnectionReset)
}

async fn stays_held(stream: &mut TcpStream) -> bool {
    timeout(Duration::from_millis(150), stream.read(&mut [0])).await.is_err()
}

/// Sum of the series of `name` whose labels contain `label`.
fn metric(registry: &Registry, name: &str, label: &str) -> f64 {
    let families = registry.gather();
    let family = families.iter().find(|family| family.name() == name).expect("find the metric");
    let has_label = |metric: &&prometheus::proto::Metric| metric.get_label().iter().any(|pair| pair.value() == label);
    family.get_metric().iter().filter(has_label).map(|m| m.get_counter().get_value() + m.get_gauge().get_value()).sum()
}

async fn wait_until(what: &str, mut check: impl FnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !check() {
        assert_in_time!(Instant::now() < deadline, "timed out waiting for: {what}");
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
    assert_eq!(read_letter(&mut client).await, 'A');
    println!("released in {:?}", released.elapsed());
    assert_eq!(metric(&registry, "regent_router_held_connections_total", "read_write"), 1.0);
    assert_eq!(metric(&registry, "regent_router_held_connections", "read_write"), 0.0);
}

#[tokio::test]
async fn only_two_read_write_clients_but_all_readers_connect_while_the_primary_awaits_a_replica() {
    let (router, handle, _) = start(options());
    let a = server(b'A').await;
    for epoch in [1, 2] {
        handle.set(Route { awaits_replica: true, ..route(epoch, 1, &a, true) });
        for _ in 0..2 {
            assert_eq!(read_letter(&mut connect(&router).await).await, 'A');
        }
        let mut third = connect(&router).await;
        assert!(stays_held(&mut third).await);
        assert_eq!(read_letter(&mut connect_read_only(&router).await).await, 'A');
        handle.set(route(epoch, 1, &a, true));
        assert_eq!(read_letter(&mut third).await, 'A');
    }
}

#[tokio::test]
async fn clients_held_for_a_dead_primary_count_against_the_new_primarys_admission_limit() {
    let (router, handle, registry) = start(options());
    let ((_socket, dead), a) = (closed_port(), server(b'A').await);
    handle.set(route(1, 1, &dead, true));
    let held = || metric(&registry, "regent_router_held_connections", "read_write");
    let mut clients = Vec::new();
    for _ in 0..5 {
        clients.push(connect(&router).await);
    }
    wait_until("all are held", || held() == 5.0).await;
    handle.set(Route { awaits_replica: true, ..route(2, 2, &a, true) });
    let mut waiting = 0;
    wait_until("two are admitted", || held() <= 3.0).await;
    for client in &mut clients {
        waiting += usize::from(stays_held(client).await);
    }
    assert_eq!(waiting, 3);
}

#[tokio::test]
async fn data_sent_while_held_reaches_the_server() {
    let (router, handle, _) = start(options());
    let a = server(b'A').await;
    let mut client = connect(&router).await;
    client.write_all(b"startup").await.expect("sent");
    assert!(stays_held(&mut client).await);
    client.write_all(b" packet").await.expect("sent");
    handle.set(route(1, 1, &a, true));
    assert_eq!(read_letter(&mut client).await, 'A');
    let mut echo = [0; 14];
    timeout(TIMEOUT, client.read_exact(&mut echo)).await.in_time("data or the end of the stream").expect("echo");
    assert_eq!(&echo, b"startup packet");
}

#[tokio::test]
async fn new_epoch_resets_old_connections_and_routes_new_ones_to_the_new_primary() {
    let (router, handle, registry) = start(options());
    let (a, b) = (server(b'A').await, server(b'B').await);
    handle.set(route(1, 1, &a, true));
    let mut old = connect(&router).await;
    assert_eq!(read_letter(&mut old).await, 'A');
    let changed = Instant::now();
    handle.set(route(2, 2, &b, true));
    assert!(is_reset(&mut old).await);
    println!("reset in {:?}", changed.elapsed());
    assert_eq!(read_letter(&mut connect(&router).await).await, 'B');
    assert_eq!(metric(&registry, "regent_router_cut_connections_total", "read_write"), 1.0);
}

#[tokio::test]
async fn switchover_resets_old_connections_and_holds_new_ones() {
    let (router, handle, _) = start(options());
    let (a, b) = (server(b'A').await, server(b'B').await);
    handle.set(route(1, 1, &a, true));
    let mut old = connect(&router).await;
    assert_eq!(read_letter(&mut old).await, 'A');
    handle.set(route(1, 1, &a, false));
    assert!(is_reset(&mut old).await);
    let mut new = connect(&router).await;
    assert!(stays_held(&mut new).await);
    handle.set(route(2, 2, &b, true));
    assert_eq!(read_letter(&mut new).await, 'B');
}

#[tokio::test]
async fn route_with_an_older_fencing_token_is_ignored() {
    let (router, handle, _) = start(options());
    let (a, b) = (server(b'A').await, server(b'B').await);
    assert!(handle.set(route(7, 2, &b, true)));
    let mut client = connect(&router).await;
    assert_eq!(read_letter(&mut client).await, 'B');
    assert!(!handle.set(route(6, 1, &a, true)));
    assert!(!handle.set(route(7, 1, &a, true)), "a second primary for one epoch");
    assert_eq!(handle.route().primary, Some((MemberId(2), b)));
    client.write_all(b"x").await.expect("write on the existing connection");
    assert_eq!(read_letter(&mut client).await, 'x');
}

#[tokio::test]
async fn quorum_loss_resets_held_and_new_connections() {
    let (router, handle, registry) = start(options());
    let a = server(b'A').await;
    handle.set(route(1, 1, &a, true));
    let mut old = connect(&router).await;
    assert_eq!(read_letter(&mut old).await, 'A');
    handle.set(route(1, 1, &a, false));
    assert!(is_reset(&mut old).await);
    let mut held = connect(&router).await;
    assert!(stays_held(&mut held).await);
    handle.set(Route { refuse: true, ..route(1, 1, &a, true) });
    assert!(is_reset(&mut held).await);
    assert!(is_reset(&mut connect(&router).await).await);
    assert!(is_reset(&mut connect_read_only(&router).await).await);
    assert_eq!(metric(&registry, "regent_router_refused_connections_total", "no_quorum"), 3.0);
    handle.set(route(1, 1, &a, true));
    assert_eq!(read_letter(&mut connect(&router).await).await, 'A');
}

#[tokio::test]
async fn held_connection_is_reset_after_the_hold_timeout() {
    let (router, _handle, registry) = start(RouterOptions { hold: Duration::from_millis(200), ..options() });
    let started = Instant::now();
    assert!(is_reset(&mut connect(&router).await).await);
    assert!(started.elapsed() >= Duration::from_millis(190), "{:?}", started.elapsed());
    assert_eq!(metric(&registry, "regent_router_refused_connections_total", "hold_over"), 1.0);
}

#[tokio::test]
async fn disconnected_held_client_frees_its_slot_despite_unread_data() {
    let (router, _handle, registry) = start(RouterOptions { max_held: 1, ..options() });
    let mut first = connect(&router).await;
    first.write_all(b"startup").await.expect("sent");
    wait_until("held", || metric(&registry, "regent_router_held_connections", "read_write") == 1.0).await;
    let mut second = connect(&router).await;
    assert!(is_reset(&mut second).await, "the only slot is taken");
    drop(first);
    wait_until("a free hold slot", || metric(&registry, "regent_router_held_connections", "read_write") == 0.0).await;
    assert!(stays_held(&mut connect(&router).await).await);
}

#[tokio::test]
async fn the_number_of_connections_is_bounded() {
    let (router, handle, registry) = start(RouterOptions { max_connections: 1, ..options() });
    let a = server(b'A').await;
    handle.set(route(1, 1, &a, true));
    let mut first = connect(&router).await;
    assert_eq!(read_letter(&mut first).await, 'A');
    assert!(is_reset(&mut connect(&router).await).await);
    assert_eq!(metric(&registry, "regent_router_refused_connections_total", "too_many"), 1.0);
    drop(first);
    wait_until("closed", || metric(&registry, "regent_router_connections", "read_write") == 0.0).await;
}

async fn connect_from(address: &str, router: &Router) -> TcpStream {
    let socket = TcpSocket::new_v4().expect("a socket");
    socket.bind(format!("{address}:0").parse().expect("address")).expect("bind");
    socket.connect(router.read_write()).await.expect("the router accepts")
}

#[tokio::test]
async fn full_router_evicts_pre_login_connections_but_not_sessions_to_admit_another_address() {
    let (router, handle, registry) = start(RouterOptions { max_connections: 6, max_held: 4, ..options() });
    let a = server(b'A').await;
    handle.set(route(1, 1, &a, true));
    let mut session = connect_from("127.0.0.2", &router).await;
    assert_eq!(read_letter(&mut session).await, 'A');
    log_in(&mut session).await;
    let mut flood = Vec::new();
    for _ in 0..5 {
        let mut idle = connect_from("127.0.0.2", &router).await;
        assert_eq!(read_letter(&mut idle).await, 'A');
        flood.push(idle);
    }
    assert!(is_reset(&mut connect_from("127.0.0.2", &router).await).await, "the flooding address gets no more slots");
    let mut client = connect(&router).await;
    assert_eq!(read_letter(&mut client).await, 'A');
    assert!(is_reset(&mut flood[0]).await, "the oldest pre-login connection is evicted");
    session.write_all(b"r").await.expect("sent");
    assert_eq!(read_letter(&mut session).await, 'r', "an established session is not evicted");
    drop((flood, client));
    wait_until("closed", || metric(&registry, "regent_router_connections", "read_write") == 1.0).await;

    // Held connections are evicted in the same way.
    handle.set(route(2, 2, &a, false));
    let mut held = Vec::new();
    for number in 1..=4_u8 {
        held.push(connect_from("127.0.0.2", &router).await);
        // Connect one at a time, because the oldest connection is evicted.
        wait_until("held", || metric(&registry, "regent_router_held_connections", "read_write") == f64::from(number)).await;
    }
    let mut client = connect(&router).await;
    assert!(is_reset(&mut held[0]).await);
    handle.set(route(2, 2, &a, true));
    assert_eq!(read_letter(&mut client).await, 'A');
}

#[tokio::test]
async fn postgres_client_reaches_no_server_until_its_first_message_is_complete() {
    let (router, handle, registry) = start(RouterOptions { speaks: FirstSender::Client, ..options() });
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("listen");
    handle.set(route(1, 1, &listener.local_addr().expect("bound").to_string(), true));
    let mut idle = connect(&router).await;
    let mut slow = connect(&router).await;
    // Send all but the last byte of an 84-byte startup message.
    let mut login = vec![7; 84];
    login[..4].copy_from_slice(&[0, 0, 0, 84]);
    slow.write_all(&login[..83]).await.expect("sent");
    assert!(stays_held(&mut slow).await && stays_held(&mut idle).await);
    assert!(
        timeout(Duration::from_millis(50), listener.accept()).await.is_err(),
        "the router connected before the first message was complete"
    );
    slow.write_all(&login[83..]).await.expect("sent");
    let (mut server, _) = timeout(TIMEOUT, listener.accept()).await.in_time("the connection").expect("connected");
    let mut received = vec![0; 84];
    timeout(TIMEOUT, server.read_exact(&mut received)).await.in_time("data or the end of the stream").expect("the login");
    assert_eq!(received, login);
    drop(idle);
    assert_eq!(metric(&registry, "regent_router_connections", "read_write"), 1.0);
    // A cancel request is forwarded even if its client disconnects immediately.
    let mut cancel = [9; 16];
    cancel[..8].copy_from_slice(&[0, 0, 0, 16, 4, 210, 22, 46]);
    let mut client = connect(&router).await;
    client.write_all(&cancel).await.expect("sent");
    drop(client);
    let (mut server, _) = timeout(TIMEOUT, listener.accept()).await.in_time("the connection").expect("connected");
    let mut received = Vec::new();
    timeout(TIMEOUT, server.read_to_end(&mut received)).await.in_time("data or the end of the stream").expect("the request");
    assert_eq!(received, cancel);
}

/// The server sends first here. A client gets its greeting even while all login slots are taken by clients that send nothing, or
/// only an occasional byte.
#[tokio::test]
async fn stalled_logins_are_limited_and_do_not_block_other_clients() {
    let (router, handle, registry) = start(options());
    let a = server(b'A').await;
    handle.set(route(1, 1, &a, true));
    let mut session = connect_from("127.0.0.2", &router).await;
    assert_eq!(read_letter(&mut session).await, 'A');
    log_in(&mut session).await;
    let mut flood = Vec::new();
    for number in 0..300 {
        let mut idle = connect_from("127.0.0.2", &router).await;
        if number % 2 == 0 {
            idle.write_all(b"s").await.expect("sent");
        }
        flood.push(idle);
    }
    let open = || metric(&registry, "regent_router_connections", "read_write");
    wait_until("the login slots are taken", || open() >= 25.0).await;
    let started = Instant::now();
    let mut client = connect(&router).await;
    assert_eq!(read_letter(&mut client).await, 'A');
    println!("served after {:?}", started.elapsed());
    log_in(&mut client).await;
    wait_until("few reach the server", || open() <= 34.0).await;
    wait_until("idle clients are evicted", || metric(&registry, "regent_router_refused_connections_total", "silent") > 0.0).await;
    log_in(&mut session).await;
}

#[tokio::test]
async fn client_proxy_header_is_refused_only_with_proxy_protocol_enabled() {
    for tells_origins in [true, false] {
        let (router, handle, registry) = start(RouterOptions { tells_origins, ..options() });
        handle.set(route(1, 1, &server(b'A').await, true));
        let mut client = connect(&router).await;
        assert_eq!(read_letter(&mut client).await, 'A');
        client.write_all(b"PRO").await.expect("sent");
        timeout(TIMEOUT, client.read_exact(&mut [0; 3])).await.in_time("data or the end of the stream").expect("echo");
        client.write_all(b"XY TCP4 10.9.8.7 10.0.0.1 40000 3307\r\n").await.expect("sent");
        assert_eq!(is_reset(&mut client).await, tells_origins);
        let refused = metric(&registry, "regent_router_refused_connections_total", "own_header");
        assert_eq!(refused, f64::from(u8::from(tells_origins)));
    }
}

#[tokio::test]
async fn connect_is_retried_until_the_primary_listens() {
    let (router, handle, registry) = start(options());
    let (socket, address) = closed_port();
    handle.set(route(1, 1, &address, true));
    let mut client = connect(&router).await;
    assert!(stays_held(&mut client).await);
    serve(socket.listen(8).expect("listen"), b'A');
    assert_eq!(read_letter(&mut client).await, 'A');
    assert!(metric(&registry, "regent_router_connect_failures_total", "read_write") >= 1.0);
}

#[tokio::test]
async fn read_only_port_rotates_replicas_skips_dead_ones_and_falls_back_to_primary() {
    let (router, handle, _) = start(options());
    let (a, b, c) = (server(b'A').await, server(b'B').await, server(b'C').await);
    handle.set(Route { replicas: vec![b.clone(), c.clone()], ..route(1, 1, &a, true) });
    let mut letters = String::new();
    for _ in 0..4 {
        letters.push(read_letter(&mut connect_read_only(&router).await).await);
    }
    assert!(letters == "BCBC" || letters == "CBCB", "{letters}");
    let (_socket, dead) = closed_port();
    handle.set(Route { replicas: vec![dead.clone(), c.clone()], ..route(1, 1, &a, true) });
    for _ in 0..3 {
        assert_eq!(read_letter(&mut connect_read_only(&router).await).await, 'C');
    }
    handle.set(Route { replicas: vec![dead], ..route(1, 1, &a, true) });
    assert_eq!(read_letter(&mut connect_read_only(&router).await).await, 'A');
    handle.set(route(1, 1, &a, true));
    assert_eq!(read_letter(&mut connect_read_only(&router).await).await, 'A');
}

#[tokio::test]
async fn replica_sessions_survive_a_failover() {
    let (router, handle, _) = start(options());
    let (a, b, c) = (server(b'A').await, server(b'B').await, server(b'C').await);
    handle.set(Route { replicas: vec![b.clone()], ..route(1, 1, &a, true) });
    let mut on_b = connect_read_only(&router).await;
    assert_eq!(read_letter(&mut on_b).await, 'B');
    handle.set(Route { replicas: vec![b.clone(), c.clone()], ..route(2, 3, &c, true) });
    on_b.write_all(b"x").await.expect("the session is still open");
    assert_eq!(read_letter(&mut on_b).await, 'x');
    handle.set(Route { replicas: vec![c.clone()], ..route(2, 3, &c, true) });
    assert!(is_reset(&mut on_b).await);
}

#[tokio::test]
async fn server_reset_and_clean_close_are_forwarded_to_the_client() {
    let (router, handle, _) = start(options());
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("listen");
    handle.set(route(1, 1, &listener.local_addr().expect("bound").to_string(), true));
    let mut client = connect(&router).await;
    let (server, _) = listener.accept().await.expect("connected");
    client.write_all(b"unread").await.expect("sent");
    server.peek(&mut [0]).await.expect("wait for the data");
    drop(server); // unread data: the kernel sends a reset
    assert!(is_reset(&mut client).await);
    let mut client = connect(&router).await;
    let (server, _) = listener.accept().await.expect("connected");
    drop(server);
    assert_eq!(timeout(TIMEOUT, client.read(&mut [0])).await.in_time("data or the end of the stream").expect("a clean EOF"), 0);
}

#[tokio::test]
async fn bytes_are_counted_both_ways() {
    let (router, handle, registry) = start(options());
    let a = server(b'A').await;
    handle.set(route(1, 1, &a, true));
    let mut client = connect(&router).await;
    assert_eq!(read_letter(&mut client).await, 'A');
    let sent = vec![7; 100_000];
    let (mut read, mut write) = client.split();
    let mut echo = vec![0; sent.len()];
    let (write_result, read_result) = tokio::join!(write.write_all(&sent), read.read_exact(&mut echo));
    write_result.expect("sent");
    read_result.expect("echoed");
    assert_eq!(echo, sent);
    // The router counts bytes after it has sent them, so the client can see them first.
    let counted = |direction| metric(&registry, "regent_router_bytes_total", direction);
    wait_until("the last write to be counted", || counted("in") + counted("out") >= 200_001.0).await;
    assert_eq!((counted("in"), counted("out")), (100_000.0, 100_001.0));
}

#[tokio::test]
async fn hundreds_of_held_connections_are_released_together_and_shutdown_resets_them() {
    let (router, handle, _) = start(options());
    let a = server(b'A').await;
    let mut clients = Vec::new();
    // Use only 200 connections: each needs four file descriptors, and 1024 is a common limit.
    for _ in 0..200 {
        clients.push(connect(&router).await);
    }
    assert!(stays_held(&mut clients[0]).await);
    let released = Instant::now();
    handle.set(route(1, 1, &a, true));
    let greeted = clients.into_iter().map(|mut client| async move {
        assert_eq!(read_letter(&mut client).await, 'A');
        log_in(&mut client).await;
        client
    });
    let mut clients = greeted.collect::<tokio::task::JoinSet<_>>().join_all().await;
    println!("200 released in {:?}", released.elapsed());
    // Benchmarks measure the latency. This limit is generous, so that a brief host stall does not fail the test.
    assert_in_time!(released.elapsed() < Duration::from_secs(10), "{:?} since the release", released.elapsed());
    router.shutdown().await;
    for client in &mut clients {
        assert!(is_reset(client).await);
    }
}
