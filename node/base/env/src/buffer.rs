//! A growable buffer whose bytes start on a block boundary, so that a disk can take them directly.

use bytes::Bytes;
use memmap2::{Advice, MmapMut};

/// Block size, in bytes, that direct IO is aligned to: memory, file offset and length.
pub const ALIGNMENT: usize = 4096;
/// The usual size of a huge page, bytes.
const HUGE_PAGE: usize = 2 * 1024 * 1024;
/// How to ask for huge pages. Only Linux has a way; elsewhere, large buffers are on the heap as small ones are.
#[cfg(target_os = "linux")]
const HUGE_PAGE_ADVICE: Option<Advice> = Some(Advice::HugePage);
#[cfg(not(target_os = "linux"))]
const HUGE_PAGE_ADVICE: Option<Advice> = None;

/// Bytes that start at a multiple of [`ALIGNMENT`] in memory.
#[derive(Debug, Default)]
pub struct AlignedBuf {
    memory: Memory,
    len: usize,
}

#[derive(Debug, Default)]
enum Memory {
    #[default]
    None,
    /// One block more than asked for, and where the aligned part starts. This needs no `unsafe`.
    Heap(Vec<u8>, usize),
    Mapped(MmapMut),
}

impl Memory {
    fn heap(capacity: usize) -> Self {
        let raw = vec![0; capacity + ALIGNMENT];
        let start = raw.as_ptr().align_offset(ALIGNMENT);
        Self::Heap(raw, start)
    }

    fn huge_pages(capacity: usize) -> Option<Self> {
        let advice = HUGE_PAGE_ADVICE?;
        let map = MmapMut::map_anon(capacity.next_multiple_of(HUGE_PAGE)).ok()?;
        map.advise(advice).ok()?;
        Some(Self::Mapped(map))
    }

    fn as_mut(&mut self) -> &mut [u8] {
        match self {
            Self::None => &mut [],
            Self::Heap(raw, start) => &mut raw[*start..],
            Self::Mapped(map) => map,
        }
    }
}

impl AsRef<[u8]> for Memory {
    fn as_ref(&self) -> &[u8] {
        match self {
            Self::None => &[],
            Self::Heap(raw, start) => &raw[*start..],
            Self::Mapped(map) => map,
        }
    }
}

impl AlignedBuf {
    /// An empty buffer that can take `capacity` bytes before it moves.
    #[must_use]
    pub fn with_capacity(capacity: usize) -> Self {
        Self { memory: Memory::heap(capacity), len: 0 }
    }

    /// `len` zero bytes.
    #[must_use]
    pub fn zeroed(len: usize) -> Self {
        Self { memory: Memory::heap(len), len }
    }

    /// The same for a buffer that lasts, and is seldom filled. Its pages take memory only once they are written.
    #[must_use]
    pub fn on_demand(len: usize) -> Self {
        MmapMut::map_anon(len)
            .map_or_else(|_| Self::zeroed(len), |map| Self { memory: Memory::Mapped(map), len })
    }

    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    /// The length up to which the buffer can grow without moving.
    #[must_use]
    pub fn capacity(&self) -> usize {
        self.memory.as_ref().len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    #[must_use]
    pub fn as_slice(&self) -> &[u8] {
        &self.memory.as_ref()[..self.len]
    }

    #[must_use]
    pub fn as_mut_slice(&mut self) -> &mut [u8] {
        &mut self.memory.as_mut()[..self.len]
    }

    /// Append `bytes`, moving to a larger aligned allocation when they do not fit.
    pub fn extend_from_slice(&mut self, bytes: &[u8]) {
        self.grow(bytes.len()).copy_from_slice(bytes);
    }

    /// Cut the buffer to `len` bytes, or extend it with zeros.
    pub fn resize(&mut self, len: usize) {
        self.grow(len.saturating_sub(self.len)).fill(0);
        self.len = len;
    }

    /// Move the last `keep` bytes to the front and drop the rest.
    pub fn keep_last(&mut self, keep: usize) {
        let dropped = self.len.saturating_sub(keep);
        self.as_mut_slice().copy_within(dropped.., 0);
        self.len -= dropped;
    }

    /// Turn the buffer into immutable shared bytes without copying.
    #[must_use]
    pub fn freeze(self) -> Bytes {
        Bytes::from_owner(self.memory).slice(..self.len)
    }

    /// Make room for `additional` bytes in a buffer that is written to disk again and again. A large one gets huge pages
    /// if the kernel has any: a direct write then pins and transfers a few stretches of memory instead of thousands.
    pub fn reserve_for_writing(&mut self, additional: usize) {
        let is_large = additional >= HUGE_PAGE / 16;
        self.reserve(additional, is_large);
    }

    fn reserve(&mut self, additional: usize, in_huge_pages: bool) {
        if self.capacity() - self.len >= additional {
            return;
        }
        let capacity = (self.len + additional).next_power_of_two();
        let in_huge_pages = in_huge_pages || matches!(self.memory, Memory::Mapped(_));
        let huge = if in_huge_pages { Memory::huge_pages(capacity) } else { None };
        let mut larger = huge.unwrap_or_else(|| Memory::heap(capacity));
        larger.as_mut()[..self.len].copy_from_slice(self.as_slice());
        self.memory = larger;
    }

    /// Lengthen the buffer, and return the new part for the caller to fill.
    fn grow(&mut self, additional: usize) -> &mut [u8] {
        self.reserve(additional, false);
        self.len += additional;
        &mut self.memory.as_mut()[self.len - additional..self.len]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn aligned(buf: &AlignedBuf) -> bool {
        buf.as_slice().as_ptr().align_offset(ALIGNMENT) == 0
    }

    #[test]
    fn stays_aligned_while_it_grows() {
        let mut buf = AlignedBuf::with_capacity(10);
        let mut expected = Vec::new();
        for i in 0..5000_u32 {
            buf.extend_from_slice(&i.to_le_bytes());
            expected.extend_from_slice(&i.to_le_bytes());
            assert!(aligned(&buf));
        }
        assert_eq!(buf.as_slice(), expected);
    }

    #[test]
    fn keeps_the_last_bytes_only() {
        let mut buf = AlignedBuf::with_capacity(8);
        buf.extend_from_slice(b"abcdefgh");
        buf.keep_last(3);
        assert_eq!(buf.as_slice(), b"fgh");
        buf.resize(5);
        assert_eq!(buf.as_slice(), b"fgh\0\0");
        assert!(aligned(&buf));
    }

    #[test]
    fn zeroed_freezes_to_as_many_bytes() {
        let buf = AlignedBuf::zeroed(9000);
        assert!(aligned(&buf));
        assert_eq!(buf.freeze(), vec![0; 9000]);
    }

    #[test]
    fn content_and_alignment_survive_the_move_to_huge_pages() {
        let mut buf = AlignedBuf::default();
        buf.extend_from_slice(b"kept, dropped");
        buf.reserve_for_writing(HUGE_PAGE / 2);
        buf.resize(4);
        buf.resize(6);
        buf.resize(HUGE_PAGE + 1);
        assert_eq!(buf.as_slice().as_ptr().align_offset(ALIGNMENT), 0);
        assert!(buf.freeze() == [&b"kept"[..], &vec![0; HUGE_PAGE - 3]].concat());
    }
}
