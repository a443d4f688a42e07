//! Stops the threads that write into a restore directory. Some still run after a restore fails or is cancelled, when the member's
//! previous data may be moved back to that path.

use std::sync::{Arc, PoisonError, RwLock};

use crate::error::Error;

/// On drop, waits for running writes and rejects new ones, so the directory does not change afterwards.
#[derive(Debug, Default)]
pub(crate) struct Writers(WriteGate);

/// A writer's handle. `true` means closed.
#[derive(Clone, Debug, Default)]
pub(crate) struct WriteGate(Arc<RwLock<bool>>);

impl Writers {
    pub(crate) fn gate(&self) -> WriteGate {
        self.0.clone()
    }
}

impl Drop for Writers {
    fn drop(&mut self) {
        *self.0.0.write().unwrap_or_else(PoisonError::into_inner) = true;
    }
}

impl WriteGate {
    /// Runs `work` unless the gate is closed. Blocking I/O.
    pub(crate) fn run<T>(&self, work: impl FnOnce() -> Result<T, Error>) -> Result<T, Error> {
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
    fn nothing_is_written_after_a_restore_is_aborted() {
        let (writers, wrote, (start_tx, start_rx)) = (Writers::default(), Arc::new(AtomicBool::new(false)), channel());
        let (gate, late, flag) = (writers.gate(), writers.gate(), Arc::clone(&wrote));
        let writer = thread::spawn(move || {
            gate.run(|| {
                start_tx.send(()).expect("signal the start");
                thread::sleep(Duration::from_millis(50));
                flag.store(true, Ordering::SeqCst);
                Ok(())
            })
        });
        start_rx.recv().expect("wait for the writer to start");
        drop(writers);
        assert!(wrote.load(Ordering::SeqCst), "drop returned before the writer finished");
        assert!(late.run(|| Ok(())).is_err());
        writer.join().expect("join the writer").expect("the write succeeds");
    }
}
