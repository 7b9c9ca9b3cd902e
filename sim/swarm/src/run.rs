//! One run of a swarm: a seed, a scenario and a number of nodes in, a verdict out.

use std::{fmt, time::Duration};

use bruit_gossip::Profile;
use bruit_machine::{dice::Dice, panics::PanicWatch};
use bruit_sweep::{Finding, Outcome, write_findings};

use super::{
    check::{check, unequal_notes},
    net::{HostId, Weather, gossip_address},
    poison::Poison,
    release::Versions,
    scenario::{Action, Scenario},
    software::Software,
    world::World,
};

/// The result of a run.
#[derive(Debug)]
pub struct Verdict {
    /// The seed.
    pub seed: u64,
    /// The scenario's name.
    pub scenario: &'static str,
    /// How many nodes there were at first.
    pub nodes: usize,
    /// Everything that was wrong.
    pub findings: Vec<Finding>,
    /// Hash over everything that happened.
    pub trace_hash: u64,
    /// Number of events that the hash covers.
    pub events: u64,
    /// Simulated time.
    pub took: Duration,
    /// Datagrams that were sent.
    pub datagrams: u64,
    /// Exchanges that were begun.
    pub exchanges: u64,
    /// Pairs of nodes in which one declared the other dead although it was healthy.
    pub false_deaths: usize,
    /// What the phases with a time limit took, in words.
    pub phases: Vec<String>,
}

/// Return how many nodes a seed has by default.
pub fn usual_nodes(seed: u64) -> usize {
    let mut dice = Dice::new(seed).fork(9);
    let most = if dice.chance(200) { 60 } else { 16 };
    usize::try_from(dice.between(3, most)).unwrap_or(3)
}

/// Run `seed` through `scenario`. With `print`, every event goes to standard output.
pub fn run(seed: u64, scenario: &Scenario, nodes: usize, print: bool) -> Verdict {
    run_software::<Versions>(seed, scenario, nodes, print)
}

/// As [`run`], with other software on the hosts. The simulator's own tests use a faulty one.
pub fn run_software<S: Software>(seed: u64, scenario: &Scenario, nodes: usize, print: bool) -> Verdict {
    let dice = Dice::new(seed);
    let mut plan_dice = dice.fork(4);
    let plan = scenario.plan(&mut plan_dice, nodes);
    let watch = PanicWatch::new();
    let mut world: World<S> = World::new(&dice.fork(5), nodes, plan.weather, print);
    world.profile = plan.profile;
    world.trace().event(format_args!("seed {seed} scenario {} nodes {nodes}", scenario.name));
    let end = Duration::from_millis(plan.end);
    let actions = plan.actions;
    let mut stage = Stage { dice: dice.fork(6), twins: Vec::new(), phases: Vec::new() };
    let played = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
        for (at, action) in actions {
            if at <= end {
                stage.step_to(&mut world, at);
                stage.act(&mut world, action);
            }
        }
        stage.step_to(&mut world, end);
        stage.heal(&mut world);
        world.run_for(settling(&world));
        let left = check(&world);
        if !left.is_empty() && left.iter().all(|finding| finding.text.ends_with("as Suspect")) {
            world.run_for(DOUBT);
        }
        if unequal_notes(&mut world).is_some() {
            world.run_for(two_rounds(&world));
        }
    }));
    let mut findings: Vec<Finding> =
        watch.take().into_iter().map(|panic| Finding::new("panic", panic)).collect();
    if played.is_ok() {
        findings.append(&mut world.guard.findings);
        findings.extend(check(&world));
        findings.extend(false_deaths(&world, scenario));
        findings.extend(unequal_notes(&mut world));
    }
    Verdict {
        seed,
        scenario: scenario.name,
        nodes,
        findings,
        trace_hash: world.trace().hash(),
        events: world.trace().len(),
        took: world.now(),
        datagrams: (0..world.hosts.len()).map(|host| world.net.sent(host).datagrams).sum(),
        exchanges: world.exchanges_begun,
        false_deaths: world.guard.false_deaths.len(),
        phases: stage.phases,
    }
}

/// How much longer a node that was starved or alone may suspect dead nodes. It doubts its own health, and seven
/// times the longest suspicion is 28 s.
const DOUBT: Duration = Duration::from_secs(30);

/// Return how much longer the notes of two nodes may differ. A node that gossip has missed may have to wait
/// until it probes one that has them. Each node probes every other once in a round, about one a
/// second.
fn two_rounds<S: Software>(world: &World<S>) -> Duration {
    Duration::from_secs(2 * world.live().count() as u64)
}

/// Return how long a swarm may take to agree after everything was healed.
fn settling<S: Software>(world: &World<S>) -> Duration {
    let live = world.live().count().max(1);
    let dead = world.hosts.len() - live;
    // A few live nodes take time to find many dead ones.
    let usual = Duration::from_millis(15_000 + 10 * live as u64 + 200 * (dead / live) as u64);
    match world.profile {
        Profile::Wan => usual * 3,
        Profile::Lan | Profile::Local => usual,
    }
}

