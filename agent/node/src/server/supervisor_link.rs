//! The agent's client for the supervisor socket.
//!
//! ```text
//!   agent ── ask(Ask, time) ──► [ task ] ── Request ──► supervisor
//!         ◄── Result<Done, _> ─ [      ] ◄── Event ────
//!         ◄── LinkEvent ─────── [      ]   one connection, reopened whenever it breaks
//! ```
//!
//! A request whose connection broke has an unknown outcome. This module never resends it.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use async_trait::async_trait;
use regent_engine::{EngineError, Fault, Host};
use regent_supervisor::protocol::{Ask, Done, Event, Exited, Hello, LINE_MAX, PROTOCOL_VERSION, Refusal, RefusalKind, Request};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::{debug, info, warn};

use super::supervisor_socket;

/// Between two attempts to connect: doubles from the first to the last.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(20), Duration::from_secs(1));

/// Longest wait for a connection, for the answer to `Hello`, and for the socket to take one request.
const CONVERSATION: Duration = Duration::from_secs(2);

/// Requests that may wait to be sent.
const ASKS_MAX: usize = 64;

/// Events that may wait for the agent. Progress beyond that is dropped.
const EVENTS_MAX: usize = 256;

/// Room for one read.
const READ_CHUNK: usize = 16 << 10;

/// The way to the supervisor. Cheap to clone; the task behind it ends with the last clone.
#[derive(Clone, Debug)]
pub struct SupervisorLink {
    orders: mpsc::Sender<QueuedRequest>,
    progress: watch::Sender<Progress>,
}

/// What happens at the supervisor, in order.
#[derive(Clone, Debug, PartialEq)]
pub enum LinkEvent {
    /// Connected (again). What happened meanwhile is in it: `running`, `last_exit`, `nonce`.
    Connected(Hello),
    /// The connection broke. Requests without an answer have failed with [`LinkError::OutcomeUnknown`] before.
    Lost,
    /// The server is dying: a hint, its end follows.
    Dying,
    /// The server has ended and its process tree is empty.
    Exited(Exited),
    /// The supervisor was told to end: hand over, stop the server, then [`Ask::Exit`].
    ShutdownRequested,
    /// A line of the running tool.
    Progress(String),
}

/// How far a long job has come, as its engine told.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Progress {
    /// 0..=1.
    pub share: f64,
    /// In words.
    pub what: String,
}

/// Why a request has no good answer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LinkError {
    /// The supervisor refused or failed, in its words.
    #[error("{}", .0.words)]
    Refused(Refusal),
    /// There is no connection: the request was not sent.
    #[error("the supervisor is not connected")]
    NotConnected,
    /// The connection broke before the answer came.
    #[error("the connection to the supervisor broke: outcome unknown")]
    OutcomeUnknown,
    /// No answer in time.
    #[error("no answer from the supervisor in time: outcome unknown")]
    Timeout,
}

/// A request on its way to the task.
#[derive(Debug)]
struct QueuedRequest {
    what: Ask,
    answer: oneshot::Sender<Result<Done, LinkError>>,
}

/// The task's state.
struct Task {
    path: PathBuf,
    orders: mpsc::Receiver<QueuedRequest>,
    events: mpsc::Sender<LinkEvent>,
    next_id: u64,
    asked_to_exit: bool,
}

/// One connection.
struct Connection {
    stream: UnixStream,
    input: Vec<u8>,
    waiting: HashMap<u64, oneshot::Sender<Result<Done, LinkError>>>,
    is_shutting_down: bool,
}

/// Why a connection ended.
enum End {
    /// It broke; the next one follows.
    Broken(String),
    /// Nobody needs us any more.
    Unneeded,
}

// === impl SupervisorLink ===

impl SupervisorLink {
    /// Connects in the background, again and again. The receiver must be read: a full queue delays replies.
    #[must_use]
    pub fn connect(path: &Path) -> (Self, mpsc::Receiver<LinkEvent>) {
        let (orders, incoming) = mpsc::channel(ASKS_MAX);
        let (events, receiver) = mpsc::channel(EVENTS_MAX);
        let task = Task { path: path.to_path_buf(), orders: incoming, events, next_id: 1, asked_to_exit: false };
        tokio::spawn(task.run());
        (Self { orders, progress: watch::Sender::default() }, receiver)
    }

    /// Asks, and waits for the answer, both within `limit`.
    ///
    /// # Errors
    /// Only [`LinkError::Refused`] and [`LinkError::NotConnected`] say that nothing has changed.
    pub async fn ask(&self, what: Ask, limit: Duration) -> Result<Done, LinkError> {
        let deadline = Instant::now() + limit;
        let (answer, reply) = oneshot::channel();
        match timeout_at(deadline, self.orders.send(QueuedRequest { what, answer })).await {
            Ok(Ok(())) => {}
            Ok(Err(_)) | Err(_) => return Err(LinkError::NotConnected),
        }
        match timeout_at(deadline, reply).await {
            Ok(Ok(result)) => result,
            Ok(Err(_)) => Err(LinkError::OutcomeUnknown),
            Err(_) => Err(LinkError::Timeout),
        }
    }

