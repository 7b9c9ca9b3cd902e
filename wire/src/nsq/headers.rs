//! The headers of a message: names with values, beside its body.
//!
//! ```text
//! block   any number of   name length u16 | value length u32 | name | value
//! ```
//!
//! Names are HTTP tokens. They keep their case, and lookups ignore it. Values are any bytes. An entry without a name is
//! padding: it gives a block to a message that has no headers, where its neighbours in a record have some.

use crate::amqp;

/// Most headers of a message.
pub const HEADERS_MAX: usize = 64;
/// Longest header block, in bytes.
pub const HEADER_BLOCK_MAX: usize = 16 * 1024;
/// Longest name of a header, in bytes.
pub const HEADER_NAME_MAX: usize = 256;
/// The bytes in front of a published header block, which say its length.
pub const HEADER_LENGTH_LEN: usize = 4;

/// The headers in which nodes tell the consumers of SQS and AMQP who has sent a message, and where it has been.
const VOUCHED: [&str; 6] = ["aws.id", "aws.receives", "aws.sender", "aws.sent", "aws.source", amqp::USER_ID];

const ENTRY_HEAD: usize = 6;

/// A header block that consists of whole entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Headers<'a>(&'a [u8]);

/// Headers that are being put together, within the limits.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HeaderBlock(Vec<u8>);

/// What a publisher has sent: a body, and perhaps headers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Content<'a> {
    pub headers: Headers<'a>,
    pub body: &'a [u8],
}

/// Why a publisher's headers are refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidHeaders {
    #[error("a message may have {HEADERS_MAX} headers: put the rest into its body")]
    TooMany,
    #[error("the headers of a message may have {HEADER_BLOCK_MAX} bytes: put the rest into its body")]
    TooLong,
    #[error(
        "{0:?} is no name for a header: write 1 to {HEADER_NAME_MAX} letters, digits, or any of !#$%&'*+-.^_`|~"
    )]
    Name(String),
    #[error("the header {0} is given twice: join its values with a comma")]
    Repeated(String),
    #[error("the header block is cut off: begin each body with the block's length in four bytes")]
    Malformed,
    #[error("the body behind the headers is empty")]
    NoBody,
}

impl<'a> Headers<'a> {
    /// No headers, in a block that is not empty.
    pub(super) const PADDING: Self = Self(&[0; ENTRY_HEAD]);

    /// Read a block from a disk or another node. A malformed one counts as no headers.
    pub fn stored(block: &'a [u8]) -> Self {
        let len: usize = entries(block).map(|(name, value)| ENTRY_HEAD + name.len() + value.len()).sum();
        if len == block.len() { Self(block) } else { Self::default() }
    }

    /// Read a block from a publisher.
    ///
    /// # Errors
    /// It is malformed, or beyond a limit.
    pub fn published(block: &'a [u8]) -> Result<Self, InvalidHeaders> {
        if block.len() > HEADER_BLOCK_MAX {
            return Err(InvalidHeaders::TooLong);
        }
        if Self::stored(block).0.len() != block.len() {
            return Err(InvalidHeaders::Malformed);
        }
        for (place, (name, _)) in entries(block).enumerate() {
            check_next(name, entries(block).take(place).map(|(earlier, _)| earlier))?;
        }
        Ok(Self(block))
    }

    /// Names and values, in the order in which they were published.
    pub fn iter(self) -> impl Iterator<Item = (&'a str, &'a [u8])> {
        let named = entries(self.0).filter(|(name, _)| !name.is_empty());
        named.filter_map(|(name, value)| Some((std::str::from_utf8(name).ok()?, value)))
    }

    /// The value of the header with this name, in any case.
    pub fn get(self, name: &str) -> Option<&'a [u8]> {
        let is_it = |known: &[u8]| known.eq_ignore_ascii_case(name.as_bytes()) && !known.is_empty();
        entries(self.0).find(|(known, _)| is_it(known)).map(|(_, value)| value)
    }

    /// These headers without those for which nodes vouch. `None` if there are no such ones.
    pub fn without_vouched(self) -> Option<HeaderBlock> {
        let is_vouched = |name: &str| VOUCHED.iter().any(|it| it.eq_ignore_ascii_case(name));
        self.iter().find(|(name, _)| is_vouched(name))?;
        Some(self.without(is_vouched))
    }

    /// A copy of these headers, without those of some names.
    pub fn without(self, is_left_out: impl Fn(&str) -> bool) -> HeaderBlock {
        let mut block = HeaderBlock::default();
        self.iter()
            .filter(|(name, _)| !is_left_out(name))
            .for_each(|(name, value)| block.add_unchecked(name, value));
        block
    }

    /// Whether there is no header.
    pub fn is_empty(self) -> bool {
        self.iter().next().is_none()
    }

    /// The block.
    pub const fn as_bytes(self) -> &'a [u8] {
        self.0
    }
}