/// I14 throughout the run: while the network is whole, no undisturbed node declares another undisturbed node dead.
fn false_deaths<S: Software>(world: &World<S>, scenario: &Scenario) -> Option<Finding> {
    let mut wrong = world.guard.false_deaths.iter().filter(|((by, _), _)| !world.hosts[*by].was_hurt);
    let ((by, whom), at) = wrong.next().filter(|_| scenario.is_strict)?;
    let text = format!(
        "at {:.3} s host {by} took the healthy {whom} for dead, and so did {} others",
        at.as_secs_f64(),
        wrong.count()
    );
    Some(Finding::new("I14", text))
}

/// What the run must remember of its actions.
struct Stage {
    dice: Dice,
    /// Hosts to take away, and when.
    twins: Vec<(Duration, HostId)>,
    phases: Vec<String>,
}

impl Stage {
    fn step_to<S: Software>(&mut self, world: &mut World<S>, end: Duration) {
        self.twins.sort();
        while let Some((at, host)) = self.twins.first().copied().filter(|(at, _)| *at <= end) {
            self.twins.remove(0);
            world.run_until(at);
            world.take_away(host);
        }
        world.run_until(end);
    }

    fn act<S: Software>(&mut self, world: &mut World<S>, action: Action) {
        world.trace().event(format_args!("{action:?}"));
        match action {
            Action::Start(host) => world.start(host),
            Action::Kill(host) => world.kill(host),
            Action::Install(host, release) => world.hosts[host].release = release,
            Action::Age(host, generation) => world.hosts[host].generation = generation,
            Action::Trust(host) => world.hosts[host].was_hurt = false,
            Action::TakeAway(host) => world.take_away(host),
            Action::Replace { host, reuses_address } => drop(world.replace(host, reuses_address)),
            Action::Pause(host, length) => world.pause(host, length),
            Action::Starve(host, length) => world.starve(host, length),
            Action::Request(host, request) => world.request(host, request),
            Action::Put(host, side) => world.net.put(host, side),
            Action::Cut(from, to) => world.net.cut(from, to),
            Action::LoseThird => self.phases = world.lose_third(&mut self.dice),
            Action::StarveAll => world.starve_all(),
            Action::Heal => world.net.heal(),
            Action::Weather(weather) => world.net.weather = weather,
            Action::Clock(host, error) => world.hosts[host].wall_error = error,
            Action::Twin(host, length) => {
                if world.hosts[host].process.is_some() {
                    let twin = world.start_twin(host);
                    self.twins.push((world.now() + length, twin));
                }
            }
            Action::Poison(host, kind) => {
                world.hosts[host].was_hurt = true;
                world.hosts[host].poison = Some(Poison::new(kind, self.dice.fork(host as u64)));
            }
            Action::Flood(seed, count) => {
                for _ in 0..count {
                    let host = world.add_host();
                    world.hosts[host].seeds = vec![gossip_address(seed)];
                    world.start(host);
                    let goes = world.now() + self.dice.millis(5, 1_000);
                    self.twins.push((goes, host));
                }
            }
        }
    }

    /// End all trouble. Dead nodes stay dead, and hosts that send rubbish are taken away.
    fn heal<S: Software>(&mut self, world: &mut World<S>) {
        world.trace().event(format_args!("all is healed"));
        world.net.heal();
        world.net.weather = Weather { loss: 0, twice: 0, late: 0, ..world.net.weather };
        for (_, host) in std::mem::take(&mut self.twins) {
            world.take_away(host);
        }
        for host in 0..world.hosts.len() {
            world.hosts[host].wall_error = 0;
            if world.hosts[host].poison.is_some() {
                world.take_away(host);
            }
        }
    }
}

impl Outcome for Verdict {
    fn is_good(&self) -> bool {
        self.findings.is_empty()
    }

    fn figures(&self) -> Vec<(f64, &'static str)> {
        vec![
            (self.nodes as f64, "nodes"),
            (self.datagrams as f64, "datagrams"),
            (self.exchanges as f64, "exchanges"),
            (self.took.as_secs_f64(), "s simulated"),
        ]
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "swarm seed {} {}, {} nodes: {}; {} datagrams, {} exchanges, {} false deaths; {:.1} s simulated; \
             trace {:016x} of {} events",
            self.seed,
            self.scenario,
            self.nodes,
            if self.is_good() { "ok" } else { "FAILED" },
            self.datagrams,
            self.exchanges,
            self.false_deaths,
            self.took.as_secs_f64(),
            self.trace_hash,
            self.events,
        )?;
        self.phases.iter().try_for_each(|phase| writeln!(f, "  {phase}"))?;
        let replay =
            format!("swarm --seed {} --scenario {} --nodes {}", self.seed, self.scenario, self.nodes);
        write_findings(f, &self.findings, &replay)
    }
}
