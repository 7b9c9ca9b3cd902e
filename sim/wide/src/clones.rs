//! Plans in which hosts start from an image of `n1`, and clients publish at all of them.
//!
//! The clones start together or in turns, and may be cut off or crash. No disk is lost, so every message has to come.

use bruit_machine::dice::Dice;

pub(crate) fn draw(seed: u64) -> String {
    let mut dice = Dice::new(seed);
    let first = dice.between(1, 3);
    let nodes = first + dice.between(2, 3);
    let clones = Vec::from_iter((first + 1..=nodes).map(|node| format!("n{node}")));

    let begin = dice.between(4_000, 8_000);
    let mut faults = Vec::new();
    if dice.chance(600) {
        faults.push(format!("{}ms backup n1", dice.between(0, 2_000)));
    }
    // Clones refuse to start beside an original that they reach.
    if dice.chance(850) {
        let verb = ["kill", "restart", "power-off", "partition", "stall"][dice.index(5)];
        faults.push(format!(
            "{}ms {verb} n1 for {}ms",
            begin - dice.between(1, 1_900),
            dice.between(3_500, 20_000)
        ));
    }
    faults.extend(if dice.chance(700) {
        together(&mut dice, &clones, begin)
    } else {
        in_turns(&mut dice, &clones, begin)
    });
    if dice.chance(200) {
        faults.push(format!("{begin}ms delay all losing {}% for 10s", dice.between(1, 20)));
    }

    let mut queues = String::new();
    for topic in 0..2 {
        let [producer, consumer] = [(); 2].map(|()| ["nsq", "http"][dice.index(2)]);
        queues += &format!(
            "topics.t{topic}.channels = ['c']\n\
             consumers.c{topic} = {{ channel = 't{topic}/c', count = 2, protocol = '{consumer}' }}\n\
             producers.p{topic} = {{ topic = 't{topic}', rate = '15/s', protocol = '{producer}' }}\n"
        );
        // The image then has a backlog.
        if dice.chance(500) {
            faults.push(format!("0s kill c{topic} for {}ms", dice.between(3_000, 30_000)));
        }
        for policy in ["keep = '1h'", "home = 'one'"] {
            if dice.chance(200) {
                queues += &format!("policies.t{topic}.{policy}\n");
            }
        }
    }

    format!(
        "seed = {seed}\nlength = '40s'\nsettle = '10m'\naudit = true\nnodes = {nodes}\nfaults = {faults:#?}\n\
         settings = {{ segment_size = '256KiB' }}\n{queues}"
    )
}

/// The clones start in the same millisecond.
fn together(dice: &mut Dice, clones: &[String], begin: u64) -> Vec<String> {
    let mut faults = vec![format!("{begin}ms add {} from n1", clones.join(","))];
    for clone in clones {
        if dice.chance(400) {
            // With `n2`, it may have a replica on its side.
            let company = if dice.chance(400) { ",n2" } else { "" };
            faults.push(format!(
                "{}ms partition {clone}{company} for {}ms",
                begin - 1,
                dice.between(2_000, 20_000)
            ));
        }
        if dice.chance(400) {
            let verb = ["kill", "restart", "power-off"][dice.index(3)];
            // They have looked for their original for a second, and find each other right after that.
            let within = if dice.chance(500) { 300 } else { 15_000 };
            let at = begin + 1_000 + dice.between(0, within);
            faults.push(format!("{at}ms {verb} {clone} for {}ms", dice.between(100, 8_000)));
        }
    }
    faults
}

/// Each clone is gone before the next one starts. In the end all come back.
fn in_turns(dice: &mut Dice, clones: &[String], mut at: u64) -> Vec<String> {
    let mut faults = Vec::new();
    for clone in clones {
        faults.push(format!("{at}ms add {clone} from n1"));
        if dice.chance(300) {
            faults.push(format!("{}ms partition {clone} for 5s", at - 1));
        }
        at += dice.between(2_500, 5_000);
        let verb = ["kill", "restart"][dice.index(2)];
        faults.push(format!("{at}ms {verb} {clone} for {}ms", dice.between(10_000, 15_000)));
        at += dice.between(100, 1_000);
    }
    faults
}
