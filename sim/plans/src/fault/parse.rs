//! Reads one line of a plan's `faults`. Pure.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bruit_wire::{parse_duration, show_duration};

use super::{
    Address, Aim, Api, Beyond, Detail, Fault, KINDS, Kind, Queue, Rate, SQS_CHANNEL, Side, Target,
    detail::{LONE_OKS_EXCUSED, STRANDED_EXCUSED},
    policies, time, unknown,
};
use crate::{bit_rate::BitRate, cpu_share::CpuShare};

/// The words with which a clause begins.
const CLAUSES: [&str; 11] =
    ["for", "by", "from", "to", "at", "when", "with", "over", "after", "losing", "as"];
/// How far a clock can be wrong.
const JUMP_MAX: Duration = Duration::from_secs(365 * 86_400);

/// What the faults of a plan can refer to.
pub struct Scope<'a> {
    pub(crate) names: &'a BTreeMap<String, Target>,
    /// Topics have names of their own, so one may be called like a node or a channel.
    pub(crate) topics: &'a [String],
    /// As `topic/channel`.
    pub(crate) channels: &'a [String],
    /// The topics that producers name as `via`.
    pub(crate) sources: &'a [String],
    pub(crate) length: Duration,
}

impl Fault {
    /// Read a fault of the `nodes`, without a plan. One that does not say how long it lasts goes on for a day.
    ///
    /// # Errors
    /// What is wrong with it.
    pub fn among(nodes: &[String], text: &str) -> Result<Self, String> {
        let each = nodes.iter().enumerate().map(|(position, name)| (name.clone(), vec![position]));
        let all = ("all".to_owned(), Vec::from_iter(0..nodes.len()));
        let names = each.chain([all]).map(|(name, nodes)| (name, Target::Nodes(nodes))).collect();
        Self::parse(
            text,
            &Scope {
                names: &names,
                topics: &[],
                channels: &[],
                sources: &[],
                length: Duration::from_secs(86_400),
            },
        )
    }

    pub(crate) fn parse(text: &str, scope: &Scope<'_>) -> Result<Self, String> {
        let words: Vec<&str> = text.split_whitespace().collect();
        let (at, words) = beginning(&words)?;
        let (first, mut rest) = split_at_then(words);
        let mut fault = Self::single(at, first, scope)?;
        while !rest.is_empty() {
            let next;
            (next, rest) = split_at_then(rest);
            fault.then.push(Self::single(at, next, scope)?);
        }
        if !fault.then.is_empty() && !fault.steps().all(|step| step.kind.is_of_queues()) {
            return Err("only requests about topics and channels can be joined by \"then\"".to_owned());
        }
        Ok(fault)
    }

    fn single(at: Duration, words: &[&str], scope: &Scope<'_>) -> Result<Self, String> {
        let [verb, name, clauses @ ..] = words else {
            return Err("write when, what and whom, such as \"10s kill n1 for 5s\"".to_owned());
        };
        let known = KINDS.into_iter().find(|(known, _)| known == verb);
        let (_, kind) =
            known.ok_or_else(|| unknown("fault", verb, KINDS.into_iter().map(|(known, _)| known)))?;
        let left = scope.length.checked_sub(at).filter(|left| !left.is_zero());
        let left = left.ok_or_else(|| format!("the plan ends after {}", show_duration(scope.length)))?;

        let target = match kind {
            Kind::Set if scope.sources.iter().any(|it| it == name) => Target::Queue(Queue::named(name)),
            _ if kind.is_of_queues() => scope.queue(name)?,
            _ => scope.targets(name)?,
        };
        let is_throttle = kind == Kind::Throttle;
        let is_slow_cpu = kind == Kind::SlowCpu;
        if (is_throttle || is_slow_cpu) && !matches!(target, Target::Nodes(_) | Target::AnyNode) {
            let limited = if is_throttle { "a line" } else { "a CPU" };
            return Err(format!("{verb} does not apply to {name}: only nodes have {limited}"));
        }
        if !kind.applies_to(&target) {
            return Err(format!("{verb} does not apply to {name}"));
        }

        let mut fault = Self::new(at, kind, name, target);
        fault.lasts = if kind.is_brief() { Duration::ZERO } else { left };
        if kind == Kind::Partition && scope.names.get("all") == Some(&fault.target) {
            fault.beyond = Beyond::EachOther;
        }
        for (word, value) in split(fault.take_policies(clauses)?) {
            if !fault.take_clause(word, &value, scope)? {
                return Err(format!("{verb} {name} does not take {:?}", format!("{word} {value}").trim()));
            }
        }
        fault.lasts = fault.lasts.min(left);

        if kind == Kind::Expire && fault.after.as_millis() == 0 {
            return Err(format!("say at what age, such as \"{verb} {name} after 1h\""));
        }
        if is_throttle && fault.link_rate.is_none() {
            return Err(format!("say to what rate, such as \"{verb} {name} to 2Mbit/s\""));
        }
        if is_slow_cpu && fault.cpu_share.is_none() {
            return Err(format!("say to what share of a core, such as \"{verb} {name} to 2%\""));
        }
        let is_weather = fault.losing > 0 || matches!(fault.detail, Detail::Datagrams { .. });
        if kind.takes_by() && fault.by.is_zero() && !is_weather {
            let example = if kind == Kind::Clock { "-9s" } else { "80ms" };
            return Err(format!("say by how much, such as \"{verb} {name} by {example}\""));
        }
        Ok(fault)
    }

