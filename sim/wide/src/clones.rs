//! Plans in which hosts start from an image of `n1`, and clients publish at all of them.
//!
//! The clones start together or in turns, and may be cut off or crash. No disk is lost, so every message has to come.

use bruit_machine::dice::Dice;

use crate::draft::Draft;

pub(crate) fn draw(seed: u64) -> Draft {
    let mut dice = Dice::new(seed);
    let first = dice.between(1, 3);
    let nodes = first + dice.between(2, 3);
    let clones = Vec::from_iter((first + 1..=nodes).map(|node| format!("n{node}")));

    let begin = dice.between(4_000, 8_000);
    let mut draft = Draft::wide(seed, 40_000);
    draft.set("nodes", nodes);
    draft.set("settings.segment_size", "256KiB");
    if dice.chance(600) {
        draft.fault(dice.between(0, 2_000), "backup n1");
    }
    // Clones refuse to start beside an original that they reach.
    if dice.chance(850) {
        let verb = dice.one_of(&["kill", "restart", "power-off", "partition", "stall"]);
        draft.fault_for(begin - dice.between(1, 1_900), &format!("{verb} n1"), dice.between(3_500, 20_000));
    }
    if dice.chance(700) {
        together(&mut draft, &mut dice, &clones, begin);
    } else {
        in_turns(&mut draft, &mut dice, &clones, begin);
    }
    if dice.chance(200) {
        draft.fault(begin, format!("delay all losing {}% for 10s", dice.between(1, 20)));
    }

    for topic in 0..2 {
        let [producer, consumer] = [(); 2].map(|()| dice.one_of(&["nsq", "http"]));
        draft.set(&format!("topics.t{topic}.channels"), ["c"]);
        draft.table(
            &format!("consumers.c{topic}"),
            &format!("channel = 't{topic}/c', count = 2, protocol = '{consumer}'"),
        );
        draft.table(
            &format!("producers.p{topic}"),
            &format!("topic = 't{topic}', rate = '15/s', protocol = '{producer}'"),
        );
        // The image then has a backlog.
        if dice.chance(500) {
            draft.fault_for(0, &format!("kill c{topic}"), dice.between(3_000, 30_000));
        }
        for (policy, value) in [("keep", "1h"), ("home", "one")] {
            if dice.chance(200) {
                draft.set(&format!("policies.t{topic}.{policy}"), value);
            }
        }
    }
    draft
}

/// The clones start in the same millisecond.
fn together(draft: &mut Draft, dice: &mut Dice, clones: &[String], begin: u64) {
    draft.fault(begin, format!("add {} from n1", clones.join(",")));
    for clone in clones {
        if dice.chance(400) {
            // With `n2`, it may have a replica on its side.
            let company = if dice.chance(400) { ",n2" } else { "" };
            draft.fault_for(begin - 1, &format!("partition {clone}{company}"), dice.between(2_000, 20_000));
        }
        if dice.chance(400) {
            let verb = dice.one_of(&["kill", "restart", "power-off"]);
            // They have looked for their original for a second, and find each other right after that.
            let within = if dice.chance(500) { 300 } else { 15_000 };
            let at = begin + 1_000 + dice.between(0, within);
            draft.fault_for(at, &format!("{verb} {clone}"), dice.between(100, 8_000));
        }
    }
}

/// Each clone is gone before the next one starts. In the end all come back.
fn in_turns(draft: &mut Draft, dice: &mut Dice, clones: &[String], mut at: u64) {
    for clone in clones {
        draft.fault(at, format!("add {clone} from n1"));
        if dice.chance(300) {
            draft.fault(at - 1, format!("partition {clone} for 5s"));
        }
        at += dice.between(2_500, 5_000);
        let verb = dice.one_of(&["kill", "restart"]);
        draft.fault_for(at, &format!("{verb} {clone}"), dice.between(10_000, 15_000));
        at += dice.between(100, 1_000);
    }
}
