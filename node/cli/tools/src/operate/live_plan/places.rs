//! The zones and regions of a running mesh, and the distances between them. Pure.

use std::collections::BTreeMap;

use anyhow::{Context, Result};
use bruit_plans::json::{list, text};
use bruit_wire::show_size;
use serde_json::Value;

use super::Names;

/// A node, with its name in the plan and its row of `/ui/data`.
struct Placed<'a> {
    name: &'a str,
    region: &'a str,
    zone: &'a str,
    row: &'a Value,
}

/// The beginning of a plan. `members` is the response of `/mesh/members`, which has the regions.
pub(super) fn places(rows: &[(String, &Value)], members: &Value, names: &mut Names) -> Result<String> {
    let placed = Vec::from_iter(rows.iter().map(|(name, row)| {
        let member = list(&members["members"]).iter().find(|it| it["id"] == row["id"]);
        let region = member.map_or("", |it| text(&it["topology_region"]));
        Placed { name, region, zone: text(&row["zone"]), row }
    }));
    Ok(nodes(&placed, names)? + &regions(&placed, names) + &hosts(&placed))
}

/// A first question to ask, and the nodes by zone. Two regions may each have a zone of the same name.
fn nodes(nodes: &[Placed<'_>], names: &mut Names) -> Result<String> {
    let mut zones: BTreeMap<_, Vec<&str>> = BTreeMap::new();
    for node in nodes {
        zones.entry((node.zone, node.region)).or_default().push(node.name);
    }
    let (mut table, mut victim) = (String::new(), None);
    for ((zone, _), members) in &zones {
        let name = if zones.len() == 1 { "all".to_owned() } else { names.claim(zone) };
        table += &format!("{name} = {members:?}\n");
        victim = Some(if zones.len() == 1 { members[0].to_owned() } else { name });
    }
    let victim = victim.context("the mesh reports no nodes")?;
    Ok(format!(
        "# Ask your own question in the next three lines: bruit help simulating\nlength = \"5m\"\n\
         faults = [\"1m power-off {victim} for 1m\"]\nexpect = {{ refused = 0 }}\n\n[nodes]\n{table}"
    ))
}

/// The regions and their round trips, if any node names one.
fn regions(nodes: &[Placed<'_>], names: &mut Names) -> String {
    let mut regions: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for node in nodes {
        regions.entry(node.region).or_default().push(node.name);
    }
    if regions.keys().all(|label| label.is_empty()) {
        return String::new();
    }

    let (mut table, mut trips) = ("\n[regions]\n".to_owned(), "\n[round_trips]\n".to_owned());
    let mut earlier = Vec::new();
    for (label, members) in regions {
        let name = names.claim(label);
        table += &format!("{name} = {members:?}\n");
        for (other_label, other) in &earlier {
            trips += &match median_trip_us(nodes, |near, far| {
                near.region == label && far.region == *other_label
            }) {
                Some(micros) => format!("{other}.{name} = \"{}ms\"\n", micros.div_ceil(1000).min(2000)),
                None => format!("{other}.{name} = \"70ms\"  # not measured\n"),
            };
        }
        earlier.push((label, name));
    }
    if earlier.len() > 1 { table + &trips } else { table }
}

/// The least free space on any disk, and half the median round trip between the zones of a region.
fn hosts(nodes: &[Placed<'_>]) -> String {
    let mut table = "\n[hosts]\nsync = \"1ms\"  # not measured\n".to_owned();
    if let Some(free) = nodes.iter().filter_map(|node| node.row["figures"]["free_bytes"].as_u64()).min() {
        table += &format!("disk = {:?}\n", show_size(free >> 20 << 20));
    }
    if let Some(micros) =
        median_trip_us(nodes, |one, other| one.region == other.region && one.zone != other.zone)
    {
        table += &format!("distance = \"{}ms\"\n", micros.div_ceil(2000).min(1000));
    }
    table
}

/// The median of what both ends of some pairs have measured.
fn median_trip_us(nodes: &[Placed<'_>], is_meant: impl Fn(&Placed<'_>, &Placed<'_>) -> bool) -> Option<u64> {
    let pairs = nodes.iter().flat_map(|one| nodes.iter().map(move |other| (one, other)));
    let meant = pairs.filter(|(one, other)| is_meant(one, other) || is_meant(other, one));
    let mut trips =
        Vec::from_iter(meant.filter_map(|(one, other)| one.row["trips"][text(&other.row["id"])].as_u64()));
    trips.sort_unstable();
    trips.get(trips.len() / 2).copied()
}
