//! Fits a node's buffers to its memory: all shrink by the same factor, until their sum fits.

use bruit_config::Config;

const MIB: usize = 1024 * 1024;
/// What the program, its connections and the kernel's buffers take of the memory.
const BASE: usize = 48 * MIB;
/// The least memory that a node is fitted to.
pub(super) const MEMORY_MIN: usize = 64 * MIB;
/// The keys of `dedupe` may take a quarter of the memory, at up to 100 bytes each. A topic numbers them in 32 bits.
const MEMORY_PER_KEY: usize = 400;
const KEYS_MAX: usize = 1 << 30;

/// The most that the buffers take together, with the base.
fn ceiling(Config { limits, journal, .. }: &Config) -> usize {
    // One batch fills while another is written, from a copy in a buffer of up to twice its size.
    let commits = 4 * limits.max_staged;
    let clients = limits.max_unfinished_input + limits.max_waiting_output;
    let http = limits.max_http_bodies + limits.max_http_answers;
    BASE + commits
        + limits.max_unconfirmed
        + journal.cache_bytes
        + clients
        + http
        + 2 * limits.mem_queue_bytes
}

/// Shrink the buffers for a node with `memory` bytes, except those whose setting `is_given`. Return whether that was needed.
pub(super) fn fit(config: &mut Config, memory: usize, is_given: impl Fn(&str) -> bool) -> bool {
    config.limits.max_dedupe_keys = (memory.max(MEMORY_MIN) / MEMORY_PER_KEY).min(KEYS_MAX);
    let (wanted, room) = (ceiling(&Config::default()) - BASE, memory.max(MEMORY_MIN) - BASE);
    if room >= wanted {
        return false;
    }
    let Config { limits, journal, .. } = config;
    let largest = limits.max_msg_size.max(limits.max_body_size);
    for (setting, buffer, least) in [
        (None, &mut limits.max_staged, 0),
        (None, &mut limits.max_unconfirmed, 0),
        (None, &mut limits.max_http_bodies, largest),
        (None, &mut limits.max_http_answers, 0),
        (Some("cache-size"), &mut journal.cache_bytes, 4 * MIB),
        (Some("max-unfinished-input"), &mut limits.max_unfinished_input, largest),
        (Some("max-waiting-output"), &mut limits.max_waiting_output, 0),
        (Some("mem-queue-bytes"), &mut limits.mem_queue_bytes, 2 * largest),
    ] {
        if !setting.is_some_and(&is_given) {
            let share = (*buffer as u128 * room as u128 / wanted as u128) as usize;
            *buffer = (share - share % (64 * 1024)).max(least).min(*buffer);
        }
    }
    // Publishers have to be slowed down before a replica is given up, and two more batches may be on their way by then.
    let slowed_at = limits.max_unconfirmed + 2 * (limits.max_staged + largest);
    limits.max_replica_lag = limits.max_replica_lag.min(slowed_at);
    // The copies of a publish are staged at once, however little room is left.
    limits.max_routed = limits.max_routed.min((memory.max(MEMORY_MIN) / 4).max(2 * largest));
    true
}

#[cfg(test)]
mod tests {
    use super::{super::tests::resolve, *};

    #[test]
    fn the_buffers_add_up_to_what_the_manual_says() {
        assert_eq!(ceiling(&Config::default()), 1856 * MIB);
        assert!(include_str!("../../manual/memory.md").contains("| **1,856 MiB** |"));
        for memory in [128, 256, 512, 1024, 1855] {
            let config = resolve(&[&format!("--max-memory={memory}MiB")], &[]).unwrap().config;
            assert!((memory - 2..=memory + 4).contains(&(ceiling(&config) / MIB)), "{memory}");
        }
        assert!(!fit(&mut Config::default(), 1856 * MIB, |_| false));
    }

    #[test]
    fn what_is_given_beats_the_cgroup() {
        let mut settings = resolve(&["--max-waiting-output=100MiB"], &[]).unwrap();
        assert!(settings.fit_to_cgroup(128 * MIB));
        let shown = |name| settings.rows.iter().find(|row| row.name == name).unwrap().value.as_str();
        assert_eq!(
            ["max-memory", "max-waiting-output", "cache-size"].map(shown),
            ["128MiB", "100MiB", "4MiB"]
        );
        assert!(!resolve(&["--max-memory=4GiB"], &[]).unwrap().fit_to_cgroup(128 * MIB));
        assert!(resolve(&["--max-memory=128"], &[]).unwrap_err().contains("64MiB"));
    }
}
