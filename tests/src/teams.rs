//! A node with tokens for several teams, and requests that carry one.

use crate::{Http, Options, Reply};

/// The token file of [`guarded`].
pub const TOKENS: &str = r#"tokens = [
{ token = "shop", identity = "shop", authorizations = [{ topic = '^shop[.-]', permissions = ["publish", "subscribe", "manage"] }] },
{ token = "pay", identity = "pay", authorizations = [{ topic = '^pay[.-]', permissions = ["publish", "subscribe", "manage"] }] },
{ token = "mail", authorizations = [{ topic = '.*', channels = ["^mail$"], permissions = ["subscribe", "manage"] }] },
{ token = "user", authorizations = [{ topic = '^shop[.-]', permissions = ["publish", "subscribe"] }] },
{ token = "nosy", scopes = ["admin"], authorizations = [{ topic = '^shop[.-]', permissions = ["subscribe"] }] },
{ token = "root", scopes = ["admin"], authorizations = [{ topic = '.*', permissions = ["publish", "subscribe"] }] },
]"#;

/// The flags of a node that asks for these tokens everywhere, and the folder with their file.
pub fn guarded(options: Options) -> (Options, tempfile::TempDir) {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let path = folder.path().join("tokens.toml");
    std::fs::write(&path, TOKENS).expect("a temporary file can be written");
    (options.shared_secret().arg(format!("--auth-tokens-file={}", path.display())), folder)
}

/// `request` is a method and a target.
pub fn ask(http: Http, token: &str, request: &str, headers: &str, body: &str) -> Reply {
    let head = format!(
        "Host: localhost\r\nAuthorization: Bearer {token}\r\n{headers}Connection: close\r\nContent-Length: {}",
        body.len()
    );
    http.exchange(format!("{request} HTTP/1.1\r\n{head}\r\n\r\n{body}").as_bytes())
}
