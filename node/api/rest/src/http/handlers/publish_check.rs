//! `/publish/check`: what is known to stand in the way of a publish.

use std::collections::BTreeSet;

use bruit_broker::{Admit, Charge};
use bruit_cluster::ask::{INTERACTIVE, Who};
use bruit_http::{
    publish_check::PublishCheck,
    reply::{self, Answer},
};
use bruit_wire::TopicName;

use crate::http::call::Call;

/// `POST /publish/check?topic=`: stores and creates nothing.
pub(crate) async fn check(call: Call) -> Answer {
    let (broker, limits) = (&call.state.broker, &call.state.config.limits);
    let router = &call.state.front.queues.router;
    let source: TopicName = call.query.name("topic")?;
    let (policies, view) = (broker.policies(), call.state.mesh.view());

    let (mut refusal, mut homes) = (None, BTreeSet::new());
    for topic in std::iter::once(&source).chain(policies.downstream_of(&source)) {
        let name = topic.as_str();
        let home = view.home(name).filter(|_| policies.has_home(name)).and_then(|home| home.current());
        match home {
            Some(term) if term.node != view.me() => homes.extend([term.node]),
            // The node that asks would store this one itself.
            None if call.is_from_peer() => {}
            _ if refusal.is_none() => {
                refusal = router
                    .check(topic)
                    .room(Admit::Client, Charge::Publish, 0)
                    .err()
                    .map(|why| why.to_string());
            }
            _ => {}
        }
    }

    if refusal.is_none() && !homes.is_empty() {
        let answers = call.ask::<PublishCheck>(Who::Only(&Vec::from_iter(homes)), INTERACTIVE, None).await;
        refusal = answers.nodes.into_iter().find_map(|it| it.value.refusal);
    }
    Ok(reply::json(&PublishCheck {
        max_msg_size: limits.max_msg_size,
        max_body_size: limits.max_body_size,
        refusal,
    }))
}
