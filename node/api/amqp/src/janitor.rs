//! Removes what nobody has had the chance to: the bindings and policies of queues that were deleted in another way, the routes
//! to exclusive queues that are long gone, and what was kept for nodes that were behind. It sleeps while the mesh has nothing
//! of AMQP.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use bruit_broker::millis;
use bruit_cluster::policies::Setting;
use bruit_gossip::{MemberState, NodeId, View};
use bruit_policy::{
    amqp::{
        QUEUE,
        former::{DELETED, FormerBinding},
    },
    is_route, named_topic,
};
use bruit_queues::{Author, kept_between};
use bruit_wire::{TopicName, WallMs, amqp};
use tokio::time::{Instant, sleep};

use crate::server::{
    Server,
    bindings::{binding_in, sources_of, unset},
    former_exchanges::{Strays, is_stray},
    interests::{LINGER, RouteName},
    queues::leftovers,
    unbinding::CaughtUp,
};

const INTERVAL: Duration = Duration::from_secs(5);
/// For how long all members have to be live before no message can be on its way to an exclusive queue.
const HANDED_OVER_WITHIN: Duration = Duration::from_secs(60);
/// Who has made its changes, in the audit log. It also names the job for which one node is chosen.
const AUTHOR: &str = "amqp";

#[bruit_env::compiled_once]
pub(crate) async fn run(server: Arc<Server>) {
    let (mesh, author) = (&server.node().mesh, Author { name: AUTHOR.to_owned(), ..Author::default() });
    let (mut idle_at, mut unrouted) = (None::<Arc<View>>, BTreeSet::new());
    let (mut caught_up, mut strays, mut whole_since) = (CaughtUp::new(), Strays::new(), Instant::now());
    loop {
        // Read the count before the view, so that no newer view is missed.
        let shown = mesh.views_shown();
        let view = mesh.view();
        let is_idle = match idle_at.take().filter(|it| it.has_policies_of(&view)) {
            Some(before) => !view.names_differing(&before).any(|it| is_stray(&view, &it.topic)),
            None => !view.policies().any(is_of_amqp) && !view.topics().iter().any(|it| is_stray(&view, it)),
        };
        if is_idle && server.interests.all().is_empty() {
            idle_at = Some(view);
            strays.clear();
            mesh.view_after(shown).await;
            whole_since = Instant::now();
        } else {
            server.queues.router.review_kept().await;
            unrouted = server.tend_own_routes(&view, &unrouted, &author).await;
            if server.may_be_behind() {
                whole_since = Instant::now();
            } else if whole_since.elapsed() >= HANDED_OVER_WITHIN {
                server.exclusive.all().iter().for_each(|it| server.drop_ended_links(it, HANDED_OVER_WITHIN));
            }
            let is_chosen = view.chosen_for(AUTHOR, server.live_nodes().into_iter()) == Some(view.me());
            if is_chosen && mesh.members().has_settled() && !server.node().broker.is_unsure() {
                server.clear_leftovers(&view, &author).await;
                server.clear_routes_to_former_members(&author).await;
                // The next round tries again.
                let _ = server.clear_former_bindings(&mut caught_up, &author).await;
                let _ = server.clear_former_exchanges(&mut strays, &author).await;
            } else {
                strays.clear();
            }
        }
        sleep(INTERVAL).await;
    }
}

fn is_of_amqp(policy: &bruit_gossip::Policy) -> bool {
    policy.key == QUEUE
        || policy.key == DELETED
        || FormerBinding::key_of_part(&policy.key).is_some()
        || kept_between(policy).is_some()
        || (is_route(&policy.key) && amqp::Kind::of(&policy.pattern).is_some())
}

/// The routes to exclusive queues, each with its node.
fn routes_to_nodes(view: &View) -> impl Iterator<Item = (&bruit_gossip::Policy, NodeId)> {
    let candidates = view.policies().filter(|it| it.key.contains("amq.n."));
    candidates.filter_map(|it| Some((it, NodeId::new(amqp::node_of(binding_in(it)?.target.as_str())?))))
}

