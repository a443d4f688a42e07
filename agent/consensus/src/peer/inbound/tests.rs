use http_body_util::Full;
use hyper::client::conn::http1::{SendRequest, handshake};
use tokio::io::{BufReader, DuplexStream, duplex};

use super::*;

/// Returns the request body, with the status given in the path.
async fn echo(request: Request<Incoming>) -> Response<Body> {
    let reply = Response::builder().status(&request.uri().path()[1..]);
    let body = request.into_body().collect().await.unwrap().to_bytes();
    reply.body(Full::new(body).map_err(|never| match never {}).boxed_unsync()).unwrap()
}

/// A persistent HTTP client, on a pipe that is smaller than most messages.
async fn client() -> (SendRequest<Full<Bytes>>, DuplexStream) {
    let (local, remote) = duplex(1000);
    let (sender, http) = handshake(TokioIo::new(local)).await.unwrap();
    tokio::spawn(http);
    (sender, remote)
}

async fn assert_echo(sender: &mut SendRequest<Full<Bytes>>, status: u16, bytes: usize) {
    let body = Bytes::from(vec![b'x'; bytes]);
    sender.ready().await.unwrap();
    let reply = sender.send_request(Request::post(format!("/{status}")).body(Full::new(body.clone())).unwrap()).await.unwrap();
    assert_eq!((reply.status().as_u16(), reply.body().size_hint().exact()), (status, Some(bytes as u64)));
    assert!(reply.into_body().collect().await.unwrap().to_bytes() == body);
}

#[tokio::test]
async fn one_connection_serves_successes_and_errors_of_any_length() {
    let (mut sender, remote) = client().await;
    let served = tokio::spawn(serve(BufReader::new(remote), echo));
    for bytes in [0, 1, 900, 1000, 300_000] {
        for status in [200, 200, 400, 200] {
            assert_echo(&mut sender, status, bytes).await;
        }
    }
    drop(sender);
    served.await.unwrap().unwrap();
}

#[tokio::test]
async fn http_state_is_dropped_after_a_success_but_not_after_an_error() {
    let (mut sender, mut remote) = client().await;
    let requests = async {
        assert_echo(&mut sender, 403, 10).await;
        assert_echo(&mut sender, 200, 5000).await;
    };
    let both = async { tokio::join!(exchange(&mut remote, echo), requests) };
    assert!(timeout(IDLE_TIMEOUT / 2, both).await.unwrap().0.unwrap());
}
