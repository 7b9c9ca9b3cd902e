//! Publishing over HTTP/1.1, with nsqd's `/pub` and `/mpub`.

use anyhow::{Context, Result, ensure};
use bruit_wire::TopicName;

use super::{
    dialect::{Command, Dialect, Replies},
    socket::Socket,
};

/// Most headers of an answer.
const HEADERS_MAX: usize = 32;

/// Publishing with one request for each command, on a connection that stays open.
#[derive(Debug)]
pub(super) struct Http {
    topic: String,
}

impl Http {
    /// Prepare one connection to publish to `topic`.
    pub(super) fn new(topic: &str) -> Self {
        Self { topic: topic.to_owned() }
    }
}

impl Dialect for Http {
    fn open(&mut self, _: &mut Socket) -> Result<()> {
        TopicName::new(&self.topic).map(drop).with_context(|| format!("--topic {:?}", self.topic))
    }

    fn command(&self, body: &[u8], batch: usize) -> Result<Command> {
        let (mut content, mut bodies) = (Vec::new(), Vec::new());
        let is_many = batch > 1;
        if is_many {
            content.extend_from_slice(&u32::try_from(batch)?.to_be_bytes());
        }
        for _ in 0..batch {
            if is_many {
                content.extend_from_slice(&u32::try_from(body.len())?.to_be_bytes());
            }
            bodies.push(content.len());
            content.extend_from_slice(body);
        }

        let path = if is_many { "/mpub?binary=true&" } else { "/pub?" };
        let (topic, len) = (self.topic.replace('#', "%23"), content.len());
        let head =
            format!("POST {path}topic={topic} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {len}\r\n\r\n");
        let bodies = bodies.into_iter().map(|at| head.len() + at).collect();
        Ok(Command { bytes: [head.as_bytes(), &content].concat(), bodies, size: body.len() })
    }

    fn replies(&mut self, input: &[u8], _: &mut Vec<u8>) -> Result<Replies> {
        let mut replies = Replies::default();
        while let Some(len) = accepted(&input[replies.consumed..])? {
            replies.consumed += len;
            replies.acknowledged += 1;
        }
        Ok(replies)
    }

    fn held(&mut self, _: &mut Socket) -> Result<Option<u64>> {
        Ok(None)
    }
}

/// The length of the first answer in `input`, which has to be an `OK`. `None` if it is incomplete.
fn accepted(input: &[u8]) -> Result<Option<usize>> {
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut answer = httparse::Response::new(&mut headers);
    let parsed = answer.parse(input).context("the server does not speak HTTP: give its HTTP address")?;
    let httparse::Status::Complete(head_len) = parsed else { return Ok(None) };

    let length = answer.headers.iter().find(|header| header.name.eq_ignore_ascii_case("content-length"));
    let length = length.and_then(|header| std::str::from_utf8(header.value).ok()?.parse::<usize>().ok());
    let end = head_len.saturating_add(length.context("the server's response has no length")?);
    let Some(body) = input.get(head_len..end) else { return Ok(None) };

    let status = answer.code.unwrap_or_default();
    let hint = || {
        let hint = answer.headers.iter().find(|header| header.name.eq_ignore_ascii_case("x-bruit-hint"));
        hint.map(|hint| format!(": {}", hint.value.escape_ascii())).unwrap_or_default()
    };
    ensure!(
        status == 200 && body == b"OK",
        "the server responded with {status} {:?} where OK was due{}",
        String::from_utf8_lossy(body),
        hint()
    );
    Ok(Some(end))
}

#[cfg(test)]
mod tests {
    use super::*;

    const OK: &str = "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nOK";

    #[test]
    fn only_whole_answers_count() {
        let input = OK.repeat(3);
        for missing in 1..OK.len() {
            let replies = Http::new("t").replies(&input.as_bytes()[..input.len() - missing], &mut Vec::new());
            assert_eq!(replies.unwrap(), Replies { consumed: 2 * OK.len(), acknowledged: 2 });
        }
    }

    #[test]
    fn refusals_and_noise_are_errors() {
        let refusal = "HTTP/1.1 503 No\r\nContent-Length: 2\r\n\r\nOK";
        for input in [refusal, "HTTP/1.1 200 OK\r\n\r\n", "\0\0\0\x12\0\0\0\x01E_BAD_PROTOCOL"] {
            assert!(Http::new("t").replies(input.as_bytes(), &mut Vec::new()).is_err(), "{input:?}");
        }
    }

    #[test]
    fn a_command_knows_where_its_bodies_are() {
        for batch in [1, 3] {
            let Command { bytes, bodies, size } = Http::new("t#ephemeral").command(b"body", batch).unwrap();
            assert_eq!(bodies.iter().filter(|at| &bytes[**at..][..size] == b"body").count(), batch);
            assert!(!bytes.contains(&b'#'));
        }
    }
}
