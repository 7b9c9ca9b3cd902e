//! Chaos testing for users. `bruit dev --chaos` runs this on [`real`] hosts, and `bruit simulate` on simulated ones.
//!
//! A [`plan`] lists [`fault`](bruit_plans::fault)s, and a seed generates more. The [`nemesis`] injects them: it stops a
//! node on its [`host`], copies or damages its [`drive`], stops the user's [`program`], or records the fault on the
//! [`board`], the run's shared state. Each node's [`faulty`] disk and network and its [`process`] consult the board, as do
//! the [`link`]s between nodes, and the
//! [`fault_proxy`], a proxy between the clients and a node. [`load`] runs the producers and consumers that the plan asks for,
//! and [`bindings`] the clients of its exchanges. Those of them that speak AMQP record what they are told themselves.
//! Packets between nodes wait for their hosts' [`line`](mod@line)s, and count as [`traffic`].
//!
//! The fault proxy's [`tap`], [`amqp_tap`] or [`http_tap`] decodes the traffic, also that of [`sqs`] and to an [`application`], and records each message's fate in the [`ledger`], and the [`observer`]
//! adds what the nodes report. [`bruit_plans`] judges all that, given the [`leftovers`] on the nodes.
//!
//! A connection's [`passage`] through the fault proxy also notes the [`conduct`] of its consumer, and the [`examiner`] completes
//! that once the faults are over. What the user's program holds, and which of its acks are lost, is in [`outside`].
//! A [`trap`] holds it still for a fault, and [`timing`] makes things reach it late or together. Its check gets the [`history`]
//! of each message, and the report has those of the messages that a failed check has [`named`].
//!
//! **Invariants:** faults affect only what this process started. During a run, only [`real`], [`socket`], [`binary`] and
//! [`program`] touch the operating system.

mod ack_tap;
mod amqp;
pub mod amqp_client;
mod amqp_consuming;
mod amqp_publishing;
mod amqp_tap;
mod answering;
mod application;
mod binary;
mod bindings;
mod board;
mod cpu;
mod damage;
mod drive;
mod examiner;
mod exchange;
mod fault_proxy;
mod faulty;
mod history;
mod host;
mod http_tap;
mod idle;
mod leased;
mod leftovers;
mod link;
mod load;
mod message;
mod named;
mod nemesis;
mod observer;
mod passage;
mod posting;
mod process;
mod producers;
mod program;
mod published;
mod pulling;
mod reading;
mod real;
mod refusals;
mod sidecars;
mod socket;
mod sqs;
mod sqs_client;
mod staying;
mod tap;
mod viewer;

use bruit_plans::{
    attempts, audit, bit_rate, buffered, conduct, cpu_share, evidence, holding, id, judge, ledger, line,
    lost_ack, operations, outside, plan, report, story, timing, traffic, trap, uses,
};

pub use self::{
    drive::{Drive, Image},
    examiner::Examiner,
    host::{Host, Software},
    link::pipe,
    message::Message,
    nemesis::Nemesis,
    program::Program,
    real::{Ports, start},
};
