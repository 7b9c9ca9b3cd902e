//! Finds the commit that is checked out.
//!
//! This is a macro because a build script would rebuild its whole package after every commit. A macro rebuilds only the
//! file that calls it.

use std::{fs, path::Path};

use proc_macro::TokenStream;

/// The first digits of the commit as an `Option<&str>`, which is `None` without git's files.
#[proc_macro]
pub fn checked_out(_: TokenStream) -> TokenStream {
    let git = Path::new(&std::env::var_os("CARGO_MANIFEST_DIR").unwrap_or_default()).join("../../.git");
    let mut watched = String::new();
    let commit = find(|name| {
        let path = git.join(name);
        let content = fs::read_to_string(&path).ok()?;
        // Cargo rebuilds the caller when an included file changes.
        watched += &format!("const _: &[u8] = include_bytes!({:?});", path.to_str()?);
        Some(content)
    });
    format!("{{ {watched} {commit:?} }}").parse().expect("strings are quoted")
}

fn find(mut read: impl FnMut(&str) -> Option<String>) -> Option<String> {
    let head = read("HEAD")?;
    // The log grows with each commit, wherever git keeps the branch.
    read("logs/HEAD");
    let commit = match head.trim().strip_prefix("ref: ") {
        None => head,
        Some(branch) => read(branch).or_else(|| {
            let packed = read("packed-refs")?;
            packed.lines().find_map(|line| Some(line.strip_suffix(branch)?.to_owned()))
        })?,
    };
    let digits = commit.get(..12)?;
    digits.bytes().all(|byte| byte.is_ascii_hexdigit()).then(|| digits.to_owned())
}
