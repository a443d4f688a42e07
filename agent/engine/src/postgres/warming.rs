//! Cache warming by block number, which is the same on all members.
//!
//! PostgreSQL has two caches. The shared buffers hold the hottest blocks, which the kernel may long have dropped. The page cache
//! holds the rest, along with whatever a backup has read. So the hot set is the shared buffers, and the page cache near them.
//! A replica reads it into its page cache, from which the shared buffers fill at the speed of memory.

use std::collections::HashMap;
use std::iter::repeat;

use async_trait::async_trait;
use regent_supervisor::protocol::DataRead;

use super::session::{Call, PersistentConnection, Row, Target, literal};
use crate::warming::{
    CacheUsage, CacheWarmer, FileBlocks, HotSet, LOAD_BYTES, Load, Loaded, Part, STEP_TIMEOUT, batches, read_data,
};
use crate::{EngineError, Host};

/// A region has 2048 blocks, which is 16 MiB. Its bitmap has this size.
const REGION_BITMAP_BYTES: usize = 256;
/// Most files are small catalogs. A request and a page cache lookup for each would cost the primary more than all the rest.
const SMALL_BITMAP_BYTES: usize = 16;
const SMALL_FILES_PER_PART: usize = 200;

const USAGE_SQL: &str = "SELECT pg_size_bytes(current_setting('shared_buffers')) AS size, \
    buffers_alloc * current_setting('block_size')::bigint AS loaded FROM pg_stat_bgwriter";

/// Calls the library of `pg_buffercache` in a transaction that is rolled back, so no extension is installed. The limit bounds the
/// agent's memory.
const REGIONS_SQL: &str = "BEGIN READ WRITE; SET LOCAL session_replication_role = replica; SET LOCAL jit = off; \
    CREATE FUNCTION pg_temp.buffers() RETURNS SETOF record AS '$libdir/pg_buffercache', 'pg_buffercache_pages' LANGUAGE c; \
    SELECT concat(CASE spc WHEN 1664 THEN 'global' WHEN 1663 THEN 'base/' || db \
            ELSE format('pg_tblspc/%s/PG_%s_%s/%s', spc, current_setting('server_version_num')::int / 10000, catalog_version_no, db) END, \
        '/', node, (ARRAY['_fsm', '_vm'])[fork], '.' || nullif(region * 2048 / blocks_per_segment, 0)) AS path, \
        region % (blocks_per_segment / 2048) AS region, database_block_size AS block_size, \
        regexp_replace(substr(encode(bit_send(blocks), 'hex'), 9), '(00)+$', '') AS bitmap \
    FROM (SELECT spc, db, node, fork, block / 2048 AS region, count(*), bit_or(B'1'::bit(2048) >> (block % 2048)::int) AS blocks \
        FROM pg_temp.buffers() AS (id int, node oid, spc oid, db oid, fork int2, block int8, dirty bool, uses int2, pins int) \
        WHERE fork < 3 GROUP BY 1, 2, 3, 4, 5 HAVING max(uses) > 0 ORDER BY 6 DESC LIMIT 10000) regions, \
        pg_control_system(), pg_control_init() ORDER BY count DESC; \
    ROLLBACK";

pub(super) struct Warmer(PersistentConnection);

/// The hottest file comes first.
struct Files {
    large: Vec<File>,
    small: Vec<File>,
}

struct File {
    path: String,
    block_size: usize,
    /// The number of each region, with a bitmap of its blocks in the shared buffers.
    regions: Vec<(usize, Vec<u8>)>,
}

impl Warmer {
    pub(super) fn new(target: Target) -> Self {
        Self(PersistentConnection::new(target.with_setting("statement_timeout", &STEP_TIMEOUT.as_millis().to_string())))
    }
}

#[async_trait]
impl CacheWarmer for Warmer {
    async fn usage(&self) -> Result<CacheUsage, EngineError> {
        let row = self.0.lock(Call::new("measure the shared buffers", STEP_TIMEOUT)).await?.row(USAGE_SQL).await?;
        Ok(CacheUsage { size_bytes: row.parse("size").unwrap_or(0), loaded_bytes: row.parse("loaded").unwrap_or(0) })
    }

    async fn list(&self, _: &dyn Host) -> Result<Box<dyn HotSet>, EngineError> {
        let mut session = self.0.target().connect(Call::new("list the shared buffers", STEP_TIMEOUT)).await?;
        Ok(Box::new(Files::parse(&session.rows(REGIONS_SQL).await?)))
    }

    async fn plan(&self, host: &dyn Host, part: Part, is_urgent: bool) -> Vec<Load> {
        let Part::Files(files) = part else { return Vec::new() };
        let (mut loads, mut refreshes) = (Vec::new(), Vec::new());
        for file in files {
            let wanted = hex::decode(&file.bitmap).unwrap_or_default();
            let cached = page_cache(host, &file.path, file.block_size).await.into_iter().chain(repeat(0));
            let (missing, present): (Vec<_>, Vec<_>) =
                wanted.iter().zip(cached).map(|(wanted, cached)| (wanted & !cached, wanted & cached)).unzip();
            loads.extend(reads(&file, &missing, "disk_bytes"));
            if !is_urgent {
                refreshes.extend(reads(&file, &present, "cached_bytes"));
            }
        }
        batches(loads.into_iter().chain(refreshes))
    }