    /// Read what `set` and `declare` have after `with`, where any word may be part of a value. Return the words before that.
    fn take_policies<'a>(&mut self, words: &'a [&'a str]) -> Result<&'a [&'a str], String> {
        if !matches!(self.kind, Kind::Declare | Kind::Set) {
            return Ok(words);
        }
        let (before, clause) =
            words.split_at(words.iter().position(|it| *it == "with").unwrap_or(words.len()));
        if let [.., "by", "force"] | [.., "as", "new"] | [.., "at", _] = clause {
            return Err("\"with\" has to be the last clause".to_owned());
        }
        if let [_, assignments @ ..] = clause {
            self.policies = policies::parse(self.kind, &self.name, &assignments.join(" "))?;
        }
        if self.kind == Kind::Set && self.policies.len() != 1 {
            return Err(format!("name one policy, as in \"set {} with NAME=VALUE\"", self.name));
        }
        Ok(before)
    }

    /// Apply a clause. Return false if this fault takes no such clause.
    fn take_clause(&mut self, word: &str, value: &str, scope: &Scope<'_>) -> Result<bool, String> {
        let is_of_nodes = matches!(self.target, Target::Nodes(_) | Target::AnyNode);
        let is_declaration = self.kind == Kind::Declare;
        match (word, value) {
            (_, "") => return Ok(false),
            ("for", lasts) if self.kind.takes_for() => self.lasts = time(lasts)?,
            ("to", rate) if self.kind == Kind::Throttle => self.link_rate = Some(BitRate::parse(rate)?),
            ("to", share) if self.kind == Kind::SlowCpu => self.cpu_share = Some(CpuShare::parse(share)?),
            ("as", "new") if is_declaration && self.name.contains('/') => self.is_new = true,
            ("by", "force") if is_declaration => self.is_forced = true,
            ("by", by) if self.kind == Kind::Clock => {
                let back = by.strip_prefix('-');
                (self.by, self.is_backwards) = (jump(back.unwrap_or(by))?, back.is_some());
            }
            ("by", by) if self.kind.takes_by() => self.by = time(by)?,
            ("from" | "to", other) if self.kind == Kind::Partition && !self.nodes().is_empty() => {
                let side = scope.side(other)?;
                if side.nodes.len() == 1 && side.nodes == self.nodes() {
                    return Err("both sides are the same node, so this cuts nothing".to_owned());
                }
                self.beyond = if word == "to" { Beyond::To(side) } else { Beyond::From(side) };
            }
            ("from", node) if self.kind == Kind::Add => {
                let is_other = |side: &Side| matches!(side.nodes[..], [one] if !self.nodes().contains(&one));
                let original = Some(scope.side(node)?).filter(is_other);
                self.beyond = Beyond::From(original.ok_or("name one other node, whose disk is copied")?);
            }
            ("after", age) if self.kind == Kind::Expire => self.after = time(age)?,
            ("losing", share) if self.kind == Kind::Delay && is_of_nodes => {
                let percent = share.strip_suffix('%').and_then(|percent| percent.parse().ok());
                let percent = percent.filter(|percent| (1..=100).contains(percent));
                self.losing = percent.ok_or("write a whole percentage, such as \"losing 5%\"")?;
            }
            ("over", "nsq") if self.kind == Kind::Create => self.over = Api::Nsq,
            ("over", "sqs") if matches!(self.kind, Kind::Create | Kind::Empty | Kind::Delete) => {
                if Queue::named(&self.name).channel.as_deref() != Some(SQS_CHANNEL) {
                    return Err(format!("an SQS queue is a channel that is called {SQS_CHANNEL}"));
                }
                self.over = Api::Sqs;
            }
            ("at", node) if self.kind.is_of_queues() && self.kind != Kind::Publish => {
                let asked = scope.side(node).ok().filter(|side| side.nodes.len() == 1);
                self.asked = Some(asked.ok_or_else(|| format!("{node} is not one of the plan's nodes"))?);
            }
            ("at", words) if matches!(self.kind, Kind::Destroy | Kind::Replace | Kind::Drain) => {
                let address = [Address::New, Address::Same].into_iter().find(|it| it.words() == words);
                self.address = Some(address.ok_or("write \"at a new address\" or \"at the same address\"")?);
            }
            ("when", "safe") if is_of_nodes => self.when_safe = true,
            ("with", STRANDED_EXCUSED) if self.kind == Kind::Replace => self.excuses_stranded = true,
            ("with", LONE_OKS_EXCUSED) if self.kind == Kind::Destroy => {
                self.excuses_lone_oks = true;
            }
            ("with", words)
                if is_of_nodes
                    || self.hits_disk_of_buffer()
                    || (matches!(self.target, Target::Buffer(_)) && self.kind.stops()) =>
            {
                if let Some(aim) = Aim::parse(words).filter(|_| self.kind == Kind::Damage) {
                    self.aim = aim;
                    return Ok(true);
                }
                let Some(detail) = Detail::parse(self.kind, words) else { return Ok(false) };
                if matches!(detail, Detail::Failing(_, Rate::Once)) {
                    self.lasts = Duration::ZERO;
                }
                self.detail = detail;
            }
            _ => return Ok(false),
        }
        Ok(true)
    }
}

impl Scope<'_> {
    fn target(&self, name: &str) -> Result<&Target, String> {
        let known = self.names.keys().map(String::as_str);
        self.names.get(name).ok_or_else(|| unknown("node or client", name, known))
    }

