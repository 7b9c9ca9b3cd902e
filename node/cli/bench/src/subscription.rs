//! The consuming side of the protocols that the load generator speaks.

use anyhow::Result;

/// A message, as a server delivers it.
#[derive(Debug, Clone, Copy)]
pub(super) struct Delivery<'a> {
    /// The server's number for the message.
    pub(super) id: u64,
    /// Deliveries of the message so far, this one included.
    pub(super) attempts: u16,
    pub(super) body: &'a [u8],
}

/// How to ask for messages, recognise them and acknowledge them. Commands for the server are appended to `out`.
pub(super) trait Subscription: Send {
    /// Ask for the first messages.
    fn start(&mut self, out: &mut Vec<u8>);

    /// Pass the whole messages at the front of `input` to `deliver`, acknowledge each, and return the number of
    /// bytes consumed.
    ///
    /// # Errors
    /// The server sent an error, or something that a consumer does not expect.
    fn take(
        &mut self,
        input: &[u8],
        out: &mut Vec<u8>,
        deliver: &mut dyn FnMut(Delivery<'_>),
    ) -> Result<usize>;

    /// Ask the server to deliver no more.
    fn stop(&mut self, out: &mut Vec<u8>);

    /// Whether the server has confirmed [`Subscription::stop`].
    fn has_stopped(&self) -> bool;
}
