//! Lists the buffer pool's pages through InnoDB's own dump. The `INNODB_BUFFER_PAGE` tables would stall a large server.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use regent_supervisor::protocol::DataRead;
use tokio::time::sleep;

use crate::mysql_family::session::{Call, Session};
use crate::warming::read_data;
use crate::{EngineError, Fault, Host};

/// A replica's pages are cut at other keys, so it needs more of them for the same rows. The coldest pages are left out.
const HOT_PERCENT: u64 = 85;
/// Bounds the agent's memory to about 10 MiB.
const EXTENTS_MAX: usize = 400_000;
const SPACES_MAX: usize = 2000;
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The dump's status has a timestamp in whole seconds, so it may not change.
const STATUS_WAIT: Duration = Duration::from_secs(1);

const POOL_SQL: &str = "SELECT @@innodb_page_size AS page_size, @@innodb_buffer_pool_dump_pct AS percent, \
    @@innodb_buffer_pool_size DIV @@innodb_page_size AS capacity, SUM(database_pages) AS used, COUNT(*) AS instances \
    FROM information_schema.innodb_buffer_pool_stats";

#[derive(Default)]
pub(super) struct CachedPages {
    pub(super) page_size: u64,
    /// One bit per page, by tablespace ID and page number / 64.
    extents: BTreeMap<(u32, u32), u64>,
}

impl CachedPages {
    pub(super) fn contains(&self, space: u32, page: u32) -> bool {
        self.extents.get(&(space, page / 64)).is_some_and(|bits| bits >> (page % 64) & 1 == 1)
    }

    pub(super) fn count_in(&self, space: u32) -> u32 {
        self.extents.range((space, 0)..=(space, u32::MAX)).map(|(_, bits)| bits.count_ones()).sum()
    }

    /// The tablespaces that have at least this many cached pages.
    pub(super) fn spaces_with(&self, pages: u32) -> Vec<u32> {
        let mut spaces: Vec<u32> = self.extents.keys().map(|(space, _)| *space).collect();
        spaces.dedup();
        spaces.retain(|space| self.count_in(*space) >= pages);
        spaces
    }

    pub(super) fn largest_spaces(&self) -> Vec<u32> {
        let mut spaces = self.spaces_with(1);
        spaces.sort_by_cached_key(|space| Reverse(self.count_in(*space)));
        spaces.truncate(SPACES_MAX);
        spaces
    }

    fn add_line(&mut self, line: &str) {
        if let Some((Ok(space), Ok(page))) = line.split_once(',').map(|(space, page)| (space.parse(), page.parse::<u32>()))
            && self.extents.len() < EXTENTS_MAX
        {
            *self.extents.entry((space, page / 64)).or_default() |= 1 << (page % 64);
        }
    }
}

pub(super) async fn read(session: &mut Session, host: &dyn Host, call: &Call) -> Result<CachedPages, EngineError> {
    let pool = session.row(call, POOL_SQL).await?.unwrap_or_default();
    let [page_size, percent, capacity, used, instances] =
        ["page_size", "percent", "capacity", "used", "instances"].map(|column| pool.number(column).unwrap_or(1).max(1));
    let dumped = dump(session, call).await;
    let restore = format!("SET GLOBAL innodb_buffer_pool_dump_pct = {percent}");
    session.run(&Call::new(call.action, STATUS_WAIT), &restore).await?;
    dumped?;

    // The file lists one instance of the pool after the other, each from its hottest page on.
    let is_hot = |line: u64| line % used.div_ceil(instances) < capacity * HOT_PERCENT / 100 / instances;
    let (mut cached, mut offset, mut line_number) = (CachedPages { page_size, ..CachedPages::default() }, 0, 0);
    loop {
        let bytes =
            read_data(host, DataRead::Bytes { path: "ib_buffer_pool".into(), offset, length: DataRead::LENGTH_MAX }).await?;
        let Some(end) = bytes.iter().rposition(|byte| *byte == b'\n') else { return Ok(cached) };
        for line in String::from_utf8_lossy(&bytes[..end]).lines() {
            if is_hot(line_number) {
                cached.add_line(line);
            }
            line_number += 1;
        }
        offset += end as u64 + 1;
    }
}

async fn dump(session: &mut Session, call: &Call) -> Result<(), EngineError> {
    let (before, unchanged) = (status(session, call).await?, call.within(STATUS_WAIT));
    session.run(call, "SET GLOBAL innodb_buffer_pool_dump_pct = 100; SET GLOBAL innodb_buffer_pool_dump_now = ON").await?;
    loop {
        sleep(POLL_INTERVAL).await;
        let status = status(session, call).await?;
        if status.contains("completed") && (status != before || unchanged.remaining().is_zero()) {
            return Ok(());
        }
        // Stop early, because a query that misses its deadline closes the session.
        if call.remaining() < STATUS_WAIT {
            return Err(call.error(Fault::Timeout, format!("the dump did not complete: {status}")));
        }
    }
}

async fn status(session: &mut Session, call: &Call) -> Result<String, EngineError> {
    let row = session.row(call, "SHOW GLOBAL STATUS LIKE 'Innodb_buffer_pool_dump_status'").await?;
    Ok(row.unwrap_or_default().text("Value").to_owned())
}
