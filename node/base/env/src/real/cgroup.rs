//! The limit that Linux's control groups put on the memory of this process.

use std::path::{Path, PathBuf};

/// The lowest limit of the process's cgroup and those above it, in bytes; `None` if there is none to be found.
#[must_use]
pub fn memory_limit() -> Option<usize> {
    lowest(&std::fs::read_to_string("/proc/self/cgroup").ok()?, |file| std::fs::read_to_string(file).ok())
}

/// `groups` has lines such as `0::/system.slice/bruit.service`, or `4:memory:/docker/1f2e` in version 1.
fn lowest(groups: &str, read: impl Fn(PathBuf) -> Option<String>) -> Option<usize> {
    let limit = |line: &str| {
        let (controllers, group) = line.split_once(':')?.1.split_once(':')?;
        let (root, files) = match controllers {
            // Above `memory.high`, the kernel all but stops a process.
            "" => ("/sys/fs/cgroup", &["memory.max", "memory.high"][..]),
            _ if controllers.split(',').any(|name| name == "memory") => {
                ("/sys/fs/cgroup/memory", &["memory.limit_in_bytes"][..])
            }
            _ => return None,
        };
        // A container may have its own group at the root, whatever the group is called.
        let groups = Path::new(group.trim_start_matches('/')).ancestors();
        let files =
            groups.flat_map(|group| files.iter().map(move |file| Path::new(root).join(group).join(file)));
        files.filter_map(|file| read(file)?.trim().parse::<usize>().ok()).min()
    };
    groups.lines().filter_map(limit).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_on_the_way_to_the_root_counts() {
        let files = [
            ("a/memory.max", "300\n"),
            ("a/b/memory.max", "max\n"),
            ("a/c/memory.high", "200\n"),
            ("memory/memory.limit_in_bytes", "100\n"),
        ];
        let read = |path: PathBuf| {
            let found = files.iter().find(|(file, _)| Path::new("/sys/fs/cgroup").join(file) == path);
            found.map(|(_, content)| (*content).to_owned())
        };
        for (groups, expected) in [
            ("0::/a/b\n", Some(300)),
            ("0::/a/c\n", Some(200)),
            ("0::/\n", None),
            ("5:cpu:/a\n4:memory:/docker/1f2e\n0::/\n", Some(100)),
            ("nonsense", None),
        ] {
            assert_eq!(lowest(groups, read), expected, "{groups}");
        }
    }
}
