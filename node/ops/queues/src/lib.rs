//! What clients can do with queues, whichever protocol they speak. The operations are methods of [`Queues`]. They take names and
//! an [`Author`], and fail with an [`Error`]. A protocol parses, checks rights, calls one of them, and words the answer.
//!
//! Messages go through [`publish`], [`router`] and [`pull`], workers answer through [`bruit_pull`], and [`moving`] takes dead letters on.
//! [`messages`] finds, reads, skips and replays stored ones. Queues begin in [`create`] or [`declare`], and are paused, emptied and deleted in
//! [`change`]. [`exists`], [`survey`] and [`count`] ask about them, and [`policies`] configures them. [`audit`] records who
//! changed what, and [`reader`] says which messages a token may read.
//!
//! Other nodes get typed [requests](bruit_cluster::ask::Request).
//!
//! **Invariant:** a request that makes a channel passes the mesh's barrier first.

mod answers;
mod audit;
mod change;
mod count;
mod create;
mod dead_to;
mod declare;
mod error;
mod exists;
pub mod messages;
mod moving;
mod policies;
mod publish;
mod pull;
mod queues;
mod reader;
mod recent_changes;
mod router;
mod sqs_id;
mod sqs_name;
mod sums;
mod survey;
mod unused;

pub use self::{
    answers::Answers,
    audit::{AuditLog, Author, VALUE_MAX},
    change::{Action, Affected, Asker, Changed, Report},
    count::Counts,
    create::{establish_pulled, subscribing},
    dead_to::DeadTo,
    declare::Declaration,
    error::Error,
    exists::Existence,
    messages::errors::LastErrors,
    moving::{Destination, MOVED_MAX},
    policies::{
        Applied,
        checks::QUEUE_POLICIES_MAX,
        preview::{Losses, Viewer},
        route_effects::{bypassed_quota, refusing_behind, topics_behind},
        sifting::Lost,
        source::Source,
    },
    publish::Publisher,
    queues::Queues,
    reader::{Among, Reader},
    router::{
        Accepted, HANDOVER_PATH, Link, Message, ORIGIN, OnGap, Pending, Pipeline, PublishCheck, PublishKind,
        PublishRouter, PublishTerms, SizeLimit, kept_between, stores,
    },
    sqs_id::SqsId,
    sqs_name::topic_of_sqs,
    sums::Sums,
    survey::{Absent, Survey},
};
