//! Counts bytes in memory. They are counted for as long as a value lives, so no way of dropping them is forgotten.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::Relaxed},
};

use bytes::Bytes;

/// What it costs to keep a piece of memory beside its bytes; an estimate.
const OVERHEAD: usize = 128;

/// A number of bytes, which may be part of a larger one.
#[derive(Debug, Default)]
pub struct Meter {
    bytes: AtomicUsize,
    whole: Option<Arc<Self>>,
}

/// Bytes that count until this is dropped.
#[derive(Debug)]
pub struct Charge {
    meter: Arc<Meter>,
    bytes: usize,
}

struct Counted {
    bytes: Bytes,
    _charge: Charge,
}

impl Meter {
    /// A meter whose bytes count for this one too.
    pub fn part(self: &Arc<Self>) -> Arc<Self> {
        Arc::new(Self { bytes: AtomicUsize::new(0), whole: Some(Arc::clone(self)) })
    }

    pub fn bytes(&self) -> usize {
        self.bytes.load(Relaxed)
    }

    pub fn charge(self: &Arc<Self>, len: usize) -> Charge {
        let bytes = len + OVERHEAD;
        self.and_above().for_each(|counter| _ = counter.fetch_add(bytes, Relaxed));
        Charge { meter: Arc::clone(self), bytes }
    }

    /// Count `bytes` until the last slice of them is dropped.
    pub fn count(self: &Arc<Self>, bytes: Bytes) -> Bytes {
        Bytes::from_owner(Counted { _charge: self.charge(bytes.len()), bytes })
    }

    fn and_above(&self) -> impl Iterator<Item = &AtomicUsize> {
        std::iter::successors(Some(self), |meter| meter.whole.as_deref()).map(|meter| &meter.bytes)
    }
}

impl Charge {
    pub const fn bytes(&self) -> usize {
        self.bytes
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.meter.and_above().for_each(|counter| _ = counter.fetch_sub(self.bytes, Relaxed));
    }
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// The memory of topics that have no disk.
#[derive(Debug, Default, Clone)]
pub struct Meters {
    /// Messages that wait for their first delivery. They may be dropped.
    pub in_line: Arc<Meter>,
    /// Those, and all that are in flight, requeued or deferred.
    pub all: Arc<Meter>,
}

impl Meters {
    /// The meters of one topic.
    pub fn part(&self) -> Self {
        Self { in_line: self.in_line.part(), all: Arc::clone(&self.all) }
    }
}
