//! Chaos testing for users. `bruit dev --chaos` runs this on [`real`] hosts, and `bruit simulate` on simulated ones.
//!
//! A [`plan`] lists [`fault`]s, and [`schedule`] generates more from a seed. The [`nemesis`] injects them: it stops a
//! node on its [`host`], copies or damages its [`drive`], stops the user's [`program`], or records the fault on the
//! [`board`], the run's shared state. Each node's [`faulty`] disk and network and its [`process`] consult the board, as do
//! the [`link`]s between nodes, and the
//! [`fault_proxy`], a proxy between the clients and a node. [`load`] runs the producers and consumers that the plan asks for.
//! Packets between nodes wait for their hosts' [`line`](mod@line)s, and count as [`traffic`].
//!
//! The fault proxy's [`tap`] or [`http_tap`] decodes the traffic, also that of [`sqs`] and to an [`application`], and records each message's fate in the [`ledger`], and the [`observer`]
//! adds what the nodes report. [`loss`] decides for each message whether it is lost, given the
//! [`leftovers`] on the nodes. [`judge`] turns all that into a [`report`], with a timeline ([`story`]) for notable messages,
//! and [`render`] writes it out.
//!
//! A connection's [`passage`] through the fault proxy also notes the [`conduct`] of its consumer, and the [`examiner`] completes
//! that once the faults are over. What the user's program holds, and which of its acks are lost, is in [`outside`].
//! A [`trap`] holds it still for a fault, and its check gets the [`history`] of each message.
//!
//! **Invariants:** faults affect only what this process started. During a run, only [`real`], [`socket`], [`binary`] and
//! [`program`] touch the operating system.

mod aliases;
mod answering;
mod application;
mod attempts;
mod audit;
mod binary;
mod bit_rate;
mod board;
mod buffered;
mod conduct;
mod cpu;
mod cpu_share;
mod damage;
mod drive;
mod evidence;
mod examiner;
mod exchange;
mod excuse;
pub mod fault;
mod fault_proxy;
mod faulty;
mod figure;
mod history;
mod holding;
mod host;
mod http_tap;
mod id;
mod idle;
pub mod json;
mod judge;
mod leased;
mod ledger;
mod leftovers;
mod line;
mod link;
mod load;
pub mod loss;
mod lost_ack;
mod message;
mod nemesis;
mod observer;
mod operations;
mod outside;
mod passage;
mod plan;
mod posting;
mod process;
mod producers;
mod program;
mod published;
mod pulling;
mod reading;
mod real;
mod recording;
mod refusals;
mod render;
mod report;
#[cfg(test)]
mod scene;
mod schedule;
mod sidecars;
mod socket;
mod sqs;
mod sqs_client;
mod staying;
mod story;
mod tap;
mod traffic;
mod trap;
mod uses;
mod viewer;
mod waits;

// Releases have offered it by this name.
pub use self::audit::DiskState as Standing;
pub use self::{
    audit::{Copy, DiskState, Disks},
    drive::{Drive, Image},
    examiner::Examiner,
    excuse::{Excuse, Tally},
    fault::Fault,
    host::{Host, Software},
    ledger::fingerprint,
    link::pipe,
    message::Message,
    nemesis::Nemesis,
    plan::{KEYS, Mode, Plan},
    program::Program,
    real::{Ports, start},
    recording::{Numbered, Recording},
    render::annotations,
    report::{ChannelReport, Report, Summary},
};
