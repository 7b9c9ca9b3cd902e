//! Makes one, some or all hosts of a drawn plan short of CPU.
//!
//! **Invariant:** that ends with the plan at the latest, so a backlog that stays is the nodes' fault.

use anyhow::Result;
use bruit_chaos::{Mode, Plan};
use bruit_machine::dice::Dice;

/// From a host that cannot keep up with anything to one that only does things in another order.
const SHARES: [&str; 6] = ["0.03%", "0.1%", "0.2%", "0.5%", "1%", "5%"];

/// Add to the `text` of a seed's plan.
pub(crate) fn slow_down(text: &str, seed: u64) -> Result<String> {
    let plan = Plan::parse(text, "plan".as_ref(), Mode::Simulation)?;
    let mut dice = Dice::new(seed).fork(16);
    let count = 1 + dice.index(2);
    let faults = String::from_iter((0..count).map(|_| format!("    {:?},\n", fault(&plan, &mut dice))));
    Ok(text.replacen("faults = [\n", &format!("faults = [\n{faults}"), 1))
}

fn fault(plan: &Plan, dice: &mut Dice) -> String {
    let mut names = Vec::from_iter(plan.nodes.iter().map(|(name, _)| name.as_str()));
    let first = dice.index(names.len());
    names.rotate_left(first);
    let hosts = match dice.index(3) {
        0 => names[0].to_owned(),
        1 => names[..names.len().div_ceil(2)].join(","),
        _ => "all".to_owned(),
    };

    let share = SHARES[dice.index(SHARES.len())];
    let length = plan.length.as_millis() as u64;
    let (at, lasts) = (dice.between(0, length / 2), dice.between(length / 20, length / 2));
    format!("{at}ms slow-cpu {hosts} to {share} for {lasts}ms")
}

#[cfg(test)]
mod tests {
    use crate::mesh::{Size, plan};

    #[test]
    fn ordinary_seeds_slow_down_one_some_or_all_hosts() {
        let text = String::from_iter((1..=20).map(|nth| plan(7 * nth, Size::Full).unwrap().to_toml(1)));
        let targets =
            Vec::from_iter(text.split(" slow-cpu ").skip(1).filter_map(|rest| rest.split(' ').next()));
        assert!(targets.len() >= 20 && targets.contains(&"all"), "{targets:?}");
        assert!(targets.iter().any(|hosts| hosts.contains(',')), "{targets:?}");
        assert!(targets.iter().any(|hosts| *hosts != "all" && !hosts.contains(',')), "{targets:?}");
    }
}
