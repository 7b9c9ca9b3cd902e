//! The other end of a [link](bruit_cluster::framed): takes a forwarder's batches, or answers a question.

use std::{collections::VecDeque, future::poll_fn, io, sync::Arc, task::Poll, time::Duration};

use bruit_broker::Commits;
use bruit_cluster::framed::{Framed, frame_of};
use bruit_delivery::Signal;
use bruit_gossip::NodeId;
use bruit_wire::{TopicName, refusal::Code};
use bytes::Bytes;
use tokio::{select, time::Instant};

use crate::{
    backlogs,
    home_term::{HomeTerm, HomeTerms, NotStaged, Staged},
    keys,
    messages::{Answer, ClearancesOf, HOME_WAIT, Keys, KeysOf, Request, Wanted},
    node::Node,
    votes,
};

/// How long the other node may take to read the last frame. A node that stops must not close the connection before.
const LINGER: Duration = Duration::from_millis(500);
/// How often a forwarder hears that its batch is still arriving.
const PROGRESS_EVERY: Duration = Duration::from_secs(1);

/// Serve a link on the data plane, where publishes are staged.
pub(crate) fn serve(home_terms: Arc<HomeTerms>, from: NodeId, link: impl FnOnce(&Node) -> Framed) {
    let (node, mut link) = (Arc::clone(&home_terms.node), link(&home_terms.node));
    let busy = node.busy();
    node.env.spawn.spawn(Box::pin(async move {
        if let Err(error) = answer(&home_terms, from, &mut link).await {
            tracing::debug!("a link to this node as a home has ended: {error}");
        }
        drop(busy);
    }));
}

async fn answer(home_terms: &Arc<HomeTerms>, from: NodeId, link: &mut Framed) -> io::Result<()> {
    let (asked, background) = (Arc::clone(home_terms), &home_terms.node.env.background);
    let mesh = &home_terms.node.mesh;
    let last = match link.input.message_within(&mesh.transport().patience_with_all(HOME_WAIT)).await? {
        Request::Publish { topic, wanted } => {
            frame_of(&Answer::Closed(publish(home_terms, from, link, topic, wanted).await?))
        }
        Request::Backlogs(backlogs) => {
            let question = ClearancesOf { backlogs, orders: Vec::new() };
            let answering = async move { backlogs::answer(&asked, &question).await.backlogs };
            frame_of(&background.hand_over(Box::pin(answering)).await?)
        }
        Request::Clearances(question) => frame_of(
            &background.hand_over(Box::pin(async move { backlogs::answer(&asked, &question).await })).await?,
        ),
        Request::Vote(claims) => frame_of(&votes::agrees(&home_terms.node, from, &claims)),
        Request::Keys(question) => frame_of(
            &background.hand_over(Box::pin(async move { answer_keys(&asked, &question).await })).await??,
        ),
    };
    link.output.send(vec![last]).await?;
    let closed = async { while link.input.frame().await.is_ok() {} };
    let _ = mesh.transport().patience_with_all(LINGER).wait_for(closed).await;
    Ok(())
}

/// Answer a new home.
async fn answer_keys(home_terms: &HomeTerms, question: &KeysOf) -> io::Result<Keys> {
    if !home_terms.hear_of(&question.topic, question.term).await {
        return Err(io::Error::other("this node has not heard of the term"));
    }
    if !home_terms.node.mesh.members().has_started() {
        return Err(io::Error::other("this node has yet to hear what was deleted while it was away"));
    }
    home_terms.fence();
    keys::read(&home_terms.node, question).await
}

