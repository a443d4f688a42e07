//! The connection to the agent: neither reading nor writing ever blocks, and both buffers are bounded. An agent that does not
//! read is disconnected, not waited for.

use std::io::{ErrorKind, Read, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream;

use crate::error::Error;
use crate::protocol::{Event, LINE_MAX, Request};

/// The limit on bytes that the agent has not read yet.
const BACKLOG_MAX: usize = 1 << 20;

/// Progress events are dropped above this backlog. Replies never are.
const PROGRESS_BACKLOG_MAX: usize = 64 << 10;

#[derive(Debug)]
pub(crate) struct AgentLink {
    stream: UnixStream,
    /// Unique among the connections of this supervisor.
    pub(crate) number: u64,
    /// Whether the agent has sent a hello with the right protocol version.
    pub(crate) hello_received: bool,
    input: Vec<u8>,
    output: Vec<u8>,
    written: usize,
}

/// Identifies a request that awaits its reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Ticket {
    pub(crate) link_number: u64,
    pub(crate) request_id: u64,
}

impl AgentLink {
    pub(crate) fn new(stream: UnixStream, number: u64) -> Result<Self, Error> {
        stream.set_nonblocking(true).map_err(Error::system("make the connection non-blocking"))?;
        Ok(Self { stream, number, hello_received: false, input: Vec::new(), output: Vec::new(), written: 0 })
    }

    /// Reads the available input, up to one buffer. An error ends the connection.
    pub(crate) fn read(&mut self) -> Result<(), Error> {
        let mut buffer = [0_u8; 16 << 10];
        match self.stream.read(&mut buffer) {
            Ok(0) => Err(Error::Refused("the agent has closed the connection".to_owned())),
            Ok(count) => {
                self.input.extend_from_slice(&buffer[..count]);
                Ok(())
            }
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => Ok(()),
            Err(error) => Err(Error::system("read from the agent")(error)),
        }
    }

    /// The next complete request, if one has arrived.
    pub(crate) fn next_request(&mut self) -> Result<Option<Request>, Error> {
        let Some(end) = self.input.iter().position(|byte| *byte == b'\n') else {
            return if self.input.len() > LINE_MAX {
                Err(Error::Refused(format!("the agent sent a line of more than {LINE_MAX} bytes")))
            } else {
                Ok(None)
            };
        };
        let line: Vec<u8> = self.input.drain(..=end).collect();
        serde_json::from_slice(&line)
            .map(Some)
            .map_err(|error| Error::Refused(format!("the agent sent an invalid request: {error}")))
    }

    /// Queues an event and writes as much as the socket accepts.
    pub(crate) fn send(&mut self, event: &Event) -> Result<(), Error> {
        let backlog = self.output.len() - self.written;
        if matches!(event, Event::Progress { .. }) && backlog > PROGRESS_BACKLOG_MAX {
            return Ok(());
        }
        let line = serde_json::to_vec(event).map_err(|error| Error::Refused(format!("cannot write an event: {error}")))?;
        if backlog + line.len() > BACKLOG_MAX {
            return Err(Error::Refused("the agent is not reading its connection".to_owned()));
        }
        self.output.drain(..std::mem::take(&mut self.written));
        self.output.extend_from_slice(&line);
        self.output.push(b'\n');
        self.write()
    }

    /// Writes as much as the socket accepts.
    pub(crate) fn write(&mut self) -> Result<(), Error> {
        while self.has_output() {
            match self.stream.write(&self.output[self.written..]) {
                Ok(count) => self.written += count,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(Error::system("write to the agent")(error)),
            }
        }
        self.output.clear();
        self.written = 0;
        Ok(())
    }

    pub(crate) fn has_output(&self) -> bool {
        self.written < self.output.len()
    }
}

impl AsFd for AgentLink {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.stream.as_fd()
    }
}
