//! What a publisher may send comes back whole from its frame, and any frame can be read and stripped without a panic.
#![no_main]

use bruit_wire::{
    MessageId,
    nsq::{self, Content, HEADERS_MAX, HeaderBlock, MessageView},
};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: &[u8]| {
    if let Ok(content) = Content::published(input) {
        assert!(content.headers.iter().count() <= HEADERS_MAX);
        assert_eq!(content.to_published(), input);
        let mut again = HeaderBlock::default();
        content.headers.iter().for_each(|(name, value)| again.add(name, value).unwrap());
        assert_eq!(again.headers(), content.headers);

        let mut frame = Default::default();
        nsq::put_message_with_headers(&mut frame, 1, 1, MessageId::default(), content);
        let stored = MessageView::parse_frame(&frame).unwrap();
        assert!(stored.headers.iter().eq(content.headers.iter()) && stored.body == content.body);
        assert!(nsq::are_headers_intact(&frame));
    }

    // The same bytes as frames from a disk or a peer.
    let plain = nsq::without_headers(input);
    assert!(nsq::message_frames(&plain).all(|frame| !nsq::has_headers(frame)));
    let bodies = |frames| nsq::message_frames(frames).filter_map(MessageView::parse_frame).map(|it| it.body);
    assert!(bodies(input).eq(bodies(&plain)));
    if let Some((_, _, len)) = nsq::consecutive_messages(input) {
        assert!(nsq::message_frames(&input[..len]).all(|frame| nsq::has_headers(frame) == nsq::has_headers(input)));
    }
});
