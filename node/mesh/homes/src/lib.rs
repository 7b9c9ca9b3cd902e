//! One node, the *home*, stores all publishes of a topic. Then `order`, `dedupe` and `max-depth`, which each node applies to its own
//! messages, hold in the whole mesh.
//!
//! ```text
//!    the node beside the publisher                      the home
//!   publish -> forward: one line for each topic  ==>  intake -> term: stamps the term, stages
//!        OK <-            answers, in order      <==            once it is as durable as promised
//! ```
//!
//! The home's own publishers take the same way, over a link in memory.
//!
//! Each change of home begins a new *term*, and a message has its term in a header. [`succession`] has the
//! replica of a home that is gone begin the next term, and the highest term counts. That takes the [`votes`] of a [`quorum`], and
//! a home that may have been replaced loses its [`mandate`]. The new home learns the [`keys`] of recent
//! messages before it takes its [`home_term`]. Older messages stay where they are, so [`gates`] hold a new one back in ordered
//! channels until those of its key are finished, also in [`replays`].
//! [`fifo_migration`] reads the homes that SQS's FIFO queues have in a policy.
//!
//! **Invariants:**
//! - The messages of one publisher are stored in the order in which they came. After one has failed, none behind it is sent.
//! - A publish whose fate is unknown is sent again only if `dedupe` will recognise it.
//! - A node that has answered a question about a term stores nothing more in an earlier one.
//! - A message waits only for older ones, so some message of every key can always be delivered.
//! - Only one side of a partition stores a topic's publishes, unless `--when-alone` says `accept`.
//! - Two homes may repeat and reorder messages, but lose none: each stores and copies them as any node does.

mod asking;
mod backlogs;
mod batch;
mod fifo_migration;
mod forward;
mod gates;
mod home_term;
mod intake;
mod keys;
mod mandate;
mod messages;
mod node;
mod outcome;
mod quorum;
mod replays;
mod scans;
mod succession;
mod votes;

use std::{sync::Arc, time::Duration};

use bruit_broker::{Broker, Limits};
use bruit_cluster::{MeshHandle, framed::Framed};
use bruit_env::{Env, exit::Exiting};
use bruit_journal::admission::Refused;
use bruit_policy::Policy;
use bruit_replication::Replication;
use bruit_wire::{ChannelName, TopicName, peer::Purpose};

use self::{forward::Lines, home_term::HomeTerms, node::Node};

pub use self::{
    batch::{Batch, Mode},
    fifo_migration::is_home_text,
    forward::Sequence,
    messages::{HOME_WAIT, Place, Stored},
    outcome::Forwarded,
    replays::Replay,
};

/// How long a node that stops waits for the answers that are on their way.
const PARTING: Duration = Duration::from_secs(2);

/// This node's part in the homes of topics.
#[derive(derive_more::Debug)]
#[debug("Homes {{ .. }}")]
pub struct Homes {
    home_terms: Arc<HomeTerms>,
    lines: Arc<Lines>,
}

impl Homes {
    /// Begin to forward and take publishes, and to look after the homes. All that ends with `exit`.
    pub fn start(
        limits: &Limits,
        env: &Env,
        broker: &Arc<Broker>,
        mesh: &MeshHandle,
        replication: &Arc<Replication>,
        exit: &Exiting,
    ) -> Arc<Self> {
        let node = Arc::new(Node::new(limits, env, broker, mesh, replication, exit));
        let home_terms = Arc::new(HomeTerms::new(Arc::clone(&node)));

        // This keeps the mesh alive, so the mesh must not keep this alive: a node that has ended releases its sockets.
        let serving = Arc::downgrade(&home_terms);
        node.mesh.transport().serve_bulk(
            Purpose::Home,
            Arc::new(move |from, stream| {
                if let Some(home_terms) = serving.upgrade() {
                    intake::serve(home_terms, from, |node| Framed::over(stream, node.frame_max));
                }
            }),
        );

        // The gates of a stored FIFO queue have to be there before any consumer.
        fifo_migration::migrate(&node, &fifo_migration::fifo_queues(&node.mesh.view()));
        node.env.spawn_until(exit, mandate::tend(Arc::clone(&node), Arc::clone(&home_terms.tenure)));
        node.env.spawn_until(exit, succession::tend(Arc::clone(&home_terms)));
        node.env.spawn_until(exit, gates::tend(Arc::clone(&home_terms)));
        Arc::new(Self { lines: Arc::new(Lines::new(Arc::clone(&home_terms))), home_terms })
    }

    fn node(&self) -> &Arc<Node> {
        &self.home_terms.node
    }

    /// Have the home of a topic store a batch. That goes on even if the result is dropped. A publisher that does not wait for
    /// one answer before its next batch names its `sequence`.
    ///
    /// # Errors
    /// The node is stopping, or too much is on its way.
    pub fn forward(
        &self,
        topic: &TopicName,
        batch: Batch,
        sequence: Option<&Sequence>,
    ) -> Result<Forwarded, Refused> {
        self.lines.add(topic, batch, sequence)
    }

    /// Whether so much is on its way that publishers should wait for their answers before they send more.
    pub fn is_crowded(&self) -> bool {
        self.lines.is_crowded()
    }

    /// The policy that gives a new FIFO queue its home.
    pub fn policy_of_fifo(&self, topic: &TopicName) -> Policy {
        fifo_migration::first_policy(self.node(), topic)
    }

    /// Begin a new term for topics that have had a home before, and now get one again. What was published in between is then older.
    pub async fn resume(&self, topics: impl Fn(&TopicName) -> bool) {
        let view = self.node().mesh.view();
        let dormant = view.homes().filter(|(topic, _)| topics(topic));
        let homes = dormant.filter_map(|(topic, home)| {
            // The last home is all that tells where the publishers are.
            let near = home.current().and_then(|last| node::home_near(&view, topic, last.node));
            Some((topic.clone(), near.or_else(|| node::arbiter(&view, topic))?))
        });
        self.node().begin_terms(homes.collect()).await;
    }

    /// Before finished messages are queued again in a channel: have them keep their order across homes, if it has one.
    pub async fn begin_replay(&self, topic: &TopicName, channel: &ChannelName) -> Option<Replay> {
        Replay::begin(self.node(), topic, channel).await
    }

    /// Before the node stops: pass on those of its homes that have an heir by now, so that publishers need not wait for a failover.
    pub async fn hand_over(&self) {
        succession::hand_over(self.node()).await;
    }

    /// Once the node exits: wait until publishers here and at other nodes have their answers.
    pub async fn parted(&self) {
        // Whoever is left then learns that the link has broken.
        let _ =
            self.node().mesh.transport().patience_with_all(PARTING).wait_for(self.node().until_idle()).await;
    }
}
