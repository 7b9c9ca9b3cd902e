//! What each command does to a [`Connection`]: it is stored, answered here, or passed on.

use std::time::Duration;

use bruit_http::local::Due;
use bruit_wire::{
    TopicName,
    nsq::{ClientError, Command, Content, Decoded, FrameType, put_frame},
};

use super::{Connection, State, outbox::refused, terms::Terms, upstream::Upstream};
use crate::{buffer::Buffer, nsq::IDENTIFY_MAX};

/// Most commands that are stored together.
const GROUP_MAX: usize = 1000;

/// One MPUB, or consecutive PUBs or DPUBs to one topic.
struct Group<'a> {
    topic: TopicName,
    verb: &'static str,
    commands: usize,
    messages: Vec<(Content<'a>, Due)>,
}

impl Connection {
    /// Take the commands at the front of `bytes`. Return how many bytes they had.
    pub(super) async fn take_commands(&mut self, bytes: &[u8]) -> usize {
        let mut rest = bytes;
        self.state = State::Reading;
        while self.state == State::Reading {
            let done = match self.decoder.decode(rest, &self.session.rules) {
                Ok(Decoded::Command { command, consumed }) => match Group::for_buffer(&command) {
                    Some(_) if self.upstream.as_ref().is_some_and(Upstream::owes_response) => {
                        self.state = State::Blocked;
                        Ok(())
                    }
                    Some(mut group) => {
                        self.buffer.wait_for_room().await;
                        rest = &rest[consumed..];
                        // Those before a flawed command still count.
                        let gathered = self.gather(&mut group, command, &mut rest);
                        self.store(&group).and(gathered)
                    }
                    None => {
                        let sent;
                        (sent, rest) = rest.split_at(consumed);
                        self.apply(command, sent)
                    }
                },
                Ok(Decoded::Need(_)) => break,
                Err(error) => Err(error),
            };
            done.unwrap_or_else(|error| self.fail(error));
        }
        bytes.len() - rest.len()
    }

    /// Add the `first` command to a group, and take those from the `rest` that belong to it too.
    fn gather<'a>(
        &mut self,
        group: &mut Group<'a>,
        first: Command<'a>,
        rest: &mut &'a [u8],
    ) -> Result<(), ClientError> {
        group.add(first, self.session.has_headers)?;
        // Any other command is decoded again by the caller; the decoder allows that.
        while group.verb != "MPUB"
            && group.commands < GROUP_MAX
            && let Decoded::Command { command, consumed } = self.decoder.decode(rest, &self.session.rules)?
            && verb_and_topic(&command) == Some((group.verb, group.topic.as_str()))
        {
            group.add(command, self.session.has_headers)?;
            *rest = &rest[consumed..];
        }
        Ok(())
    }

    fn store(&mut self, Group { topic, verb, commands, messages }: &Group<'_>) -> Result<(), ClientError> {
        if *commands == 0 {
            return Ok(());
        }
        self.upstream.iter_mut().for_each(Upstream::note_publish);
        match self.buffer.store(topic, messages) {
            Ok(synced) => self.outbox.acknowledge(synced, *commands, verb),
            Err(refusal) if *commands == 1 => return Err(refused(verb, &refusal)),
            // The error has to be the response to the command that has caused it.
            Err(_) => {
                for one in messages.chunks(1) {
                    let synced = self.buffer.store(topic, one).map_err(|refusal| refused(verb, &refusal))?;
                    self.outbox.acknowledge(synced, 1, verb);
                }
            }
        }
        Ok(())
    }

    /// Execute a command that is not for the buffer, and was `sent` as these bytes.
    fn apply(&mut self, command: Command<'_>, sent: &[u8]) -> Result<(), ClientError> {
        match command {
            Command::Identify { body } => return self.identify(body),
            Command::Auth { .. } => return Err(ClientError::auth_disabled()),
            Command::Nop if self.upstream.is_none() => return Ok(()),
            Command::Subscribe { .. } => self.session.subscribed(),
            Command::Close => self.session.close(),
            _ => {}
        }
        let has_response = matches!(command, Command::Subscribe { .. } | Command::Close)
            || verb_and_topic(&command).is_some();
        let open = || Upstream::open(&self.port, &self.place, self.identify.as_deref().unwrap_or(b"{}"));
        self.upstream.get_or_insert_with(open).send(sent, has_response);
        Ok(())
    }

    fn identify(&mut self, body: &[u8]) -> Result<(), ClientError> {
        if self.upstream.is_some() {
            return Err(ClientError::wrong_state("IDENTIFY"));
        }
        if body.len() > IDENTIFY_MAX {
            return Err(ClientError::body_too_big("IDENTIFY", body.len(), IDENTIFY_MAX));
        }
        let reply = self.session.identify(body)?.reply;
        if self.identify.is_none() {
            (self.identify, self.promised) = (Some(body.to_vec()), Terms::of(&reply));
            self.deadlines.set_interval(tokio::time::Instant::now(), self.session.heartbeat);
        }

        let mut frame = Vec::new();
        put_frame(&mut frame, FrameType::Response, &reply);
        self.outbox.push(&frame);
        Ok(())
    }
}

impl<'a> Group<'a> {
    /// An empty group for a command, if that is a publish for the buffer.
    fn for_buffer(command: &Command<'_>) -> Option<Self> {
        let (verb, topic) = verb_and_topic(command)?;
        let topic = TopicName::new(topic).ok().filter(Buffer::takes)?;
        Some(Self { topic, verb, commands: 0, messages: Vec::new() })
    }

    /// Add all messages of a publish, or none.
    fn add(&mut self, command: Command<'a>, has_headers: bool) -> Result<(), ClientError> {
        let verb = self.verb;
        let message = |body: &'a [u8], due| {
            let content = if has_headers { Content::published(body) } else { Ok(body.into()) };
            content.map(|content| (content, due)).map_err(|why| ClientError::bad_headers(verb, &why))
        };
        match command {
            Command::Publish { body, .. } => self.messages.push(message(body, Due::NOW)?),
            Command::DeferredPublish { body, delay_ms, .. } => {
                self.messages.push(message(body, Due::After(Duration::from_millis(delay_ms)))?);
            }
            Command::MultiPublish { messages, .. } => {
                self.messages =
                    messages.iter().map(|body| message(body, Due::NOW)).collect::<Result<_, _>>()?;
            }
            _ => unreachable!("only publishes are grouped"),
        }
        self.commands += 1;
        Ok(())
    }
}

/// `None` if the command is no publish.
const fn verb_and_topic<'a>(command: &Command<'a>) -> Option<(&'static str, &'a str)> {
    match *command {
        Command::Publish { topic, .. } => Some(("PUB", topic)),
        Command::DeferredPublish { topic, .. } => Some(("DPUB", topic)),
        Command::MultiPublish { topic, .. } => Some(("MPUB", topic)),
        _ => None,
    }
}
