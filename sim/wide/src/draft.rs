//! A plan while it is being drawn. Every kind of plan fills a [`Draft`], and only that writes the text which users read.
//!
//! **Invariant:** a seed means the same plan for good, since tests and docs name seeds. The order of faults and of entries is a
//! part of that: it decides which of two faults at one time comes first, and how clients are dealt to nodes.

use std::fmt;

use anyhow::Result;
use bruit_plans::{
    fault::Kind,
    plan::{Mode, Plan},
};

/// One line of a plan's `faults`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Fault {
    pub(crate) at_ms: u64,
    /// Its verb, its target and its clauses.
    words: String,
}

impl Fault {
    pub(crate) fn new(at_ms: u64, words: impl Into<String>) -> Self {
        Self { at_ms, words: words.into() }
    }

    pub(crate) fn is(&self, kind: Kind) -> bool {
        self.words.split(' ').next() == Some(kind.verb())
    }

    pub(crate) fn target(&self) -> &str {
        self.words.split(' ').nth(1).unwrap_or_default()
    }

    /// The same fault for `another` target, if it names this `one`.
    pub(crate) fn aimed_at(&self, one: &str, another: &str) -> Option<Self> {
        self.words.contains(one).then(|| Self::new(self.at_ms, self.words.replace(one, another)))
    }

    /// Add the clause `with`.
    pub(crate) fn add_detail(&mut self, detail: &str) {
        self.words += &format!(" with {detail}");
    }
}

/// A plan, or a part that is [added](Self::add) to one. It displays as TOML.
#[derive(Debug, Clone)]
pub(crate) struct Draft {
    pub(crate) seed: u64,
    pub(crate) length_ms: u64,
    pub(crate) faults: Vec<Fault>,
    /// When the last of those is over that [`Self::fault`] and [`Self::fault_for`] have added. The former count as brief, so
    /// one that is `for 1h` does not make a plan longer.
    pub(crate) end_ms: u64,
    /// Dotted keys, and their values in TOML.
    entries: Vec<(String, String)>,
}

impl Draft {
    /// A draft without any entry.
    pub(crate) const fn new(seed: u64, length_ms: u64) -> Self {
        Self { seed, length_ms, faults: Vec::new(), end_ms: 0, entries: Vec::new() }
    }

    /// A plan whose audit reads the disks too.
    pub(crate) fn wide(seed: u64, length_ms: u64) -> Self {
        let mut draft = Self::new(seed, length_ms);
        draft.set("settle", "10m");
        draft.set("audit", true);
        draft
    }

    /// A tiny plan, which is judged only by what clients see.
    pub(crate) fn narrow(seed: u64, length_ms: u64) -> Self {
        let mut draft = Self::new(seed, length_ms);
        draft.set("settle", "3m");
        draft.set("audit", "clients");
        draft
    }

    /// An empty part of this plan.
    pub(crate) const fn part(&self) -> Self {
        Self::new(self.seed, self.length_ms)
    }

    /// Put the faults of a `part` before those so far, and its entries behind them.
    pub(crate) fn add(&mut self, part: Self) {
        self.faults.splice(..0, part.faults);
        self.entries.extend(part.entries);
    }

    pub(crate) fn fault(&mut self, at_ms: u64, words: impl Into<String>) {
        self.faults.push(Fault::new(at_ms, words));
        self.end_ms = self.end_ms.max(at_ms);
    }

    pub(crate) fn fault_for(&mut self, at_ms: u64, words: &str, lasts_ms: u64) {
        self.fault(at_ms, format!("{words} for {lasts_ms}ms"));
        self.end_ms = self.end_ms.max(at_ms + lasts_ms);
    }

    /// Faults that begin together keep their order.
    pub(crate) fn sort_faults(&mut self) {
        self.faults.sort_by_key(|fault| fault.at_ms);
    }

    /// Give a key a number, a switch, a string or a list of strings. Rust's `Debug` writes those as TOML does.
    pub(crate) fn set(&mut self, key: &str, value: impl fmt::Debug) {
        self.put(key, format!("{value:?}"));
    }

    pub(crate) fn set_unless_drawn(&mut self, key: &str, value: &str) {
        if !self.has(key) {
            self.set(key, value);
        }
    }

    /// Give a key an inline table. Its `fields` are TOML, such as `topic = 't', size = 60`.
    pub(crate) fn table(&mut self, key: &str, fields: &str) {
        self.put(key, format!("{{ {fields} }}"));
    }

    fn put(&mut self, key: &str, value: String) {
        match self.entries.iter_mut().find(|(known, _)| known == key) {
            Some((_, earlier)) => *earlier = value,
            None => self.entries.push((key.to_owned(), value)),
        }
    }

    /// Remove the keys below this one.
    pub(crate) fn remove_below(&mut self, key: &str) {
        let prefix = format!("{key}.");
        self.entries.retain(|(known, _)| !known.starts_with(&prefix));
    }

    /// Give `another` key all that is below this `one`.
    pub(crate) fn copy_below(&mut self, one: &str, another: &str) {
        for (key, value) in self.entries.clone() {
            if let Some(rest) = key.strip_prefix(one).filter(|rest| rest.starts_with('.')) {
                self.put(&format!("{another}{rest}"), value);
            }
        }
    }

    pub(crate) fn sort_entries(&mut self) {
        self.entries.sort();
    }

    /// Each key with its value. A string comes without its quotes.
    pub(crate) fn entries(&self) -> impl Iterator<Item = (&str, &str)> {
        self.entries.iter().map(|(key, value)| (key.as_str(), value.trim_matches('"')))
    }

    pub(crate) fn get(&self, key: &str) -> Option<&str> {
        self.entries().find(|(known, _)| *known == key).map(|(_, value)| value)
    }

    pub(crate) fn has(&self, key: &str) -> bool {
        self.get(key).is_some()
    }

    /// The values that have been [set](Self::set) for a policy, under any pattern.
    pub(crate) fn policies(&self, policy: &str) -> impl Iterator<Item = &str> {
        let is_it = move |key: &str| key.starts_with("policies.") && key.rsplit('.').next() == Some(policy);
        self.entries().filter(move |(key, _)| is_it(key)).map(|(_, value)| value)
    }

    /// The plan so far, as a run would read it.
    pub(crate) fn plan(&self, mode: Mode) -> Result<Plan> {
        Ok(Plan::parse(&self.to_string(), format!("wide-{}.toml", self.seed).as_ref(), mode)?)
    }
}

impl fmt::Display for Draft {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "seed = {}\nlength = \"{}ms\"\nfaults = [", self.seed, self.length_ms)?;
        for Fault { at_ms, words } in &self.faults {
            writeln!(f, "    {:?},", format!("{at_ms}ms {words}"))?;
        }
        writeln!(f, "]")?;
        self.entries.iter().try_for_each(|(key, value)| writeln!(f, "{key} = {value}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_brings_its_faults_into_a_plan_that_has_none_or_some() {
        let mut draft = Draft::narrow(1, 9000);
        draft.set("topics.t.channels", ["c"]);
        draft.table("producers.p", "topic = 't'");
        for words in ["stall n1", "kill n2"] {
            let mut part = draft.part();
            part.fault_for(1000, words, 2000);
            draft.add(part);
        }
        let faults = draft.plan(Mode::Simulation).unwrap().faults;
        let lines = Vec::from_iter(faults.iter().map(bruit_plans::fault::Fault::line));
        assert_eq!(lines, ["1s kill n2 for 2s", "1s stall n1 for 2s"]);
    }
}
