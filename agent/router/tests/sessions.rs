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

const PATIENCE: Duration = Duration::from_secs(60);
/// More than the kernel keeps between client and server.
const MUCH: usize = 32 << 20;

struct Stage {
    router: Router,
    server: TcpListener,
}

impl Stage {
    async fn new() -> Self {
        let server = TcpListener::bind("127.0.0.1:0").await.expect("listen");
        let router = Router::start(RouterOptions::new("127.0.0.1:0".parse().expect("address")), &Registry::new()).expect("start");
        let stage = Self { router, server };
        stage.begin_epoch(1);
        stage
    }

    fn begin_epoch(&self, epoch: u64) {
        let primary = Some((MemberId(1), self.server.local_addr().expect("bound").to_string()));
        let token = Token { generation: 1, epoch: Epoch(epoch) };
        assert!(self.router.handle().set(Route { token, primary, writable: true, ..Route::default() }));
    }

    /// The client's end, and the server's.
    async fn connect(&self) -> (TcpStream, TcpStream) {
        let client = TcpStream::connect(self.router.read_write()).await.expect("connect");
        (client, timeout(PATIENCE, self.server.accept()).await.in_time("the connection").expect("accept").0)
    }

    async fn log_in(&self) -> (TcpStream, TcpStream) {
        let (mut client, mut server) = self.connect().await;
        say(&mut client, &mut server).await;
        say(&mut server, &mut client).await;
        (client, server)
    }
}

async fn say(from: &mut TcpStream, to: &mut TcpStream) {
    from.write_all(&[7; 60]).await.expect("send");
    timeout(PATIENCE, to.read_exact(&mut [0; 60])).await.in_time("data or the end of the stream").expect("receive");
}

/// So many bytes and their end arrive at one who reads after a `pause`.
async fn pass(mut from: impl AsyncWrite + Unpin, mut to: impl AsyncRead + Unpin, bytes: usize, pause: Duration) {
    let mut sent = (0..251).collect::<Vec<u8>>().repeat(bytes / 251 + 1);
    sent.truncate(bytes);
    let mut got = Vec::new();
    let send = async {
        from.write_all(&sent).await?;
        from.shutdown().await
    };
    let receive = async {
        sleep(pause).await;
        to.read_to_end(&mut got).await
    };
    timeout(PATIENCE, async { tokio::try_join!(send, receive) }).await.in_time("the transfer").expect("an orderly end");
    assert!(got == sent, "{} of {bytes} bytes, or others", got.len());
}

async fn pass_both_ways((mut client, mut server): (TcpStream, TcpStream), bytes: usize, pause: Duration) {
    let (client, server) = (client.split(), server.split());
    tokio::join!(pass(client.1, server.0, bytes, pause), pass(server.1, client.0, bytes, pause));
}

async fn is_reset(mut stream: TcpStream) -> bool {
    timeout(PATIENCE, stream.read(&mut [0]))
        .await
        .in_time("the reset")
        .is_err_and(|error| error.kind() == ErrorKind::ConnectionReset)
}

#[tokio::test]
async fn all_bytes_arrive_with_their_end_wherever_a_read_or_a_turn_ends() {
    let stage = Stage::new().await;
    for bytes in [0, 1, 60, (16 << 10) - 1, 16 << 10, 128 << 10, (128 << 10) + 1, 1 << 20, MUCH] {
        for pause in [0, 20].map(Duration::from_millis) {
            pass_both_ways(stage.log_in().await, bytes, pause).await;
            // These are under way while the session comes to its lane.
            pass_both_ways(stage.connect().await, bytes, pause).await;
        }
    }
}

/// The time is the kernel's, and cannot be played.
#[tokio::test]
async fn who_reads_nothing_for_longer_than_a_dead_peer_is_given_keeps_its_session() {
    let stage = Stage::new().await;
    pass_both_ways(stage.log_in().await, MUCH, Duration::from_secs(20)).await;
}

#[tokio::test]
async fn a_new_epoch_resets_both_ends_and_nothing_that_is_sent_after_it_arrives() {
    let stage = Stage::new().await;
    for epoch in 2..50 {
        let (idle, mut busy) = (stage.log_in().await, stage.log_in().await);
        stage.begin_epoch(epoch);
        let _or_reset = busy.0.write_all(b"late").await;
        assert!(is_reset(idle.0).await && is_reset(idle.1).await && is_reset(busy.1).await);
    }
}

#[tokio::test]
async fn a_reset_of_the_server_reaches_its_client_and_no_other() {
    let stage = Stage::new().await;
    let mut other = stage.log_in().await;
    for _ in 0..10 {
        let (client, server) = stage.log_in().await;
        server.set_zero_linger().expect("linger");
        drop(server);
        assert!(is_reset(client).await);
        say(&mut other.0, &mut other.1).await;
    }
}

#[tokio::test]
async fn a_router_that_is_dropped_resets_its_sessions() {
    let stage = Stage::new().await;
    let (client, server) = stage.log_in().await;
    drop(stage);
    assert!(is_reset(client).await && is_reset(server).await);
}
