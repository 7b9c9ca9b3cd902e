//! Adds AMQP clients to a plan: a queue beside the channel `billing`, which shares its policies and faults, and an exchange
//! whose bindings change throughout.
//!
//! They have dice of their own, so they leave the rest of a seed's plan as it is.

use bruit_machine::dice::Dice;

use crate::{draft::Draft, pub_sub};

/// Whether a seed's long or short plan has them without being asked.
pub(crate) fn is_drawn(seed: u64) -> bool {
    Dice::new(seed).fork(21).chance(400)
}

/// A seed's narrow plan, in which hosts come and go as in one about pub/sub.
pub(crate) fn draw(seed: u64) -> Draft {
    let mut draft = pub_sub::draw_hosts(seed);
    draft.set("topics.orders.channels", ["billing"]);
    draft.table("consumers.billing", "channel = 'orders/billing'");
    add(&mut draft);
    draft
}

pub(crate) fn add(draft: &mut Draft) {
    let mut dice = Dice::new(draft.seed).fork(22);
    let has_billing =
        |topic: &&str| channels(draft, topic).is_some_and(|(_, all)| all.contains(&"billing".into()));
    if let Some(topic) = ["orders", "orders.fifo"].into_iter().find(has_billing) {
        queue(draft, topic);
        clients(draft, topic, &mut dice);
    }

    let (kind, rate) = (dice.one_of(&["fanout", "direct", "topic"]), dice.one_of(&["2/s", "4/s"]));
    draft.table("bindings.events", &format!("type = {kind:?}, rate = {rate:?}"));
}

/// The key that lists the channels of a topic, and those.
fn channels(draft: &Draft, topic: &str) -> Option<(String, Vec<String>)> {
    let keys = [format!("topics.'{topic}'.channels"), format!("topics.{topic}.channels")];
    let (listed, key) = keys.into_iter().find_map(|key| Some((draft.get(&key)?, key)))?;
    Some((key, listed.split('"').skip(1).step_by(2).map(str::to_owned).collect()))
}

/// Whatever is set for `billing` or done to it holds for the queue too.
fn queue(draft: &mut Draft, topic: &str) {
    if let Some((key, mut all)) = channels(draft, topic) {
        all.push("amqp".to_owned());
        draft.set(&key, all);
    }
    let (model, queue) = (format!("{topic}/billing"), format!("{topic}/amqp"));
    draft.copy_below(&format!("policies.'{model}'"), &format!("policies.'{queue}'"));

    let copies = Vec::from_iter(draft.faults.iter().filter_map(|fault| fault.aimed_at(&model, &queue)));
    draft.faults.extend(copies);
}

fn clients(draft: &mut Draft, topic: &str, dice: &mut Dice) {
    // The jobs of some combined plans take seconds, so their channels have no room for a busy producer.
    let is_slow = draft.entries().any(|(key, value)| key.ends_with(".takes") && value == "4s");
    let rate = if is_slow { "10/m" } else { dice.one_of(&["30/m", "1/s", "2/s"]) };
    let mut producer = format!("topic = {topic:?}, protocol = 'amqp', rate = {rate:?}");
    if dice.chance(500) {
        producer += ", via = 'shop'";
    }
    if dice.chance(300) {
        producer += ", batch = 3";
    }
    if draft.policies("dedupe").next().is_some() && dice.chance(300) {
        producer += ", repeats = '20%'";
    }
    draft.table("producers.publisher-amqp", &producer);

    let (count, ready) = (dice.one_of(&[1, 2, 3]), dice.one_of(&[1, 10, 200]));
    let takes = dice.one_of(&["1ms", "5ms", "50ms"]);
    let has_last_attempt = [format!("{topic}/amqp"), format!("{topic}/*")]
        .iter()
        .any(|pattern| draft.has(&format!("policies.'{pattern}'.max-attempts")));
    let failures = match dice.chance(500) {
        true if has_last_attempt => ", poison = '8%'",
        true => ", fails = '15%'",
        false => "",
    };
    let shared = format!("channel = '{topic}/amqp', ready = {ready}, takes = {takes:?}");
    // These names sort last, so that the other consumers keep their nodes.
    draft.table("consumers.worker-amqp", &format!("{shared}, protocol = 'amqp', count = {count}{failures}"));
    if dice.chance(200) {
        let protocol = dice.one_of(&["nsq", "http", "push", "sqs"]);
        draft.table("consumers.worker-beside-amqp", &format!("{shared}, protocol = {protocol:?}"));
    }
}

#[cfg(test)]
mod tests {
    use bruit_plans::plan::Protocol;

    use crate::{faults::Size, recipe::Recipe};

    #[test]
    fn every_plan_can_have_amqp_and_keeps_all_else() {
        for (seed, size) in (1..=120).zip([Size::Full, Size::Short].into_iter().cycle()) {
            let recipe = Recipe { amqp: true, ..Recipe::of(size) };
            assert_eq!(recipe.plan(seed).unwrap().bindings.len(), 1);

            let mut draft = recipe.base(seed);
            let before = draft.to_string();
            super::add(&mut draft);
            let after = draft.to_string().replace(", \"amqp\"]", "]");
            assert!(before.lines().all(|line| after.contains(line)), "seed {seed}");
        }
    }

    #[test]
    fn a_narrow_plan_has_a_producer_and_a_consumer() {
        for seed in 1..=40 {
            let plan = Recipe { amqp: true, ..Recipe::of(Size::Narrow) }.plan(seed).unwrap();
            assert!(plan.producers.iter().any(|it| it.protocol == Protocol::Amqp));
            assert!(plan.consumers.iter().any(|it| it.protocol == Protocol::Amqp));
        }
    }
}
