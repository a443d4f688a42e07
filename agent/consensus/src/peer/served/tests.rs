use http_body_util::Full;
use hyper::client::conn::http1::{SendRequest, handshake};
use tokio::io::{BufReader, DuplexStream, duplex};

use super::*;

/// Says back what it was told, with the status that the path names.
async fn echo(request: Request<Incoming>) -> Response<Body> {
    let answer = Response::builder().status(&request.uri().path()[1..]);
    let told = request.into_body().collect().await.unwrap().to_bytes();
    answer.body(Full::new(told).map_err(|never| match never {}).boxed_unsync()).unwrap()
}

/// A client that keeps its HTTP, at a pipe that is smaller than most messages.
async fn client() -> (SendRequest<Full<Bytes>>, DuplexStream) {
    let (near, far) = duplex(1000);
    let (sender, http) = handshake(TokioIo::new(near)).await.unwrap();
    tokio::spawn(http);
    (sender, far)
}

async fn ask(sender: &mut SendRequest<Full<Bytes>>, status: u16, bytes: usize) {
    let told = Bytes::from(vec![b'x'; bytes]);
    sender.ready().await.unwrap();
    let answer = sender.send_request(Request::post(format!("/{status}")).body(Full::new(told.clone())).unwrap()).await.unwrap();
    assert_eq!((answer.status().as_u16(), answer.body().size_hint().exact()), (status, Some(bytes as u64)));
    assert!(answer.into_body().collect().await.unwrap().to_bytes() == told);
}

#[tokio::test]
async fn answers_and_refusals_of_any_length_follow_each_other_on_one_connection() {
    let (mut sender, far) = client().await;
    let served = tokio::spawn(serve(BufReader::new(far), echo));
    for bytes in [0, 1, 900, 1000, 300_000] {
        for status in [200, 200, 400, 200] {
            ask(&mut sender, status, bytes).await;
        }
    }
    drop(sender);
    served.await.unwrap().unwrap();
}

#[tokio::test]
async fn http_ends_with_a_good_answer_and_not_with_a_refusal() {
    let (mut sender, mut far) = client().await;
    let asked = async {
        ask(&mut sender, 403, 10).await;
        ask(&mut sender, 200, 5000).await;
    };
    let both = async { tokio::join!(exchange(&mut far, echo), asked) };
    assert!(timeout(IDLE_MAX / 2, both).await.unwrap().0.unwrap());
}
