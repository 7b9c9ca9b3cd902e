//! The budget of file descriptors: however many clients connect, the journal can open its next segment.

use bruit_node::Config;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Descriptors that no client gets. The journal keeps up to 64 files open for reading.
const RESERVED: usize = 128;

/// How many listeners serve HTTP. `--max-http-connections` applies to each of them.
fn http_listeners(config: &Config) -> usize {
    let https = config.https_address.is_some() && config.tls.is_on();
    1 + usize::from(https) + usize::from(config.mesh.lookupd_http_address.is_some())
}

/// Take as many descriptors as the system grants, and lower the limits on connections to fit.
pub(super) fn reserve(config: &mut Config) {
    let granted = getrlimit(Resource::Nofile);
    // The soft limit is often 1,024 for the sake of old programs; raising it to the hard limit needs no privilege.
    let raised = Rlimit { current: granted.maximum, maximum: granted.maximum };
    let descriptors = match setrlimit(Resource::Nofile, raised) {
        Ok(()) => granted.maximum,
        Err(_) => granted.current,
    };
    if let Some(descriptors) = descriptors.and_then(|limit| usize::try_from(limit).ok()) {
        divide(descriptors, http_listeners(config), config);
    }
}

fn divide(descriptors: usize, http_listeners: usize, Config { limits, mesh, .. }: &mut Config) {
    let lower = |flag: &str, wanted: usize, most: usize| {
        let most = most.max(1);
        if wanted > most {
            tracing::warn!(
                "--{flag} is lowered from {wanted} to {most}: the system grants {descriptors} file descriptors \
                 (ulimit -n)"
            );
        }
        wanted.min(most)
    };
    let available = descriptors - RESERVED.min(descriptors / 2);
    let for_tcp = (descriptors - descriptors / 4).min(available - available / 8);
    limits.max_connections = lower("max-connections", limits.max_connections, for_tcp);
    let for_http = available.saturating_sub(limits.max_connections) / http_listeners;
    let for_http = lower("max-http-connections", limits.max_http_connections as usize, for_http);
    limits.max_http_connections = u32::try_from(for_http).unwrap_or(u32::MAX);
    // Other nodes get what is left, and a part of the reserve. QUIC needs no descriptors, so this is worth no warning.
    let left = available.saturating_sub(limits.max_connections + for_http * http_listeners);
    mesh.max_trunks = mesh.max_trunks.min(left + (descriptors - available) / 8);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_listeners_together_leave_the_reserve() {
        for (descriptors, listeners, expected) in [
            (60, 1, (27, 3, 3)),
            (1024, 1, (768, 128, 16)),
            (1024, 3, (768, 42, 18)),
            (524_288, 3, (10_000, 1024, 1024)),
        ] {
            let mut config = Config::default();
            divide(descriptors, listeners, &mut config);
            let Config { limits, mesh, .. } = config;
            assert_eq!((limits.max_connections, limits.max_http_connections, mesh.max_trunks), expected);
        }
    }
}
