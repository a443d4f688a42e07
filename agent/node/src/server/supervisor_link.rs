//! The agent's client for the supervisor socket.
//!
//! ```text
//!   agent ── request, timeout ► [ task ] ── Request ──► supervisor
//!         ◄── reply or error ── [      ] ◄── Event ────
//!         ◄── LinkEvent ─────── [      ]   one connection, reopened whenever it breaks
//! ```
//!
//! A request whose connection broke has an unknown outcome. This module never resends it.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use async_trait::async_trait;
use regent_engine::{EngineError, Fault, Host};
use regent_supervisor::protocol::{
    Event, Exited, Hello, LINE_MAX, PROTOCOL_VERSION, Refusal, RefusalKind, Request, Rpc, RpcReply,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::{debug, info, warn};

use super::supervisor_socket;

/// Minimum and maximum delay between connection attempts. It doubles each time.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(20), Duration::from_secs(1));

/// Limits connecting together with the `Hello` handshake, and each write.
const IO_TIMEOUT: Duration = Duration::from_secs(2);

const REQUEST_QUEUE_LEN: usize = 64;

/// Progress events are dropped when the queue is full.
const EVENT_QUEUE_LEN: usize = 256;

const READ_CHUNK: usize = 16 << 10;

/// A cheaply clonable handle. The connection task ends when the last clone is dropped.
#[derive(Clone, Debug)]
pub struct SupervisorLink {
    requests: mpsc::Sender<QueuedRequest>,
    progress: watch::Sender<Progress>,
}

/// Supervisor events, delivered in order.
#[derive(Clone, Debug, PartialEq)]
pub enum LinkEvent {
    /// Connected or reconnected. `running`, `last_exit` and `nonce` show what happened while there was no connection.
    Connected(Hello),
    /// The connection broke. Pending requests have already failed with [`LinkError::OutcomeUnknown`].
    Lost,
    /// An early hint that the server is exiting. `Exited` follows.
    Dying,
    /// The server has ended and its process tree is empty.
    Exited(Exited),
    /// The supervisor was asked to shut down. The agent switches over, stops the server, then sends [`Rpc::Exit`].
    ShutdownRequested,
    /// An output line of the running tool.
    Progress(String),
}

/// Progress of a long job, as reported by the engine.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Progress {
    /// Completed fraction, 0..=1.
    pub share: f64,
    /// Description of the current step.
    pub what: String,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LinkError {
    /// The supervisor refused the request, or failed to execute it.
    #[error("{}", .0.words)]
    Refused(Refusal),
    /// There is no connection: the request was not sent.
    #[error("the supervisor is not connected")]
    NotConnected,
    /// The connection broke before the answer came.
    #[error("the connection to the supervisor broke: outcome unknown")]
    OutcomeUnknown,
    #[error("no answer from the supervisor in time: outcome unknown")]
    Timeout,
}

#[derive(Debug)]
struct QueuedRequest {
    rpc: Rpc,
    reply_tx: oneshot::Sender<Result<RpcReply, LinkError>>,
}

struct ConnectionTask {
    path: PathBuf,
    requests: mpsc::Receiver<QueuedRequest>,
    events: mpsc::Sender<LinkEvent>,
    next_id: u64,
    exit_requested: bool,
}

struct Connection {
    stream: UnixStream,
    input: Vec<u8>,
    pending: HashMap<u64, oneshot::Sender<Result<RpcReply, LinkError>>>,
    is_shutting_down: bool,
}

enum CloseReason {
    /// The task reconnects.
    Broken(String),
    LinkDropped,
}

impl SupervisorLink {
    /// Connects and reconnects in the background. The receiver must be read, because a full queue delays replies.
    #[must_use]
    pub fn connect(path: &Path) -> (Self, mpsc::Receiver<LinkEvent>) {
        let (requests, incoming) = mpsc::channel(REQUEST_QUEUE_LEN);
        let (events, receiver) = mpsc::channel(EVENT_QUEUE_LEN);
        let task = ConnectionTask { path: path.to_path_buf(), requests: incoming, events, next_id: 1, exit_requested: false };
        tokio::spawn(task.run());
        (Self { requests, progress: watch::Sender::default() }, receiver)
    }

    /// Sends a request and waits for the reply, both within `timeout`.
    ///
    /// # Errors
    /// Only [`LinkError::Refused`] and [`LinkError::NotConnected`] guarantee that nothing has changed.
    pub async fn request(&self, rpc: Rpc, timeout: Duration) -> Result<RpcReply, LinkError> {
        let deadline = Instant::now() + timeout;
        let (reply_tx, reply) = oneshot::channel();
        match timeout_at(deadline, self.requests.send(QueuedRequest { rpc, reply_tx })).await {
            Ok(Ok(())) => {}
            Ok(Err(_)) | Err(_) => return Err(LinkError::NotConnected),
        }
        match timeout_at(deadline, reply).await {
            Ok(Ok(result)) => result,
            Ok(Err(_)) => Err(LinkError::OutcomeUnknown),
            Err(_) => Err(LinkError::Timeout),
        }
    }

    /// Subscribes to what engines report through [`Host::report_progress`].
    #[must_use]
    pub fn progress_of_jobs(&self) -> watch::Receiver<Progress> {
        self.progress.subscribe()
    }
}

#[async_trait]
impl Host for SupervisorLink {
    async fn call_supervisor(&self, rpc: Rpc, deadline: Duration) -> Result<RpcReply, EngineError> {
        Self::request(self, rpc, deadline).await.map_err(|error| {
            let fault = match &error {
                LinkError::Refused(refusal) => fault_of(refusal.kind),
                LinkError::NotConnected => Fault::Unreachable,
                LinkError::OutcomeUnknown | LinkError::Timeout => Fault::Timeout,
            };
            EngineError::new("ask the supervisor", fault, error.to_string())
        })
    }

    fn report_progress(&self, fraction: f64, step: &str) {
        self.progress.send_replace(Progress { share: fraction.clamp(0.0, 1.0), what: step.to_owned() });
    }
}

fn fault_of(kind: RefusalKind) -> Fault {
    match kind {
        RefusalKind::DiskFull => Fault::DiskFull,
        RefusalKind::DiskFailed => Fault::DiskFailed,
        RefusalKind::Foreign => Fault::Foreign,
        RefusalKind::Missing => Fault::Missing,
        RefusalKind::Other => Fault::Tool,
    }
}

impl ConnectionTask {
    async fn run(mut self) {
        let mut pause = BACKOFF.0;
        loop {
            let (mut connection, hello) = match Connection::open(&self.path).await {
                Ok(opened) => opened,
                Err(error) => {
                    debug!(path = %self.path.display(), %error, "no supervisor yet");
                    if !self.refuse_requests_for(pause).await {
                        return;
                    }
                    pause = (pause * 2).min(BACKOFF.1);
                    continue;
                }
            };
            pause = BACKOFF.0;
            info!(nonce = hello.nonce, running = ?hello.running, "connected to the supervisor");
            if self.events.send(LinkEvent::Connected(hello)).await.is_err() {
                return;
            }
            let end = self.serve(&mut connection).await;
            for (_, reply_tx) in connection.pending.drain() {
                let _ = reply_tx.send(Err(LinkError::OutcomeUnknown));
            }
            match end {
                CloseReason::Broken(_) if self.exit_requested || self.requests.is_closed() => {}
                CloseReason::Broken(reason) => warn!(reason, "lost the connection to the supervisor"),
                CloseReason::LinkDropped => return,
            }
            // Pause before reconnecting, to avoid a busy loop if the supervisor accepts and closes at once.
            if self.events.send(LinkEvent::Lost).await.is_err() || !self.refuse_requests_for(BACKOFF.0).await {
                return;
            }
        }
    }

    /// Refuses requests for `pause`. Returns `false` if the link was dropped.
    async fn refuse_requests_for(&mut self, pause: Duration) -> bool {
        let until = sleep(pause);
        tokio::pin!(until);
        loop {
            tokio::select! {
                () = &mut until => return true,
                request = self.requests.recv() => match request {
                    Some(request) => { let _ = request.reply_tx.send(Err(LinkError::NotConnected)); }
                    None => return false,
                },
            }
        }
    }

    /// Sends requests and dispatches replies and events until the connection ends.
    async fn serve(&mut self, connection: &mut Connection) -> CloseReason {
        loop {
            while let Some(event) = match connection.next_event() {
                Ok(event) => event,
                Err(reason) => return CloseReason::Broken(reason),
            } {
                if self.dispatch(event, connection).await.is_err() {
                    return CloseReason::LinkDropped;
                }
            }
            tokio::select! {
                read = connection.read() => if let Err(reason) = read { return CloseReason::Broken(reason) },
                request = self.requests.recv() => {
                    let Some(QueuedRequest { rpc, reply_tx }) = request else { return CloseReason::LinkDropped };
                    self.exit_requested = matches!(rpc, Rpc::Exit);
                    let id = self.next_id;
                    self.next_id += 1;
                    connection.pending.retain(|_, reply_tx| !reply_tx.is_closed());
                    connection.pending.insert(id, reply_tx);
                    if let Err(reason) = connection.write(&Request { id, what: rpc }).await {
                        return CloseReason::Broken(reason);
                    }
                }
            }
        }
    }

    async fn dispatch(&self, event: Event, connection: &mut Connection) -> Result<(), mpsc::error::SendError<LinkEvent>> {
        match event {
            Event::Reply { id, result } => {
                // Drop the reply if the caller has already timed out.
                if let Some(reply_tx) = connection.pending.remove(&id) {
                    let _ = reply_tx.send(result.map_err(LinkError::Refused));
                }
                Ok(())
            }
            Event::Progress { line } => {
                let _ = self.events.try_send(LinkEvent::Progress(line));
                Ok(())
            }
            Event::Dying { .. } => self.events.send(LinkEvent::Dying).await,
            Event::Exited(exited) => self.events.send(LinkEvent::Exited(exited)).await,
            // Report a shutdown request only once. The supervisor repeats it after each `Hello`, which the console's status reads
            // also send.
            Event::ShutdownRequested if std::mem::replace(&mut connection.is_shutting_down, true) => Ok(()),
            Event::ShutdownRequested => self.events.send(LinkEvent::ShutdownRequested).await,
        }
    }
}

impl Connection {
    /// Connects and performs the `Hello` handshake.
    async fn open(path: &Path) -> Result<(Self, Hello), String> {
        let handshake = async {
            let stream = supervisor_socket::connect(path).await?;
            let mut connection = Self { stream, input: Vec::new(), pending: HashMap::new(), is_shutting_down: false };
            let token = supervisor_socket::token(path);
            connection.write(&Request { id: 0, what: Rpc::Hello { version: PROTOCOL_VERSION, pass: token } }).await?;
            loop {
                match connection.next_event()? {
                    Some(Event::Reply { id: 0, result: Ok(RpcReply::Hello(hello)) }) => return Ok((connection, hello)),
                    Some(Event::Reply { result, .. }) => return Err(format!("unexpected handshake response: {result:?}")),
                    // The supervisor sends no events before the handshake.
                    Some(_) => {}
                    None => connection.read().await?,
                }
            }
        };
        timeout(IO_TIMEOUT, handshake).await.unwrap_or_else(|_| Err("the supervisor does not answer".to_owned()))
    }

    async fn write(&mut self, request: &Request) -> Result<(), String> {
        let mut line = serde_json::to_vec(request).map_err(|error| error.to_string())?;
        line.push(b'\n');
        match timeout(IO_TIMEOUT, self.stream.write_all(&line)).await {
            Ok(written) => written.map_err(|error| error.to_string()),
            Err(_) => Err("writing to the supervisor timed out".to_owned()),
        }
    }

    /// Appends the available bytes to `input`. Cancel-safe.
    async fn read(&mut self) -> Result<(), String> {
        self.input.reserve(READ_CHUNK);
        match self.stream.read_buf(&mut self.input).await {
            Ok(0) => Err("the supervisor closed the connection".to_owned()),
            Ok(_) => Ok(()),
            Err(error) => Err(error.to_string()),
        }
    }

    fn next_event(&mut self) -> Result<Option<Event>, String> {
        let Some(end) = self.input.iter().position(|byte| *byte == b'\n') else {
            return if self.input.len() > LINE_MAX { Err("the supervisor sent too long a line".to_owned()) } else { Ok(None) };
        };
        let line: Vec<u8> = self.input.drain(..=end).collect();
        serde_json::from_slice(&line).map(Some).map_err(|error| format!("the supervisor sent an invalid message: {error}"))
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncBufReadExt, BufReader};
    use tokio::net::UnixListener;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(5);

    fn hello(nonce: u64) -> RpcReply {
        RpcReply::Hello(Hello {
            build: None,
            server_replaced: false,
            nonce,
            running: None,
            armed: None,
            newest_epoch: 0,
            last_exit: None,
            refused: vec![],
            takes_in: true,
            disowns: true,
            expects_spaces: true,
            sees_crowds: true,
            has_diagnostics: true,
            checks_server: true,
            can_suspend: false,
            suspended: false,
            expiry: Default::default(),
        })
    }

    /// Accepts one connection and answers its hello.
    async fn accept(listener: &UnixListener, nonce: u64) -> BufReader<UnixStream> {
        let (stream, _) = listener.accept().await.unwrap();
        let mut stream = BufReader::new(stream);
        assert_eq!(read_request(&mut stream).await.what, Rpc::Hello { version: PROTOCOL_VERSION, pass: String::new() });
        send(&mut stream, &Event::Reply { id: 0, result: Ok(hello(nonce)) }).await;
        stream
    }

    async fn read_request(stream: &mut BufReader<UnixStream>) -> Request {
        let mut line = String::new();
        stream.read_line(&mut line).await.unwrap();
        serde_json::from_str(&line).unwrap()
    }

    async fn send(stream: &mut BufReader<UnixStream>, event: &Event) {
        let line = serde_json::to_string(event).unwrap() + "\n";
        stream.get_mut().write_all(line.as_bytes()).await.unwrap();
    }

    #[tokio::test]
    async fn messages_arrive_in_order_and_disconnect_leaves_outcome_unknown() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("s.sock");
        let (link, mut events) = SupervisorLink::connect(&path);
        let mut first = link.request(Rpc::Kill, TIMEOUT).await;
        assert_eq!(first, Err(LinkError::NotConnected));
        let listener = UnixListener::bind(&path).unwrap();
        let mut stream = accept(&listener, 7).await;
        assert!(matches!(events.recv().await, Some(LinkEvent::Connected(hello)) if hello.nonce == 7));

        let (reply, ()) = tokio::join!(link.request(Rpc::ProbeDisk, TIMEOUT), async {
            let received = read_request(&mut stream).await;
            send(&mut stream, &Event::ShutdownRequested).await;
            send(&mut stream, &Event::ShutdownRequested).await;
            send(
                &mut stream,
                &Event::Reply { id: received.id, result: Ok(RpcReply::Probed { us: 5, free_bytes: 1 << 30, size_bytes: 0 }) },
            )
            .await;
        });
        assert_eq!(reply, Ok(RpcReply::Probed { us: 5, free_bytes: 1 << 30, size_bytes: 0 }));
        assert_eq!(events.recv().await, Some(LinkEvent::ShutdownRequested));

        let mut stream = Some(stream);
        (first, ()) = tokio::join!(link.request(Rpc::Kill, TIMEOUT), async {
            let mut broken = stream.take().unwrap();
            read_request(&mut broken).await;
        });
        assert_eq!(first, Err(LinkError::OutcomeUnknown));
        assert_eq!(events.recv().await, Some(LinkEvent::Lost));
        let _second = accept(&listener, 8).await;
        assert!(matches!(events.recv().await, Some(LinkEvent::Connected(hello)) if hello.nonce == 8));
    }

    #[tokio::test]
    async fn request_to_unresponsive_supervisor_times_out() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("s.sock");
        let listener = UnixListener::bind(&path).unwrap();
        let (link, mut events) = SupervisorLink::connect(&path);
        let _stream = accept(&listener, 1).await;
        events.recv().await.unwrap();
        assert_eq!(link.request(Rpc::Kill, Duration::from_millis(50)).await, Err(LinkError::Timeout));
    }
}
