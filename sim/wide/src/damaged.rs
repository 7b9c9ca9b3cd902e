//! Plans that damage one part of a journal while the mesh is safe, by a flipped bit or a bad block.
//!
//! Just before that, requests leave records of every kind whose messages are still unfinished. Afterwards the disks get further
//! trouble that must cost nothing: reads that fail for a while, a start without any room, or the loss of the other copy.

use bruit_machine::dice::Dice;

use crate::draft::Draft;

/// When the mesh first counts as safe, ms.
const SAFE: u64 = 21_000;
/// Those that are the hardest to repair come more often.
const PARTS: [&str; 14] = [
    "messages",
    "messages",
    "messages",
    "redelivered",
    "redelivered",
    "redelivered",
    "control",
    "control",
    "control",
    "finished",
    "requeued",
    "index",
    "front",
    "checkpoint",
];
const REQUESTS: [&str; 7] = [
    "redrive jobs/work",
    "redrive jobs/work",
    "replay orders/billing",
    "create orders/late",
    "pause orders for 500ms",
    "pause jobs/work for 500ms",
    "pause orders/billing for 6s",
];

pub(crate) fn draw(seed: u64) -> Draft {
    let mut dice = Dice::new(seed);
    let nodes = dice.between(2, 3);
    let hit = dice.between(1, nodes);
    let mut draft = Draft::wide(seed, 40_000);
    draft.set("nodes", nodes);
    add_queues(&mut draft);

    draft.fault(25_000, "kill producers for 1h");
    for (consumer, from) in [("audit", 0), ("late", 0), ("work", SAFE - 4_000), ("billing", SAFE - 4_000)] {
        if dice.chance(650) {
            draft.fault_for(from, &format!("kill {consumer}"), SAFE + dice.between(1_000, 8_000) - from);
        }
    }
    for request in REQUESTS {
        if dice.chance(450) {
            draft.fault(SAFE - dice.between(100, 3_000), request);
        }
    }

    let part = dice.one_of(&PARTS);
    let how = if dice.chance(550) { "unreadable" } else { "flipped" };
    let crash = if part != "messages" || dice.chance(250) { " crash" } else { "" };
    draft.fault(SAFE, format!("damage n{hit} when safe with {how}={part}{crash}"));
    add_aftermath(&mut draft, &mut dice, hit, hit % nodes + 1);

    draft.set("settings.segment_size", if part == "index" || dice.chance(500) { "64KiB" } else { "1MiB" });
    draft.set("settings.cache_size", "16KiB");
    if dice.chance(500) {
        draft.set("policies.orders.keep", "1h");
    }
    draft
}

fn add_queues(draft: &mut Draft) {
    draft.set("topics.orders.channels", ["billing", "audit", "late"]);
    draft.set("topics.jobs.channels", ["work"]);
    draft.table("producers.shop", "topic = 'orders', rate = '8/s', size = '1000'");
    draft.table("producers.planner", "topic = 'jobs', rate = '6/s', size = '1000'");
    draft.table("producers.later", "topic = 'jobs', rate = '1/s', size = '200', defer = '8s'");
    draft.table("consumers.billing", "channel = 'orders/billing', fails = '10%'");
    draft.set("consumers.audit.channel", "orders/audit");
    draft.set("consumers.late.channel", "orders/late");
    draft.table("consumers.work", "channel = 'jobs/work', fails = '25%'");
    draft.set("policies.'jobs/work'.max-attempts", "1");
}

/// Add what follows the damage on the node that is `hit`.
fn add_aftermath(draft: &mut Draft, dice: &mut Dice, hit: u64, other: u64) {
    let soon = SAFE + dice.between(5, 4_000);
    let either = if dice.chance(500) { hit } else { other };
    match dice.below(7) {
        0 => draft
            .fault(soon, format!("fail-disk n{either} for 6s with reads={}/1000", dice.between(100, 1_000))),
        1 => {
            draft.fault(soon, format!("fill-disk n{hit} for 6s with room=0"));
            draft.fault(soon + 500, format!("kill n{hit}"));
        }
        // The repair has to wait, and the node must remember that over a restart.
        2 => {
            draft.fault(SAFE + dice.between(5, 30), format!("kill n{other} for 9s"));
            draft.fault(SAFE + 6_000, format!("restart n{hit}"));
        }
        3 => draft.fault_for(soon, &format!("power-off n{either}"), dice.between(100, 9_000)),
        4 => {
            draft.fault(30_000, format!("destroy n{either} for 1s when safe"));
            draft.length_ms = 95_000;
        }
        _ => {}
    }
}
