//! A link: the stream on which one node consumes a channel of another.
//!
//! The caller, which has the consumers, begins with an [`Open`]. The owner, which has the messages, answers with
//! [`Tell::Opened`] or [`Tell::Absent`]. From then on both send at any time: message bodies one way, numbers the
//! other. All integers are little-endian.
//!
//! ```text
//! open      generation u64 | topic, channel, host, region, zone: each a length u8 and that many bytes of UTF-8
//! asks      1 serial u32 | limit u64 | timeout u32         credit
//!           2 first u64 | count u32                        finish
//!           3 sequence u64 | delay u64                     requeue
//!           4 sequence u64 | timeout u32                   touch
//!           5 sequence u64 | how u8                        give back
//!           128 12 u16 | sequence u64 | left u32           detach
//!           129 4 u16 | serial u32                         confirm
//!           130 0 u16                                      pass
//!           131 12 u16 | sequence u64 | delay u32          postpone; a give back follows, for nodes that skip this
//!           132 8 u16 | microseconds u64                   age
//!           133 0 u16                                      goodbye
//! tells     1 tag u16                                      opened
//!           2                                              absent
//!           3 count u32 | len u32 | len bytes              messages: NSQ frames, as they were journalled
//!           4 serial u32 | limit u64 | waiting u64 | served u8    state
//!           128 0 u16                                      closing
//!           129 4 u16 | serial u32                         confirmed
//!           130 0 u16                                      idle
//!           131 8 u16 | priority i64                       priority
//!           132 10 u16 | sequence u64 | attempts u16       unanswered
//!           133 0 u16                                      what age
//!           135 1 u16 | allowed u8                         finishes may wait
//! ```
//!
//! `bruit-relay` also has the tell 134 and the end of an open, for `#ephemeral` channels. Both are in postcard.
//!
//! Codes from 128 on are followed by a length u16 and that many bytes. A node skips those that it does not know,
//! and also extra bytes at the end of an open.
//!
//! Credit is a limit on how many messages the owner may have sent over the link since it was opened. It can be
//! lowered. Messages that were sent in the meantime count, and the owner answers with the limit that applies.

use bytes::{Buf, TryGetError};

/// The longest [`Open`], in bytes: its fields take 1,288 at most, and the rest is for what is appended to them.
pub const OPEN_MAX: usize = 4_096;
/// Codes from here on are followed by a length.
const LATER: u8 = 128;
/// Maximum number of messages in one [`Ask::Finish`].
pub const FINISH_MAX: u32 = 65_536;
/// Maximum length of the messages that follow one [`Tell::Messages`], in bytes. A batch is far smaller unless it
/// is one large message.
pub const MESSAGES_MAX: u32 = 256 * 1024 * 1024;

/// The caller's request for a channel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Open {
    /// The caller's generation, which changes at each start.
    pub generation: u64,
    /// The topic.
    pub topic: String,
    /// The channel.
    pub channel: String,
    /// The caller's host name, for display.
    pub host: String,
    /// The caller's region.
    pub region: String,
    /// The caller's zone in its region.
    pub zone: String,
}

/// What the caller sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ask {
    /// Set the total number of messages that may have been sent over this link. The caller has each of them for
    /// `timeout`.
    Credit {
        /// Numbers these requests, so that an answer can name one.
        serial: u32,
        /// The limit.
        limit: u64,
        /// Milliseconds.
        timeout: u32,
    },
    /// Finish messages.
    Finish {
        /// Sequence number of the first message.
        first: u64,
        /// How many, at most [`FINISH_MAX`].
        count: u32,
    },
    /// Requeue a message, as its consumer has asked.
    Requeue {
        /// The message's sequence number.
        sequence: u64,
        /// The delay in milliseconds.
        delay: u64,
    },
    /// Extend the timeout of a message.
    Touch {
        /// The message's sequence number.
        sequence: u64,
        /// Milliseconds from now.
        timeout: u32,
    },
    /// Give a message back.
    GiveBack {
        /// The message's sequence number.
        sequence: u64,
        /// Why.
        how: GiveBack,
    },
    /// Keep a message in flight after this link has ended. A later link, or a receipt, answers for it.
    Detach {
        /// The message's sequence number.
        sequence: u64,
        /// Milliseconds until its delivery times out.
        left: u32,
    },
    /// Send [`Tell::Confirmed`] once all requests so far are carried out.
    Confirm {
        /// Numbers these requests.
        serial: u32,
    },
    /// No consumer has room for the messages that wait: tell another node of them.
    Pass,
    /// For how many microseconds the `#ephemeral` channel has wanted messages. It answers [`Tell::WhatAge`].
    Age(u64),
    /// The last consumer of the `#ephemeral` channel has gone.
    Goodbye,
    /// Something that newer nodes send; skip it.
    Later,
}

