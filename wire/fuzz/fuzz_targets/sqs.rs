//! Both protocols of the SQS API read any request without a panic, and attributes come back as they were sent.
//!
//! The modules are included by path: their crate would bring the whole node along.
#![no_main]
#![allow(dead_code)]

// The modules import `SqsId` and five header names from these large crates. This file supplies them instead.
extern crate self as bruit_policy;
extern crate self as bruit_queues;

#[path = "../../../node/api/sqs/src/checksum.rs"]
mod checksum;
#[path = "../../../node/api/sqs/src/content.rs"]
mod content;
#[path = "../../../node/api/sqs/src/error.rs"]
mod error;
#[path = "../../../node/api/sqs/src/protocol/mod.rs"]
mod protocol;
#[path = "../../../node/api/sqs/src/requests.rs"]
mod requests;
#[path = "../../../node/ops/queues/src/sqs_id.rs"]
mod sqs_id;

use bruit_wire::nsq::{Content, HeaderBlock, Headers};
use libfuzzer_sys::fuzz_target;

use self::{
    protocol::{Parameters, Protocol, form},
    requests::{BatchRequest, MoveRequest, QueueRequest, ReceiptRequest, ReceiveRequest, SendRequest},
    sqs_id::SqsId,
};

const ORIGIN: &str = "bruit.origin";
const SQS_DEDUPE: &str = "aws.dedupe";
const SQS_GROUP: &str = "aws.group";

struct Gate;

impl Gate {
    const TERM: &str = "bruit.term";
    const AHEAD: &str = "bruit.clock-ahead";
}

fn read_all<'a>(parameters: impl Fn() -> Parameters<&'a [u8]>) {
    drop((
        parameters().read::<QueueRequest>(),
        parameters().read::<ReceiveRequest>(),
        parameters().read::<MoveRequest>(),
    ));
    drop(
        parameters()
            .read::<BatchRequest<ReceiptRequest>>()
            .and_then(|batch| batch.checked(|entry| entry.id.take())),
    );
    let batch = parameters().read::<BatchRequest<SendRequest>>().map(|batch| batch.entries.items);
    for send in batch.into_iter().flatten().chain(parameters().read::<SendRequest>()) {
        drop(content::sent_trace(send.message_system_attributes));
        match content::sent(send.message_attributes) {
            Ok(mut attributes) => {
                let mut block = HeaderBlock::default();
                attributes.iter().for_each(|attribute| attribute.add_to(&mut block));
                // Receivers never get the headers that nodes write.
                attributes.retain(|it| ![ORIGIN, Gate::TERM, Gate::AHEAD].contains(&&*it.name));
                assert_eq!(content::stored(Content { headers: block.headers(), body: b"x" }).1, attributes);
            }
            Err(error) => assert!(content::text(&Protocol::Query.write_error(&error, "id")).is_some()),
        }
    }
}

fuzz_target!(|input: &[u8]| {
    read_all(|| Parameters::Json(input));
    if let Ok(shaped) = form::read(b"", input) {
        read_all(|| Parameters::Query(shaped.clone()));
    }

    // The same bytes as another publisher's message.
    let (body, attributes) = content::stored(Content { headers: Headers::stored(input), body: input });
    assert!(content::text(body.as_bytes()).is_some() && attributes.len() <= content::ATTRIBUTES_MAX);
});
