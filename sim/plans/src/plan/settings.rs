//! The `[settings]` of a plan.

use std::collections::BTreeMap;

use bruit_config::{Config, Options};
use bruit_settings::{Flags, Persona, Settings};

use super::Plan;

const REGION: &str = "topology_region";
/// Words in the names of settings that would tie a plan to a machine, or hide the traffic from the report.
const FORBIDDEN: [&str; 13] = [
    "address", "port", "endpoint", "join", "path", "file", "config", "secret", "tls", "auth", "snappy",
    "deflate", "drain",
];

/// The settings that a node has unless the plan says otherwise.
fn defaults(is_simulated: bool) -> BTreeMap<&'static str, &'static str> {
    let mut all = BTreeMap::from([("snappy", "false"), ("deflate", "false")]);
    if is_simulated {
        // Events would be counted with the plan's messages.
        all.insert("events", "false");
    } else {
        // Timeouts have to run out within a short test.
        all.extend([("msg_timeout", "5s"), ("gossip_profile", "local")]);
    }
    all
}

fn variable((name, value): (&str, &str)) -> (String, String) {
    (format!("BRUIT_{}", name.to_uppercase()), value.to_owned())
}

/// The environment of a real node with these settings, which [`resolve`] has accepted.
pub(super) fn environment(settings: &BTreeMap<String, &str>) -> Vec<(String, String)> {
    let mut all = defaults(false);
    all.extend(settings.iter().map(|(name, value)| (name.as_str(), *value)));
    all.into_iter().map(variable).collect()
}

/// Read the settings as a node reads its environment. Return them, or all their problems.
pub(super) fn resolve(
    settings: &BTreeMap<String, &str>,
    plan: &Plan,
) -> Result<(Config, Options), Vec<String>> {
    let mut all = defaults(plan.is_simulated());
    // Some settings need a region. Each node gets that of `[regions]` when it starts.
    let borrows_region = !plan.network.regions.is_empty() && !settings.contains_key(REGION);
    if borrows_region {
        all.insert(REGION, "any");
    }
    let mut problems = Vec::new();
    for (name, value) in settings {
        if name.to_lowercase().split('_').any(|word| FORBIDDEN.iter().any(|it| word.starts_with(it))) {
            problems.push(format!("{name} cannot be set in a plan"));
        } else {
            all.insert(name, value);
        }
    }
    let variables = all.into_iter().map(variable).map(|(name, value)| (name.into(), value.into()));
    match Settings::from_flags(Persona::Bruit, &Flags::default(), variables) {
        Ok(mut settings) if problems.is_empty() && settings.warnings.is_empty() => {
            if borrows_region {
                settings.config.topology_region.clear();
            }
            return Ok((settings.config, settings.options));
        }
        Ok(settings) => problems.extend(settings.warnings),
        Err(error) => problems.extend(error.0),
    }
    Err(problems)
}