impl Server {
    /// Unset the routes to this node that it no longer needs. Return those that it needs and the catalogue lacks. If that was so
    /// `before` too, somebody has unset one, and its queues have missed messages.
    async fn tend_own_routes(
        &self,
        view: &View,
        before: &BTreeSet<RouteName>,
        author: &Author,
    ) -> BTreeSet<RouteName> {
        let mut unrouted = BTreeSet::new();
        for queue in self.exclusive.all() {
            for route in queue
                .routes(view)
                .into_iter()
                .filter(|(exchange, key)| view.policy(exchange.as_str(), key).is_none())
            {
                if before.contains(&route) {
                    (queue.on_gap)("the route of one of its bindings was removed");
                }
                unrouted.insert(route);
            }
        }

        for (policy, _) in routes_to_nodes(view).filter(|(_, node)| *node == view.me()) {
            let Ok(exchange) = TopicName::new(&policy.pattern) else { continue };
            // One that stands for a single binding would keep messages from an alternate exchange.
            let has_alternate = view.policies_naming(exchange.as_str()).any(|it| it.value == "otherwise");
            self.interests
                .adopt((exchange, policy.key.clone()), if has_alternate { Duration::ZERO } else { LINGER });
        }
        for route in self.interests.all() {
            // The next round tries again.
            let _ = self.end_interest(&route, author).await;
        }
        unrouted
    }

    async fn clear_leftovers(&self, view: &View, author: &Author) {
        let declared = view.policies().filter(|it| it.key == QUEUE).filter_map(|it| named_topic(&it.pattern));
        let bound = view.policies().filter(|it| is_of_amqp(it)).filter_map(|it| it.key.split(':').nth(1));
        let deleted = declared.chain(bound).filter(|topic| view.channel_was_deleted(topic, amqp::CHANNEL));
        let queues = deleted.filter(|topic| amqp::Kind::of(topic) != Some(amqp::Kind::Exchange));

        for topic in BTreeSet::from_iter(queues.filter_map(|it| TopicName::new(it).ok())) {
            let declared = self.declared(&topic);
            let settings = leftovers(&self.node().mesh.view(), &topic, declared.as_ref());
            self.clear(
                &topic,
                &settings,
                &format!("removed the policies and bindings of the deleted queue {topic}"),
                author,
            )
            .await;
            // The policy `unused` deletes only the channel.
            if declared.is_some_and(|it| it.owns_topic) && !settings.is_empty() {
                self.delete_empty_topic(&topic, author).await;
            }
        }
    }

    /// Delete the topic of a former queue, unless anybody has a use for it.
    async fn delete_empty_topic(&self, topic: &TopicName, author: &Author) {
        let is_empty = match self.queues.survey(Some(topic.to_string())).await {
            Ok(mut survey) => {
                survey.missing.is_empty() && survey.sums.next().await.is_none_or(|it| it.depth == 0)
            }
            Err(_) => false,
        };
        if is_empty
            && self.declared(topic).is_none()
            && self.node().mesh.view().channels(topic.as_str()).is_empty()
        {
            let _ = self.queues.delete_channels(topic, &[], author).await;
        }
    }

    async fn clear_routes_to_former_members(&self, author: &Author) {
        let node = self.node();
        let (view, now, mesh_ms) =
            (node.mesh.view(), WallMs(node.env.wall_ms()), node.broker.clock().mesh_ms());
        let is_gone = |(route, id): &(&bruit_gossip::Policy, NodeId)| match view.member(*id) {
            Some(member) => member.state == MemberState::Left && now.since(member.since_ms) > millis(LINGER),
            // The news of a node may come after its route.
            None => mesh_ms.since(route.set_ms) > millis(LINGER),
        };
        for (route, id) in routes_to_nodes(&view).filter(is_gone) {
            let Ok(exchange) = TopicName::new(&route.pattern) else { continue };
            let did =
                format!("removed the route from {exchange} to the exclusive queues of the former node {id}");
            self.clear(&exchange, &[unset(route)], &did, author).await;
        }
    }

    async fn clear(&self, topic: &TopicName, settings: &[Setting], did: &str, author: &Author) {
        // The next round tries again.
        if !settings.is_empty() && self.change_policies(topic, settings, did, author).await.is_ok() {
            self.delete_unbound(sources_of(settings), author).await;
        }
    }
}
