//! DeleteMessage and ChangeMessageVisibility, alone and in batches, at any node.

use std::{collections::BTreeMap, time::Duration};

use bruit_cluster::ask::SCAN;
use bruit_delivery::queue::leases::Outcome;
use bruit_gossip::Member;
use bruit_pull::{Fate, PATIENCE, Receipt, Via};
use serde::{Deserialize, Serialize};

use crate::{
    access::Right,
    api::{Api, Use},
    call::{Answer, Batch, Call, Nothing},
    catalogue,
    error::{Error, Kind, Result, quoted},
    name::QueueName,
    peers::{self, Question},
    requests::{BatchRequest, ReceiptRequest, required, within},
    settings::VISIBILITY,
};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Action {
    Delete,
    ChangeVisibility,
}

/// What to do with a message.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum Change {
    Delete,
    /// For this many seconds from now.
    Hide(u64),
}

/// DeleteMessage and ChangeMessageVisibility
pub(crate) async fn one(mut call: Call, action: Action) -> Answer {
    let request: ReceiptRequest = call.read()?;
    let name = catalogue::named(&call, request.queue_url.as_deref(), |name| Right::Receive(name)).await?;
    let (receipt, change) = checked(&name, &request, action)?;
    let fates = apply(&call.api, &name, &[receipt], change).await?;
    call.reply(&verdict(&name, &request, change, fates[&receipt])?)
}

/// DeleteMessageBatch and ChangeMessageVisibilityBatch
pub(crate) async fn batch(mut call: Call, action: Action) -> Answer {
    let request: BatchRequest<ReceiptRequest> = call.read()?;
    let name = catalogue::named(&call, request.queue_url.as_deref(), |name| Right::Receive(name)).await?;
    let entries = request.checked(|entry| entry.id.take())?;
    let wishes = Vec::from_iter(entries.iter().map(|(_, entry)| checked(&name, entry, action)));

    let mut groups: BTreeMap<Change, Vec<Receipt>> = BTreeMap::new();
    wishes.iter().flatten().for_each(|(receipt, change)| groups.entry(*change).or_default().push(*receipt));
    let mut fates = BTreeMap::new();
    for (change, mut receipts) in groups {
        // Neighbouring messages are finished together.
        receipts.sort_unstable();
        receipts.dedup();
        fates.insert(change, apply(&call.api, &name, &receipts, change).await?);
    }

    let outcome = |((id, entry), wish): ((String, ReceiptRequest), Result<(Receipt, Change)>)| {
        (id, wish.and_then(|(receipt, change)| verdict(&name, &entry, change, fates[&change][&receipt])))
    };
    call.reply(&Batch::from_iter(entries.into_iter().zip(wishes).map(outcome)))
}

fn checked(name: &QueueName, request: &ReceiptRequest, action: Action) -> Result<(Receipt, Change)> {
    let handle = required(&request.receipt_handle, "ReceiptHandle")?;
    let receipt = Receipt::parse(handle, &name.queue).map_err(|_| {
        let why = format!(
            "The input receipt handle \"{}\" is not a valid receipt handle of this queue.",
            quoted(handle)
        );
        Kind::ReceiptHandleIsInvalid.because(why)
    })?;
    if action == Action::Delete {
        return Ok((receipt, Change::Delete));
    }
    let seconds = within(request.visibility_timeout, "VisibilityTimeout", VISIBILITY)?;
    Ok((receipt, Change::Hide(seconds.ok_or_else(|| Error::missing("VisibilityTimeout"))?)))
}

fn verdict(name: &QueueName, request: &ReceiptRequest, change: Change, fate: Fate) -> Result<Nothing> {
    let handle = request.receipt_handle.as_deref().unwrap_or_default();
    match change {
        _ if fate == Fate::Done => Ok(Nothing {}),
        _ if name.is_fifo() => Err(Error::invalid("ReceiptHandle", handle, "The receipt handle has expired")),
        Change::Delete => Ok(Nothing {}),
        Change::Hide(_) if fate == Fate::Finished => Err(Error::invalid(
            "ReceiptHandle",
            handle,
            "Message does not exist or is not available for visibility timeout change",
        )),
        Change::Hide(_) => Err(Kind::MessageNotInflight
            .because("The message is not in flight: its visibility timeout has ended.")),
    }
}

