//! `bruit-sim swarm`: runs seeds of a swarm, or measures its figures.

use std::{io, process::ExitCode};

use bruit_sweep::{Seeds, no_scenario};
use clap::Args;

use super::{
    fan_out, replacements,
    report::report,
    run::{run, usual_nodes},
    scenario::{SCENARIOS, Scenario},
};

/// The arguments of `bruit-sim swarm`.
#[derive(Debug, Args)]
pub struct SwarmArgs {
    /// How many nodes. By default the seed decides, from 3 to 60.
    #[arg(long)]
    nodes: Option<usize>,
    #[command(flatten)]
    seeds: Seeds,
    /// The scenario to run; see `bruit-sim list`. `every` takes all of them in turn. The default is `every` with
    /// --seeds, else `all`.
    #[arg(long)]
    scenario: Option<String>,
    /// In place of a scenario, give each node a channel of one topic, and judge the size of the catalogues.
    #[arg(long, conflicts_with_all = ["scenario", "report"])]
    fan_out: bool,
    /// In place of a scenario, replace this many hosts, and compare a node's size with that after a tenth of them.
    #[arg(long, value_name = "COUNT", conflicts_with_all = ["scenario", "report", "fan_out"])]
    replacements: Option<usize>,
    /// Measure instead of judging: the figure of this name, all whose names start with it, or all.
    #[arg(long, value_name = "FIGURE", num_args = 0..=1, default_missing_value = "", conflicts_with_all = ["nodes", "scenario", "trace"])]
    report: Option<String>,
}

/// Run `bruit-sim swarm`.
///
/// # Errors
///
/// When standard output cannot be written, or no scenario has the name.
pub fn swarm(args: &SwarmArgs) -> io::Result<ExitCode> {
    let seeds = &args.seeds;
    if let Some(only) = &args.report {
        report(only, seeds)?;
        return Ok(ExitCode::SUCCESS);
    }
    let scenarios = match args.scenario.as_deref().unwrap_or(seeds.usual_scenario()) {
        "every" => SCENARIOS.to_vec(),
        name => vec![Scenario::find(name).ok_or_else(|| no_scenario(name))?],
    };
    let nodes = |seed| args.nodes.unwrap_or_else(|| usual_nodes(seed)).max(1);
    if args.fan_out {
        return seeds.run(&[()], |seed, (), print| fan_out::run(seed, nodes(seed), print));
    }
    if let Some(count) = args.replacements {
        return seeds.run(&[()], |seed, (), print| replacements::run(seed, nodes(seed), count, print));
    }
    seeds.run(&scenarios, |seed, scenario, print| run(seed, scenario, nodes(seed), print))
}
