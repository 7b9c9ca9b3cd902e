//! Plans in which an owner and its replica are down for so long that `bruit doctor` has to name their backlog, and what the last
//! node takes alone. Random faults hardly ever overlap for that long.

use bruit_machine::dice::Dice;

use crate::draft::Draft;

pub(crate) fn draw(seed: u64) -> Draft {
    let mut dice = Dice::new(seed);
    let mut draft = Draft::wide(seed, 70_000);
    draft.fault(0, "kill t/c for 1h");
    for node in ["a1", "b1"] {
        let verb = dice.one_of(&["restart", "kill", "power-off"]);
        draft.fault(dice.between(15_000, 16_000), format!("{verb} {node} for 1h"));
    }

    draft.table("nodes", "a = 2, b = 1");
    draft.set("settings.warn_after", "10s");
    draft.set("settings.when_alone", "accept");
    draft.set("topics.t.channels", ["c"]);
    draft.table("producers.p", "topic = 't', rate = '1/s'");
    draft.set("consumers.c.channel", "t/c");
    draft
}

#[cfg(test)]
mod tests {
    use crate::{faults::Size, paths, recipe::Recipe};

    #[test]
    fn doctor_is_judged_on_messages_that_are_unserved_or_at_risk() {
        let (report, _) = paths::simulate(&Recipe::of(Size::Full).plan(59).unwrap(), 59, false).unwrap();
        assert!(report.findings.is_empty(), "{}", report.to_text());
        assert!(report.checks.has_judged("told_unserved") && report.checks.has_judged("told_at_risk"));
    }
}
