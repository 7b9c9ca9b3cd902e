//! The settings that follow from others, apart from those of TLS and the mesh.

use bruit_config::{Config, LogFormat};

use super::{Texts, memory, policies};

/// Apply the settings that follow from others.
pub(super) fn settle(config: &mut Config, texts: &Texts, warnings: &mut Vec<String>) {
    let names = [
        ("the name of this host", &mut config.hostname),
        ("topology-region", &mut config.topology_region),
        ("topology-zone", &mut config.topology_zone),
    ];
    // Other nodes drop all that a node says of itself if one of its texts has a control character.
    for (name, text) in names.into_iter().filter(|(_, text)| text.contains(char::is_control)) {
        let printable = text.replace(char::is_control, "");
        warnings.push(format!("{name} is {text:?}, which is taken as {printable:?}"));
        *text = printable;
    }
    if config.max_memory > 0 {
        memory::fit(config, config.max_memory, |name| texts.contains_key(name));
    }
    let limits = &mut config.limits;
    // Before nsqd had a flag for the longest DPUB delay, the longest REQ delay limited both.
    if texts.contains_key("max-req-timeout") && !texts.contains_key("max-defer-timeout") {
        limits.max_defer_timeout = limits.max_req_timeout;
    }
    // nsqd, too, starts with a longest time-out below the usual one.
    if limits.max_msg_timeout < limits.msg_timeout {
        if texts.contains_key("msg-timeout") {
            warnings.push("msg-timeout is above max-msg-timeout, which is taken for both".to_owned());
        }
        limits.msg_timeout = limits.max_msg_timeout;
    }
    // Otherwise an ordinary restart would retire the node for good.
    if config.drain_on_stop && !texts.contains_key("remember-drain") {
        config.remember_drain = false;
    }
    warnings.extend(texts.get("policy").into_iter().flat_map(|given| policies::doubts(&given.text)));
    if config.log.format == LogFormat::Json && texts.contains_key("log-prefix") {
        warnings.push("log-prefix has no effect with --log-format json".to_owned());
    }
    // With nsqd, 0 is the idiom for keeping everything on disk, which bruit does anyway.
    if limits.mem_queue_size == 0 {
        limits.mem_queue_size = 1;
        warnings.push(
            "mem-queue-size 0 is taken as 1: it limits only #ephemeral topics and channels, all others are on \
             disk"
                .to_owned(),
        );
    }
}