    async fn load(&self, load: &Load) -> Result<Loaded, EngineError> {
        let rows = self.0.lock(Call::new("read blocks", STEP_TIMEOUT)).await?.rows(&load.sql).await?;
        Ok(Loaded { disk_bytes: rows.iter().filter_map(|row| row.parse::<u64>("disk_bytes")).sum(), is_complete: true })
    }
}

impl Files {
    fn parse(rows: &[Row]) -> Self {
        let (mut files, mut positions) = (Vec::new(), HashMap::new());
        for row in rows {
            let position = *positions.entry(row.text("path")).or_insert_with_key(|path| {
                files.push(File {
                    path: (*path).to_owned(),
                    block_size: row.parse("block_size").unwrap_or(0),
                    regions: Vec::new(),
                });
                files.len() - 1
            });
            files[position].regions.extend(row.parse("region").zip(hex::decode(row.text("bitmap")).ok()));
        }
        let (small, large) = files.into_iter().partition(File::is_small);
        Self { large, small }
    }
}

impl File {
    fn is_small(&self) -> bool {
        matches!(&self.regions[..], [(0, bitmap)] if bitmap.len() <= SMALL_BITMAP_BYTES)
    }

    fn with_blocks(&self, bitmap: &[u8]) -> FileBlocks {
        FileBlocks { path: self.path.clone(), block_size: self.block_size, bitmap: hex::encode(bitmap) }
    }
}

#[async_trait]
impl HotSet for Files {
    fn part_count(&self) -> usize {
        self.large.len() + self.small.len().div_ceil(SMALL_FILES_PER_PART)
    }

    async fn part(&self, host: &dyn Host, number: usize) -> Option<Part> {
        if let Some(file) = self.large.get(number) {
            let hot = hot_blocks(&file.regions, &page_cache(host, &file.path, file.block_size).await);
            return Some(Part::Files(vec![file.with_blocks(&hot)]));
        }
        let files = self.small.chunks(SMALL_FILES_PER_PART).nth(number - self.large.len())?;
        Some(Part::Files(files.iter().map(|file| file.with_blocks(&file.regions[0].1)).collect()))
    }

    fn skipped(&self) -> &[String] {
        &[]
    }
}

/// Linux first evicts pages that were read only once, such as when a promoted server's backends need memory. So these read twice.
fn reads(file: &FileBlocks, bitmap: &[u8], column: &str) -> impl Iterator<Item = Load> {
    runs(bitmap, file.block_size as u64).into_iter().map(move |(offset, bytes)| {
        let read = format!("length(pg_read_binary_file({}, {offset}, {bytes}, true))", literal(&file.path));
        Load { sql: format!("SELECT {read} AS {column}, {read}"), bytes }
    })
}

/// Empty if it is unknown. The primary then lists only its shared buffers, and a replica reads every listed block.
async fn page_cache(host: &dyn Host, path: &str, block_size: usize) -> Vec<u8> {
    read_data(host, DataRead::CachedBlocks { path: path.into(), block_size }).await.unwrap_or_default()
}

fn hot_blocks(regions: &[(usize, Vec<u8>)], page_cache: &[u8]) -> Vec<u8> {
    let mut hot = vec![0; regions.iter().map(|(region, _)| (region + 1) * REGION_BITMAP_BYTES).max().unwrap_or(0)];
    for (region, buffers) in regions {
        for offset in 0..REGION_BITMAP_BYTES {
            let index = region * REGION_BITMAP_BYTES + offset;
            hot[index] = buffers.get(offset).unwrap_or(&0) | page_cache.get(index).unwrap_or(&0);
        }
    }
    hot
}

/// The offset and length in bytes of each run of set bits.
fn runs(bitmap: &[u8], block_size: u64) -> Vec<(u64, u64)> {
    let mut runs: Vec<(u64, u64)> = Vec::new();
    for block in (0..bitmap.len() * 8).filter(|block| bitmap[block / 8] & (0x80 >> (block % 8)) != 0) {
        let offset = block as u64 * block_size;
        match runs.last_mut() {
            Some((start, length)) if *start + *length == offset && *length < LOAD_BYTES => *length += block_size,
            _ => runs.push((offset, block_size)),
        }
    }
    runs
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_cache_counts_only_near_shared_buffers() {
        let mut page_cache = vec![0xff; REGION_BITMAP_BYTES];
        page_cache.push(0b0100_0001);
        assert_eq!(runs(&hot_blocks(&[(1, vec![0x80])], &page_cache), 1), [(2048, 2), (2055, 1)]);
    }
}
