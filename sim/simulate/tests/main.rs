//! Uses the library as users do, in one program: each would link the whole node.

mod broken_links;
mod clocks;
mod connections;
mod distance;
mod doubts;
mod first_homes;
mod late_changes;
mod late_hosts;
mod late_replicas;
mod late_routes;
mod leftovers;
mod library;
mod membership;
mod moving;
mod options;
mod overload;
mod placement;
mod readers;
mod replica_search;
mod replicas;
mod retirement;
mod sqs;
mod traffic;
mod unlisted;
