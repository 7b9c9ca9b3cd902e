//! The disk as somebody outside the process sees it: nothing here takes time, fails or draws from the dice.

use std::path::Path;

use super::{Inode, SimDisk};

impl SimDisk {
    /// Return the content of a file, as a process sees it.
    #[must_use]
    pub fn content(&self, path: &Path) -> Option<Vec<u8>> {
        self.inspect(path, <[u8]>::to_vec)
    }

    /// Look at the content of a file without copying it. `look` must not use the disk.
    pub fn inspect<T>(&self, path: &Path, look: impl FnOnce(&[u8]) -> T) -> Option<T> {
        let state = self.state.lock();
        Some(look(state.inodes.get(&state.names.find(path)?)?.cache()))
    }

    /// Make a file, durably.
    pub fn put(&self, path: &Path, content: &[u8]) {
        let mut inode = Inode::default();
        inode.write(0, content);
        inode.finish_sync(&inode.begin_sync());

        let mut state = self.state.lock();
        let id = state.next_inode;
        state.next_inode += 1;
        state.inodes.insert(id, inode);
        state.names.link(path, id);
        state.names.sync_dir(path.parent().unwrap_or(path));
        self.trace.event(format_args!("disk put {}", path.display()));
    }

    /// Have reads of the block at `offset` of a file fail until it is written again, or end that. Return false if there is no
    /// such file.
    pub fn set_bad_block(&self, path: &Path, offset: usize, is_bad: bool) -> bool {
        let mut state = self.state.lock();
        let Some(inode) = state.names.find(path).and_then(|id| state.inodes.get_mut(&id)) else {
            return false;
        };
        inode.set_bad(offset, is_bad);
        self.trace.event(format_args!("disk bad block {} at {offset}: {is_bad}", path.display()));
        true
    }

    /// Flip one bit of a file. Return false if there is no such file.
    pub fn flip_at(&self, path: &Path, offset: usize, bit: u8) -> bool {
        let mut state = self.state.lock();
        let Some(inode) = state.names.find(path).and_then(|id| state.inodes.get_mut(&id)) else {
            return false;
        };
        inode.flip(offset, bit);
        self.trace.event(format_args!("disk flip {} at {offset} bit {bit}", path.display()));
        true
    }
}
