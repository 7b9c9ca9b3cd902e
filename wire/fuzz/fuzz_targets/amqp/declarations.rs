//! What holds for the arguments of any method: they are refused with a reason that can be sent, or survive as policies.

use amq_protocol::{
    protocol::{AMQPClass, basic, exchange, queue},
    types::FieldTable,
};
use bruit_policy::{
    Policies, Policy, Route, When,
    amqp::{Binding, POLICY_MAX},
};

use crate::{
    NodeId,
    arguments::{Declared, Settings, consumer_timeout},
    codec::Result,
    name::Name,
    stream::written,
};

pub fn check(method: &AMQPClass) {
    let checked = match method {
        AMQPClass::Queue(queue::AMQPMethod::Declare(declare)) => check_queue(declare),
        AMQPClass::Exchange(exchange::AMQPMethod::Declare(declare)) => check_exchange(declare),
        AMQPClass::Queue(queue::AMQPMethod::Bind(bind)) => {
            ["amq.direct", "amq.fanout", "amq.topic", "amq.headers"]
                .iter()
                .try_for_each(|it| check_binding(it, bind))
        }
        AMQPClass::Basic(basic::AMQPMethod::Consume(it)) => consumer_timeout(&it.arguments).map(drop),
        _ => Ok(()),
    };
    if let Err(why) = checked {
        assert!(why.code.is_soft());
        written(1, &why.closing_channel());
    }
}

fn accepted(policies: Vec<Policy>) -> Policies {
    for policy in &policies {
        assert_eq!(policy.check(), Ok(()), "{policy:?}");
        assert!(policy.pattern.len() + policy.key.len() + policy.value.len() <= POLICY_MAX, "{policy:?}");
    }
    Policies::new(policies.into_iter())
}

fn assert_declared(declared: Option<Declared>, settings: &Settings, name: &Name, owns_topic: bool) {
    let declared = declared.unwrap();
    assert_eq!(declared.settings.check_same(settings, name), Ok(()));
    assert_eq!(
        (&declared.name, &*declared.vhost, declared.owns_topic),
        (&name.text, &*name.vhost, owns_topic)
    );
}

/// The flag `passive` has no part in a declaration, so it chooses the virtual host here, and `nowait` who owns the topic.
fn check_queue(declare: &queue::Declare) -> Result {
    let (settings, text) = (Settings::of_queue(declare)?, declare.queue.as_str());
    let name = Name::queue(&if declare.passive { text } else { "/" }.into(), text);
    let topic = match (declare.exclusive, declare.auto_delete) {
        (true, _) => name.topic_at(NodeId::new(7)),
        (false, true) => name.auto_delete_topic(),
        (false, false) => name.topic.clone(),
    };
    let policies = accepted(settings.queue_policies(&name, &topic, declare.nowait));
    assert_declared(Declared::queue(&policies, &topic), &settings, &name, declare.nowait);
    settings.check_same(&Settings::of_plain_queue(), &name)
}

fn check_exchange(declare: &exchange::Declare) -> Result {
    let (settings, text) = (Settings::of_exchange(declare)?, declare.exchange.as_str());
    let name = Name::exchange(&if declare.passive { text } else { "/" }.into(), text);
    let policies = accepted(settings.exchange_policies(&name));
    assert_declared(Declared::exchange(&policies, &name.topic), &settings, &name, false);
    Ok(())
}

/// A binding takes the message that has just its key and its headers, also when it is read back from its route.
fn check_binding(built_in: &str, bind: &queue::Bind) -> Result {
    let (key, vhost) = (bind.routing_key.as_str(), "/".into());
    let (binding, identity) = Settings::of_built_in(built_in).unwrap().binding(key, &bind.arguments)?;
    let mut bindings = vec![binding.clone()];
    let [source, target] =
        [Name::exchange(&vhost, bind.exchange.as_str()), Name::queue(&vhost, bind.queue.as_str())];
    if let Ok(policy) = binding.route(&source.topic, &target.topic, &identity) {
        let When::Bound(read) = Route::of(&policy).unwrap().when else { panic!("{policy:?} is no binding") };
        accepted(vec![policy]);
        bindings.push(read);
    }

    if !is_ambiguous(&binding, &bind.arguments) {
        let properties = basic::AMQPProperties::default().with_headers(bind.arguments.clone());
        let stored = crate::codec::message::stored_headers(("", key), &properties, &[]);
        assert!(bindings.iter().all(|it| it.fits(stored.headers())), "{bindings:?}");
    }
    Ok(())
}

/// Nothing has any of no headers. Of names that differ only in case one is compared, and only a message's first 128 are.
fn is_ambiguous(binding: &Binding, arguments: &FieldTable) -> bool {
    let Binding::Headers { needs_all, pairs } = binding else { return false };
    let fields = arguments.inner();
    let is_twice = |name: &str| fields.keys().filter(|it| it.as_str().eq_ignore_ascii_case(name)).count() > 1;
    (!needs_all && pairs.is_empty()) || fields.len() > 128 || pairs.iter().any(|(name, _)| is_twice(name))
}
