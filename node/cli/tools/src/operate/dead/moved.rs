//! The dead letters that were moved to another queue. Nodes say which that is, and send them back.

use std::{process::ExitCode, sync::Arc};

use bruit_cluster::ask::Missing;
use bruit_fetch::escaped;
use bruit_policy::{AND, Conditions, moves::Letters};
use bruit_queues::messages::{
    change::Outcome,
    errors::{ErrorGroup, by_kind},
    message::MESSAGES_MAX,
    peek::Messages,
    selection::Selection,
};
use bruit_wire::{ChannelName, human::counted};

use crate::{
    client::{
        consumers,
        http::{self, Http},
        queue_name::QueueName,
        queues::{self, Queues},
    },
    operate::{history, policy::Confirmation},
    terminal::{consent, exit::IN_PART, table},
};

/// Where the selected dead letters of a channel are.
pub(super) struct Places {
    /// Whether its `.dead` channel is among them. It is if there is no other.
    pub(super) is_dead_meant: bool,
    pub(super) moved: Vec<Moved>,
    /// Whether a queue could not be looked into, as an exit code.
    pub(super) code: ExitCode,
    /// The channels of the topic. `None` if the token may not see them.
    channels: Option<Vec<String>>,
}

/// Some dead letters in the queue to which they were moved.
pub(super) struct Moved {
    pub(super) queue: QueueName,
    pub(super) selection: Selection,
    pub(super) count: u64,
}

impl Places {
    /// The channel that is `named` may also be the one that has got them. Its own are in `dead`.
    pub(super) async fn of(
        http: &Http,
        named: &QueueName,
        dead: &ChannelName,
        selection: &Selection,
    ) -> anyhow::Result<Self> {
        // A token that may only consume sees no figures, and could not count moved letters either.
        let document = queues::document_of(http, &named.topic).await.unwrap_or_default();
        let mut known = document.as_ref().map(Queues::read).transpose()?.unwrap_or_default();
        let row =
            |name: &ChannelName| known.channels().map(|(_, row)| row).find(|it| it.channel == name.as_str());

        let mut candidates = Vec::new();
        if let Some(own) = named.channel.as_ref().and_then(row) {
            if own.gets_letters.is_some() && own.holds_letters() {
                candidates.push((named.clone(), selection.clone()));
            }
            for holder in &own.moves_to {
                let given = selection.only.as_ref().map(|only| format!("{AND}{only}")).unwrap_or_default();
                let only =
                    Conditions::typed(&format!("{}{given}", holder.only)).map_err(anyhow::Error::msg)?;
                let queue = QueueName::parse_channel(&holder.queue).map_err(anyhow::Error::msg)?;
                candidates.push((queue, Selection { only: Some(Arc::new(only)), ..selection.clone() }));
            }
        }

        let (mut moved, mut code) = (Vec::new(), ExitCode::SUCCESS);
        for (queue, selection) in candidates {
            match history::count(http, &queue, &selection).await {
                Ok(count) => moved.extend((count > 0).then_some(Moved { queue, selection, count })),
                // That queue may be another team's, which must not keep this one from the letters that have stayed.
                Err(why) => {
                    remark!("bruit: the dead letters in {queue} are left out: {why:#}");
                    code = ExitCode::from(IN_PART);
                }
            }
        }
        let mut is_dead_meant =
            moved.is_empty() || !known.missing.is_empty() || row(dead).is_some_and(|it| it.unfinished() > 0);
        let channels = document.map(|_| Vec::from_iter(known.channels().map(|(_, it)| it.channel.clone())));

        let own = named.channel.as_ref().and_then(row);
        let consumed = own.filter(|it| it.gets_letters == Some(Letters::Failed) && !it.holds_letters());
        if let Some(count) = consumed.map(|it| it.unfinished()).filter(|count| *count > 0) {
            if row(dead).is_none() {
                (is_dead_meant, code) = (false, ExitCode::from(IN_PART));
            }
            known.keep(named.topic.as_str(), named.channel.as_ref().map(ChannelName::as_str));
            remark!(
                "bruit: {named} has a consumer{}, so what it holds is left out: {}. Stop the consumer, or name the channel \
                 in which they failed",
                consumers::named(http, &known).await,
                counted(count, "message")
            );
        }
        Ok(Self { is_dead_meant, moved, code, channels })
    }

    /// Whether the topic is known not to have a channel.
    pub(super) fn lacks(&self, channel: &ChannelName) -> bool {
        self.channels.as_ref().is_some_and(|all| all.iter().all(|it| it != channel.as_str()))
    }

    /// The queue to act on. Several may each have a copy of the same letters, so the user has to choose.
    pub(super) fn only_moved(&self) -> anyhow::Result<Option<&Moved>> {
        let names = Vec::from_iter(self.moved.iter().map(|it| it.queue.to_string()));
        anyhow::ensure!(
            names.len() < 2,
            "these dead letters are in {}: name one of those",
            names.join(" and ")
        );
        Ok(self.moved.first())
    }
}

impl Moved {
    /// The oldest of them, by their errors. There are none if the token may not look at them.
    pub(super) async fn errors(&self, http: &Http) -> Vec<ErrorGroup> {
        let target = format!("/messages?{}{}&n={MESSAGES_MAX}", self.queue.query(), self.selection.query());
        let found = http.json(&target).await.and_then(|it| http::read::<Messages>(&it, "shows its messages"));
        let messages = found.unwrap_or_default().messages.into_iter().map(|it| it.value);
        by_kind(messages.filter_map(|it| Some((it.id, (0, it.error?)))).collect())
    }

    /// Send them back to where they have died. Ask first if others get them too.
    pub(super) async fn redrive(
        &self,
        http: &Http,
        rate: Option<u64>,
        Confirmation { dry_run, yes }: Confirmation,
    ) -> anyhow::Result<ExitCode> {
        let Self { queue, selection, .. } = self;
        let own = escaped(queue.channel.as_ref().map_or("", ChannelName::as_str));
        let (query, rate) = (queue.query() + &selection.query(), rate.unwrap_or(0));
        let post = async |is_dry: bool| -> anyhow::Result<Outcome> {
            let target = format!("/messages/give?{query}&out_of={own}&rate={rate}&dry={is_dry}");
            let document =
                queues::known(http, queue, http.post(&target, b"").await?.json_if_known()?).await?;
            http::read(&document, "did it, but reports it")
        };

        let mut outcome = post(true).await?;
        if !outcome.shared_with.is_empty() {
            let others = Vec::from_iter(outcome.shared_with.iter().cloned()).join(", ");
            let consequence = format!("moved letters are published anew, so these get them too: {others}");
            consent::obtain(&consequence, yes || dry_run)?;
        }
        if !dry_run {
            outcome = post(false).await?;
        }

        let done = if dry_run { "would deliver" } else { "delivering" };
        let messages = counted(outcome.report.messages(), "message");
        table::print(&format!("{done} {messages} of {queue} where they failed\n"))?;
        let mut gaps = Vec::from_iter(
            outcome
                .report
                .missing
                .iter()
                .map(|Missing { at, why }| format!("{at} {why}, so its dead letters may stay")),
        );
        gaps.extend((outcome.unreached > 0).then(|| {
            format!(
                "left in {queue}, with no channel to go back to: {}",
                counted(outcome.unreached, "message")
            )
        }));
        gaps.extend(outcome.next_ms.map(|_| "too many were moved in one moment to look at all".to_owned()));
        for gap in &gaps {
            remark!("bruit: {gap}");
        }
        Ok(if gaps.is_empty() { ExitCode::SUCCESS } else { ExitCode::from(IN_PART) })
    }
}
