//! `regentctl console`: serves the web console on the loopback interface.
//!
//! The server does no authorization. It forwards each request with its session's credentials, which the agent checks.

mod gateway;
mod routes;
mod sessions;

use std::convert::Infallible;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use routes::Console;
use serde_json::json;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use crate::args::{Output, parse_duration};
use crate::client::Client;
use crate::failure::Failure;

const CONNECTIONS_MAX: usize = 128;
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
const CONNECTION_LIFETIME: Duration = Duration::from_secs(3600);
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);
const NOT_EMBEDDED: &str = "this regentctl was built without the web console: in a checkout with Node.js, run `make console`, \
    and then `cargo install --locked --path agent/ctl`";

#[derive(Debug, clap::Args)]
pub(crate) struct ConsoleArgs {
    /// Listen on this port of 127.0.0.1. By default, a free one is chosen.
    #[arg(long)]
    port: Option<u16>,
    /// End each login after this long.
    #[arg(long, default_value = "12h", value_parser = parse_duration)]
    session: Duration,
}

pub(crate) async fn run(client: Client, args: &ConsoleArgs, output: Output) -> Result<(), Failure> {
    regent_console::file("/").ok_or_else(|| Failure::Usage(NOT_EMBEDDED.to_owned()))?;
    let cannot_listen = |error| Failure::Usage(format!("cannot listen on 127.0.0.1: {error}: choose another --port"));
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, args.port.unwrap_or(0))).await.map_err(cannot_listen)?;
    let url = format!("http://{}/", listener.local_addr().map_err(cannot_listen)?);
    let (console, code) = Console::open(client, args.session).await?;
    // Put the login code in the URL fragment, which is not logged or sent to other sites.
    let link = code.map(|code| format!("{url}#code={code}"));
    crate::print(output, &json!({ "url": url, "link": link }), || {
        let link_hint =
            link.iter().map(|link| format!("Or log in once with this command's credentials: {link}\n")).collect::<String>();
        format!("Log in with a token: {url}\n{link_hint}Ctrl-C stops the console.")
    })?;
    let (console, slots) = (Arc::new(console), Arc::new(Semaphore::new(CONNECTIONS_MAX)));
    loop {
        let slot = Arc::clone(&slots).acquire_owned().await;
        let Ok((stream, _)) = listener.accept().await else {
            sleep(ACCEPT_RETRY_DELAY).await;
            continue;
        };
        let console = Arc::clone(&console);
        tokio::spawn(async move {
            serve(stream, console).await;
            drop(slot);
        });
    }
}

async fn serve(stream: TcpStream, console: Arc<Console>) {
    let service = service_fn(move |request| {
        let console = Arc::clone(&console);
        async move { Ok::<_, Infallible>(Box::pin(console.handle(request)).await) }
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(IDLE_TIMEOUT)
        .serve_connection(TokioIo::new(stream), service);
    let mut connection = std::pin::pin!(connection);
    if timeout(CONNECTION_LIFETIME, connection.as_mut()).await.is_err() {
        connection.as_mut().graceful_shutdown();
        let _closed = timeout(IDLE_TIMEOUT, connection).await;
    }
}
