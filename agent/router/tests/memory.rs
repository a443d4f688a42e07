//! Measures the memory of idle sessions. It runs in its own process, so that no other test affects the result.

#![allow(clippy::disallowed_methods)]

use std::time::{Duration, Instant};

use prometheus::Registry;
use regent_core::{Epoch, MemberId};
use regent_router::{Route, Router, RouterOptions, Token};
use regent_testkit::assert_in_time;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

const SESSIONS: usize = 200;

fn resident_kib() -> usize {
    let status = std::fs::read_to_string("/proc/self/status").expect("read /proc/self/status");
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).expect("find VmRSS");
    line.trim().trim_end_matches(" kB").parse().expect("a number")
}

#[tokio::test]
async fn idle_sessions_use_little_memory_and_workers_stop_with_the_router() {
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
        // The first sessions are a warm-up for one-time allocations.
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
    let per_session = (resident_kib() - before) * 1024 / SESSIONS;
    println!("{per_session} bytes a session, with both of its ends in this process");
    assert!(per_session < 10_000, "{per_session} bytes a session");
    wait_for_workers(std::thread::available_parallelism().map_or(1, usize::from).min(4)).await;
    router.shutdown().await;
    wait_for_workers(0).await;
}

/// Waits for `wanted` relay threads. `/proc` shows a thread's name, and its exit, with a short delay.
async fn wait_for_workers(wanted: usize) {
    let deadline = Instant::now() + Duration::from_secs(10);
    loop {
        let threads = std::fs::read_dir("/proc/self/task").expect("the process's threads").flatten();
        let names = threads.filter_map(|thread| std::fs::read_to_string(thread.path().join("comm")).ok());
        let workers = names.filter(|name| name.starts_with("router-")).count();
        if workers == wanted {
            return;
        }
        assert_in_time!(Instant::now() < deadline, "{workers} worker threads, expected {wanted}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}
