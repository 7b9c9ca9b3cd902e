//! The names of the channels that clients make for broadcast workers. Pure.
//!
//! Each process has its own, so a topic has hundreds at once, and new ones for ever. They are shown under one name.

/// Stands for all of a topic. No channel can have this name.
pub const ALL: &str = "broadcast.*#ephemeral";

/// Whether this is `broadcast.HOST.PID.RANDOM#ephemeral`, or [`ALL`]. Users' own names keep their series, so the test is strict.
pub fn is_broadcast(channel: &str) -> bool {
    let Some(middle) = channel.strip_prefix("broadcast.").and_then(|it| it.strip_suffix("#ephemeral")) else {
        return false;
    };
    let mut parts = middle.rsplitn(3, '.');
    let is_random = parts.next().is_some_and(|it| it.len() == 8 && it.bytes().all(|c| c.is_ascii_hexdigit()));
    let is_pid = parts.next().is_some_and(|it| it.parse::<u64>().is_ok());
    channel == ALL || (is_random && is_pid && parts.next().is_some())
}

/// The name under which a channel appears in rows, series and findings.
pub fn shown_name(channel: &str) -> &str {
    if is_broadcast(channel) { ALL } else { channel }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_names_that_clients_make_are_shown_as_one() {
        assert_eq!(shown_name("broadcast.web-1.7.0000000a#ephemeral"), ALL);
        for own in [
            "broadcast.web-1#ephemeral",
            "broadcast.web.7.0000000a",
            "broadcast.7.0000000a#ephemeral",
            "broadcast.a.b.0000000a#ephemeral",
            "tail#ephemeral",
        ] {
            assert_eq!(shown_name(own), own);
        }
    }
}
