//! One run: a seed and a scenario in, a verdict out.

use std::{net::IpAddr, sync::Arc, time::Duration};

use bruit_machine::{
    dice::Dice,
    disk::Wear,
    panics::PanicWatch,
    trace::{SimClock, Trace},
};
use bruit_sweep::Finding;
use bruit_turmoil::world::{Ether, epoch};
use parking_lot::Mutex;

pub use crate::verdict::{Tally, Verdict};
use crate::{
    cables::Cables,
    check::{Ledger, check},
    clients::{self, Findings},
    gate::Gate,
    history::Recorder,
    nemesis::Nemesis,
    nodes::{Node, raise},
    plan::Plan,
    process::{Life, Process, bruit},
    scenario::Scenario,
    verdict::tally,
};

/// Name of the host that all clients are on.
const CLIENTS: &str = "clients";

/// A run that has not ended after this much simulated time never will.
const LONGEST: Duration = Duration::from_secs(240);

/// Latency of every packet. Fixed, as a varying one would reorder packets.
const LATENCY: Duration = Duration::from_millis(1);

/// Run `seed` through `scenario`. With `print`, every event goes to standard output.
pub fn run(seed: u64, scenario: &Scenario, print: bool) -> Verdict {
    run_software(seed, scenario, print, bruit)
}

/// As [`run`], with other software in place of the node. The simulator's own tests use a faulty one.
pub fn run_software(seed: u64, scenario: &Scenario, print: bool, software: fn(Process) -> Life) -> Verdict {
    run_plan(seed, scenario.name, plan_of(seed, scenario), print, software)
}

/// Return the plan that `seed` draws from `scenario`.
pub(crate) fn plan_of(seed: u64, scenario: &Scenario) -> Plan {
    scenario.plan(&mut Dice::new(seed).fork(1))
}

/// Run `plan`. `seed` decides what the plan leaves open.
pub fn run_plan(
    seed: u64,
    name: &'static str,
    plan: Plan,
    print: bool,
    software: fn(Process) -> Life,
) -> Verdict {
    let (dice, plan) = (Dice::new(seed), Arc::new(plan));
    let clock = SimClock::default();
    let trace = Trace::new(clock.clone(), print);
    let recorder = Recorder::new(trace.clone());
    trace.event(format_args!("seed {seed} scenario {name} {plan:?}"));
    let mut stage = Stage::new(seed, &dice, &plan, &recorder, software);
    let nodes: Vec<Node> = stage.nemeses.iter().map(|nemesis| nemesis.node().clone()).collect();
    let findings: Findings = Arc::new(Mutex::new(Vec::new()));
    let everybody =
        clients::run(plan.clone(), nodes.clone(), dice.fork(3), stage.healed.clone(), findings.clone());
    stage.sim.client(CLIENTS, async move {
        everybody.await;
        Ok(())
    });
    let mut wrong = stage.step_to_the_end(&clock, &plan);
    wrong.append(&mut findings.lock());
    let records = recorder.take();
    wrong.extend(check(&Ledger::new(&plan, &records)));
    let mut wear = Wear::default();
    nodes.iter().for_each(|node| wear.add(node.machine.disk().wear()));
    Verdict {
        seed,
        scenario: name,
        findings: wrong,
        trace_hash: trace.hash(),
        events: trace.len(),
        took: clock.now(),
        tally: tally(&records),
        wear,
        history: records,
        explanation: String::new(),
    }
}

/// The simulation, with everything that damages it.
struct Stage {
    sim: turmoil::Sim<'static>,
    nemeses: Vec<Nemesis>,
    cables: Cables,
    /// Opens when all faults are over.
    healed: Gate,
    watch: PanicWatch,
}

impl Stage {
    fn new(seed: u64, dice: &Dice, plan: &Plan, recorder: &Recorder, software: fn(Process) -> Life) -> Self {
        let watch = PanicWatch::new();
        let mut sim = turmoil::Builder::new()
            .epoch(epoch())
            .rng_seed(seed)
            .simulation_duration(LONGEST * 2)
            .tick_duration(Duration::from_millis(1))
            .min_message_latency(LATENCY)
            .max_message_latency(LATENCY)
            .tcp_capacity(1024)
            .udp_capacity(4096)
            .build();
        let ether = Ether::new(recorder.trace().clone());
        let nemeses = raise(&mut sim, &dice.fork(2), plan, &ether, recorder, software);
        ether.add_host(sim.lookup(CLIENTS));
        let addresses: Vec<IpAddr> = nemeses.iter().map(|nemesis| nemesis.node().address).collect();
        let cables = Cables::new(ether, addresses, &plan.faults);
        Self { sim, nemeses, cables, healed: Gate::default(), watch }
    }

    /// Run until the clients are done, or something is wrong.
    fn step_to_the_end(mut self, clock: &SimClock, plan: &Plan) -> Vec<Finding> {
        let wrong = loop {
            clock.set(self.sim.elapsed());
            for nemesis in &mut self.nemeses {
                nemesis.act(&mut self.sim);
            }
            self.cables.act(&self.sim, clock.now());
            let staying = || {
                let with_number = self.nemeses.iter().zip(0..);
                with_number.filter(|(_, at)| plan.nodes.gone != Some(*at)).map(|(nemesis, _)| nemesis)
            };
            if self.cables.are_healed() && staying().all(|nemesis| nemesis.healed().is_open()) {
                self.healed.open();
            }
            let despairs = staying().find(|nemesis| nemesis.despairs()).map(|nemesis| {
                let name = nemesis.node().name();
                Finding::new("I24", format!("{name} does not come up although nothing hinders it"))
            });
            let late = self.sim.elapsed() > LONGEST;
            let late = late.then(|| Finding::new("I24", format!("the run did not end within {LONGEST:?}")));
            let stepped = self.sim.step();
            let stopped = stepped.as_ref().err();
            let stopped =
                stopped.map(|error| Finding::new("I16", format!("the simulation stopped: {error}")));
            let wrong: Vec<Finding> =
                panics(&self.watch).into_iter().chain(despairs).chain(late).chain(stopped).collect();
            if matches!(stepped, Ok(true)) || !wrong.is_empty() {
                break wrong;
            }
        };
        // Nodes may also panic while they are torn down.
        drop(self.sim);
        wrong.into_iter().chain(panics(&self.watch)).collect()
    }
}

fn panics(watch: &PanicWatch) -> Vec<Finding> {
    watch.take().into_iter().map(|panic| Finding::new("I16", panic)).collect()
}
