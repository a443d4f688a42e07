//! Sessions whose clients have logged in, over real TCP.

use std::io::ErrorKind;
use std::time::Duration;

use prometheus::Registry;
use regent_core::{Epoch, MemberId};
use regent_router::{Route, Router, RouterOptions, Token};
use regent_testkit::InTime as _;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};

const TIMEOUT: Duration = Duration::from_secs(120);
/// More bytes than the kernel buffers between client and server.
const LARGE_PAYLOAD: usize = 32 << 20;

struct Fixture {
    router: Router,
    server: TcpListener,
}

impl Fixture {
    async fn new() -> Self {
        let server = TcpListener::bind("127.0.0.1:0").await.expect("listen");
        let router = Router::start(RouterOptions::new("127.0.0.1:0".parse().expect("address")), &Registry::new()).expect("start");
        let fixture = Self { router, server };
        fixture.begin_epoch(1);
        fixture
    }

    fn begin_epoch(&self, epoch: u64) {
        let primary = Some((MemberId(1), self.server.local_addr().expect("bound").to_string()));
        let token = Token { generation: 1, epoch: Epoch(epoch) };
        assert!(self.router.handle().set(Route { token, primary, writable: true, ..Route::default() }));
    }

    /// Returns the client's socket and the server's socket.
    async fn connect(&self) -> (TcpStream, TcpStream) {
        let client = TcpStream::connect(self.router.read_write()).await.expect("connect");
        (client, timeout(TIMEOUT, self.server.accept()).await.in_time("the connection").expect("accept").0)
    }

    async fn log_in(&self) -> (TcpStream, TcpStream) {
        let (mut client, mut server) = self.connect().await;
        send_packet(&mut client, &mut server).await;
        send_packet(&mut server, &mut client).await;
        (client, server)
    }
}

async fn send_packet(from: &mut TcpStream, to: &mut TcpStream) {
    from.write_all(&[7; 60]).await.expect("send");
    timeout(TIMEOUT, to.read_exact(&mut [0; 60])).await.in_time("data or the end of the stream").expect("receive");
}

/// Asserts that `bytes` bytes and the EOF reach a receiver that starts reading after `pause`.
async fn transfer(mut from: impl AsyncWrite + Unpin, mut to: impl AsyncRead + Unpin, bytes: usize, pause: Duration) {
    let mut sent = (0..251).collect::<Vec<u8>>().repeat(bytes / 251 + 1);
    sent.truncate(bytes);
    let mut received = Vec::new();
    let send = async {
        from.write_all(&sent).await?;
        from.shutdown().await
    };
    let receive = async {
        sleep(pause).await;
        to.read_to_end(&mut received).await
    };
    timeout(TIMEOUT, async { tokio::try_join!(send, receive) }).await.in_time("the transfer").expect("the transfer ends cleanly");
    assert!(received == sent, "data differs: received {} of {bytes} bytes", received.len());
}

async fn transfer_both_ways((mut client, mut server): (TcpStream, TcpStream), bytes: usize, pause: Duration) {
    let (client, server) = (client.split(), server.split());
    tokio::join!(transfer(client.1, server.0, bytes, pause), transfer(server.1, client.0, bytes, pause));
}

async fn is_reset(mut stream: TcpStream) -> bool {
    timeout(TIMEOUT, stream.read(&mut [0]))
        .await
        .in_time("the reset")
        .is_err_and(|error| error.kind() == ErrorKind::ConnectionReset)
}

#[tokio::test]
async fn data_and_eof_are_forwarded_for_payload_sizes_around_buffer_limits() {
    let fixture = Fixture::new().await;
    for bytes in [0, 1, 60, (16 << 10) - 1, 16 << 10, 128 << 10, (128 << 10) + 1, 1 << 20, LARGE_PAYLOAD] {
        for pause in [0, 20].map(Duration::from_millis) {
            transfer_both_ways(fixture.log_in().await, bytes, pause).await;
            // These bytes are in flight while the session moves to its worker.
            transfer_both_ways(fixture.connect().await, bytes, pause).await;
        }
    }
}

/// The kernel enforces the 60 s dead peer timeout (`TCP_USER_TIMEOUT`), so this test cannot use simulated time.
#[tokio::test]
async fn slow_reader_keeps_its_session_beyond_the_dead_peer_timeout() {
    let fixture = Fixture::new().await;
    transfer_both_ways(fixture.log_in().await, LARGE_PAYLOAD, Duration::from_secs(65)).await;
}

#[tokio::test]
async fn new_epoch_resets_both_sides_and_forwards_no_later_data() {
    let fixture = Fixture::new().await;
    for epoch in 2..50 {
        let (idle, mut busy) = (fixture.log_in().await, fixture.log_in().await);
        fixture.begin_epoch(epoch);
        let _may_fail = busy.0.write_all(b"late").await;
        assert!(is_reset(idle.0).await && is_reset(idle.1).await && is_reset(busy.1).await);
    }
}

#[tokio::test]
async fn server_reset_affects_only_its_own_client() {
    let fixture = Fixture::new().await;
    let mut other = fixture.log_in().await;
    for _ in 0..10 {
        let (client, server) = fixture.log_in().await;
        server.set_zero_linger().expect("linger");
        drop(server);
        assert!(is_reset(client).await);
        send_packet(&mut other.0, &mut other.1).await;
    }
}

#[tokio::test]
async fn a_router_that_is_dropped_resets_its_sessions() {
    let fixture = Fixture::new().await;
    let (client, server) = fixture.log_in().await;
    drop(fixture);
    assert!(is_reset(client).await && is_reset(server).await);
}
