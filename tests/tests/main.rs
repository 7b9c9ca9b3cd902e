//! Everything that can be tested from outside, as one program with a folder for each subject.

mod manual;
mod tidy;

/// Tokens, TLS and teams.
mod access {
    mod auth_server_changes;
    mod auth_servers;
    mod closed_mesh;
    mod http_guard;
    mod https;
    mod narrow_tokens;
    mod optional_tokens;
    mod placeholders;
    mod private_files;
    mod refusals;
    mod rotations;
    mod scripts;
    mod service_accounts;
    mod teams;
    mod teams_sharing;
    mod teams_watching;
    mod tls;
    mod token_file;
}

/// AMQP 0-9-1, and the programs that speak it.
mod amqp {
    mod scripts;
}

/// The commands, and the plans that `bruit dev` and `bruit simulate` run.
mod cli {
    mod basics;
    mod comparisons;
    mod dev;
    mod find;
    mod history;
    mod mesh;
    mod queues;
    mod scripts;
}

/// Client libraries, bruit's own and those of others, and sidecars.
mod clients {
    mod buffer_damage;
    mod buffer_isolation;
    mod buffer_outages;
    mod buffer_reports;
    mod buffered_nsq;
    mod buffering;
    mod error_pages;
    mod library_endpoints;
    mod matrix;
    mod nsq_libraries;
    mod own_libraries;
    mod rust_worker;
    mod sidecar_proxy;
    mod sidecar_rotation;
    mod sidecars;
    mod token_failover;
}

/// Replicas, failover and retirement.
mod copies {
    mod clones;
    mod failover;
    mod lost_nodes;
    mod regions;
    mod removals;
    mod replica_changes;
    mod restores;
    mod retirement;
    mod scale_in;
    mod scripts;
}

/// Packages, pods, rollouts and earlier releases.
mod deploy {
    mod packaging;
    mod releases;
    mod rollout;
    mod scripts;
}

/// The examples, recipes and tutorial, run as printed.
mod docs {
    mod dead_letters;
    mod examples;
    mod scripts;
}

/// The HTTP API, with pull and push.
mod http {
    mod admin;
    mod bookmarks;
    mod headers;
    mod openapi;
    mod publish;
    mod pull;
    mod push;
    mod push_budgets;
    mod push_declarations;
    mod push_outages;
    mod read;
    mod scripts;
    mod shortcut;
    mod stray_input;
    mod unanswered;
}

/// Bounds on memory, disk and work.
mod limits {
    mod documented;
    mod expensive_requests;
    mod hostile_clients;
    mod memory;
    mod quotas;
    mod steady_costs;
}

/// Membership, shared names, homes and relays.
mod mesh {
    mod backlogs;
    mod barrier;
    mod certificates;
    mod discovery;
    mod forgetting;
    mod homes;
    mod homes_implied;
    mod homes_moving;
    mod ipv6;
    mod keys;
    mod membership;
    mod moved_hosts;
    mod names;
    mod pauses;
    mod relay;
    mod relay_failures;
    mod relay_names;
    mod relay_scale;
    mod relay_sharing;
    mod relay_stats;
    mod restarts;
    mod scripts;
    mod strangers;
    mod trunks;
}

/// Stats, events, probes, `bruit doctor` and the web UI.
mod monitoring {
    mod amqp_names;
    mod buffers;
    mod debug_bundle;
    mod doctor;
    mod doctor_agreement;
    mod events;
    mod health;
    mod log;
    mod stats;
    mod statsd;
    mod ui;
}

/// NSQ's protocols, daemons and tools.
mod nsq {
    mod classic_lookupd;
    mod client_quirks;
    mod compression;
    mod daemon_names;
    mod delivery;
    mod identify;
    mod lookup;
    mod migration;
    mod nsqadmin;
    mod nsqd_directory;
    mod protocol_errors;
    mod protocol_rules;
    mod queue_lifecycle;
    mod registration;
    mod scripts;
    mod tools;
    mod tools_access;
    mod tools_mesh;
    mod unix_sockets;
}

/// What policies and routes do to messages.
mod policies {
    mod age_and_depth;
    mod backoff;
    mod dead_letter_errors;
    mod dead_letters;
    mod declarations;
    mod dedupe_deploys;
    mod failing_messages;
    mod filter_and_order;
    mod filtered_dead_letters;
    mod key_order;
    mod moved_dead_letters;
    mod priority_and_fair;
    mod rate_and_concurrency;
    mod routes;
    mod unattended;
    mod unused;
}

/// The SQS API, through Amazon's SDKs.
mod sqs {
    mod scripts;
}

/// The data directory through crashes, damage and backups.
mod storage {
    mod backup;
    mod bad_blocks;
    mod crashes;
    mod data_directory;
    mod durability;
    mod reading_back;
}