/// Why a message is given back, other than to be requeued.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GiveBack {
    /// No consumer has seen it: this delivery does not count.
    Unseen,
    /// Its consumer is gone.
    Lost,
    /// Its consumer did not answer in time.
    TimedOut,
    /// Its consumer wants it to be a dead letter at once.
    Rejected,
    /// Like [`Unseen`](Self::Unseen), and it is to wait for so many ms.
    Postponed(u32),
}

/// What the owner sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tell {
    /// The link is open. Message ids begin with this tag.
    Opened {
        /// The upper 16 bits of the ids.
        tag: u16,
    },
    /// The owner has no such topic or channel; try again later.
    Absent,
    /// Messages follow.
    Messages {
        /// How many.
        count: u32,
        /// Their length in bytes, at most [`MESSAGES_MAX`].
        len: u32,
    },
    /// The state of the owner.
    State {
        /// Serial of the last [`Ask::Credit`] that was applied.
        serial: u32,
        /// The limit that applies.
        limit: u64,
        /// Messages that wait for credit.
        waiting: u64,
        /// Whether consumers that come first at the owner also take these messages: the caller is not needed if it
        /// has other work.
        served: bool,
    },
    /// No more messages come, and another server is about to take over: [detach](Ask::Detach) what consumers have, and end the
    /// link.
    Closing,
    /// All requests up to an [`Ask::Confirm`] are carried out.
    Confirmed {
        /// The serial of that request.
        serial: u32,
    },
    /// Nothing flows: end the link, and open the next one when [invited](crate::invitation).
    Idle,
    /// The highest priority among the messages that wait, from now on. Until this is sent it is the lowest of all.
    Priority(i64),
    /// The last attempt of a message that is about to come was unanswered.
    Unanswered {
        /// The message's sequence number.
        sequence: u64,
        /// The attempts that it comes with.
        attempts: u16,
    },
    /// Send [`Ask::Age`]. This comes before [`Opened`](Self::Opened).
    WhatAge,
    /// Whether an [`Ask::Finish`] may wait for later ones, from now on. Until this is sent it may not.
    FinishesMayWait(bool),
    /// Something that newer nodes send; skip it.
    Later,
}

/// The bytes are not valid on a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the peer violated the relay protocol")]
pub struct InvalidRelay;

impl Open {
    /// Return the bytes to send. A text longer than 255 bytes is cut at a character boundary.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = self.generation.to_le_bytes().to_vec();
        for text in [&self.topic, &self.channel, &self.host, &self.region, &self.zone] {
            let mut len = text.len().min(255);
            while !text.is_char_boundary(len) {
                len -= 1;
            }
            bytes.push(len as u8);
            bytes.extend_from_slice(text.as_bytes().get(..len).unwrap_or_default());
        }
        bytes
    }

    /// Read what [`to_bytes`](Self::to_bytes) wrote. The caller checks whether the names are valid.
    ///
    /// # Errors
    /// The bytes are something else.
    pub fn parse(bytes: &[u8]) -> Result<Self, InvalidRelay> {
        let (generation, mut rest) = bytes.split_first_chunk().ok_or(InvalidRelay)?;
        let mut text = || {
            let (len, after) = rest.split_first().ok_or(InvalidRelay)?;
            let (text, after) = after.split_at_checked(usize::from(*len)).ok_or(InvalidRelay)?;
            rest = after;
            std::str::from_utf8(text).map(str::to_owned).map_err(|_| InvalidRelay)
        };
        let (topic, channel, host, region, zone) = (text()?, text()?, text()?, text()?, text()?);
        Ok(Self { generation: u64::from_le_bytes(*generation), topic, channel, host, region, zone })
    }
}

