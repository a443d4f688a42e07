//! Stops the threads that write into a restore directory. Some still run after a restore fails or is cancelled, when the member's
//! previous data may be moved back to that path.

use std::sync::{Arc, PoisonError, RwLock};

use crate::error::Error;

/// Dropped, it waits for those that write, and lets nobody begin: what is there afterwards stays as it is.
#[derive(Debug, Default)]
pub(crate) struct Writers(Gate);

/// For each of them; closed when it holds `true`.
#[derive(Clone, Debug, Default)]
pub(crate) struct Gate(Arc<RwLock<bool>>);

// === impl Writers ===

impl Writers {
    pub(crate) fn gate(&self) -> Gate {
        self.0.clone()
    }
}

impl Drop for Writers {
    fn drop(&mut self) {
        *self.0.0.write().unwrap_or_else(PoisonError::into_inner) = true;
    }
}

// === impl Gate ===

impl Gate {
    /// Does what writes, unless it comes too late. Blocks.
    pub(crate) fn pass<T>(&self, work: impl FnOnce() -> Result<T, Error>) -> Result<T, Error> {
        let closed = self.0.read().unwrap_or_else(PoisonError::into_inner);
        if *closed { Err(Error::Invalid("the restore was aborted".to_owned())) } else { work() }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::sync::mpsc::channel;
    use std::thread;
    use std::time::Duration;

    use super::*;

    #[test]
    fn nothing_is_written_after_a_restore_was_given_up() {
        let (writers, wrote, (begins, begun)) = (Writers::default(), Arc::new(AtomicBool::new(false)), channel());
        let (gate, late, writes) = (writers.gate(), writers.gate(), Arc::clone(&wrote));
        let writer = thread::spawn(move || {
            gate.pass(|| {
                begins.send(()).expect("heard");
                thread::sleep(Duration::from_millis(50));
                writes.store(true, Ordering::SeqCst);
                Ok(())
            })
        });
        begun.recv().expect("begun");
        drop(writers);
        assert!(wrote.load(Ordering::SeqCst), "it was still writing");
        assert!(late.pass(|| Ok(())).is_err());
        writer.join().expect("ended").expect("whole");
    }
}
