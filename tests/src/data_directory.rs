//! A node's files: listing, copying and damaging them.

use std::{
    fs::{self, OpenOptions},
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
};

use crate::Node;

/// Offset of the first record in a segment.
const FIRST_RECORD: usize = 4096;

/// The node's files that are not empty, sorted by name.
pub fn data_files(node: &Node) -> Vec<PathBuf> {
    let entries = fs::read_dir(node.data_path()).expect("the data directory can be listed");
    let filled = entries.flatten().filter(|entry| entry.metadata().is_ok_and(|metadata| metadata.len() > 0));
    let mut files: Vec<PathBuf> = filled.map(|entry| entry.path()).collect();
    files.sort();
    files
}

/// Segments that are not empty, oldest first.
pub fn segments(node: &Node) -> Vec<PathBuf> {
    let mut files = data_files(node);
    files.retain(|path| path.extension().is_some_and(|extension| extension == "segment"));
    files
}

/// Offset of a non-zero byte about `part` sixteenths into the records of a segment, or `None` if it has no
/// records.
pub fn written_offset(path: &Path, part: usize) -> Option<u64> {
    let bytes = fs::read(path).expect("readable");
    let last = bytes.iter().rposition(|&byte| byte != 0).filter(|&last| last >= FIRST_RECORD)?;
    let from = FIRST_RECORD + (last - FIRST_RECORD) * (part % 16) / 16;
    (from..=last).find(|&at| bytes[at] != 0).map(|at| at as u64)
}

/// Flip a bit of the byte at `offset`.
pub fn flip(path: &Path, offset: u64) {
    let file = OpenOptions::new().read(true).write(true).open(path).expect("the file can be opened");
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset).expect("the offset is inside of the file");
    file.write_all_at(&[byte[0] ^ 0x10], offset).expect("the file can be written");
}

/// Flip a bit in each segment of a dead node, and return how many these are.
pub fn damage(node: &Node) -> u64 {
    let mut flips = 0;
    for (part, path) in segments(node).iter().enumerate() {
        if let Some(offset) = written_offset(path, part) {
            flip(path, offset);
            flips += 1;
        }
    }
    assert!(flips >= 2, "too few segments to damage");
    flips
}

/// Copy the files of one directory into another.
pub fn copy_files(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("the directory can be made");
    for entry in fs::read_dir(from).expect("the directory can be read").flatten() {
        fs::copy(entry.path(), to.join(entry.file_name())).expect("the file can be copied");
    }
}
