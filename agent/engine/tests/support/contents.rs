//! A comparison of two servers, as the agents do it.

use std::time::{Duration, Instant};

use regent_core::verify::{Ask, Pass, Piece, Place, Seen, Table, Told};
use regent_engine::{Contents, Fault};
use regent_testkit::assert_in_time;

use super::wait::LONG;

/// What a pass found: the tables that differ, and its place at the end.
pub(crate) async fn compare(primary: &dyn Contents, replica: &dyn Contents) -> (Vec<String>, Place) {
    let begun = Instant::now();
    let mut pass = Pass::new(Place::default(), 50.0, 7);
    let mut found = Vec::new();
    loop {
        assert_in_time!(begun.elapsed() < LONG * 2, "no end: {:?}, {}", pass.place(), pass.waits());
        let told = match pass.next(begun.elapsed()) {
            Ask::Done => return (found, pass.place().clone()),
            Ask::Pause(time) => {
                tokio::time::sleep(time).await;
                continue;
            }
            Ask::Tables(after) => {
                let theirs = primary.tables(after.as_ref(), 5, LONG).await.expect("the primary's tables");
                Told::Tables(theirs, replica.tables(after.as_ref(), 5, LONG).await.expect("the replica's tables"))
            }
            Ask::Primary { piece, settled } => {
                if settled {
                    primary.settle(LONG).await.expect("no commit waits for ever");
                }
                look(primary, &piece).await
            }
            Ask::Own { piece, reach } => {
                while !replica.has_applied(&reach, LONG).await.expect("a position") {
                    assert_in_time!(begun.elapsed() < LONG * 2, "{reach} is never applied");
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
                look(replica, &piece).await
            }
            Ask::Others { .. } => Told::Others(Vec::new()),
            Ask::Differs { table, primary, own, .. } => {
                println!("{table}: {primary:?}, {own:?}");
                found.push(table.to_string());
                Told::Noted
            }
        };
        pass.told(begun.elapsed(), told);
    }
}

async fn look(server: &dyn Contents, piece: &Piece) -> Told {
    let begun = Instant::now();
    match server.look(piece, LONG).await {
        Ok(mut look) => {
            if look.took_us == 0 {
                look.took_us = u64::try_from(begun.elapsed().as_micros()).expect("a short time");
            }
            Told::Look(look)
        }
        Err(error) if error.fault == Fault::Timeout => Told::TooLong,
        Err(error) if error.fault == Fault::Server => Told::Cannot(error.detail),
        Err(error) => panic!("{piece:?}: {error}"),
    }
}

/// How many rows a server shows of a whole table.
pub(crate) async fn rows(server: &dyn Contents, database: &str, schema: &str, name: &str) -> Option<u64> {
    let table = Table { database: database.to_owned(), schema: schema.to_owned(), name: name.to_owned() };
    let piece = Piece { table, after: None, until: regent_core::verify::Until::End };
    match server.look(&piece, LONG).await.expect("a look").seen {
        Seen::Rows { rows, .. } => Some(rows),
        Seen::Gone | Seen::Damaged => None,
    }
}
