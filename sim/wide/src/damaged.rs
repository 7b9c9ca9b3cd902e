//! Plans that damage one part of a journal while the mesh is safe, by a flipped bit or a bad block.
//!
//! Just before that, requests leave records of every kind whose messages are still unfinished. Afterwards the disks get further
//! trouble that must cost nothing: reads that fail for a while, a start without any room, or the loss of the other copy.

use bruit_machine::dice::Dice;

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
const QUEUES: &str = "\
topics.orders.channels = ['billing', 'audit', 'late']
topics.jobs.channels = ['work']
producers.shop = { topic = 'orders', rate = '8/s', size = '1000' }
producers.planner = { topic = 'jobs', rate = '6/s', size = '1000' }
producers.later = { topic = 'jobs', rate = '1/s', size = '200', defer = '8s' }
consumers.billing = { channel = 'orders/billing', fails = '10%' }
consumers.audit.channel = 'orders/audit'
consumers.late.channel = 'orders/late'
consumers.work = { channel = 'jobs/work', fails = '25%' }
policies.'jobs/work'.max-attempts = '1'
";

pub(crate) fn draw(seed: u64) -> String {
    let mut dice = Dice::new(seed);
    let nodes = dice.between(2, 3);
    let hit = dice.between(1, nodes);
    let mut faults = vec!["25s kill producers for 1h".to_owned()];
    for (consumer, from) in [("audit", 0), ("late", 0), ("work", SAFE - 4_000), ("billing", SAFE - 4_000)] {
        if dice.chance(650) {
            faults
                .push(format!("{from}ms kill {consumer} for {}ms", SAFE + dice.between(1_000, 8_000) - from));
        }
    }
    for request in REQUESTS {
        if dice.chance(450) {
            faults.push(format!("{}ms {request}", SAFE - dice.between(100, 3_000)));
        }
    }

    let part = PARTS[dice.index(PARTS.len())];
    let how = if dice.chance(550) { "unreadable" } else { "flipped" };
    let crash = if part != "messages" || dice.chance(250) { " crash" } else { "" };
    faults.push(format!("{SAFE}ms damage n{hit} when safe with {how}={part}{crash}"));

    let length = add_aftermath(&mut dice, hit, hit % nodes + 1, &mut faults);
    let segment = if part == "index" || dice.chance(500) { "64KiB" } else { "1MiB" };
    let keep = if dice.chance(500) { "policies.orders.keep = '1h'\n" } else { "" };
    format!(
        "seed = {seed}\nlength = '{length}s'\nsettle = '10m'\naudit = true\nnodes = {nodes}\nfaults = {faults:#?}\n\
         settings = {{ segment_size = '{segment}', cache_size = '16KiB' }}\n{QUEUES}{keep}"
    )
}

/// Add what follows the damage on the node that is `hit`, and return the plan's length in seconds.
fn add_aftermath(dice: &mut Dice, hit: u64, other: u64, faults: &mut Vec<String>) -> u64 {
    let soon = SAFE + dice.between(5, 4_000);
    let either = if dice.chance(500) { hit } else { other };
    match dice.below(7) {
        0 => faults.push(format!(
            "{soon}ms fail-disk n{either} for 6s with reads={}/1000",
            dice.between(100, 1_000)
        )),
        1 => {
            faults.push(format!("{soon}ms fill-disk n{hit} for 6s with room=0"));
            faults.push(format!("{}ms kill n{hit}", soon + 500));
        }
        // The repair has to wait, and the node must remember that over a restart.
        2 => {
            faults.push(format!("{}ms kill n{other} for 9s", SAFE + dice.between(5, 30)));
            faults.push(format!("{}ms restart n{hit}", SAFE + 6_000));
        }
        3 => faults.push(format!("{soon}ms power-off n{either} for {}ms", dice.between(100, 9_000))),
        4 => {
            faults.push(format!("30s destroy n{either} for 1s when safe"));
            return 95;
        }
        _ => {}
    }
    40
}
