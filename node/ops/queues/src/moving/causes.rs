//! Why the letters that a mover has pulled are dead. Only the node that serves a letter knows, since its frame does not say.

use std::collections::{BTreeMap, BTreeSet};

use bruit_cluster::ask::{INTERACTIVE, Who};
use bruit_delivery::dead_letters::Cause;
use bruit_gossip::NodeId;
use bruit_pull::{Leased, Queue, Receipt};
use bruit_wire::{MessageId, TopicKey};

use crate::{
    messages::{peek::Peek, selection::Selection, target::Target},
    queues::Queues,
};

impl Queues {
    /// Why each of `letters` is in the channel `dead`. Ask before they are answered.
    ///
    /// `None` if the node that serves it does not respond, or no longer knows: the journal has no room for the cause of a letter
    /// that was put off or detached, so a restart or a failover forgets it.
    #[bruit_env::compiled_once]
    pub async fn causes(&self, dead: &Queue, letters: &[Leased]) -> Vec<Option<Cause>> {
        let mut causes = Vec::from_iter(letters.iter().map(|it| self.cause_here(dead, &it.receipt)));
        let open = Vec::from_iter(letters.iter().zip(&mut causes).filter(|(_, cause)| cause.is_none()));
        if !open.is_empty() {
            let told = self.causes_elsewhere(dead, Vec::from_iter(open.iter().map(|it| it.0.receipt))).await;
            for (letter, cause) in open {
                *cause = told.get(&letter.receipt.owners_id()).copied();
            }
        }
        causes
    }

    fn cause_here(&self, dead: &Queue, receipt: &Receipt) -> Option<Cause> {
        let broker = &self.node.broker;
        let topic = match receipt.owner == self.node.mesh.node_id() {
            true => broker.topic(dead.topic.as_str()),
            false => broker.topic_here(TopicKey::replica(receipt.owner.bits(), &dead.topic)?.as_str()),
        };
        let (cause, _) = topic?.channel(dead.channel.as_str())?.death(receipt.owners_id().sequence())?;
        Some(cause)
    }

    /// Peek at letters where they may be served. Every release answers that.
    async fn causes_elsewhere(&self, dead: &Queue, receipts: Vec<Receipt>) -> BTreeMap<MessageId, Cause> {
        let (servers, mut causes) = (self.other_servers(&receipts), BTreeMap::new());
        let mut open = BTreeSet::from_iter(receipts.iter().map(Receipt::owners_id));
        // A response holds only so many bytes.
        let mut may_be_more = !servers.is_empty();
        while std::mem::take(&mut may_be_more) && !open.is_empty() {
            let selection = Selection { ids: Some(open.iter().copied().collect()), ..Selection::default() };
            let target = Target { topic: dead.topic.clone(), channel: Some(dead.channel.clone()), selection };
            let peek = Peek { target, state: None, count: open.len(), filter: None };
            let answers = self.node.mesh.questions().request(Who::Only(&servers), &peek, INTERACTIVE).await;

            for page in answers.nodes.into_iter().map(|node| node.value) {
                for message in page.messages.iter().map(|it| &it.value) {
                    let id = message.id.as_bytes().try_into().ok().and_then(MessageId::from_hex);
                    let cause = Cause::ALL.into_iter().find(|it| Some(it.name()) == message.died.as_deref());
                    may_be_more |= id.is_some_and(|id| open.remove(&id)) && page.next_ms.is_some();
                    causes.extend(id.zip(cause));
                }
            }
        }
        causes
    }

    /// The other live nodes that may serve the messages of these receipts.
    fn other_servers(&self, receipts: &[Receipt]) -> Vec<NodeId> {
        let view = self.node.mesh.view();
        let owners = BTreeSet::from_iter(receipts.iter().map(|it| it.owner));
        let replicas = owners.iter().flat_map(|owner| view.orphaned_replicas(*owner)).map(|it| it.peer.id);
        let servers = BTreeSet::from_iter(replicas.chain(owners.iter().copied()));
        // The replicas of a node that has just retired have yet to say so.
        let has_retired = owners.iter().any(|owner| view.member(*owner).is_none());
        let live = view.members().iter().filter(|it| it.is_live()).map(|it| it.peer.id);
        live.filter(|id| *id != view.me() && (has_retired || servers.contains(id))).collect()
    }
}
