//! Lists the oldest or newest of millions of numbered objects in a directory. Results are `(number, size)` pairs, sorted by
//! number.

use futures_util::TryStreamExt as _;
use futures_util::future::try_join_all;
use object_store::ObjectStoreExt as _;

use super::{Repository, RequestKind, local_path};
use crate::error::Error;

/// In a `file://` repository, the search for newer objects ends after this many consecutive missing numbers.
const PROBE_WINDOW: u64 = 256;
/// Once this many names have arrived in order, the listing is assumed to be sorted, so reading it can stop early. The check is
/// needed because file systems and S3 Express do not sort listings.
const MIN_SORTED_NAMES: usize = 500;

impl Repository {
    /// The objects numbered above `after`, or all objects if it is `None`.
    pub(crate) async fn numbered_after(&self, dir: &str, after: Option<u64>) -> Result<Vec<(u64, u64)>, Error> {
        if let Some(after) = after.filter(|_| local_path(&self.url).is_some()) {
            return self.retry(RequestKind::List, dir, || self.probe(dir, after)).await;
        }
        let names = self.list(dir, after.map(file_name).as_deref()).await?;
        let parse = |(name, bytes): (String, u64)| Some((name.parse().ok().filter(|number| file_name(*number) == name)?, bytes));
        Ok(names.into_iter().filter_map(parse).collect())
    }

    /// Looks up successive numbers by name. This is faster than a listing, because a file system can only list a whole directory.
    async fn probe(&self, dir: &str, mut after: u64) -> object_store::Result<Vec<(u64, u64)>> {
        let size = |number: u64| async move {
            match self.inner.head(&self.path(&format!("{dir}/{}", file_name(number)))).await {
                Err(object_store::Error::NotFound { .. }) => Ok(None),
                object => object.map(|object| Some((number, object.size))),
            }
        };
        let mut found = Vec::new();
        loop {
            found.extend(
                try_join_all((1..=PROBE_WINDOW).filter_map(|step| after.checked_add(step)).map(size)).await?.iter().flatten(),
            );
            match found.last() {
                Some(&(last, _)) if last > after => after = last,
                _ => return Ok(found),
            }
        }
    }

    /// The objects numbered below `before`.
    pub(crate) async fn numbered_before(&self, dir: &str, before: u64) -> Result<Vec<(u64, u64)>, Error> {
        let root = self.path(dir);
        let list = || async {
            let (mut objects, mut found) = (self.inner.list(Some(&root)), Vec::new());
            let (mut listed, mut previous, mut is_sorted) = (0, 0, local_path(&self.url).is_none());
            while let Some(object) = objects.try_next().await? {
                let number = object.location.filename().and_then(|name| name.parse::<u64>().ok());
                let is_ours = |number: &u64| object.location.as_ref() == format!("{root}/{}", file_name(*number));
                let Some(number) = number.filter(is_ours) else { continue };
                (listed, previous, is_sorted) = (listed + 1, number, is_sorted && previous <= number);
                if number < before {
                    found.push((number, object.size));
                } else if is_sorted && listed >= MIN_SORTED_NAMES {
                    break;
                }
            }
            self.counters.add_pages(listed);
            found.sort_unstable();
            Ok(found)
        };
        self.retry(RequestKind::List, dir, list).await
    }
}

fn file_name(number: u64) -> String {
    format!("{number:010}")
}
