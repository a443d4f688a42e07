//! Streams a period of the archive to the readers of [`crate::changes`], without writing a file.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::Path;
use std::pin::pin;

use bytes::Bytes;
use futures_util::TryStreamExt as _;
use jiff::Timestamp;
use regent_core::position::Position;
use regent_core::{EngineKind, Reason};
use tokio::sync::mpsc::{self, Sender};

use super::{Outline, blocking};
use crate::catalogue::Span;
use crate::changes::source::{Fragment, Source, Start};
use crate::changes::{self, RelationNames, Transaction};
use crate::error::Error;
use crate::layout::{EpochId, Piece};

/// A piece has up to 16 MiB.
const PARALLEL_PIECES: usize = 3;

/// Gets the time up to which the archive has been read.
type OnProgress<'a> = &'a (dyn Fn(Timestamp) + Sync);

/// Which part of a period the archive has.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Covered {
    pub span: Span,
    /// The times between which transactions may be missing.
    pub gaps: Vec<Span>,
}

impl Outline {
    /// Folds the transactions of `span` into `state`, oldest first. Some just outside of it are included.
    pub async fn read_changes<T: Send + 'static>(
        &mut self,
        (span, names): (Span, RelationNames),
        (mut state, add): (T, fn(&mut T, Transaction)),
        progress: OnProgress<'_>,
    ) -> Result<(T, Covered), Error> {
        let read = move |engine: EngineKind, source: &mut Source| {
            let found = &mut |transaction| add(&mut state, transaction);
            let result = match engine {
                EngineKind::Postgres => changes::wal::read(source, &names, found),
                _ => changes::binlog::read(engine, source, found),
            };
            result.map(|()| state)
        };
        self.stream(span, read, progress).await
    }

    /// Writes the transactions of `span` as one file for `mysqlbinlog`.
    pub async fn export_binlog(
        &mut self,
        span: Span,
        mut output: impl Write + Send + 'static,
        progress: OnProgress<'_>,
    ) -> Result<Covered, Error> {
        let export = move |engine, source: &mut Source| changes::binlog::export(engine, source, span, &mut output);
        Ok(self.stream(span, export, progress).await?.1)
    }

    async fn stream<T: Send + 'static>(
        &mut self,
        span: Span,
        read: impl FnOnce(EngineKind, &mut Source) -> io::Result<T> + Send + 'static,
        progress: OnProgress<'_>,
    ) -> Result<(T, Covered), Error> {
        self.load_needed(|catalogue| catalogue.needed_for_span(span)).await?;
        let pieces = self.catalogue.pieces_of(span);
        let Some(last) = pieces.last() else { return Err(self.not_covered(span)) };
        let engine = match last.reaches {
            Position::Mysql(_) => EngineKind::Mysql,
            Position::Mariadb(_) => EngineKind::Mariadb,
            Position::Postgres(_) => EngineKind::Postgres,
        };
        let (sender, receiver) = mpsc::channel(1);
        let reader = blocking(move || {
            read(engine, &mut Source::new(receiver)).map_err(Error::local("read or write", Path::new("the WAL or binlog")))
        });
        let (result, gaps) = tokio::join!(reader, self.download(pieces, sender, progress));
        let span = Span { from: span.from.max(pieces[0].complete).min(span.to), to: span.to.min(last.complete) };
        let gaps = gaps?;
        Ok((result?, Covered { span, gaps }))
    }

    fn not_covered(&self, Span { from, to }: Span) -> Error {
        let all = self.catalogue.lineage();
        let has = all.first().zip(all.last()).map(|(first, last)| format!("only {} to {}", first.complete, last.complete));
        let has = has.unwrap_or_else(|| "nothing".to_owned());
        Error::Invalid(Reason::TargetOutOfRange.tag(format!("the archive does not cover {from} to {to}: it has {has}")))
    }

    /// Sends the bytes of `sparse` and of the pieces that it omits, until the reader ends. Returns the gaps.
    async fn download(&self, sparse: &[Piece], reader: Sender<Fragment>, progress: OnProgress<'_>) -> Result<Vec<Span>, Error> {
        let limits: BTreeMap<EpochId, &Position> = sparse.iter().map(|piece| (piece.reign, &piece.reaches)).collect();
        let fetch = |piece: Piece| async move { self.history.fetch_piece(&piece).await };
        let mut fetched = pin!(self.all_headers(sparse).map_ok(fetch).try_buffered(PARALLEL_PIECES));
        let (mut previous, mut open_file, mut gaps) = (None::<Piece>, None, Vec::new());
        while let Some((piece, file_header, bytes)) = fetched.try_next().await? {
            if let Some(previous) = previous.filter(|previous| !is_next(previous, &piece)) {
                gaps.push(Span { from: previous.complete, to: piece.complete });
                open_file = None;
            }
            let (mut bytes, mut file_header) = (Bytes::from(bytes), Some(file_header).filter(|header| !header.is_empty()));
            for extent in piece.extents.iter().filter(|extent| extent.bytes > 0) {
                let size = usize::try_from(extent.bytes).ok().filter(|size| *size <= bytes.len());
                let data = bytes.split_to(size.ok_or_else(|| Error::damaged(&extent.file, "its archived chunk is truncated"))?);
                let file = Some((piece.reign, extent.file.clone()));
                let is_start = extent.offset == 0 || open_file != file;
                let header = file_header.take().filter(|_| is_start && extent.offset > 0);
                let offset = if header.is_some() { 0 } else { extent.offset };
                let mut start = is_start.then(|| Start { offset, limit: limits[&piece.reign].clone() });
                // A binlog cannot be read without its header, so try again with the next piece.
                open_file = file.filter(|_| !is_start || offset == 0 || matches!(piece.reaches, Position::Postgres(_)));
                for bytes in header.map(Bytes::from).into_iter().chain([data]) {
                    if reader.send(Fragment { start: start.take(), bytes }).await.is_err() {
                        return Ok(gaps);
                    }
                }
            }
            progress(piece.complete);
            previous = Some(piece);
        }
        Ok(gaps)
    }
}

fn is_next(previous: &Piece, piece: &Piece) -> bool {
    let number = if previous.reign == piece.reign { previous.number + 1 } else { 1 };
    piece.after.is_none() && (piece.number == number || piece.adjoins(previous))
}
