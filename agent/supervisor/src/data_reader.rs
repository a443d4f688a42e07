//! Reads from the running server's files. It has its own thread, so a slow disk delays no other request.

use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use regent_sys::fs;

use crate::agent_link::Ticket;
use crate::error::Error;
use crate::old_logs;
use crate::options::is_plain_relative;
use crate::protocol::{DataRead, RpcReply};
use crate::wake::Waker;

/// The size of a PostgreSQL segment. It bounds the memory for the page cache's map.
const MAPPED_FILE_MAX: u64 = 1 << 30;
const BLOCK_SIZE_MIN: usize = 4096;

#[derive(Debug)]
pub(crate) struct DataReader {
    requests: SyncSender<(Ticket, DataRead)>,
    results: Receiver<(Ticket, Result<RpcReply, Error>)>,
}

impl DataReader {
    pub(crate) fn start(data_dir: PathBuf, main_waker: Waker) -> Result<Self, Error> {
        let (requests, queue) = sync_channel(1);
        let (send, results) = sync_channel(1);
        crate::thread::start("reader", move || {
            for (ticket, request) in queue {
                let words = match request {
                    DataRead::SaveRelayLogs => crate::relay::save(&data_dir).map(|saved| saved.display().to_string()),
                    DataRead::OldLogs => old_logs::list(&data_dir).map(|logs| serde_json::json!(logs).to_string()),
                    DataRead::RemoveOldLogs { last } => old_logs::remove_through(&data_dir, &last).map(|()| String::new()),
                    request => read(&data_dir, &request).map(hex::encode),
                };
                let _ = send.send((ticket, words.map(|words| RpcReply::Said { words })));
                main_waker.wake();
            }
        })?;
        Ok(Self { requests, results })
    }

    pub(crate) fn request(&self, ticket: Ticket, request: DataRead) -> Result<(), Error> {
        self.requests.try_send((ticket, request)).map_err(|_| Error::Refused("an earlier read is still running".to_owned()))
    }

    pub(crate) fn take_result(&self) -> Option<(Ticket, Result<RpcReply, Error>)> {
        self.results.try_recv().ok()
    }
}

fn read(data_dir: &Path, request: &DataRead) -> Result<Vec<u8>, Error> {
    // The data directory also holds private keys.
    let is_innodb = |path: &Path| path == Path::new("ib_buffer_pool") || path.extension().is_some_and(|end| end == "ibd");
    match request {
        DataRead::Bytes { path, offset, length } if is_plain_relative(path) && is_innodb(path) => {
            read_bytes(&data_dir.join(path), *offset, *length).map_err(Error::path("read", path))
        }
        DataRead::CachedBlocks { path, block_size } if is_plain_relative(path) && *block_size >= BLOCK_SIZE_MIN => {
            cached_blocks(&data_dir.join(path), *block_size).map_err(Error::path("inspect", path))
        }
        _ => Err(Error::Refused("only table files in the data directory can be read".to_owned())),
    }
}

fn read_bytes(path: &Path, offset: u64, length: u64) -> io::Result<Vec<u8>> {
    let (mut file, mut bytes) = (fs::open(path)?, Vec::with_capacity(DataRead::LENGTH_MAX as usize));
    rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::Random)?;
    file.seek(SeekFrom::Start(offset))?;
    file.take(length.min(DataRead::LENGTH_MAX)).read_to_end(&mut bytes)?;
    Ok(bytes)
}

fn cached_blocks(path: &Path, block_size: usize) -> io::Result<Vec<u8>> {
    let file = fs::open(path)?;
    if file.metadata()?.len() > MAPPED_FILE_MAX {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    let (pages, page_size) = (mincore::mincore_wrapper(&file)?, mincore::page_size());
    let blocks = pages.len() * page_size / block_size;
    let mut bitmap = vec![0; blocks.div_ceil(8)];
    for block in (0..blocks).filter(|block| pages[block * block_size / page_size]) {
        bitmap[block / 8] |= 0x80 >> (block % 8);
    }
    Ok(bitmap)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_table_files_in_the_data_directory_are_readable() {
        let home = tempfile::tempdir().unwrap();
        let data = home.path().join("data");
        fs::create_dir(&data).unwrap();
        let outside = home.path().join("absolute.ibd");
        let bytes = |path: &str| {
            fs::write(data.join(path), "abcd").unwrap();
            read(&data, &DataRead::Bytes { path: path.into(), offset: 1, length: 2 }).ok()
        };
        assert_eq!(bytes("t.ibd").unwrap(), b"bc");
        assert_eq!(["server-key.pem", "../t.ibd", outside.to_str().unwrap()].map(bytes), [None, None, None]);
    }
}
