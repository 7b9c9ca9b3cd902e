//! The budget of file descriptors: however many clients connect, the journal can open its next segment.

use std::sync::Arc;

use bruit_env::{Net, real};
use bruit_node::{Config, PushTarget};

/// Descriptors that no client gets. The journal keeps up to 64 files open for reading.
const RESERVED: usize = 128;

/// How many listeners serve HTTP. `--max-http-connections` applies to each of them.
fn http_listeners(config: &Config) -> usize {
    let https = config.https_address.is_some() && config.tls.is_on();
    1 + usize::from(https) + usize::from(config.mesh.lookupd_http_address.is_some())
}

/// Take as many descriptors as the system grants, and lower the limits on connections to fit. Return the sockets
/// to use: they count the connections of all listeners together.
pub(crate) fn reserve(config: &mut Config) -> Arc<dyn Net> {
    let descriptors =
        real::Platform::NATIVE.raise_descriptor_limit().and_then(|limit| usize::try_from(limit).ok());
    real::net(descriptors.and_then(|descriptors| divide(descriptors, http_listeners(config), config)))
}

/// Return how many connections all listeners may have together, unless their own limits add up to no more.
fn divide(
    descriptors: usize,
    http_listeners: usize,
    Config { limits, mesh, push, max_push_requests, .. }: &mut Config,
) -> Option<usize> {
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
    let available = available - for_pushes(push, max_push_requests, available / 4);
    // The clients of one listener leave some for the others: idle consumers must not lock out the probes.
    let for_one = (descriptors - descriptors / 4).min(available - available / 8);
    limits.max_connections = lower("max-connections", limits.max_connections, for_one);
    let for_http = lower("max-http-connections", limits.max_http_connections as usize, for_one);
    limits.max_http_connections = u32::try_from(for_http).unwrap_or(u32::MAX);
    // Other nodes get what is left, and a part of the reserve. QUIC needs no descriptors, so this is worth no warning.
    let wanted = limits.max_connections.saturating_add(for_http.saturating_mul(http_listeners));
    mesh.max_trunks = mesh.max_trunks.min(available.saturating_sub(wanted) + (descriptors - available) / 8);
    (wanted > available).then_some(available)
}

/// Lower the limit on open pushes to `most`, and return how many descriptors they can take.
fn for_pushes(targets: &[PushTarget], limit: &mut usize, most: usize) -> usize {
    let wanted = targets.iter().map(PushTarget::requests_max).fold(0, usize::saturating_add).min(*limit);
    if wanted > most {
        tracing::warn!(
            "at most {most} pushes are open at a time: the system grants too few file descriptors (ulimit -n)"
        );
        *limit = most;
    }
    let health_checks = targets.iter().filter(|target| target.health.is_some()).count();
    wanted.min(most) + health_checks.min(most)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_listeners_together_leave_the_reserve() {
        for (descriptors, listeners, expected) in [
            (60, 1, (27, 27, Some(30), 3)),
            (1024, 1, (768, 768, Some(896), 16)),
            (1024, 3, (768, 768, Some(896), 16)),
            (524_288, 3, (10_000, 1024, None, 4096)),
        ] {
            let mut config = Config::default();
            let together = divide(descriptors, listeners, &mut config);
            let Config { limits, mesh, .. } = config;
            assert_eq!(
                (limits.max_connections, limits.max_http_connections, together, mesh.max_trunks),
                expected
            );
        }
    }
}
