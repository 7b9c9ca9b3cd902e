//! The one place that reads the words of a refusal. They are all that arrives through a proxy that strips headers,
//! and in NSQ's protocol, whose frames have no room for fields.
//!
//! The Python and TypeScript clients read these sentences too, so they must stay. `node/tests/refusals.rs` provokes them, and
//! compares what this makes of them with the node's fields. A sentence may quote a client, so each is known by how it begins.

use super::{Code, Refusal};
use crate::parse_duration;

/// How sentences without a limit begin.
const BEGINNINGS: [(&str, Code); 14] = [
    (super::UNTRUSTED, Code::Untrusted),
    ("there are too many HTTP connections", Code::Busy),
    ("too many pulls are waiting", Code::Busy),
    ("other clients have yet to read large responses", Code::Busy),
    ("too many connections on this node", Code::Busy),
    ("too many unfinished commands", Code::Busy),
    ("this node is being drained", Code::Leaving),
    ("exiting", Code::Leaving),
    ("the token has lost its permission", Code::Unauthorized),
    ("AUTH no authorizations", Code::Unauthorized),
    ("NOT_FOUND: a sidecar takes", Code::NodeRequired),
    ("The queue should either have ContentBasedDeduplication", Code::DeduplicationIdMissing),
    ("the topic's home has a lower --max-body-size", Code::BodyTooLarge),
    ("failed to read", Code::Timeout),
];

/// How sentences about sizes begin, and what stands before their limit.
const SIZES: [(&str, &str, Code); 8] = [
    ("headers and body may have ", "may have ", Code::MessageTooLarge),
    ("MSG_TOO_BIG", "may have ", Code::MessageTooLarge),
    ("message too big", " > ", Code::MessageTooLarge),
    ("One or more parameters are invalid. Reason: Message must be shorter", "than ", Code::MessageTooLarge),
    ("the body is beyond --max-body-size", "may have ", Code::BodyTooLarge),
    ("BODY_TOO_BIG", "may have ", Code::BodyTooLarge),
    ("body too big", " > ", Code::BodyTooLarge),
    ("Batch requests cannot be longer", "than ", Code::BodyTooLarge),
];

impl Refusal {
    /// Read a message, followed by `: ` and its hint if it has one. One that is not known gets the code `otherwise`.
    pub fn of_sentence(text: &str, otherwise: Code) -> Self {
        let (index, text) = numbered(text).map_or((None, text), |(index, rest)| (Some(index), rest));
        Self { index, ..known(text).unwrap_or_else(|| otherwise.into()) }
    }

    /// Read an error frame of NSQ's protocol.
    pub fn of_frame(frame: &str) -> Self {
        let (code, text) = frame.split_once(' ').unwrap_or((frame, ""));
        let text = ["PUB ", "MPUB ", "DPUB "].iter().find_map(|verb| text.strip_prefix(verb)).unwrap_or(text);
        known(text)
            .or_else(|| known(text.strip_prefix("failed ")?))
            .unwrap_or_else(|| Code::of_nsq(code).unwrap_or(Code::Other).into())
    }

    /// A sentence without the number of its message, which means nothing outside the batch.
    pub fn without_number(text: &str) -> &str {
        numbered(text).map_or(text, |(_, rest)| rest)
    }
}

/// Read `message 3: why`, which counts from 1.
fn numbered(text: &str) -> Option<(usize, &str)> {
    let (number, rest) = text.strip_prefix("message ")?.split_once(": ")?;
    Some((number.parse::<usize>().ok()?.checked_sub(1)?, rest))
}

fn known(text: &str) -> Option<Refusal> {
    if let Some((_, code)) = BEGINNINGS.iter().find(|(start, _)| text.starts_with(start)) {
        return Some((*code).into());
    }
    if let Some((_, before, code)) = SIZES.iter().find(|(start, ..)| text.starts_with(start)) {
        return Some(Refusal { limit: number_after(text, before), ..(*code).into() });
    }

    match text.split_once([' ', '=', ':']).unwrap_or((text, "")) {
        // Only a name that is not valid stands in quotes.
        ("channel" | "quota", rest) if rest.contains(" is full") && !rest.contains('"') => {
            Some(Code::Full.into())
        }
        ("the", rest) if rest.starts_with("routes of ") && rest.contains(" would copy this publish ") => {
            let mebibytes = number_after(rest, "more than ").filter(|_| rest.contains(" MiB: "));
            Some(Refusal {
                limit: mebibytes.and_then(|it| it.checked_mul(1 << 20)),
                ..Code::TooManyCopies.into()
            })
        }
        ("fewer", rest) if rest.contains(" nodes can keep ") => {
            Some(Code::TooFewNodes.with_limit(number_after(rest, "than ")?))
        }
        ("timeout", rest) => Some(Code::DelayTooLong.with_limit(number_after(rest, " out of range 0-")?)),
        ("delay" | "at", rest) => Some(Code::DelayTooLong.with_limit(longest_delay_ms(rest)?)),
        (first, _) => Code::of_nsq(first).map(Refusal::from),
    }
}

fn longest_delay_ms(text: &str) -> Option<u64> {
    let longest = word_after(text, " is too far ahead: write a time within ")
        .or_else(|| word_after(text.split_once(" is out of range: write ")?.1, " to "))?;
    parse_duration(longest).ok()?.as_millis().try_into().ok()
}

fn number_after(text: &str, before: &str) -> Option<u64> {
    word_after(text, before)?.parse().ok()
}

fn word_after<'a>(text: &'a str, before: &str) -> Option<&'a str> {
    text.split_once(before)?.1.split([' ', ':']).next()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nsq::ClientError;

    #[test]
    fn frames_are_read_as_they_are_written() {
        for (error, expected) in [
            (ClientError::message_too_big("MPUB", 11, 10), Code::MessageTooLarge.with_limit(10)),
            (ClientError::body_too_big("MPUB", 11, 10), Code::BodyTooLarge.with_limit(10)),
            (ClientError::defer_timeout_out_of_range(11, 10), Code::DelayTooLong.with_limit(10)),
            (ClientError::body_unread("PUB"), Code::Timeout.into()),
            (ClientError::invalid_body_size("PUB", 0), Code::Invalid.into()),
            (ClientError::bad_topic("PUB", b"channel c is full"), Code::Invalid.into()),
            (ClientError::publish_failed("DPUB", ClientError::EXITING), Code::Leaving.into()),
            (ClientError::publish_failed("PUB", "the disk is full"), Code::Unavailable.into()),
            (ClientError::no_authorizations(), Code::Unauthorized.into()),
            (ClientError::unauthorized("PUB", "t", ""), Code::Forbidden.into()),
            (ClientError::auth_failed(), Code::AuthUnavailable.into()),
            (ClientError::bad_protocol(), Code::Other.into()),
        ] {
            assert_eq!(Refusal::of_frame(&error.to_string()), expected, "{error}");
        }
    }

    #[test]
    fn what_only_resembles_a_known_sentence_is_not_read() {
        for text in [
            "",
            "message 0: no",
            "message x: no",
            "delay=quota q is full",
            "channel \"c is full\" is no name",
        ] {
            assert_eq!(Refusal::of_sentence(text, Code::Invalid), Code::Invalid.into(), "{text}");
        }
    }
}