impl HeaderBlock {
    /// Add a header.
    ///
    /// # Errors
    /// It is not allowed, and was not added.
    pub fn add(&mut self, name: &str, value: &[u8]) -> Result<(), InvalidHeaders> {
        check_next(name.as_bytes(), entries(&self.0).map(|(earlier, _)| earlier))?;
        if self.0.len() + ENTRY_HEAD + name.len() + value.len() > HEADER_BLOCK_MAX {
            return Err(InvalidHeaders::TooLong);
        }
        self.add_unchecked(name, value);
        Ok(())
    }

    /// Add a header for a protocol that has limits of its own. The block has to stay below 16 MiB.
    pub fn add_unchecked(&mut self, name: &str, value: &[u8]) {
        self.0.extend_from_slice(&(name.len() as u16).to_be_bytes());
        self.0.extend_from_slice(&(value.len() as u32).to_be_bytes());
        self.0.extend_from_slice(name.as_bytes());
        self.0.extend_from_slice(value);
    }

    /// The headers so far.
    pub fn headers(&self) -> Headers<'_> {
        Headers(&self.0)
    }
}

impl<'a> Content<'a> {
    /// Read the body of a publish from a client that was granted headers: a length (u32), a header block, and the body.
    ///
    /// # Errors
    /// The headers are not allowed, or no body follows them.
    pub fn published(bytes: &'a [u8]) -> Result<Self, InvalidHeaders> {
        let (len, rest) = bytes.split_first_chunk::<HEADER_LENGTH_LEN>().ok_or(InvalidHeaders::Malformed)?;
        let parts = rest.split_at_checked(u32::from_be_bytes(*len) as usize);
        let (block, body) = parts.ok_or(InvalidHeaders::Malformed)?;
        let headers = Headers::published(block)?;
        Some(Self { headers, body }).filter(|content| !content.is_void()).ok_or(InvalidHeaders::NoBody)
    }

    /// Whether this is no message. Each needs a body, except for a CloudEvent or one of AMQP, whose attributes may be all that it has.
    pub fn is_void(self) -> bool {
        self.body.is_empty()
            && ["ce-specversion", amqp::PROPERTIES].iter().all(|it| self.headers.get(it).is_none())
    }

    /// The bytes that [`published`](Self::published) reads.
    pub fn to_published(self) -> Vec<u8> {
        // Padding is the node's own.
        let block = if self.headers.is_empty() { &[] } else { self.headers.0 };
        [&(block.len() as u32).to_be_bytes(), block, self.body].concat()
    }
}

impl<'a> From<&'a [u8]> for Content<'a> {
    fn from(body: &'a [u8]) -> Self {
        Self { headers: Headers::default(), body }
    }
}

impl<'a, const N: usize> From<&'a [u8; N]> for Content<'a> {
    fn from(body: &'a [u8; N]) -> Self {
        body.as_slice().into()
    }
}

/// Whether a header may have this name.
pub fn is_header_name(name: &[u8]) -> bool {
    let is_token = |byte: &u8| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(byte);
    (1..=HEADER_NAME_MAX).contains(&name.len()) && name.iter().all(is_token)
}

/// Check that a header with this name may follow the `earlier` ones.
fn check_next<'a>(name: &[u8], earlier: impl Iterator<Item = &'a [u8]>) -> Result<(), InvalidHeaders> {
    // The name appears in an answer, so a hostile one must not make that long.
    let shown = || String::from_utf8_lossy(name).chars().take(64).collect();
    if !is_header_name(name) {
        return Err(InvalidHeaders::Name(shown()));
    }
    for (count, known) in (1..).zip(earlier) {
        if known.eq_ignore_ascii_case(name) {
            return Err(InvalidHeaders::Repeated(shown()));
        }
        if count == HEADERS_MAX {
            return Err(InvalidHeaders::TooMany);
        }
    }
    Ok(())
}

