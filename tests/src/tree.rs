//! The repository as files.

use std::{path::Path, process::Command};

/// The root directory of the repository.
pub fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("tests/ lies in the repository")
}

/// Every file in the repository that git tracks or does not ignore. Sorted, relative to the root, with forward
/// slashes.
pub fn files() -> Vec<String> {
    let mut git = Command::new("git");
    git.args(["ls-files", "--cached", "--others", "--exclude-standard", "-z"]).current_dir(root());
    let output = git.output().expect("git can be started");
    assert!(output.status.success(), "git: {}", String::from_utf8_lossy(&output.stderr));
    let text = String::from_utf8(output.stdout).expect("paths are text");
    let names = text.split('\0').filter(|name| !name.is_empty() && root().join(name).is_file());
    let mut files: Vec<String> = names.map(str::to_owned).collect();
    files.sort();
    files.dedup();
    files
}

/// The `.rs` files below `folder` (`""` for all), with their text.
pub fn sources(folder: &str) -> Vec<(String, String)> {
    let wanted = |path: &String| path.starts_with(folder) && path.ends_with(".rs");
    files().into_iter().filter(wanted).map(|path| (path.clone(), text(&path))).collect()
}

/// The lines of a source that are compiled into the product, with their numbers; tests and comments are left out.
pub fn code(text: &str) -> Vec<(usize, String)> {
    let indent = |line: &str| line.len() - line.trim_start().len();
    let mut code = Vec::new();
    let mut lines = (1..).zip(text.lines());
    while let Some((number, line)) = lines.next() {
        if line.trim() == "#[cfg(test)]" {
            // An item ends at the first line with the indent of its attribute that closes a block or a statement.
            let ends = |other: &str| indent(other) == indent(line) && other.ends_with(['}', ';']);
            lines.by_ref().find(|(_, other)| ends(other));
        } else {
            code.push((number, line.split("//").next().unwrap_or_default().to_owned()));
        }
    }
    code
}

/// The text of a file, by its path relative to the root. Bytes that are not UTF-8 become replacement characters.
pub fn text(path: &str) -> String {
    let bytes = std::fs::read(root().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"));
    String::from_utf8_lossy(&bytes).into_owned()
}
