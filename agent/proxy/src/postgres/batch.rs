//! The proxy's own requests in a client's session, sent in one round trip.
//!
//! Other users can create operators, functions and types on the session's `search_path`. A query therefore either follows
//! [`Batch::pin_search_path`], or qualifies every name, operators included.

use std::hash::{DefaultHasher, Hasher as _};

use bytes::BytesMut;
use fallible_iterator::FallibleIterator as _;
use postgres_protocol::IsNull;
use postgres_protocol::message::backend::Message;
use postgres_protocol::message::frontend;

use super::wire::{self, Frame, Parameters, request};
use crate::error::{Cause, Error, Result, malformed};
use crate::peer::Peer;
use crate::tracker::STATE_BYTES_MAX;

/// The name under which the proxy prepares its own statements. The proxy avoids the simple query protocol, which would destroy
/// the client's unnamed statement.
pub(super) const OWN_STATEMENT: &str = "regent_proxy";
/// The format code for binary results. In this format, `text` and `bytea` are their plain bytes whatever the session's settings.
const BINARY: i16 = 1;
pub(super) const TRUE: &[u8] = &[1];

pub(super) type Row = Vec<Option<Vec<u8>>>;

pub(super) struct Batch {
    requests: BytesMut,
    rolls_back: bool,
}

#[derive(Default)]
pub(super) struct Replies {
    /// The rows of each `SELECT`.
    pub(super) results: Vec<Vec<Row>>,
    /// A hash of the replies to [`Batch::describe`].
    pub(super) descriptions_hash: u64,
}

impl Batch {
    pub(super) fn new() -> Self {
        let mut batch = Self { requests: BytesMut::new(), rolls_back: false };
        batch.close_statement();
        batch
    }

    /// Creates a batch that runs in a read-only transaction and rolls it back. Prepared statements survive the rollback.
    pub(super) fn read_only() -> Result<Self, Cause> {
        let mut batch = Self { rolls_back: true, ..Self::new() };
        batch.command("BEGIN ISOLATION LEVEL READ COMMITTED READ ONLY")?;
        Ok(batch)
    }

    pub(super) fn pin_search_path(&mut self) -> Result<(), Cause> {
        self.command("SET LOCAL search_path = pg_catalog, pg_temp")
    }

    pub(super) fn command(&mut self, sql: &str) -> Result<(), Cause> {
        self.query(sql, &[])
    }

    fn close_statement(&mut self) {
        frontend::close(b'S', OWN_STATEMENT, &mut self.requests).expect("the name has no NUL");
    }

    /// Queues one statement. The extended protocol rejects text that contains more.
    pub(super) fn query(&mut self, sql: impl AsRef<[u8]>, values: &[&[u8]]) -> Result<(), Cause> {
        self.prepare(OWN_STATEMENT.as_bytes(), sql.as_ref(), &[]);
        let write = |value: &&[u8], output: &mut BytesMut| {
            output.extend_from_slice(value);
            Ok(IsNull::No)
        };
        frontend::bind("", OWN_STATEMENT, None, values, write, Some(BINARY), &mut self.requests).map_err(malformed)?;
        frontend::execute("", 0, &mut self.requests).map_err(malformed)?;
        self.close_statement();
        Ok(())
    }

    pub(super) fn prepare(&mut self, name: &[u8], sql: &[u8], types: &[u32]) {
        wire::write_parse(name, sql, types, &mut self.requests);
    }

    pub(super) fn describe(&mut self, name: &[u8]) {
        wire::write(request::DESCRIBE, &[b"S", name, b"\0"], &mut self.requests);
    }

    pub(super) fn push(&mut self, message: &[u8]) {
        self.requests.extend_from_slice(message);
    }

    /// Sends the batch and reads its replies. Leaves the session idle, even after a server error.
    pub(super) async fn run(
        mut self,
        server: &mut Peer,
        parameters: &mut Parameters,
        to_client: &mut BytesMut,
    ) -> Result<Replies> {
        // After an error the server skips to the next `Sync`, so put the cleanup after a first `Sync`.
        frontend::sync(&mut self.requests);
        self.close_statement();
        if self.rolls_back {
            self.command("ROLLBACK")?;
        }
        frontend::sync(&mut self.requests);
        server.output.extend_from_slice(&self.requests);
        let (mut results, mut rows, mut descriptions) = (Vec::new(), Vec::new(), DefaultHasher::new());
        let (mut syncs, mut bytes_left, mut has_started, mut rejected) = (2, STATE_BYTES_MAX, false, None);
        while syncs > 0 {
            let frame = Frame::read(server, STATE_BYTES_MAX).await?;
            bytes_left = bytes_left.checked_sub(frame.0.len()).ok_or(Cause::UnknownState)?;
            match frame.decode() {
                Err(error @ Error::Rejected { .. }) => rejected = Some(error),
                Err(error) => return Err(error),
                Ok(Message::ParameterStatus(_)) => parameters.record(frame.body())?,
                Ok(Message::NotificationResponse(_)) => to_client.extend_from_slice(&frame.0),
                Ok(Message::NoticeResponse(_)) => {}
                Ok(Message::CloseComplete) => has_started = true,
                // A reply before the batch's first `CloseComplete` belongs to a client request, so the connection is unusable.
                Ok(_) if !has_started => return Err(Error::ServerGone(std::io::ErrorKind::InvalidData.into())),
                Ok(Message::DataRow(row)) => {
                    rows.push(
                        row.ranges()
                            .map(|range| Ok(range.map(|range| row.buffer()[range].to_vec())))
                            .collect()
                            .map_err(malformed)?,
                    );
                }
                Ok(Message::CommandComplete(_)) if frame.body().starts_with(b"SELECT") => results.push(std::mem::take(&mut rows)),
                Ok(Message::ParameterDescription(_) | Message::RowDescription(_)) => descriptions.write(&frame.0),
                Ok(Message::ReadyForQuery(ready)) if ready.status() == b'I' || self.rolls_back && syncs > 1 => syncs -= 1,
                Ok(Message::ParseComplete | Message::BindComplete | Message::NoData | Message::CommandComplete(_)) => {}
                Ok(_) => return Err(Cause::UnknownState.into()),
            }
        }
        rejected.map_or_else(|| Ok(Replies { results, descriptions_hash: descriptions.finish() }), Err)
    }
}

pub(super) fn columns<T, const N: usize>(row: Vec<T>) -> Result<[T; N], Cause> {
    row.try_into().map_err(malformed)
}
