//! `-H`: the headers of a message, as commands take them.

use anyhow::Context;
use bruit_wire::nsq::HeaderBlock;

/// The headers that `-H` gives.
///
/// # Errors
/// One of them is malformed.
pub(crate) fn header_block(headers: &[String]) -> anyhow::Result<HeaderBlock> {
    let mut block = HeaderBlock::default();
    for header in headers {
        let at = header.find([':', '=']).with_context(|| format!("-H {header:?}: write NAME: VALUE"))?;
        // In lower case, as over HTTP, so that workers find a header under one name.
        let (name, value) = (header[..at].trim().to_ascii_lowercase(), header[at + 1..].trim());
        block.add(&name, value.as_bytes()).context("-H")?;
    }
    Ok(block)
}