/// Take batches for as long as this node can. Return why the forwarder need not try again at once, if there is a reason.
async fn publish(
    home_terms: &Arc<HomeTerms>,
    from: NodeId,
    link: &mut Framed,
    topic: TopicName,
    wanted: Wanted,
) -> io::Result<Option<String>> {
    let node = &home_terms.node;
    if let Some(why) = home_terms.lasting_refusal(&topic) {
        link.output.send(vec![frame_of(&Answer::Ready)]).await?;
        node.mesh.transport().patience_with_all(HOME_WAIT).wait_for(link.input.frame()).await??;
        link.output.send(vec![frame_of(&Answer::Refused(why, Some(Code::Unavailable.into())))]).await?;
        return Ok(None);
    }
    let home_term = match home_terms.enter(topic, wanted, from).await {
        Ok(home_term) => home_term,
        Err(why) => return Ok(Some(why)),
    };
    link.output.send(vec![frame_of(&Answer::Ready)]).await?;

    let mut owed = Owed { commits: node.broker.commits(), batches: VecDeque::new(), signal: Arc::default() };
    let stop = take_batches(home_terms, &home_term, link, &mut owed).await?;
    while !owed.batches.is_empty() {
        link.output.send(owed.answers().await).await?;
    }
    let (why, refusal) = match stop {
        NotStaged::Elsewhere(why) => return Ok(why),
        NotStaged::Refused(why) => (why.to_string(), why.refusal()),
        NotStaged::TooLarge => (
            "the topic's home has a lower --max-body-size".to_owned(),
            Code::BodyTooLarge.with_limit(node.max_body_size as u64),
        ),
    };
    // Whatever is behind it would overtake it. The forwarder knows which of that belongs to other publishers.
    link.output.send(vec![frame_of(&Answer::Refused(why, Some(refusal)))]).await?;
    Ok(None)
}

async fn take_batches(
    home_terms: &HomeTerms,
    home_term: &HomeTerm,
    link: &mut Framed,
    owed: &mut Owed<'_>,
) -> io::Result<NotStaged> {
    let node = &home_terms.node;
    let mut told_progress = Instant::now();
    loop {
        let next = async {
            node.broker.intake().wait_to_publish().await;
            link.input.frame_or_part().await
        };
        let frame = select! {
            biased;
            answers = owed.answers() => {
                link.output.send(answers).await?;
                continue;
            }
            () = node.exit.told() => return Ok(NotStaged::Elsewhere(Some("its home is stopping".to_owned()))),
            frame = next => frame,
        };
        let Some(frame) = frame.transpose() else {
            // While an answer is owed, the forwarder waits for the disks and not for the line.
            if owed.batches.is_empty() && told_progress.elapsed() >= PROGRESS_EVERY {
                told_progress = Instant::now();
                link.output.send(vec![frame_of(&Answer::Ready)]).await?;
            }
            continue;
        };
        let staged = match frame {
            Err(error) if error.kind() == io::ErrorKind::FileTooLarge => Err(NotStaged::TooLarge),
            frame => home_terms.stage(home_term, &frame?, &owed.signal),
        };
        match staged {
            Ok(staged) => owed.batches.push_back(staged),
            Err(stop) => return Ok(stop),
        }
    }
}

/// Batches that are staged and not answered, the oldest first.
struct Owed<'a> {
    commits: &'a Commits,
    batches: VecDeque<Staged>,
    /// Woken when a commit of theirs is settled.
    signal: Arc<Signal>,
}

impl Owed<'_> {
    /// Wait until the oldest batch is settled, and answer all that are. Safe to cancel.
    async fn answers(&mut self) -> Vec<Bytes> {
        poll_fn(|cx| {
            self.signal.register(cx);
            let settled = self.commits.settled();
            let is_settled = |staged: &&Staged| staged.tickets.iter().all(|ticket| settled.covers(*ticket));
            match self.batches.iter().take_while(is_settled).count() {
                0 => Poll::Pending,
                count => {
                    Poll::Ready(self.batches.drain(..count).map(|it| answer_to(it, self.commits)).collect())
                }
            }
        })
        .await
    }
}

fn answer_to(Staged { tickets, mut stored }: Staged, commits: &Commits) -> Bytes {
    stored.too_few_copies = tickets.iter().filter_map(|ticket| commits.too_few_copies(*ticket)).min();
    frame_of(&match tickets.iter().try_for_each(|ticket| commits.outcome(*ticket)) {
        Ok(()) => Answer::Stored(stored),
        Err(why) => Answer::Refused(why.to_string(), Some(why.refusal())),
    })
}