impl Change {
    const fn outcome(self) -> Outcome {
        match self {
            Self::Delete => Outcome::Finish,
            Self::Hide(0) => Outcome::Requeue { delay: 0 },
            Self::Hide(seconds) => Outcome::Extend { lease: (seconds as u32).saturating_mul(1000) },
        }
    }
}

/// Change messages, and return what has become of each receipt.
async fn apply(
    api: &Api,
    name: &QueueName,
    receipts: &[Receipt],
    change: Change,
) -> Result<BTreeMap<Receipt, Fate>> {
    let fates = if name.is_fifo() {
        Box::pin(apply_at_issuers(api, name, receipts, change)).await?
    } else {
        // Amazon takes a late change too, as long as nobody else has received the message.
        let answer = bruit_pull::Answer {
            queue: &name.queue,
            via: Via::Pull,
            outcome: change.outcome(),
            takes_late: true,
        };
        api.node().pulls.answer(answer, receipts).await.whole().map_err(bruit_queues::Error::from)?
    };
    Ok(receipts.iter().copied().zip(fates).collect())
}

/// In a FIFO queue an expired receipt deletes nothing, and only its issuer can tell whether it has expired.
async fn apply_at_issuers(
    api: &Api,
    name: &QueueName,
    receipts: &[Receipt],
    change: Change,
) -> Result<Vec<Fate>> {
    let mut fates = Vec::new();
    for same in receipts.chunk_by(|one, next| one.issuer == next.issuer) {
        let view = api.node().mesh.view();
        let issuer = view
            .member(same[0].issuer)
            .filter(|member| member.is_live())
            .map(|member: &Member| member.peer.id);
        let handles = same.iter().map(|receipt| receipt.to_text(&name.queue)).collect();
        let question = Settle { name: name.to_string(), handles, change };
        let asked = issuer.unwrap_or(view.me());
        let done = match peers::ask(api, asked, &question, Kind::ServiceUnavailable).await {
            // It may be stopping, and then its leases are with the nodes that serve the messages.
            Err(_) if asked != view.me() => question.answer(api).await?,
            done => done?,
        };
        fates.extend(
            (0..same.len()).map(|place| if done.get(place) == Some(&true) { Fate::Done } else { Fate::Over }),
        );
    }
    Ok(fates)
}

/// Asks the issuer of a FIFO queue's receipts to act on them, or any node if that one is gone.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Settle {
    name: String,
    handles: Vec<String>,
    change: Change,
}

impl Question for Settle {
    /// For each receipt, whether it was good.
    type Answer = Vec<bool>;
    const PATH: &str = "/sqs/settle";
    const TIMEOUT: Duration = PATIENCE.saturating_add(SCAN);

    async fn answer(self, api: &Api) -> Result<Vec<bool>> {
        let (node, queue) = (api.node(), QueueName::parse(&self.name).ok_or_else(Error::no_queue)?.queue);
        let receipts =
            Vec::from_iter(self.handles.iter().filter_map(|handle| Receipt::parse(handle, &queue).ok()));
        let deletes = self.change == Change::Delete;
        let (mut done, mut unreached) = (Vec::new(), None);
        // A lease that has ended in a crash of its issuer was not the worker's fault, so its delete still counts.
        let is_excused = |receipt: &Receipt| deletes && !node.pulls.has_issued(receipt);
        for same in receipts.chunk_by(|one, next| is_excused(one) == is_excused(next)) {
            let takes_late = is_excused(&same[0]);
            let answer = bruit_pull::Answer {
                queue: &queue,
                via: Via::Pull,
                outcome: self.change.outcome(),
                takes_late,
            };
            let answered = node.pulls.answer(answer, same).await;
            let counts = |fate: Fate| fate == Fate::Done || (fate == Fate::Finished && takes_late);
            done.extend(
                same.iter()
                    .zip(answered.fates)
                    .filter(|(_, fate)| counts(*fate))
                    .map(|(receipt, _)| *receipt),
            );
            unreached = unreached.or(answered.unreached);
        }

        let answer = {
            let mut used = api.used_receipts.lock();
            done.iter().for_each(|receipt| {
                used.insert(*receipt, if deletes { Use::Deleted } else { Use::Changed }, 1)
            });
            // An SDK that has lost an answer deletes again.
            receipts
                .iter()
                .map(|it| done.contains(it) || (deletes && used.get(it) == Some(&Use::Deleted)))
                .collect()
        };
        unreached.map_or(Ok(answer), |why| Err(bruit_queues::Error::from(why).into()))
    }
}