    /// What engines tell by [`Host::progress`].
    #[must_use]
    pub fn progress_of_jobs(&self) -> watch::Receiver<Progress> {
        self.progress.subscribe()
    }
}

#[async_trait]
impl Host for SupervisorLink {
    async fn ask(&self, what: Ask, deadline: Duration) -> Result<Done, EngineError> {
        Self::ask(self, what, deadline).await.map_err(|error| {
            let fault = match &error {
                LinkError::Refused(refusal) => fault_of(refusal.kind),
                LinkError::NotConnected => Fault::Unreachable,
                LinkError::OutcomeUnknown | LinkError::Timeout => Fault::Timeout,
            };
            EngineError::new("ask the supervisor", fault, error.to_string())
        })
    }

    fn progress(&self, share: f64, what: &str) {
        self.progress.send_replace(Progress { share: share.clamp(0.0, 1.0), what: what.to_owned() });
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

// === impl Task ===

impl Task {
    async fn run(mut self) {
        let mut pause = BACKOFF.0;
        loop {
            let (mut connection, hello) = match Connection::open(&self.path).await {
                Ok(opened) => opened,
                Err(error) => {
                    debug!(path = %self.path.display(), %error, "no supervisor yet");
                    if !self.refuse_for(pause).await {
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
            for (_, answer) in connection.waiting.drain() {
                let _ = answer.send(Err(LinkError::OutcomeUnknown));
            }
            match end {
                End::Broken(_) if self.asked_to_exit || self.orders.is_closed() => {}
                End::Broken(why) => warn!(why, "lost the connection to the supervisor"),
                End::Unneeded => return,
            }
            // A supervisor that accepts and drops at once must not make us spin.
            if self.events.send(LinkEvent::Lost).await.is_err() || !self.refuse_for(BACKOFF.0).await {
                return;
            }
        }
    }

    /// Waits; requests that come meanwhile are refused. `false`: nobody needs us any more.
    async fn refuse_for(&mut self, pause: Duration) -> bool {
        let until = sleep(pause);
        tokio::pin!(until);
        loop {
            tokio::select! {
                () = &mut until => return true,
                order = self.orders.recv() => match order {
                    Some(order) => { let _ = order.answer.send(Err(LinkError::NotConnected)); }
                    None => return false,
                },
            }
        }
    }

    /// Sends requests and hands out what comes back, until the connection ends.
    async fn serve(&mut self, connection: &mut Connection) -> End {
        loop {
            while let Some(event) = match connection.next_event() {
                Ok(event) => event,
                Err(why) => return End::Broken(why),
            } {
                if self.hand_out(event, connection).await.is_err() {
                    return End::Unneeded;
                }
            }
            tokio::select! {
                read = connection.read() => if let Err(why) = read { return End::Broken(why) },
                order = self.orders.recv() => {
                    let Some(QueuedRequest { what, answer }) = order else { return End::Unneeded };
                    self.asked_to_exit = matches!(what, Ask::Exit);
                    let id = self.next_id;
                    self.next_id += 1;
                    connection.waiting.retain(|_, answer| !answer.is_closed());
                    connection.waiting.insert(id, answer);
                    if let Err(why) = connection.write(&Request { id, what }).await {
                        return End::Broken(why);
                    }
                }
            }
        }
    }

    async fn hand_out(&self, event: Event, connection: &mut Connection) -> Result<(), mpsc::error::SendError<LinkEvent>> {
        match event {
            Event::Reply { id, result } => {
                // Nobody waits any more when the time was over.
                if let Some(answer) = connection.waiting.remove(&id) {
                    let _ = answer.send(result.map_err(LinkError::Refused));
                }
                Ok(())
            }
            Event::Progress { line } => {
                let _ = self.events.try_send(LinkEvent::Progress(line));
                Ok(())
            }
            Event::Dying { .. } => self.events.send(LinkEvent::Dying).await,
            Event::Exited(exited) => self.events.send(LinkEvent::Exited(exited)).await,
            // The supervisor repeats it after each `Hello`, which the console's reads send too.
            Event::ShutdownRequested if std::mem::replace(&mut connection.is_shutting_down, true) => Ok(()),
            Event::ShutdownRequested => self.events.send(LinkEvent::ShutdownRequested).await,
        }
    }
}

// === impl Connection ===

impl Connection {
    /// Connects and says hello.
    async fn open(path: &Path) -> Result<(Self, Hello), String> {
        let conversation = async {
            let stream = supervisor_socket::connect(path).await?;
            let mut connection = Self { stream, input: Vec::new(), waiting: HashMap::new(), is_shutting_down: false };
            let pass = supervisor_socket::pass(path);
            connection.write(&Request { id: 0, what: Ask::Hello { version: PROTOCOL_VERSION, pass } }).await?;
            loop {
                match connection.next_event()? {
                    Some(Event::Reply { id: 0, result: Ok(Done::Hello(hello)) }) => return Ok((connection, hello)),
                    Some(Event::Reply { result, .. }) => return Err(format!("unexpected handshake response: {result:?}")),
                    // Before our hello it tells nobody anything.
                    Some(_) => {}
                    None => connection.read().await?,
                }
            }
        };
        timeout(CONVERSATION, conversation).await.unwrap_or_else(|_| Err("the supervisor does not answer".to_owned()))
    }

    async fn write(&mut self, request: &Request) -> Result<(), String> {
        let mut line = serde_json::to_vec(request).map_err(|error| error.to_string())?;
        line.push(b'\n');
        match timeout(CONVERSATION, self.stream.write_all(&line)).await {
            Ok(written) => written.map_err(|error| error.to_string()),
            Err(_) => Err("the supervisor does not read".to_owned()),
        }
    }

    /// Reads what is there. Loses nothing when it is dropped half-way.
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

    const LIMIT: Duration = Duration::from_secs(5);

    fn hello(nonce: u64) -> Done {
        Done::Hello(Hello {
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
            can_suspend: false,
            suspended: false,
            expiry: Default::default(),
        })
    }

    /// Accepts one connection and answers its hello.
    async fn accept(listener: &UnixListener, nonce: u64) -> BufReader<UnixStream> {
        let (stream, _) = listener.accept().await.unwrap();
        let mut stream = BufReader::new(stream);
        assert_eq!(request(&mut stream).await.what, Ask::Hello { version: PROTOCOL_VERSION, pass: String::new() });
        send(&mut stream, &Event::Reply { id: 0, result: Ok(hello(nonce)) }).await;
        stream
    }

    async fn request(stream: &mut BufReader<UnixStream>) -> Request {
        let mut line = String::new();
        stream.read_line(&mut line).await.unwrap();
        serde_json::from_str(&line).unwrap()
    }

    async fn send(stream: &mut BufReader<UnixStream>, event: &Event) {
        let line = serde_json::to_string(event).unwrap() + "\n";
        stream.get_mut().write_all(line.as_bytes()).await.unwrap();
    }

    #[tokio::test]
    async fn events_and_replies_come_in_order_and_a_broken_connection_leaves_the_outcome_unknown() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("s.sock");
        let (link, mut events) = SupervisorLink::connect(&path);
        let mut first = link.ask(Ask::Kill, LIMIT).await;
        assert_eq!(first, Err(LinkError::NotConnected));
        let listener = UnixListener::bind(&path).unwrap();
        let mut stream = accept(&listener, 7).await;
        assert!(matches!(events.recv().await, Some(LinkEvent::Connected(hello)) if hello.nonce == 7));

        let (answer, ()) = tokio::join!(link.ask(Ask::ProbeDisk, LIMIT), async {
            let asked = request(&mut stream).await;
            send(&mut stream, &Event::ShutdownRequested).await;
            send(&mut stream, &Event::ShutdownRequested).await;
            send(
                &mut stream,
                &Event::Reply { id: asked.id, result: Ok(Done::Probed { us: 5, free_bytes: 1 << 30, size_bytes: 0 }) },
            )
            .await;
        });
        assert_eq!(answer, Ok(Done::Probed { us: 5, free_bytes: 1 << 30, size_bytes: 0 }));
        assert_eq!(events.recv().await, Some(LinkEvent::ShutdownRequested));

        let mut stream = Some(stream);
        (first, ()) = tokio::join!(link.ask(Ask::Kill, LIMIT), async {
            let mut broken = stream.take().unwrap();
            request(&mut broken).await;
        });
        assert_eq!(first, Err(LinkError::OutcomeUnknown));
        assert_eq!(events.recv().await, Some(LinkEvent::Lost));
        let _second = accept(&listener, 8).await;
        assert!(matches!(events.recv().await, Some(LinkEvent::Connected(hello)) if hello.nonce == 8));
    }

    #[tokio::test]
    async fn a_silent_supervisor_costs_no_more_than_the_limit() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("s.sock");
        let listener = UnixListener::bind(&path).unwrap();
        let (link, mut events) = SupervisorLink::connect(&path);
        let _stream = accept(&listener, 1).await;
        events.recv().await.unwrap();
        assert_eq!(link.ask(Ask::Kill, Duration::from_millis(50)).await, Err(LinkError::Timeout));
    }
}
