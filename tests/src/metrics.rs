//! What a node and the kernel count.

use crate::Node;

/// A metric without labels from `/metrics`.
pub fn figure(node: &Node, name: &str) -> u64 {
    let text = node.http().get("/metrics").text();
    let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    line.and_then(|value| value.parse().ok()).unwrap_or_else(|| panic!("no {name} in {text}"))
}

/// Bytes that the node has read since it started.
pub fn bytes_read(node: &Node) -> usize {
    let figures = std::fs::read_to_string(format!("/proc/{}/io", node.pid())).expect("the node runs");
    let read = figures.lines().find_map(|line| line.strip_prefix("rchar: ")?.parse().ok());
    read.expect("Linux has the figure")
}
