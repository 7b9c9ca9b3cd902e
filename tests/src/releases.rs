//! The recordings in `tests/releases`, and the deliberate breaks with them. Its README explains both.

use std::{fs, io::Read, path::Path};

use flate2::read::GzDecoder;

use crate::tree;

/// The recordings that a break can change. What a release has stored is not among them.
pub const BREAKABLE: [&str; 3] = ["accepts.txt", "commands.txt", "requests.txt"];

/// A paragraph of `breaks.txt`.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Break {
    /// Words of its upgrade step in the changelog.
    pub step: String,
    /// Recorded lines that no longer hold, each with the lines that hold in its place.
    pub replaced: Vec<(String, Vec<String>)>,
    /// Recorded files to which the step has been applied, below `tests/releases`.
    pub edited: Vec<String>,
}

/// All deliberate breaks.
pub fn breaks() -> Vec<Break> {
    parse(&tree::text("tests/releases/breaks.txt"))
}

fn parse(text: &str) -> Vec<Break> {
    let mut breaks: Vec<Break> = Vec::new();
    for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let (kind, rest) = line.split_once(' ').unwrap_or_default();
        let rest = rest.to_owned();
        match (kind, breaks.last_mut()) {
            ("step", _) => breaks.push(Break { step: rest, ..Break::default() }),
            ("-", Some(it)) => it.replaced.push((rest, Vec::new())),
            ("+", Some(it)) => it.replaced.last_mut().expect("a `+` follows a `-`").1.push(rest),
            ("edited", Some(it)) => it.edited.push(rest),
            _ => panic!("breaks.txt takes `step`, and then `-`, `+` or `edited`, not: {line}"),
        }
    }
    breaks
}

/// Put the release's data directory at `path`.
pub fn unpack(release: &str, path: &Path) {
    fs::create_dir_all(path).expect("the recording can be unpacked");
    for entry in fs::read_dir(tree::root().join(format!("tests/releases/{release}/data")))
        .expect("the recording can be unpacked")
    {
        let packed = entry.expect("the recording can be unpacked").path();
        let mut bytes = Vec::new();
        GzDecoder::new(&fs::read(&packed).expect("the recording can be unpacked")[..])
            .read_to_end(&mut bytes)
            .expect("the recording can be unpacked");
        fs::write(path.join(packed.file_stem().expect("the recording can be unpacked")), bytes)
            .expect("the recording can be unpacked");
    }
}

/// The lines of a release's file, as they were recorded.
pub fn recorded(release: &str, file: &str) -> Vec<String> {
    tree::text(&format!("tests/releases/{release}/{file}")).lines().map(str::to_owned).collect()
}

/// The lines of a release's file that have to hold today.
pub fn lines(release: &str, file: &str) -> Vec<String> {
    let breaks = if BREAKABLE.contains(&file) { breaks() } else { Vec::new() };
    after(&breaks, recorded(release, file))
}

fn after(breaks: &[Break], recorded: Vec<String>) -> Vec<String> {
    let today = |line: String| {
        let found = breaks.iter().flat_map(|it| &it.replaced).find(|(old, _)| *old == line);
        found.map_or_else(|| vec![line], |(_, new)| new.clone())
    };
    recorded.into_iter().flat_map(today).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_break_drops_or_replaces_only_the_lines_that_it_names() {
        let breaks =
            parse("# A remark.\n\nstep Do it\n- flag a\n- setting b 1\n+ setting b 2\nedited c.py\n");
        assert_eq!((breaks[0].step.as_str(), breaks[0].edited.concat().as_str()), ("Do it", "c.py"));
        let recorded = ["flag a", "flag ab", "setting b 1"].map(str::to_owned);
        assert_eq!(after(&breaks, recorded.into()), ["flag ab", "setting b 2"]);
    }
}
