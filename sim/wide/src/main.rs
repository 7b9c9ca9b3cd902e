//! Wide plans: each seed switches features, settings and kinds of faults on and off, all on the same topics.
//!
//! A [`recipe`] has [`mesh`] and [`faults`], or [`combined`], fill a [`draft`]. That becomes the text that users write, so `bruit simulate`
//! and `bruit dev --chaos` run it too. The plan asks for an audit.
//!
//! [`sweep`] runs many seeds and counts the [`pairs`] and [`paths`] that they reach, and [`single`]
//! shrinks one that fails. [`links`] makes a plan's network slow, and [`cpus`] its hosts. [`stalls`] stop one now and then, and
//! [`replacements`] some for good. [`amqp`] adds the clients of that protocol.
//!
//! **Invariant:** a plan takes a disk only once the mesh has said that it can go, or else takes just one and excuses what was
//! acknowledged on that alone, or sends SIGTERM first. So every loss is the nodes' fault.

mod amqp;
mod buffers;
mod changes;
mod clones;
mod combined;
mod cpus;
mod damaged;
mod draft;
mod faults;
mod links;
mod mesh;
mod narrow;
mod outage;
mod pairs;
mod paths;
mod pub_sub;
mod recipe;
mod replacements;
#[cfg(test)]
mod rollout;
mod single;
mod stalls;
mod stand_in;
mod storage;
mod sweep;

use std::{
    io::{self, Write},
    path::PathBuf,
    process::ExitCode,
};

use anyhow::{Result, ensure};
use bruit_sweep::Seeds;
use clap::Parser;

use self::{
    faults::Size,
    mesh::Hosts,
    recipe::{Recipe, Slow},
};

/// Run wide plans in the simulation. Exits with 1 if a check fails, or if a large sweep leaves a rare path or a check untried.
#[derive(Debug, Parser)]
#[command(name = "bruit-wide", version)]
struct Cli {
    #[command(flatten)]
    seeds: Seeds,
    /// Draw plans of half a minute, which are dense in requests about queues. A seed's short plan is not a part of its long one.
    #[arg(long, conflicts_with = "file")]
    short: bool,
    /// Draw plans about disks: damage, clones, and crashes while segments are regrouped and cleaned.
    #[arg(long, conflicts_with_all = ["file", "short"])]
    storage: bool,
    /// Draw tiny plans about changes to channels, routes and policies that a node hears of late.
    #[arg(long, conflicts_with_all = ["file", "short", "storage"])]
    narrow: bool,
    /// Draw only plans whose producers have buffering sidecars, which crash, lose power and are cut off.
    #[arg(long, conflicts_with_all = ["file", "short", "storage", "narrow", "older"])]
    buffers: bool,
    /// Draw only plans that destroy one disk at any moment: wide ones, or with `--narrow` tiny ones.
    #[arg(long, conflicts_with_all = ["file", "short", "storage", "buffers", "slow_links", "older"])]
    lost_disk: bool,
    /// With `--narrow`: draw plans about ephemeral channels, and the policies `unused` and `unclaimed`.
    #[arg(long, requires = "narrow", conflicts_with_all = ["lost_disk", "older"])]
    pub_sub: bool,
    /// Put every plan on slow links: far regions, low bandwidth, or both.
    #[arg(long, conflicts_with_all = ["file", "storage", "narrow", "older"])]
    slow_links: bool,
    /// Make one, some or all hosts of every plan short of CPU for a while.
    #[arg(long, conflicts_with_all = ["file", "storage", "narrow", "lost_disk", "older"])]
    slow_cpus: bool,
    /// Stall a node of every plan for 1 to 6 s, once or repeatedly. With `--narrow`: draw only stalls and restarts.
    #[arg(long, conflicts_with_all = ["file", "storage", "lost_disk", "pub_sub", "older"])]
    stalls: bool,
    /// Replace hosts of every plan, up to half of them at once. With `--narrow`: draw tiny plans about that.
    #[arg(long, conflicts_with_all = ["file", "storage", "lost_disk", "pub_sub"])]
    replacements: bool,
    /// Give every plan AMQP clients. With `--narrow`: draw tiny plans about those.
    #[arg(long, conflicts_with_all = ["file", "storage", "buffers", "lost_disk", "pub_sub", "older"])]
    amqp: bool,
    /// Shrink the failure of this check, instead of the first one.
    #[arg(long, conflicts_with = "seeds")]
    check: Option<String>,
    /// Shrink a failure, and write its plan and its page into this folder.
    #[arg(long, value_name = "FOLDER", conflicts_with_all = ["seeds", "trace"])]
    out: Option<PathBuf>,
    /// Run this plan file instead of the seed's plan.
    #[arg(long, value_name = "PLAN", conflicts_with = "seeds")]
    file: Option<PathBuf>,
    /// Print the seed's plan for these hosts, and do not run it.
    #[arg(long, value_name = "HOSTS", conflicts_with_all = ["seeds", "file", "out"])]
    print: Option<Hosts>,
    /// With `--print real`: have one node run this binary of another version.
    #[arg(long, value_name = "BINARY", requires = "print")]
    older: Option<PathBuf>,
}

fn main() -> ExitCode {
    match run(&Cli::parse()) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            // Without standard error there is nowhere to report the error.
            let _ = writeln!(io::stderr(), "bruit-wide: {error:#}");
            ExitCode::from(2)
        }
    }
}

/// Return whether all is well.
fn run(cli: &Cli) -> Result<bool> {
    let seed = cli.seeds.first();
    let size = match (cli.short, cli.storage, cli.narrow) {
        (true, ..) => Size::Short,
        (_, true, _) => Size::Storage,
        (.., true) if cli.lost_disk => Size::NarrowLostDisk,
        (.., true) if cli.pub_sub => Size::NarrowPubSub,
        (.., true) => Size::Narrow,
        _ if cli.lost_disk => Size::LostDisk,
        _ if cli.buffers => Size::Buffers,
        _ => Size::Full,
    };
    let slow = Slow {
        links: cli.slow_links,
        cpus: cli.slow_cpus,
        stalls: cli.stalls,
        replacements: cli.replacements,
    };
    let hosts = cli.print.unwrap_or(Hosts::Simulated);
    ensure!(cli.older.is_none() || hosts == Hosts::Real, "only real hosts can run another binary");
    let older = cli.older.as_deref().map(std::path::absolute).transpose()?;
    let recipe = Recipe { size, hosts, slow, amqp: cli.amqp, older };
    if cli.print.is_some() {
        write!(io::stdout(), "{}", recipe.draw(seed.unwrap_or(1))?)?;
        return Ok(true);
    }
    if let Some(count) = cli.seeds.count() {
        return sweep::run(&cli.seeds, count, &recipe);
    }
    let plan = match &cli.file {
        Some(path) => bruit_plans::plan::Plan::load(path, bruit_plans::plan::Mode::Simulation)?,
        None => recipe.plan(seed.unwrap_or(1))?,
    };
    let seed = seed.or(plan.seed).unwrap_or(1);
    single::run(&plan, seed, cli.seeds.is_traced(), cli.check.as_deref(), cli.out.as_deref())
}
