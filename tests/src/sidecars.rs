//! Starting `bruit sidecar`.

use crate::{Node, Options, wait};

/// A sidecar of the node at this HTTP address.
pub fn sidecar_of(address: &str) -> Options {
    let options =
        Options::new().program("bruit").arg("sidecar").arg(format!("--node={address}")).arg("--name=pod-7");
    options.arg("--tcp-address=127.0.0.1:0").arg("--http-address=127.0.0.1:0")
}

/// A sidecar that prefers this node.
pub fn beside(node: &Node) -> Options {
    sidecar_of(&node.http_address().to_string()).arg("--spread=false")
}

/// Start a sidecar, and wait until it is ready.
pub fn ready(options: Options) -> Node {
    let sidecar = options.start();
    wait::until("the sidecar is ready", || sidecar.http().get("/health/ready").status == 200);
    sidecar
}

/// Write a token to a file, and return the flag that names it.
pub fn token_file(folder: &tempfile::TempDir, token: &str) -> String {
    let path = folder.path().join("token");
    std::fs::write(&path, format!("{token}\n")).expect("a temporary file can be written");
    format!("--token-file={}", path.display())
}
