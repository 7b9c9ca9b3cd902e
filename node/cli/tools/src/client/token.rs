//! The token that commands send to nodes that ask for one.

use std::path::Path;

use anyhow::{Context, bail};

use crate::text::{self, plain};

/// Environment variable with the token, as an alternative to a file.
const VARIABLE: &str = "BRUIT_TOKEN";
/// Longest token, bytes.
const TOKEN_MAX: u64 = 32 * 1024;

/// Find the token in `file`, or else in the environment.
///
/// # Errors
/// A sentence that says what to do, if a token is named but unusable.
pub(super) fn find(file: Option<&Path>) -> anyhow::Result<Option<String>> {
    let token = match file {
        Some(path) => Some(read(path)?),
        None => match std::env::var(VARIABLE) {
            Ok(token) => Some(checked(plain(&token), VARIABLE)?),
            Err(std::env::VarError::NotPresent) => None,
            Err(std::env::VarError::NotUnicode(_)) => bail!("{VARIABLE} is not UTF-8"),
        },
    };
    Ok(token.filter(|token| !token.is_empty()))
}

fn read(path: &Path) -> anyhow::Result<String> {
    let text = text::read(path, TOKEN_MAX)
        .with_context(|| format!("cannot read the token in {}", path.display()))?;
    let token = checked(&text, &path.display().to_string())?;
    if token.is_empty() {
        bail!("{} contains no token", path.display());
    }
    Ok(token)
}

/// Trim a token, and check that it is a single line, as an HTTP header needs it.
fn checked(text: &str, place: &str) -> anyhow::Result<String> {
    let token = text.trim();
    if token.chars().any(char::is_control) {
        bail!("{place} should contain one token, in one line");
    }
    Ok(token.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_holds_one_token_in_one_line() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let told = |content: &str| {
            std::fs::write(file.path(), content).unwrap();
            read(file.path()).map_err(|error| format!("{error:#}"))
        };
        assert_eq!(told(" s3cret \n").as_deref(), Ok("s3cret"));
        assert_eq!(told("\u{feff}s3cret\r\n").as_deref(), Ok("s3cret"));
        assert!(told("a\nb").unwrap_err().contains("in one line"));
        assert!(told("\n").unwrap_err().contains("contains no token"));
        assert!(told(&"x".repeat(40_000)).unwrap_err().contains("another file"));
        assert!(read(Path::new("/no/such/file")).unwrap_err().to_string().contains("cannot read the token"));
    }
}
