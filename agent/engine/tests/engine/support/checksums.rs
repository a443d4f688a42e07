//! Compares the table checksums of two servers, as the agents do.

use std::time::{Duration, Instant};

use regent_core::verify::{ChunkDigest, Pass, PassCursor, PassStep, StepResult, Table, TableChunk};
use regent_engine::{Contents, Fault};
use regent_testkit::assert_in_time;

use super::wait::TIMEOUT;

/// Compares all tables once. Returns the tables that differ, and the final progress.
pub(crate) async fn compare(primary: &dyn Contents, replica: &dyn Contents) -> (Vec<String>, PassCursor) {
    let started = Instant::now();
    let mut pass = Pass::new(PassCursor::default(), 50.0, 7);
    let mut found = Vec::new();
    loop {
        assert_in_time!(
            started.elapsed() < TIMEOUT * 2,
            "the comparison did not finish: {:?}, {}",
            pass.cursor(),
            pass.wait_reason()
        );
        let result = match pass.next(started.elapsed()) {
            PassStep::Done => return (found, pass.cursor().clone()),
            PassStep::Pause(time) => {
                tokio::time::sleep(time).await;
                continue;
            }
            PassStep::Tables(after) => {
                let tables = primary.tables(after.as_ref(), 5, TIMEOUT).await.expect("the primary's tables");
                StepResult::Tables(tables, replica.tables(after.as_ref(), 5, TIMEOUT).await.expect("the replica's tables"))
            }
            PassStep::Primary { piece, settled } => {
                if settled {
                    primary.wait_commits_visible(TIMEOUT).await.expect("wait for commits to become visible");
                }
                read_chunk(primary, &piece).await
            }
            PassStep::Own { piece, reach } => {
                while !replica.has_applied(&reach, TIMEOUT).await.expect("a position") {
                    assert_in_time!(started.elapsed() < TIMEOUT * 2, "{reach} is never applied");
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
                read_chunk(replica, &piece).await
            }
            PassStep::Others { .. } => StepResult::Others(Vec::new()),
            PassStep::Differs { table, primary, own, .. } => {
                println!("{table}: {primary:?}, {own:?}");
                found.push(table.to_string());
                StepResult::Noted
            }
        };
        pass.on_result(started.elapsed(), result);
    }
}

async fn read_chunk(server: &dyn Contents, chunk: &TableChunk) -> StepResult {
    let started = Instant::now();
    match server.checksum_chunk(chunk, TIMEOUT).await {
        Ok(mut read) => {
            if read.took_us == 0 {
                read.took_us = u64::try_from(started.elapsed().as_micros()).expect("the duration fits in u64");
            }
            StepResult::Look(read)
        }
        Err(error) if error.fault == Fault::Timeout => StepResult::TooLong,
        Err(error) if error.fault == Fault::Server => StepResult::Cannot(error.detail),
        Err(error) => panic!("{chunk:?}: {error}"),
    }
}

pub(crate) async fn row_count(server: &dyn Contents, database: &str, schema: &str, name: &str) -> Option<u64> {
    let table = Table { database: database.to_owned(), schema: schema.to_owned(), name: name.to_owned() };
    let chunk = TableChunk { table, after: None, until: regent_core::verify::ChunkEnd::End };
    match server.checksum_chunk(&chunk, TIMEOUT).await.expect("checksum the table").seen {
        ChunkDigest::Rows { rows, .. } => Some(rows),
        ChunkDigest::Gone | ChunkDigest::Damaged => None,
    }
}
