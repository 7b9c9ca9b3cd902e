//! The command line: runs seeds, reports the results, and says how to repeat a failure.

use std::{
    io::{self, Write},
    path::PathBuf,
    process::ExitCode,
    sync::OnceLock,
};

use bruit_swarm::cli::{SwarmArgs, swarm};
use bruit_sweep::{Seeds, no_scenario};
use clap::{Args, Parser, Subcommand};

use crate::{
    explain::{Smallest, shrink, story},
    files,
    process::bruit,
    run::{plan_of, run},
    scenario::{SCENARIOS, Scenario, regressions::REGRESSIONS},
};

/// The whole node, sockets, disk and clock included, in a deterministic simulation.
#[derive(Debug, Parser)]
#[command(name = "bruit-sim", version)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run one seed or many. Exits with 1 when an invariant was broken.
    Run(RunArgs),
    /// Run only the gossip of many nodes. Exits with 1 when an invariant was broken.
    Swarm(SwarmArgs),
    /// List the scenarios.
    List,
}

#[derive(Debug, Args)]
struct RunArgs {
    #[command(flatten)]
    seeds: Seeds,
    /// The scenario to run; see `bruit-sim list`. `node`, `mesh` and `relay` take the scenarios of that kind in
    /// turn, `every` takes all of them. The default is `every` with --seeds, else `all`.
    #[arg(long)]
    scenario: Option<String>,
    /// Print the node's log, from this level on.
    #[arg(long, value_name = "LEVEL", conflicts_with = "seeds")]
    log: Option<tracing::Level>,
    /// Print what happened to the message with this number, as findings name it.
    #[arg(long, value_name = "MESSAGE", conflicts_with = "seeds")]
    explain: Option<u64>,
    /// Write the run into this folder, as a plan for `bruit simulate` and as a page. A failure is shrunk first.
    #[arg(long, value_name = "FOLDER", conflicts_with = "seeds")]
    out: Option<PathBuf>,
}

/// Run the command line of this process.
pub fn main() -> ExitCode {
    let result = match Cli::parse().command {
        Command::Run(args) => run_command(&args),
        Command::Swarm(args) => swarm(&args),
        Command::List => list(),
    };
    match result {
        Ok(code) => code,
        // The reader of the output has seen enough.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => ExitCode::SUCCESS,
        Err(error) => {
            // Without standard error there is nowhere to report the error.
            let _ = writeln!(io::stderr(), "bruit-sim: {error}");
            ExitCode::from(2)
        }
    }
}

fn list() -> io::Result<ExitCode> {
    for scenario in SCENARIOS {
        writeln!(io::stdout(), "{:17} {}", scenario.name, scenario.about)?;
    }
    writeln!(io::stdout(), "\nWhat was once broken:")?;
    for scenario in REGRESSIONS {
        writeln!(io::stdout(), "{:17} {}", scenario.name, scenario.about)?;
    }
    writeln!(io::stdout(), "\nOf `bruit-sim swarm`:")?;
    for scenario in bruit_swarm::scenario::SCENARIOS {
        writeln!(io::stdout(), "{:17} {}", scenario.name, scenario.about)?;
    }
    Ok(ExitCode::SUCCESS)
}

fn run_command(args: &RunArgs) -> io::Result<ExitCode> {
    let name = args.scenario.as_deref().unwrap_or(args.seeds.usual_scenario());
    let scenarios = Scenario::named(name);
    if scenarios.is_empty() {
        return Err(no_scenario(name));
    }
    if let Some(level) = args.log {
        tracing_subscriber::fmt().with_max_level(level).without_time().init();
    }
    let unwritten = OnceLock::new();
    let code = args.seeds.run(&scenarios, |seed, scenario, print| {
        let (mut verdict, mut smallest) = (run(seed, scenario, print), None);
        if let Some(message) = args.explain {
            verdict.explanation = story(&verdict.history, message)
                .unwrap_or_else(|| format!("  message {message} was never published\n"));
        } else if args.seeds.count().is_none() && !print && args.log.is_none() {
            smallest = shrink(&verdict, scenario, bruit);
            verdict.explanation = smallest.as_ref().map(Smallest::to_string).unwrap_or_default();
        }

        if let Some(folder) = &args.out {
            let written = match &smallest {
                Some(Smallest { plan, verdict: Some(smaller), .. }) => files::write(folder, plan, smaller),
                _ => files::write(folder, &plan_of(seed, scenario), &verdict),
            };
            match written {
                Ok(names) => verdict.explanation += &names,
                Err(error) => drop(unwritten.set(error)),
            }
        }
        verdict
    })?;
    unwritten.into_inner().map_or(Ok(code), Err)
}