    /// What a name stands for, or a list of nodes such as `n1,n3`.
    fn targets(&self, names: &str) -> Result<Target, String> {
        if !names.contains(',') {
            return self.target(names).cloned();
        }
        let mut nodes = BTreeSet::new();
        for name in names.split(',') {
            nodes.extend(self.side(name)?.nodes);
        }
        Ok(Target::Nodes(nodes.into_iter().collect()))
    }

    fn side(&self, name: &str) -> Result<Side, String> {
        match self.targets(name)? {
            Target::Nodes(nodes) => Ok(Side { name: name.to_owned(), nodes }),
            _ => Err(format!("{name} is not a node or a zone")),
        }
    }

    fn queue(&self, name: &str) -> Result<Target, String> {
        let known = || self.topics.iter().chain(self.channels).map(String::as_str);
        if self.topics.is_empty() {
            return Err("the plan has no [topics]".to_owned());
        }
        if !known().any(|queue| queue == name) {
            return Err(unknown("topic or topic/channel", name, known()));
        }
        Ok(Target::Queue(Queue::named(name)))
    }
}

fn jump(text: &str) -> Result<Duration, String> {
    let jump = parse_duration(text).ok().filter(|jump| *jump <= JUMP_MAX);
    jump.ok_or_else(|| format!("{text} is not a time of up to 365d with a unit, such as 30s"))
}