/// The entries of a block, up to the first one that is incomplete.
fn entries(mut block: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    std::iter::from_fn(move || {
        let (name_len, rest) = block.split_first_chunk()?;
        let (value_len, rest) = rest.split_first_chunk()?;
        let (name, rest) = rest.split_at_checked(u16::from_be_bytes(*name_len).into())?;
        let (value, rest) = rest.split_at_checked(u32::from_be_bytes(*value_len) as usize)?;
        block = rest;
        Some((name, value))
    })
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use proptest::prelude::*;

    use super::*;
    use crate::{
        MessageId,
        nsq::{self, MessageView},
    };

    fn block(headers: &[(&str, &[u8])]) -> Result<HeaderBlock, InvalidHeaders> {
        let mut block = HeaderBlock::default();
        headers.iter().try_for_each(|(name, value)| block.add(name, value)).map(|()| block)
    }

    fn frames(contents: &[Content<'_>]) -> BytesMut {
        let mut frames = BytesMut::new();
        for (sequence, content) in (0..).zip(contents) {
            nsq::put_message_with_headers(&mut frames, 5, 1, MessageId::new(7, sequence), *content);
        }
        frames
    }

    #[test]
    fn a_frame_has_the_bytes_that_the_protocol_describes() {
        let block = block(&[("Ab", b"\xff")]).unwrap();
        let frame = frames(&[Content { headers: block.headers(), body: b"x" }]);
        let expected =
            b"\0\0\0\x28\0\0\x09\x02\0\0\0\0\0\0\0\x05\0\x010007000000000000\0\x02\0\0\0\x01Ab\xffx";
        assert_eq!(&frame[..], expected);
        let message = MessageView::parse_frame(&frame).unwrap();
        assert_eq!((message.headers.get("aB"), message.body), (Some(&b"\xff"[..]), &b"x"[..]));
    }

    #[test]
    fn each_limit_is_exact() {
        let names = Vec::from_iter((0..=HEADERS_MAX).map(|number| number.to_string()));
        let many = Vec::from_iter(names.iter().map(|name| (name.as_str(), &b""[..])));
        assert!(block(&many[1..]).is_ok());
        assert_eq!(block(&many), Err(InvalidHeaders::TooMany));
        assert!(block(&[("a", &[0; HEADER_BLOCK_MAX - 7])]).is_ok());
        assert_eq!(block(&[("a", &[0; HEADER_BLOCK_MAX - 6])]), Err(InvalidHeaders::TooLong));
        assert!(block(&[(&"n".repeat(HEADER_NAME_MAX), b"")]).is_ok());
        for name in ["", "a b", "a:", "é", "a\n", &"n".repeat(HEADER_NAME_MAX + 1)] {
            assert!(matches!(block(&[(name, b"")]), Err(InvalidHeaders::Name(_))), "{name}");
        }
        assert_eq!(block(&[("a", b"1"), ("A", b"2")]), Err(InvalidHeaders::Repeated("A".into())));
    }

    #[test]
    fn a_run_of_messages_ends_where_headers_begin_or_end() {
        let mut mixed = frames(&[b"a".into(), b"b".into()]);
        let with_headers = mixed.len();
        nsq::put_message(&mut mixed, 5, 1, MessageId::new(7, 2), b"c");
        assert_eq!(nsq::consecutive_messages(&mixed), Some((MessageId::new(7, 0), 2, with_headers)));
    }

    proptest! {
        #[test]
        fn any_block_leaves_the_body_whole(bytes in prop::collection::vec(0_u8..3, 0..24), body in ".{1,9}") {
            let content = Content { headers: Headers(&bytes), body: body.as_bytes() };
            let stored = frames(&[content, content]);
            let mut plain = BytesMut::new();
            (0..2).for_each(|number| nsq::put_message(&mut plain, 5, 1, MessageId::new(7, number), content.body));
            prop_assert!(nsq::has_headers(&stored) && !nsq::has_headers(&plain));
            prop_assert_eq!(nsq::without_headers(&stored), plain);
            // None of these names is allowed.
            prop_assert_eq!(Headers::published(&bytes).is_ok(), bytes.is_empty());
        }
    }
}
