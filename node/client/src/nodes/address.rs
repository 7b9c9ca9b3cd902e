//! The address of a node, as people write it. Pure.

use bruit_fetch::HttpServer;
use bruit_wire::Endpoint;

/// A node's usual ports for HTTP, and for NSQ's protocol.
const HTTP_PORT: u16 = 4151;
const TCP_PORT: u16 = 4150;

/// Parse the address of a node: a host with or without the port for HTTP, a URL, or the path of a Unix socket.
///
/// # Errors
/// The text is not an address. The error completes a sentence that begins with the text.
pub fn node_address(text: &str) -> Result<HttpServer, String> {
    if let Some(endpoint) = Endpoint::unix(text) {
        return Ok(HttpServer::plain(endpoint));
    }
    if text.contains("://") {
        let found = HttpServer::parse(text).filter(|(_, path)| path == "/").map(|(server, _)| server);
        return found
            .ok_or_else(|| "is not a valid address: write host:port or https://host:port".to_owned());
    }
    let endpoint = Endpoint::parse(text, Some(HTTP_PORT)).map_err(|error| error.to_string())?;
    // People who know NSQ write the port for clients.
    let meant = Endpoint::new(endpoint.host(), HTTP_PORT).filter(|_| endpoint.port() == TCP_PORT);
    Ok(HttpServer::plain(meant.unwrap_or(endpoint)))
}