/// The time at which a line begins, and its other words. A space may come before the unit.
fn beginning<'a>(words: &'a [&'a str]) -> Result<(Duration, &'a [&'a str]), String> {
    let is_number = |word: &str| word.starts_with(|c: char| c.is_ascii_digit());
    match words {
        [number, unit, rest @ ..] if is_number(number) => match time(&format!("{number} {unit}")) {
            Ok(at) => Ok((at, rest)),
            Err(_) => Ok((time(number)?, &words[1..])),
        },
        words => Ok((Duration::ZERO, words)),
    }
}

/// The words of the first fault, and those behind its `then`. A node may have that name, but no verb follows a node.
fn split_at_then<'a>(words: &'a [&'a str]) -> (&'a [&'a str], &'a [&'a str]) {
    let joins = |pair: &[&str]| pair[0] == "then" && KINDS.iter().any(|(verb, _)| *verb == pair[1]);
    words.windows(2).position(joins).map_or((words, &[]), |at| (&words[..at], &words[at + 1..]))
}

/// Split words into clauses: the first word of each, and the rest. A node may be called `to`, so the second word never
/// begins another clause.
fn split<'a>(mut words: &[&'a str]) -> Vec<(&'a str, String)> {
    let mut clauses = Vec::new();
    while let [word, rest @ ..] = words {
        let next = rest.iter().skip(1).position(|word| CLAUSES.contains(word));
        let value;
        (value, words) = rest.split_at(next.map_or(rest.len(), |next| next + 1));
        clauses.push((*word, value.join(" ")));
    }
    clauses
}

#[cfg(test)]
mod tests {
    use crate::plan::{Mode, Plan};

    fn read(line: &str) -> Result<Plan, String> {
        let text = format!("faults = {line:?}\ntopics.t.channels = ['c', 'sqs']");
        Plan::parse(&text, "plan".as_ref(), Mode::Test).map_err(|error| error.0.concat())
    }

    #[test]
    fn requests_in_a_row_and_their_clauses_are_shown_as_they_were_written() {
        for line in [
            "1s empty t/c at n1 then redrive t/c at n2 then publish t",
            "1s delete t/sqs at n1 over sqs for 2s then create t/sqs over nsq",
            "1s expire t/c at n3 after 1h",
            "1s declare t/c at n2 as new by force with only=json:/to = a,b then set t/c with only=",
            "1s declare t/c with backoff=1s 10m and lease=5s then set t with dedupe=5m by body then promote t",
            "1s add n2,n3 from n1",
            "1s replace n1,n2",
            "1s replace any at the same address for 3s when safe",
            "1s destroy n1 at a new address for 3s",
            "1s delay all losing 5% for 3s",
            "1s throttle n1,n2 to 2Mbit/s for 3s",
            "1s slow-cpu all to 2% for 3s",
            "1s slow-cpu any to 0.07% for 3s",
        ] {
            assert_eq!(read(line).unwrap().faults[0].line(), line);
        }
        for (line, problem) in [
            ("kill n1 then empty t", "can be joined"),
            ("expire t/c", "at what age"),
            ("empty t/c over sqs", "an SQS queue is"),
            ("empty t/c over nsq", "does not take"),
            ("add n2 from n2", "one other node"),
            ("replace consumers", "does not apply"),
            ("replace n1 at n2", "at a new address"),
            ("restart n1 at a new address", "does not take"),
            ("slow-cpu n1", "to what share"),
            ("slow-cpu n1 to 0%", "from 0.01% to 100%"),
            ("slow-cpu n1 to NaN%", "from 0.01% to 100%"),
            ("slow-cpu n1 to 2", "from 0.01% to 100%"),
            ("slow-cpu n1 to 2% by 1s", "does not take"),
            ("slow-cpu consumers to 2%", "only nodes have a CPU"),
            ("set t/c", "name one policy"),
            ("declare t/c with only=body = a by force", "the last clause"),
            ("set t/c with rate=1/s", "cannot change rate"),
            ("set t/c by force with only=", "does not take"),
            ("set t with route:u=otherwise", "route:u=all"),
            ("declare t/c with only", "NAME=VALUE"),
            ("declare t as new", "does not take"),
            ("declare t/c as new over nsq", "does not take"),
            ("throttle n1 to 2Mbit/s losing 5%", "does not take"),
            ("clock n1 by -400d", "up to 365d"),
            ("create t", "does not apply"),
            ("delay all losing 101%", "percentage"),
        ] {
            assert!(read(line).unwrap_err().contains(problem), "{line}");
        }
    }

    #[test]
    fn a_channel_is_late_if_it_is_created_before_it_is_deleted() {
        let late = read("5s create t/c then delete t/c").unwrap();
        assert!(!late.begins_with("t/c") && late.begins_with("t/sqs"));
        assert_eq!(late.first_requests().len() + 1, late.setup.len());
        assert!(!read("5s declare t/c as new").unwrap().begins_with("t/c"));
        assert!(read("5s declare t/c").unwrap().begins_with("t/c"));
        assert!(read("5s delete t/c then create t/c").unwrap().begins_with("t/c"));
    }
}
