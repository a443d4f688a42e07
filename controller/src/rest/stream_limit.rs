//! Shares the limited event streams fairly among users. One user may hold all of them until another opens one.

use std::sync::{Mutex, PoisonError};

use tokio::sync::oneshot;

/// Resolves when its stream must end. Dropping it frees the slot.
pub(super) type Eviction = oneshot::Receiver<()>;

pub(super) struct StreamLimit {
    capacity: usize,
    /// The quota key and eviction sender of each stream, oldest first.
    open_streams: Mutex<Vec<(String, oneshot::Sender<()>)>>,
}

impl StreamLimit {
    pub(super) fn new(capacity: usize) -> Self {
        Self { capacity, open_streams: Mutex::default() }
    }

    /// Gives `user` a slot for a new stream. At the limit, it frees one by ending the oldest stream of the user with the most
    /// streams. It returns `None` instead if no user has at least two streams more than `user`.
    pub(super) fn admit(&self, user: &str) -> Option<Eviction> {
        let (holder, mut open) = (quota_key(user), self.open_streams.lock().unwrap_or_else(PoisonError::into_inner));
        open.retain(|(_, stream)| !stream.is_closed());
        if open.len() >= self.capacity {
            let count = |holder: &str| open.iter().filter(|(other, _)| other == holder).count();
            let most = open.iter().map(|(other, _)| count(other)).max().filter(|most| *most > count(holder) + 1)?;
            let oldest = open.iter().position(|(other, _)| count(other) == most)?;
            open.remove(oldest);
        }
        let (stream, eviction) = oneshot::channel();
        open.push((holder.to_owned(), stream));
        Some(eviction)
    }
}

/// The name under which the streams of `user` are counted. All service accounts of a namespace share one name, because a tenant
/// can create any number of them.
fn quota_key(user: &str) -> &str {
    user.rsplit_once(':').filter(|_| user.starts_with("system:serviceaccount:")).map_or(user, |(namespace, _)| namespace)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn namespaces_get_equal_stream_shares_however_many_service_accounts_they_have() {
        let limit = StreamLimit::new(4);
        let open =
            |prefix: &str| (0..9).filter_map(|n| limit.admit(&format!("system:serviceaccount:{prefix}:{n}"))).collect::<Vec<_>>();
        let (first, second) = (open("a"), open("b"));
        assert_eq!((first.len(), second.len(), open("a").len()), (4, 2, 0));
        drop(second);
        assert_eq!(open("a").len(), 2);
    }
}
