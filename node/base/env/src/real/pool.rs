//! Reuses the buffers of direct reads. Zeroing and faulting in a fresh megabyte for each stretch of a backlog
//! costs more than the read itself.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use super::super::AlignedBuf;

/// Most free buffers to keep.
const KEPT_MAX: usize = 4;
/// Largest buffer to keep, bytes: one stretch of the journal and the blocks at both its ends.
const KEPT_BYTES: usize = 1024 * 1024 + 2 * 4096;

/// Free buffers.
#[derive(Debug, Default)]
pub(super) struct ReadPool {
    free: Mutex<Vec<AlignedBuf>>,
}

/// A buffer that returns to its pool when its last reader is gone.
struct Lent {
    buffer: AlignedBuf,
    pool: Arc<ReadPool>,
}

impl ReadPool {
    /// Take a buffer of at least `len` bytes. Its content is arbitrary.
    pub(super) fn take(&self, len: usize) -> AlignedBuf {
        let mut buffer = self.free.lock().pop().unwrap_or_default();
        if buffer.len() < len {
            buffer = AlignedBuf::zeroed(len);
        }
        buffer
    }

    /// Share the buffer's content. The buffer returns to the pool with the last slice.
    pub(super) fn lend(self: &Arc<Self>, buffer: AlignedBuf) -> Bytes {
        Bytes::from_owner(Lent { buffer, pool: Arc::clone(self) })
    }
}

impl AsRef<[u8]> for Lent {
    fn as_ref(&self) -> &[u8] {
        self.buffer.as_slice()
    }
}

impl Drop for Lent {
    fn drop(&mut self) {
        let mut free = self.pool.free.lock();
        if free.len() < KEPT_MAX && self.buffer.len() <= KEPT_BYTES {
            free.push(std::mem::take(&mut self.buffer));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_buffer_comes_back_when_its_last_slice_is_gone() {
        let pool = Arc::new(ReadPool::default());
        let mut buffer = pool.take(8192);
        buffer.as_mut_slice()[0] = 7;
        let whole = pool.lend(buffer);
        let part = whole.slice(..1);
        drop(whole);
        assert_eq!((pool.free.lock().len(), &part[..]), (0, &[7][..]));
        drop(part);
        assert_eq!(pool.free.lock().len(), 1);
        assert_eq!(pool.take(4096).len(), 8192, "the same buffer, not zeroed again");
    }

    #[test]
    fn large_and_surplus_buffers_are_let_go() {
        let pool = Arc::new(ReadPool::default());
        drop(pool.lend(AlignedBuf::zeroed(KEPT_BYTES + 1)));
        assert_eq!(pool.free.lock().len(), 0);
        let lent: Vec<_> = (0..KEPT_MAX + 3).map(|_| pool.lend(AlignedBuf::zeroed(4096))).collect();
        drop(lent);
        assert_eq!(pool.free.lock().len(), KEPT_MAX);
    }
}