impl Ask {
    /// Append the bytes to send.
    pub fn put(self, out: &mut Vec<u8>) {
        match self {
            Self::Credit { serial, limit, timeout } => {
                out.push(1);
                out.extend_from_slice(&serial.to_le_bytes());
                out.extend_from_slice(&limit.to_le_bytes());
                out.extend_from_slice(&timeout.to_le_bytes());
            }
            Self::Finish { first, count } => {
                out.push(2);
                out.extend_from_slice(&first.to_le_bytes());
                out.extend_from_slice(&count.to_le_bytes());
            }
            Self::Requeue { sequence, delay } => {
                out.push(3);
                out.extend_from_slice(&sequence.to_le_bytes());
                out.extend_from_slice(&delay.to_le_bytes());
            }
            Self::Touch { sequence, timeout } => {
                out.push(4);
                out.extend_from_slice(&sequence.to_le_bytes());
                out.extend_from_slice(&timeout.to_le_bytes());
            }
            Self::GiveBack { sequence, how } => {
                if let GiveBack::Postponed(delay) = how {
                    put_sized(131, &[&sequence.to_le_bytes(), &delay.to_le_bytes()], out);
                }
                out.push(5);
                out.extend_from_slice(&sequence.to_le_bytes());
                out.push(how.code());
            }
            Self::Detach { sequence, left } => {
                put_sized(128, &[&sequence.to_le_bytes(), &left.to_le_bytes()], out)
            }
            Self::Confirm { serial } => put_sized(129, &[&serial.to_le_bytes()], out),
            Self::Pass => put_sized(130, &[], out),
            Self::Age(micros) => put_sized(132, &[&micros.to_le_bytes()], out),
            Self::Goodbye => put_sized(133, &[], out),
            // This version sends nothing of this kind.
            Self::Later => {}
        }
    }

    /// Read one request from the front, and return it with its length. `None` if more bytes are needed.
    ///
    /// # Errors
    /// No node sends such bytes.
    pub fn decode(bytes: &[u8]) -> Result<Option<(Self, usize)>, InvalidRelay> {
        decode(bytes, |rest| {
            Ok(Some(match rest.try_get_u8()? {
                1 => Self::Credit {
                    serial: rest.try_get_u32_le()?,
                    limit: rest.try_get_u64_le()?,
                    timeout: rest.try_get_u32_le()?,
                },
                2 => {
                    let (first, count) = (rest.try_get_u64_le()?, rest.try_get_u32_le()?);
                    if count > FINISH_MAX || first.checked_add(u64::from(count)).is_none() {
                        return Ok(None);
                    }
                    Self::Finish { first, count }
                }
                3 => Self::Requeue { sequence: rest.try_get_u64_le()?, delay: rest.try_get_u64_le()? },
                4 => Self::Touch { sequence: rest.try_get_u64_le()?, timeout: rest.try_get_u32_le()? },
                5 => match (rest.try_get_u64_le()?, GiveBack::of(rest.try_get_u8()?)) {
                    (sequence, Some(how)) => Self::GiveBack { sequence, how },
                    _ => return Ok(None),
                },
                code @ LATER.. => match (code, sized(rest)?) {
                    (128, mut content) if content.len() == 12 => {
                        Self::Detach { sequence: content.try_get_u64_le()?, left: content.try_get_u32_le()? }
                    }
                    (129, mut content) if content.len() == 4 => {
                        Self::Confirm { serial: content.try_get_u32_le()? }
                    }
                    (130, []) => Self::Pass,
                    (131, mut content) if content.len() == 12 => Self::GiveBack {
                        sequence: content.try_get_u64_le()?,
                        how: GiveBack::Postponed(content.try_get_u32_le()?),
                    },
                    (132, mut content) if content.len() == 8 => Self::Age(content.try_get_u64_le()?),
                    (133, []) => Self::Goodbye,
                    _ => Self::Later,
                },
                _ => return Ok(None),
            }))
        })
    }
}

impl Tell {
    /// Append the bytes to send.
    pub fn put(self, out: &mut Vec<u8>) {
        match self {
            Self::Opened { tag } => {
                out.push(1);
                out.extend_from_slice(&tag.to_le_bytes());
            }
            Self::Absent => out.push(2),
            Self::Messages { count, len } => {
                out.push(3);
                out.extend_from_slice(&count.to_le_bytes());
                out.extend_from_slice(&len.to_le_bytes());
            }
            Self::State { serial, limit, waiting, served } => {
                out.push(4);
                out.extend_from_slice(&serial.to_le_bytes());
                out.extend_from_slice(&limit.to_le_bytes());
                out.extend_from_slice(&waiting.to_le_bytes());
                out.push(u8::from(served));
            }
            Self::Closing => put_sized(128, &[], out),
            Self::Confirmed { serial } => put_sized(129, &[&serial.to_le_bytes()], out),
            Self::Idle => put_sized(130, &[], out),
            Self::Priority(priority) => put_sized(131, &[&priority.to_le_bytes()], out),
            Self::Unanswered { sequence, attempts } => {
                put_sized(132, &[&sequence.to_le_bytes(), &attempts.to_le_bytes()], out)
            }
            Self::WhatAge => put_sized(133, &[], out),
            Self::FinishesMayWait(is_allowed) => put_sized(135, &[&[u8::from(is_allowed)]], out),
            // This version sends nothing of this kind.
            Self::Later => {}
        }
    }

