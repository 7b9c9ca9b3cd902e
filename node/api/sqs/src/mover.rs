//! What SQS adds to [moving](bruit_queues::Destination): which queue a RedrivePolicy names, and the headers that say where a message
//! has been.

use std::time::Duration;

use bruit_broker::Charge;
use bruit_delivery::queue::leases::Outcome;
use bruit_env::BoxFut;
use bruit_policy::{DEAD_ID, Gate, Policies};
use bruit_pull::{Leased, Queue};
use bruit_queues::Destination;
use bruit_wire::nsq::MessageView;

use crate::{
    api::Api,
    content::{DEDUPE, FIRST_ID, FIRST_SENT, RECEIVES, SOURCE, own},
    error::{Kind, Result},
    name::QueueName,
    receive::stored_id,
    settings::{REDRIVE, Redrive},
    store::{Outgoing, store},
};

impl Api {
    /// A channel's name as a queue, and where its dead letters go. Without a target they stay, and `bruit doctor` reports them.
    fn redrive_of(&self, policies: &Policies, source: &Queue) -> Option<(QueueName, Redrive)> {
        let (topic, channel) = (source.topic.as_str(), source.channel.as_str());
        let redrive = Redrive::of(policies, topic, channel)
            .filter(|it| self.knows(&it.target) && policies.dead_to(topic, channel).is_none())?;
        Some((self.name_of(topic, channel)?, redrive))
    }
}

impl Destination for Api {
    fn key(&self) -> &'static str {
        REDRIVE
    }

    fn takes(&self, policies: &Policies, source: &Queue) -> bool {
        self.redrive_of(policies, source).is_some()
    }

    fn carry<'a>(
        &'a self,
        source: &'a Queue,
        dead: &'a Queue,
        letters: &'a [Leased],
    ) -> BoxFut<'a, std::result::Result<(), String>> {
        Box::pin(async move {
            let redrive = self.redrive_of(&self.node().broker.policies(), source);
            let (source, Redrive { target, max_receives }) = redrive.ok_or("its RedrivePolicy has gone")?;
            let marks = |message: &MessageView<'_>, id: &str| {
                let first = |header| own(message.headers, header).map(str::to_owned);
                let earlier = first(RECEIVES).and_then(|count| count.parse::<u64>().ok()).unwrap_or(0);
                vec![
                    (SOURCE, source.to_string()),
                    (FIRST_ID, first(FIRST_ID).unwrap_or_else(|| id.to_owned())),
                    (
                        FIRST_SENT,
                        first(FIRST_SENT).unwrap_or_else(|| (message.timestamp / 1_000_000).to_string()),
                    ),
                    (RECEIVES, earlier.saturating_add(max_receives.into()).to_string()),
                ]
            };
            carry(self, dead, letters, &target, marks).await.map_err(|error| error.message)
        })
    }
}

/// Store messages in the `target`, and finish them where they come `from`. `marks` gives the headers that say where one has been.
pub(crate) async fn carry(
    api: &Api,
    from: &Queue,
    leased: &[Leased],
    target: &QueueName,
    marks: impl Fn(&MessageView<'_>, &str) -> Vec<(&'static str, String)>,
) -> Result<()> {
    // A user's `dedupe`, there or behind a route, would take the message for a repeat of its original.
    let policies = api.node().broker.policies();
    let topic = target.queue.topic.as_str();
    let meets_dedupe = policies.is_routed(topic) || (!target.is_fifo() && policies.dedupe(topic).is_some());

    let outgoing = |Leased { frame, receipt }: &Leased| {
        let (message, id) = (MessageView::parse_frame(frame)?, stored_id(from.topic.as_str(), receipt));
        let mut added = marks(&message, &id);
        // With its own id, a message that returns within five minutes would count as a repeat.
        added.extend(target.is_fifo().then(|| (DEDUPE, format!("{} {}", from.channel, &*id))));
        added.extend(meets_dedupe.then(|| (DEAD_ID, receipt.owners_id().to_string())));

        let is_replaced = |name: &str| {
            [SOURCE, FIRST_ID, FIRST_SENT, RECEIVES, DEDUPE, DEAD_ID, Gate::HEADER, Gate::TERM, Gate::AHEAD]
                .iter()
                .any(|own| own.eq_ignore_ascii_case(name))
        };
        let mut block = message.headers.without(is_replaced);
        added.iter().for_each(|(name, value)| block.add_unchecked(name, value.as_bytes()));
        Some(Outgoing {
            header_block: block.headers().as_bytes().to_vec(),
            body: message.body.to_vec(),
            delay: Duration::ZERO,
        })
    };
    let messages: Option<Vec<Outgoing>> = leased.iter().map(outgoing).collect();
    let messages = messages.ok_or_else(|| Kind::ServiceUnavailable.because("A message cannot be read."))?;
    if !messages.is_empty() {
        store(api, target, messages, Charge::Move).await?;
        api.queues().answer_moved(from, leased, Outcome::Finish).await;
    }
    Ok(())
}
