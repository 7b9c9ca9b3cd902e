//! One node that `bruit pub` publishes to. Commands are kept until it has answered them, so that they outlast a connection.

use std::{collections::VecDeque, future::pending, pin::Pin};

use anyhow::{anyhow, bail};
use bruit_client::connection::{Connection, Reply};
use bruit_wire::{
    nsq::ClientError,
    refusal::{Code, Refusal},
};
use bytes::Bytes;
use tokio::time::sleep;

use super::outage::{Outage, PAUSE};
use crate::client::{Introduction, TcpAddress};

/// Most unacknowledged messages in flight.
const WINDOW: usize = 4096;
/// No further commands are taken while this many bytes are unacknowledged, or unsent.
const KEPT_MAX: usize = 16 << 20;
const UNSENT_MAX: usize = 1 << 20;

/// A command that publishes some lines.
#[derive(Clone)]
pub(super) struct Batch {
    pub(super) command: Bytes,
    pub(super) messages: usize,
    /// Bytes of input.
    pub(super) size: usize,
    /// The last line in it.
    pub(super) through: u64,
}

/// What a node has acknowledged.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Acknowledged {
    /// Every line up to this one is acknowledged, empty, skipped, or would be refused again.
    pub(super) through: u64,
    pub(super) messages: u64,
    /// Bytes of input.
    pub(super) size: u64,
}

enum Link {
    Open(Box<Connection>),
    Opening(Pin<Box<dyn Future<Output = anyhow::Result<Connection>>>>),
    /// It is opened again once there is something to publish.
    Closed,
}

pub(super) struct Destination {
    address: TcpAddress,
    introduction: Introduction,
    link: Link,
    outage: Outage,
    /// Oldest first.
    unanswered: VecDeque<Batch>,
    /// The messages in `unanswered`, and its bytes.
    in_flight: usize,
    kept: usize,
    pub(super) acknowledged: Acknowledged,
}

impl Destination {
    /// Connect once: a node that is not there at the start is more likely a mistake than a restart.
    ///
    /// # Errors
    /// As [`connect`].
    pub(super) async fn open(
        address: &TcpAddress,
        introduction: &Introduction,
        skip: u64,
    ) -> anyhow::Result<Self> {
        Ok(Self {
            link: Link::Open(Box::new(connect(address, introduction).await?)),
            address: address.clone(),
            introduction: introduction.clone(),
            outage: Outage::default(),
            unanswered: VecDeque::new(),
            in_flight: 0,
            kept: 0,
            acknowledged: Acknowledged { through: skip, ..Acknowledged::default() },
        })
    }

    /// Whether it has acknowledged all that it was given.
    pub(super) fn is_done(&self) -> bool {
        self.unanswered.is_empty()
    }

    /// How many more messages it takes now.
    pub(super) fn room(&self) -> usize {
        let is_clogged = matches!(&self.link, Link::Open(connection) if connection.unsent() >= UNSENT_MAX);
        if is_clogged || self.kept >= KEPT_MAX { 0 } else { WINDOW - self.in_flight }
    }

    pub(super) fn send(&mut self, batch: Batch) {
        if let Link::Open(connection) = &mut self.link {
            connection.out().extend_from_slice(&batch.command);
        }
        self.in_flight += batch.messages;
        self.kept += batch.command.len();
        self.unanswered.push_back(batch);
    }

    pub(super) fn renew_token(&mut self, token: Option<String>) {
        if let Link::Open(connection) = &mut self.link {
            connection.renew_token(token);
        }
    }

    /// Wait until bytes have moved or the connection has changed. The future holds no state, and may be dropped at any time.
    ///
    /// # Errors
    /// The node has stayed away for too long.
    pub(super) async fn progress(&mut self) -> anyhow::Result<()> {
        match &mut self.link {
            Link::Open(connection) => {
                if let Err(error) = connection.progress().await {
                    self.lose(error.into())?;
                }
            }
            Link::Opening(opening) => match opening.await {
                Ok(mut connection) => {
                    for batch in &self.unanswered {
                        connection.out().extend_from_slice(&batch.command);
                    }
                    self.link = Link::Open(Box::new(connection));
                }
                Err(error) => self.lose(error)?,
            },
            Link::Closed if self.unanswered.is_empty() => pending().await,
            Link::Closed => {
                let (address, introduction) = (self.address.clone(), self.introduction.clone());
                self.link = Link::Opening(Box::pin(async move {
                    sleep(PAUSE).await;
                    connect(&address, &introduction).await
                }));
            }
        }
        Ok(())
    }

    fn lose(&mut self, why: anyhow::Error) -> anyhow::Result<()> {
        self.link = Link::Closed;
        if self.is_done() { Ok(()) } else { self.outage.note(why) }
    }

    /// Take the answers that have come. `unit` is what the user calls a message.
    ///
    /// # Errors
    /// The node refuses.
    pub(super) fn take_answers(&mut self, unit: &str, is_one_of_several: bool) -> anyhow::Result<()> {
        while let Link::Open(connection) = &mut self.link
            && let Some(reply) = connection.take()?
        {
            match reply {
                Reply::Ok if let Some(batch) = self.unanswered.pop_front() => {
                    self.in_flight -= batch.messages;
                    self.kept -= batch.command.len();
                    self.acknowledged.through = batch.through;
                    self.acknowledged.messages += batch.messages as u64;
                    self.acknowledged.size += batch.size as u64;
                    self.outage.end();
                }
                Reply::Error(text) if text.ends_with(&format!(" failed {}", ClientError::EXITING)) => {
                    self.lose(anyhow!("the node at {} is stopping", self.address))?;
                }
                Reply::Error(text) => {
                    let at = if is_one_of_several { format!(" at {}", self.address) } else { String::new() };
                    bail!("the node{at} {}", self.refusal(&text, unit));
                }
                other => bail!("the node at {} responds to a publish with {other:?}", self.address),
            }
        }
        Ok(())
    }

    /// Say what the node has refused with `text`, and pass a line that it would refuse again.
    fn refusal(&mut self, text: &str, unit: &str) -> String {
        let Some(&Batch { messages, through, .. }) = self.unanswered.front() else {
            return format!("reports {text}");
        };
        let is_its_fault = text.starts_with("E_BAD_MESSAGE") || text.starts_with("E_BAD_BODY");
        if messages > 1 {
            let hint = if is_its_fault { "; --batch 1 shows which" } else { "" };
            return format!("refuses a {unit} up to {unit} {through}: {text}{hint}");
        }
        if is_its_fault {
            self.acknowledged.through = through;
        }
        let hint = if Refusal::of_frame(text).code == Code::DelayTooLong {
            "; that is in ms, and the node's --max-defer-timeout raises it. --at reaches further"
        } else {
            ""
        };
        format!("refuses {unit} {through}: {text}{hint}")
    }
}

/// # Errors
/// The node cannot be reached, refuses, or would lose headers.
async fn connect(address: &TcpAddress, introduction: &Introduction) -> anyhow::Result<Connection> {
    let connection = introduction.connect(address).await?;
    if introduction.wants_headers() && !connection.has_headers {
        bail!(
            "the node at {address} is an nsqd, and would lose the headers: name a node of bruit, or leave out -H"
        );
    }
    Ok(connection)
}