    /// Read one answer from the front, and return it with its length, not counting the messages that follow.
    /// `None` if more bytes are needed.
    ///
    /// # Errors
    /// No node sends such bytes.
    pub fn decode(bytes: &[u8]) -> Result<Option<(Self, usize)>, InvalidRelay> {
        decode(bytes, |rest| {
            Ok(Some(match rest.try_get_u8()? {
                1 => Self::Opened { tag: rest.try_get_u16_le()? },
                2 => Self::Absent,
                3 => match (rest.try_get_u32_le()?, rest.try_get_u32_le()?) {
                    (count, len @ ..=MESSAGES_MAX) => Self::Messages { count, len },
                    _ => return Ok(None),
                },
                4 => Self::State {
                    serial: rest.try_get_u32_le()?,
                    limit: rest.try_get_u64_le()?,
                    waiting: rest.try_get_u64_le()?,
                    served: match rest.try_get_u8()? {
                        served @ (0 | 1) => served == 1,
                        _ => return Ok(None),
                    },
                },
                code @ LATER.. => match (code, sized(rest)?) {
                    (128, []) => Self::Closing,
                    (129, mut content) if content.len() == 4 => {
                        Self::Confirmed { serial: content.try_get_u32_le()? }
                    }
                    (130, []) => Self::Idle,
                    (131, mut content) if content.len() == 8 => Self::Priority(content.try_get_i64_le()?),
                    (132, mut content) if content.len() == 10 => Self::Unanswered {
                        sequence: content.try_get_u64_le()?,
                        attempts: content.try_get_u16_le()?,
                    },
                    (133, []) => Self::WhatAge,
                    (135, [allowed]) => Self::FinishesMayWait(*allowed == 1),
                    _ => Self::Later,
                },
                _ => return Ok(None),
            }))
        })
    }
}

impl GiveBack {
    const fn code(self) -> u8 {
        match self {
            Self::Unseen | Self::Postponed(_) => 0,
            Self::Lost => 1,
            Self::TimedOut => 2,
            Self::Rejected => 3,
        }
    }

    const fn of(code: u8) -> Option<Self> {
        match code {
            0 => Some(Self::Unseen),
            1 => Some(Self::Lost),
            2 => Some(Self::TimedOut),
            3 => Some(Self::Rejected),
            _ => None,
        }
    }
}

/// Read one value from the front of `bytes`. `read` fails if they are incomplete, and returns `None` if they are invalid.
fn decode<T>(
    bytes: &[u8],
    read: impl FnOnce(&mut &[u8]) -> Result<Option<T>, TryGetError>,
) -> Result<Option<(T, usize)>, InvalidRelay> {
    let mut rest = bytes;
    let Ok(value) = read(&mut rest) else { return Ok(None) };
    Ok(Some((value.ok_or(InvalidRelay)?, bytes.len() - rest.len())))
}

/// Append a code from [`LATER`] on, with its length and fields.
fn put_sized(code: u8, fields: &[&[u8]], out: &mut Vec<u8>) {
    let len: usize = fields.iter().map(|field| field.len()).sum();
    out.push(code);
    out.extend_from_slice(&(len as u16).to_le_bytes());
    fields.iter().for_each(|field| out.extend_from_slice(field));
}

/// Take the content of a code from [`LATER`] on.
fn sized<'a>(rest: &mut &'a [u8]) -> Result<&'a [u8], TryGetError> {
    let requested = usize::from(rest.try_get_u16_le()?);
    let (content, after) =
        rest.split_at_checked(requested).ok_or(TryGetError { requested, available: rest.len() })?;
    *rest = after;
    Ok(content)
}

#[cfg(test)]
mod tests;
