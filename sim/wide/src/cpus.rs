//! Makes one, some or all hosts of a drawn plan short of CPU.
//!
//! **Invariant:** that ends with the plan at the latest, so a backlog that stays is the nodes' fault.

use anyhow::Result;
use bruit_machine::dice::Dice;
use bruit_plans::plan::{Mode, Plan};

use crate::draft::{Draft, Fault};

/// From a host that cannot keep up with anything to one that only does things in another order.
const SHARES: [&str; 6] = ["0.03%", "0.1%", "0.2%", "0.5%", "1%", "5%"];

pub(crate) fn slow_down(draft: &mut Draft) -> Result<()> {
    let plan = draft.plan(Mode::Simulation)?;
    let mut dice = Dice::new(draft.seed).fork(16);
    let mut part = draft.part();
    part.faults = (0..=dice.index(2)).map(|_| fault(&plan, &mut dice)).collect();
    draft.add(part);
    Ok(())
}

fn fault(plan: &Plan, dice: &mut Dice) -> Fault {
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
    Fault::new(at, format!("slow-cpu {hosts} to {share} for {lasts}ms"))
}

#[cfg(test)]
mod tests {
    use bruit_plans::fault::Kind;

    use crate::{faults::Size, recipe::Recipe};

    #[test]
    fn ordinary_seeds_slow_down_one_some_or_all_hosts() {
        let faults =
            Vec::from_iter((1..=20).flat_map(|nth| Recipe::of(Size::Full).plan(7 * nth).unwrap().faults));
        let targets =
            Vec::from_iter(faults.iter().filter(|it| it.kind == Kind::SlowCpu).map(|it| it.name.as_str()));
        assert!(targets.len() >= 20 && targets.contains(&"all"), "{targets:?}");
        assert!(targets.iter().any(|hosts| hosts.contains(',')), "{targets:?}");
        assert!(targets.iter().any(|hosts| *hosts != "all" && !hosts.contains(',')), "{targets:?}");
    }
}
