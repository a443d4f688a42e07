//! What idle sessions cost. A process of its own: nothing else takes memory meanwhile.

use std::time::{Duration, Instant};

use prometheus::Registry;
use regent_core::{Epoch, MemberId};
use regent_router::{Route, Router, RouterOptions, Token};
use regent_testkit::assert_in_time;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

const SESSIONS: usize = 200;

fn resident_kib() -> usize {
    let status = std::fs::read_to_string("/proc/self/status").expect("the process's status");
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).expect("its resident memory");
    line.trim().trim_end_matches(" kB").parse().expect("a number")
}

#[tokio::test]
async fn idle_sessions_hold_no_buffers_and_share_a_few_threads_which_end_with_the_router() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("listen");
    let address = listener.local_addr().expect("bound").to_string();
    let registry = Registry::new();
    let router = Router::start(RouterOptions::new("127.0.0.1:0".parse().expect("address")), &registry).expect("start");
    let token = Token { generation: 1, epoch: Epoch(1) };
    let primary = Some((MemberId(1), address));
    assert!(router.handle().set(Route { token, primary, writable: true, ..Route::default() }));
    let mut open = Vec::new();
    let mut before = 0;
    for number in 0..SESSIONS + 20 {
        // The first ones make what is made once.
        if number == 20 {
            before = resident_kib();
        }
        let mut client = TcpStream::connect(router.read_write()).await.expect("connect");
        let (mut server, _) = listener.accept().await.expect("accept");
        let mut bytes = [7; 8192];
        client.write_all(&bytes).await.expect("a query");
        server.read_exact(&mut bytes).await.expect("it arrives");
        server.write_all(&bytes).await.expect("an answer");
        client.read_exact(&mut bytes).await.expect("it arrives");
        open.push((client, server));
    }
    let each = (resident_kib() - before) * 1024 / SESSIONS;
    println!("{each} bytes a session, with both of its ends in this process");
    assert!(each < 10_000, "{each} bytes a session");
    until_lanes(std::thread::available_parallelism().map_or(1, usize::from).min(4)).await;
    router.shutdown().await;
    until_lanes(0).await;
}

/// Until so many threads carry sessions: the kernel learns of a name, and of an end, a moment later.
async fn until_lanes(wanted: usize) {
    let until = Instant::now() + Duration::from_secs(10);
    loop {
        let threads = std::fs::read_dir("/proc/self/task").expect("the process's threads").flatten();
        let names = threads.filter_map(|thread| std::fs::read_to_string(thread.path().join("comm")).ok());
        let lanes = names.filter(|name| name.starts_with("router-")).count();
        if lanes == wanted {
            return;
        }
        assert_in_time!(Instant::now() < until, "{lanes} lanes, not {wanted}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}
