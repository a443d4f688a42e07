//! The queries of a pass, and their results.

use std::time::Duration;

use super::super::{Look, Piece, Seen, Table, Tables};
use crate::ids::MemberId;

/// What a [`super::Pass`] wants done next.
#[derive(Clone, Debug, PartialEq)]
pub enum Ask {
    /// The next tables, of the primary and of the own server: [`Told::Tables`].
    Tables(Option<Table>),
    /// What the primary shows: [`Told::Look`].
    Primary {
        /// Of this.
        piece: Piece,
        /// See [`super::super::Question::Look`].
        settled: bool,
    },
    /// What the own server shows, once it has applied a position: [`Told::Look`].
    Own {
        /// Of this.
        piece: Piece,
        /// The position.
        reach: String,
    },
    /// What the other replicas show, once they have applied a position: [`Told::Others`].
    Others {
        /// Of this.
        piece: Piece,
        /// The position.
        reach: String,
    },
    /// Nothing for so long; then ask for the next again.
    Pause(Duration),
    /// This table differs: say so, and act. Then [`Told::Noted`].
    Differs {
        /// Which.
        table: Table,
        /// What the primary shows of the piece.
        primary: Seen,
        /// What the own server shows.
        own: Seen,
        /// What the others show.
        others: Vec<(MemberId, Seen)>,
    },
    /// All tables were compared.
    Done,
}

/// What became of an [`Ask`].
#[derive(Clone, Debug, PartialEq)]
pub enum Told {
    /// Tables of the primary, and of the own server.
    Tables(Tables, Tables),
    /// A look.
    Look(Look),
    /// What others show; who did not answer is missing.
    Others(Vec<(MemberId, Seen)>),
    /// The difference is known.
    Noted,
    /// The piece is too large.
    TooLong,
    /// Ask again after so long.
    Later(Duration),
    /// Not now, in words.
    Not(String),
    /// Not this table, in words.
    Cannot(String),
}
