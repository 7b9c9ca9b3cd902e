//! Plans in which an owner and its replica are down for so long that `bruit doctor` has to name their backlog, and what the last
//! node takes alone. Random faults hardly ever overlap for that long.

use bruit_machine::dice::Dice;

pub(crate) fn draw(seed: u64) -> String {
    let mut dice = Dice::new(seed);
    let faults = String::from_iter(["a1", "b1"].map(|node| {
        let verb = ["restart", "kill", "power-off"][dice.index(3)];
        format!("    '{}ms {verb} {node} for 1h',\n", dice.between(15_000, 16_000))
    }));
    format!(
        "seed = {seed}\nlength = '70s'\nfaults = [\n    '0s kill t/c for 1h',\n{faults}]\nsettle = '10m'\naudit = true\n\
         nodes = {{ a = 2, b = 1 }}\nsettings.warn_after = '10s'\nsettings.when_alone = 'accept'\ntopics.t.channels = ['c']\n\
         producers.p = {{ topic = 't', rate = '1/s' }}\nconsumers.c.channel = 't/c'\n"
    )
}

#[cfg(test)]
mod tests {
    use crate::{
        mesh::{self, Size},
        paths,
    };

    #[test]
    fn doctor_is_judged_on_messages_that_are_unserved_or_at_risk() {
        let (report, _) = paths::simulate(&mesh::plan(59, Size::Full).unwrap(), 59, false).unwrap();
        assert!(report.findings.is_empty(), "{}", report.to_text());
        assert!(report.checks.has_judged("told_unserved") && report.checks.has_judged("told_at_risk"));
    }
}
